//! What the journal has to say, in memory, and which edit brings the journal up to date. Nothing here touches a
//! disk or a clock.
//!
//! Additions go into the next commit. Removals wait until the journal is rewritten, at most once a second.
//! Under a load with very many resources, the journal says that all are in use, and joins need no commit.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use super::journal::{Edit, Entry, Facts};
use crate::decide::proof::{Leftovers, NameId, Reach, Session, SessionRecord, Settled};

/// One call of [`crate::marks::ledger::Sessions`] or [`crate::marks::ledger::Uses`].
#[derive(Debug)]
pub(super) enum Note {
    /// From now on a keeper reports all that it uses.
    Begin,
    Describe(Vec<Reach>),
    Record(u64, Session),
    Settle(u64, bool),
    SettleLeft(Settled),
    Erase(u64),
    Join(NameId),
    Leave(NameId),
    DropLeft,
}

#[derive(Debug)]
pub(super) struct JournalState {
    has_begun: bool,
    left: Option<Leftovers>,
    reaches: Vec<Reach>,
    sessions: BTreeMap<u64, SessionRecord>,
    used: HashSet<NameId>,
    /// What was added since the last edit.
    new_sessions: Vec<u64>,
    new_uses: Vec<NameId>,
    /// Whether the journal may lack something else, too.
    must_rewrite: bool,
    /// When the journal is to be rewritten, because it says more than it has to.
    due: Option<Instant>,
    /// How far `due` lies ahead. It grows while commits fail.
    delay: Duration,
    /// Whether joins have brought one of the `new_uses`, and not only raises.
    has_joins: bool,
    /// The commits for joins so far are within the rate at this moment.
    paid_until: Instant,
    overflow: Option<Overflow>,
}

/// All resources count as used. This is looked at again from time to time.
#[derive(Debug)]
struct Overflow {
    next_look: Instant,
    joins: u32,
}

impl JournalState {
    /// Begins with what the runs before have left. Its first edit replaces the journal.
    pub(super) fn new(left: Option<Leftovers>, now: Instant) -> JournalState {
        JournalState {
            has_begun: false,
            left: left.map(bounded),
            reaches: Vec::new(),
            sessions: BTreeMap::new(),
            used: HashSet::new(),
            new_sessions: Vec::new(),
            new_uses: Vec::new(),
            must_rewrite: true,
            due: None,
            delay: DELAY_MIN,
            has_joins: false,
            paid_until: now,
            overflow: None,
        }
    }

    pub(super) fn left(&self) -> Option<&Leftovers> {
        self.left.as_ref()
    }

    /// Whether the journal state knows all that this run uses.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Whether the journal says that all resources are in use, after the latest edit.
    pub(super) fn overflows(&self) -> bool {
        self.overflow.is_some()
    }

    /// When [`JournalState::edit`] is to be called although nobody waits for it.
    pub(super) fn due(&self) -> Option<Instant> {
        let look = self.overflow.as_ref().map(|overflow| overflow.next_look);
        self.due.into_iter().chain(look).min()
    }

    pub(super) fn take(&mut self, note: Note, now: Instant) {
        match note {
            Note::Begin => self.must_rewrite |= !std::mem::replace(&mut self.has_begun, true),
            Note::Describe(reaches) => self.must_rewrite |= add_new(&mut self.reaches, reaches),
            Note::Record(number, session) => {
                self.sessions.insert(number, session.into());
                self.new_sessions.push(number);
            }
            Note::Settle(number, has_settled) => {
                if let Some(record) = self.sessions.get_mut(&number) {
                    record.settled = has_settled;
                    self.rewrite_soon(now);
                }
            }
            Note::SettleLeft(settled) => {
                if self.left.as_mut().is_some_and(|left| left.note(&settled)) {
                    self.rewrite_soon(now);
                }
            }
            Note::Join(id) => {
                self.has_joins |= self.add_use(id);
                if let Some(overflow) = &mut self.overflow {
                    overflow.joins = overflow.joins.saturating_add(1);
                }
            }
            Note::Erase(number) if self.sessions.remove(&number).is_some() => self.rewrite_soon(now),
            Note::Leave(id) if self.used.remove(&id) && !self.overflows() => self.rewrite_soon(now),
            Note::DropLeft if self.left.take().is_some() => self.rewrite_soon(now),
            Note::Erase(_) | Note::Leave(_) | Note::DropLeft => {}
        }
    }

    /// Notes a use. False if the journal has nothing to add for it.
    pub(super) fn add_use(&mut self, id: NameId) -> bool {
        let is_new = self.used.insert(id) && !self.overflows();
        self.new_uses.extend(is_new.then_some(id));
        is_new
    }

    pub(super) fn rewrite_soon(&mut self, now: Instant) {
        self.due.get_or_insert(now + self.delay);
    }

    /// The edit for the next commit. The journal state takes it for durable, unless [`JournalState::has_failed`] follows.
    pub(super) fn edit(&mut self, now: Instant) -> Edit {
        let did_overflow = self.overflows();
        self.weigh_load(now);
        let is_due = self.due.is_some_and(|due| due <= now);
        let edit = if self.must_rewrite || is_due || self.overflows() != did_overflow {
            (self.must_rewrite, self.due) = (false, None);
            self.used.shrink_to(2 * self.used.len());
            Edit::Replace(self.whole())
        } else if self.new_uses.is_empty() && self.new_sessions.is_empty() {
            Edit::Keep
        } else {
            Edit::Add(self.news())
        };
        self.new_uses.clear();
        self.new_sessions.clear();
        edit
    }

    /// It is not known whether the journal has the latest edit.
    pub(super) fn has_failed(&mut self, now: Instant) {
        self.must_rewrite = true;
        self.due = Some(now + self.delay);
        self.delay = (2 * self.delay).min(DELAY_MAX);
        if let Some(overflow) = &mut self.overflow {
            overflow.next_look = overflow.next_look.max(now + self.delay);
        }
    }

    pub(super) fn is_stored(&mut self) {
        self.delay = DELAY_MIN;
    }

    fn weigh_load(&mut self, now: Instant) {
        if std::mem::take(&mut self.has_joins) {
            self.paid_until = self.paid_until.max(now) + JOIN_COMMIT_PRICE;
        }
        let is_heavy = match &self.overflow {
            None => self.used.len() > USED_MAX || self.paid_until > now + JOIN_COMMIT_PRICE * JOIN_BURST,
            Some(overflow) if now < overflow.next_look => return,
            Some(overflow) => {
                self.used.len() > USED_MAX / 2 || JOIN_COMMIT_PRICE * overflow.joins > LOOK_AFTER
            }
        };
        self.overflow = is_heavy.then(|| Overflow {
            next_look: now + LOOK_AFTER,
            joins: 0,
        });
    }

    /// Without reaches, nobody knows where this run's writes go.
    fn is_described(&self) -> bool {
        !self.reaches.is_empty() || self.used.is_empty() && !self.overflows()
    }

    fn whole(&self) -> Entry {
        let left = self.left.as_ref();
        let facts = Facts {
            are_all_used: self.overflows() || left.is_some_and(|left| left.used.is_none()),
            is_complete: self.is_described() && left.is_none_or(|left| left.is_complete),
            reaches: (left.iter().flat_map(|left| &left.reaches))
                .chain(&self.reaches)
                .collect(),
            sessions: (left.iter().flat_map(|left| &left.sessions))
                .chain(self.sessions.values())
                .collect(),
        };
        if facts.are_all_used {
            return Entry::new(&facts, std::iter::empty());
        }
        let before = left.iter().flat_map(|left| left.used.iter().flatten());
        Entry::new(&facts, before.chain(&self.used))
    }

    fn news(&self) -> Entry {
        let sessions = self.new_sessions.iter();
        let facts = Facts {
            are_all_used: false,
            is_complete: self.is_described(),
            reaches: Vec::new(),
            sessions: sessions.filter_map(|number| self.sessions.get(number)).collect(),
        };
        Entry::new(&facts, self.new_uses.iter())
    }
}

/// Keeps many crashes in a row from growing the journal without end.
fn bounded(mut left: Leftovers) -> Leftovers {
    left.used.take_if(|used| used.len() > 2 * USED_MAX);
    for reach in std::mem::take(&mut left.reaches) {
        add_new(&mut left.reaches, [reach]);
    }
    let oldest = left.sessions.len().saturating_sub(LEFT_SESSIONS_MAX);
    left.sessions.drain(..oldest);
    left.is_complete &= oldest == 0;
    left
}

/// False if `known` has all of them already.
fn add_new(known: &mut Vec<Reach>, reaches: impl IntoIterator<Item = Reach>) -> bool {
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
const JOIN_COMMIT_PRICE: Duration = Duration::from_micros(31_250);
pub(super) const JOIN_BURST: u32 = 512;
const LOOK_AFTER: Duration = Duration::from_secs(2);
const LEFT_SESSIONS_MAX: usize = 65_536;
pub(super) const DELAY_MIN: Duration = Duration::from_secs(1);
/// Each failed commit makes the writer read the whole store again.
const DELAY_MAX: Duration = Duration::from_secs(30);
