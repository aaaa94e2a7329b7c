//! The in-memory state of the *journal*, which records the resources and sessions in use for the next start after a
//! crash. It computes the edit that each commit makes to the journal. This file uses neither a disk nor a clock.
//!
//! Additions go into the next commit. A *join*, which says that a resource comes into use, is such an addition.
//! Removals wait until the journal is rewritten, at most once a second. With very many resources or joins, the journal
//! *overflows*: it says that all resources are in use, and joins need no commit.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use super::journal::{JournalEdit, JournalEntry, JournalEntryFields};
use crate::decide::proof::{
    ResourceId, SessionRecord, SettledParts, StoreSession, UncleanRunRecord, UpstreamReach,
};

/// One call of [`crate::marks::ledger::SessionRecorder`] or [`crate::marks::ledger::UsageRecorder`].
#[derive(Debug)]
pub(super) enum JournalEvent {
    RecordReaches(Vec<UpstreamReach>),
    Record(u64, StoreSession),
    Settle(u64, bool),
    SettleLeftovers(SettledParts),
    Erase(u64),
    Join(ResourceId),
    Leave(ResourceId),
    DropLeftovers,
}

#[derive(Debug)]
pub(super) struct JournalState {
    /// What earlier runs that have not stopped cleanly were using.
    leftovers: Option<UncleanRunRecord>,
    /// The stores of this run, each with the resources that it can write.
    reaches: Vec<UpstreamReach>,
    sessions: BTreeMap<u64, SessionRecord>,
    used: HashSet<ResourceId>,
    /// The sessions that were added since the last edit.
    new_sessions: Vec<u64>,
    new_uses: Vec<ResourceId>,
    /// Whether the next edit must replace the journal, because it may lack more than `new_sessions` and `new_uses`.
    must_rewrite: bool,
    /// When the journal is to be rewritten, because it lists more than it has to.
    due: Option<Instant>,
    /// The delay before such a rewrite. It grows while commits fail.
    delay: Duration,
    /// Whether an entry of `new_uses` came from a join, and not from a higher token. Only joins are rate-limited,
    /// because a higher token needs a commit anyway.
    has_joins: bool,
    /// The rate limiter for the commits that joins cause: the time at which the commits so far would be done, if they
    /// had come at the allowed rate.
    within_rate_at: Instant,
    overflow: Option<JournalOverflow>,
}

/// The state in which all resources count as used. The load is checked again at `next_check`.
#[derive(Debug)]
struct JournalOverflow {
    next_check: Instant,
    joins: u32,
}

impl JournalState {
    /// Starts with what earlier runs have left. The first edit replaces the journal.
    pub(super) fn new(leftovers: Option<UncleanRunRecord>, now: Instant) -> JournalState {
        JournalState {
            leftovers: leftovers.map(bounded),
            reaches: Vec::new(),
            sessions: BTreeMap::new(),
            used: HashSet::new(),
            new_sessions: Vec::new(),
            new_uses: Vec::new(),
            must_rewrite: true,
            due: None,
            delay: DELAY_MIN,
            has_joins: false,
            within_rate_at: now,
            overflow: None,
        }
    }

    pub(super) fn leftovers(&self) -> Option<&UncleanRunRecord> {
        self.leftovers.as_ref()
    }

    /// Whether the journal says that all resources are in use, after the latest edit.
    pub(super) fn overflows(&self) -> bool {
        self.overflow.is_some()
    }

    /// When [`JournalState::edit`] has to be called, even if no caller waits.
    pub(super) fn due(&self) -> Option<Instant> {
        let check = self.overflow.as_ref().map(|overflow| overflow.next_check);
        self.due.into_iter().chain(check).min()
    }

    pub(super) fn apply(&mut self, event: JournalEvent, now: Instant) {
        match event {
            JournalEvent::RecordReaches(reaches) => {
                self.must_rewrite |= add_missing_reaches(&mut self.reaches, reaches)
            }
            JournalEvent::Record(number, session) => {
                self.sessions.insert(number, session.into());
                self.new_sessions.push(number);
            }
            JournalEvent::Settle(number, has_settled) => {
                if let Some(record) = self.sessions.get_mut(&number) {
                    record.settled = has_settled;
                    self.rewrite_soon(now);
                }
            }
            JournalEvent::SettleLeftovers(settled) => {
                if self
                    .leftovers
                    .as_mut()
                    .is_some_and(|leftovers| leftovers.record(&settled))
                {
                    self.rewrite_soon(now);
                }
            }
            JournalEvent::Join(id) => {
                self.has_joins |= self.add_use(id);
                if let Some(overflow) = &mut self.overflow {
                    overflow.joins = overflow.joins.saturating_add(1);
                }
            }
            JournalEvent::Erase(number) if self.sessions.remove(&number).is_some() => self.rewrite_soon(now),
            JournalEvent::Leave(id) if self.used.remove(&id) && !self.overflows() => self.rewrite_soon(now),
            JournalEvent::DropLeftovers if self.leftovers.take().is_some() => self.rewrite_soon(now),
            JournalEvent::Erase(_) | JournalEvent::Leave(_) | JournalEvent::DropLeftovers => {}
        }
    }

    /// Records that a resource is in use. Returns false if the journal needs no addition for it.
    pub(super) fn add_use(&mut self, id: ResourceId) -> bool {
        let is_new = self.used.insert(id) && !self.overflows();
        self.new_uses.extend(is_new.then_some(id));
        is_new
    }

    pub(super) fn rewrite_soon(&mut self, now: Instant) {
        self.due.get_or_insert(now + self.delay);
    }

    /// The edit for the next commit. It is assumed to be durable, unless [`JournalState::record_failure`] is called next.
    pub(super) fn edit(&mut self, now: Instant) -> JournalEdit {
        let did_overflow = self.overflows();
        self.update_overflow(now);
        let is_due = self.due.is_some_and(|due| due <= now);
        let edit = if self.must_rewrite || is_due || self.overflows() != did_overflow {
            self.must_rewrite = false;
            self.due = None;
            self.used.shrink_to(2 * self.used.len());
            JournalEdit::Replace(self.full_entry())
        } else if self.new_uses.is_empty() && self.new_sessions.is_empty() {
            JournalEdit::Keep
        } else {
            JournalEdit::Add(self.incremental_entry())
        };
        self.new_uses.clear();
        self.new_sessions.clear();
        edit
    }

    /// Records that a commit has failed, so the journal may lack the latest edit.
    pub(super) fn record_failure(&mut self, now: Instant) {
        self.must_rewrite = true;
        self.due = Some(now + self.delay);
        self.delay = (2 * self.delay).min(DELAY_MAX);
        if let Some(overflow) = &mut self.overflow {
            overflow.next_check = overflow.next_check.max(now + self.delay);
        }
    }

    pub(super) fn record_success(&mut self) {
        self.delay = DELAY_MIN;
    }

    fn update_overflow(&mut self, now: Instant) {
        if std::mem::take(&mut self.has_joins) {
            self.within_rate_at = self.within_rate_at.max(now) + JOIN_COMMIT_INTERVAL;
        }
        let is_heavy = match &self.overflow {
            None => {
                self.used.len() > USED_MAX || self.within_rate_at > now + JOIN_COMMIT_INTERVAL * JOIN_BURST
            }
            Some(overflow) if now < overflow.next_check => return,
            Some(overflow) => {
                self.used.len() > USED_MAX / 2
                    || JOIN_COMMIT_INTERVAL * overflow.joins > OVERFLOW_CHECK_INTERVAL
            }
        };
        self.overflow = is_heavy.then(|| JournalOverflow {
            next_check: now + OVERFLOW_CHECK_INTERVAL,
            joins: 0,
        });
    }

    /// Whether the stores that this run writes to are recorded, or the run has used nothing yet.
    fn has_recorded_stores(&self) -> bool {
        !self.reaches.is_empty() || self.used.is_empty() && !self.overflows()
    }

    fn full_entry(&self) -> JournalEntry {
        let leftovers = self.leftovers.as_ref();
        let fields = JournalEntryFields {
            are_all_used: self.overflows() || leftovers.is_some_and(|leftovers| leftovers.used.is_none()),
            is_complete: self.has_recorded_stores()
                && leftovers.is_none_or(|leftovers| leftovers.is_complete),
            reaches: (leftovers.iter().flat_map(|leftovers| &leftovers.reaches))
                .chain(&self.reaches)
                .collect(),
            sessions: (leftovers.iter().flat_map(|leftovers| &leftovers.sessions))
                .chain(self.sessions.values())
                .collect(),
        };
        if fields.are_all_used {
            return JournalEntry::new(&fields, std::iter::empty());
        }
        let before = leftovers
            .iter()
            .flat_map(|leftovers| leftovers.used.iter().flatten());
        JournalEntry::new(&fields, before.chain(&self.used))
    }

    fn incremental_entry(&self) -> JournalEntry {
        let sessions = self.new_sessions.iter();
        let fields = JournalEntryFields {
            are_all_used: false,
            is_complete: self.has_recorded_stores(),
            reaches: Vec::new(),
            sessions: sessions.filter_map(|number| self.sessions.get(number)).collect(),
        };
        JournalEntry::new(&fields, self.new_uses.iter())
    }
}

/// Limits what earlier runs have left, so that many crashes in a row don't grow the journal without end.
fn bounded(mut leftovers: UncleanRunRecord) -> UncleanRunRecord {
    leftovers.used.take_if(|used| used.len() > 2 * USED_MAX);
    for reach in std::mem::take(&mut leftovers.reaches) {
        add_missing_reaches(&mut leftovers.reaches, [reach]);
    }
    let oldest = leftovers.sessions.len().saturating_sub(LEFTOVER_SESSIONS_MAX);
    leftovers.sessions.drain(..oldest);
    leftovers.is_complete &= oldest == 0;
    leftovers
}

/// Adds the stores that `known` lacks. Returns false if there were none.
fn add_missing_reaches(
    known: &mut Vec<UpstreamReach>,
    reaches: impl IntoIterator<Item = UpstreamReach>,
) -> bool {
    let before = known.len();
    for reach in reaches {
        if !known.contains(&reach) {
            known.push(reach);
        }
    }
    known.len() > before
}

/// The most resources that are recorded one by one: 128 KiB.
pub(super) const USED_MAX: usize = 8192;
/// Joins may cause 32 commits a second, and [`JOIN_BURST`] more at once.
const JOIN_COMMIT_INTERVAL: Duration = Duration::from_micros(31_250);
pub(super) const JOIN_BURST: u32 = 512;
const OVERFLOW_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const LEFTOVER_SESSIONS_MAX: usize = 65_536;
pub(super) const DELAY_MIN: Duration = Duration::from_secs(1);
/// The longest delay between retries. Each failed commit makes the writer read the whole database again.
const DELAY_MAX: Duration = Duration::from_secs(30);
