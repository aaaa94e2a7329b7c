//! A background thread that forgets marks (a mark is a resource's highest token) which no request has used for their
//! rule's `forget_after`. A *floor* takes their place: the lowest valid token for all resources of a pattern that have
//! no mark.
//!
//! Requests read no clock. Instead the thread polls each such mark [`POLLS`] times during `forget_after`, and a flag
//! says whether it was used since the last poll. The table of marks in memory has no names, so the thread keeps them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::Keeper;
use super::active::ActiveFence;
use super::fences::FenceSet;
use crate::base::TokenFormat;
use crate::base::clock::wall_ms;
use crate::decide::fence::FenceUsage;
use crate::decide::rules::ForgetPolicy;
use crate::marks::ledger::{Floor, FloorLimit, LedgerError, Mark, UsageTracking};
use crate::observe::paced;

/// The keeper's handle to the thread.
#[derive(Debug, Default)]
pub(super) struct IdleMarkSweeper {
    inbox: Mutex<SweeperInbox>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SweeperInbox {
    rules: Arc<ForgetPolicy>,
    /// The resources that have got a mark since the thread last read the inbox.
    new: Vec<(Arc<str>, TokenFormat)>,
    has_thread: bool,
    is_stopped: bool,
}

impl IdleMarkSweeper {
    /// Tells the thread that a resource has got its first mark, or that a reset may have changed its format.
    pub(super) fn record(&self, name: &Arc<str>, format: TokenFormat) {
        let mut inbox = self.inbox.lock();
        if !inbox.rules.is_empty() && !inbox.is_stopped {
            inbox.new.push((Arc::clone(name), format));
        }
    }

    /// Ends the thread.
    pub(super) fn stop(&self) {
        self.inbox.lock().is_stopped = true;
        self.changed.notify_one();
    }

    /// Sets the rules by which marks are forgotten. If they differ from the previous rules, all idle times begin again.
    pub(super) fn forget_by(self: &Arc<Self>, keeper: &Arc<Keeper>, rules: &Arc<ForgetPolicy>) {
        keeper.token_order.set_rules(rules);
        if let UsageTracking::Shared(group) = keeper.ledger.recovery_record().usage_tracking {
            keeper.fences.eager_releases.set_rules(rules);
            // Only the shared ledger knows whether another gate uses a mark, so it does the forgetting.
            return group.set_forgetting_rules(Arc::clone(rules));
        }
        let mut inbox = self.inbox.lock();
        if inbox.rules == *rules {
            return;
        }
        inbox.rules = Arc::clone(rules);
        if !inbox.has_thread {
            let keeper = Arc::downgrade(keeper);
            let sweeper = Arc::clone(self);
            let thread = std::thread::Builder::new().name("fencegate-forget".into());
            match thread.spawn(move || run(&keeper, &sweeper)) {
                Ok(_) => inbox.has_thread = true,
                Err(error) => {
                    tracing::error!(%error, "no mark is forgotten, because the system refuses a thread; reload to try again");
                    inbox.rules = Arc::default();
                }
            }
        }
        self.changed.notify_one();
    }
}

fn run(keeper: &Weak<Keeper>, sweeper: &IdleMarkSweeper) {
    let mut sweep = SweepState::default();
    loop {
        let mut inbox = sweeper.inbox.lock();
        if !inbox.is_stopped && Arc::ptr_eq(&inbox.rules, &sweep.rules) {
            sweeper.changed.wait_for(&mut inbox, sweep.pause());
        }
        if inbox.is_stopped {
            return;
        }
        if !Arc::ptr_eq(&inbox.rules, &sweep.rules) {
            sweep = SweepState {
                rules: Arc::clone(&inbox.rules),
                ..SweepState::default()
            };
        }
        let new = std::mem::take(&mut inbox.new);
        drop(inbox);
        let Some(keeper) = keeper.upgrade() else { return };
        new.into_iter().for_each(|(name, format)| sweep.add(name, format));
        if keeper.is_owner()
            && let Err(error) = sweep.step(&keeper)
        {
            paced!(debug, %error, "no mark is forgotten while marks can't be saved");
        }
    }
}

/// The state of the thread for one set of rules.
#[derive(Default)]
struct SweepState {
    rules: Arc<ForgetPolicy>,
    /// Whether the marks that the ledger already had are in `groups`.
    has_read_ledger: bool,
    /// The marks that can be forgotten, grouped by their `forget_after`.
    groups: BTreeMap<Duration, SweepGroup>,
}

struct SweepGroup {
    /// When the last poll has ended.
    polled_at: Instant,
    marks: BTreeMap<Arc<str>, TrackedMark>,
}

struct TrackedMark {
    format: TokenFormat,
    /// How many polls in a row have seen the mark without a use between them.
    polls: u8,
}

impl SweepState {
    fn pause(&self) -> Duration {
        let left = |(after, group): (&Duration, &SweepGroup)| {
            (*after / u32::from(POLLS)).saturating_sub(group.polled_at.elapsed())
        };
        let next = self.groups.iter().map(left).min();
        next.unwrap_or(PAUSE_MAX).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    fn add(&mut self, name: Arc<str>, format: TokenFormat) {
        let Some(expiry) = self.rules.expiry_of(&name, format) else {
            return;
        };
        let group = self.groups.entry(expiry.after).or_insert_with(|| SweepGroup {
            polled_at: Instant::now(),
            marks: BTreeMap::new(),
        });
        group.marks.insert(name, TrackedMark { format, polls: 0 });
    }

    fn step(&mut self, keeper: &Keeper) -> Result<(), LedgerError> {
        keeper.floor_writer.forget(&keeper.fences, &keeper.raises, &[])?;
        if !self.has_read_ledger {
            self.read_ledger(keeper)?;
            self.has_read_ledger = true;
        }
        for (after, group) in &mut self.groups {
            if group.polled_at.elapsed() >= *after / u32::from(POLLS) {
                let mut idle = group.poll(&keeper.fences, &self.rules);
                group.polled_at = Instant::now();
                exclude_large_steps(keeper, &self.rules, &mut idle)?;
                group.forget(keeper, &self.rules, &idle)?;
            }
        }
        Ok(())
    }

    fn read_ledger(&mut self, keeper: &Keeper) -> Result<(), LedgerError> {
        for prefix in Arc::clone(&self.rules).prefixes(None) {
            each_mark(keeper, prefix, |name, mark| self.add(name.into(), mark.format))?;
        }
        Ok(())
    }
}

/// Removes from `idle` the marks that would raise their floor by more than `max_step`, so that they are kept.
fn exclude_large_steps(
    keeper: &Keeper,
    rules: &ForgetPolicy,
    idle: &mut Vec<(Arc<str>, Floor)>,
) -> Result<(), LedgerError> {
    let expiry = |name: &str, floor: &Floor| rules.expiry_of(name, floor.mark.format);
    let marks = idle
        .iter()
        .filter_map(|(name, floor)| Some((&**name, floor.mark.token, expiry(name, floor)?)));
    for mut limit in FloorLimit::all_for(marks, &keeper.fences.floors()) {
        if let Some(prefix) = limit.prefix_to_read() {
            each_mark(keeper, &prefix, |name, mark| limit.compare_with(&name, mark))?;
        }
        let highest = limit.highest_to_forget();
        idle.retain(|(name, floor)| {
            Some(floor.mark.token) <= highest
                || expiry(name, floor).is_none_or(|expiry| !limit.applies_to(&expiry))
        });
    }
    Ok(())
}

fn each_mark(keeper: &Keeper, prefix: &str, mut take: impl FnMut(String, Mark)) -> Result<(), LedgerError> {
    let mut after = None;
    loop {
        let page = keeper.ledger.scan(prefix, after.as_deref(), MARKS_PER_PAGE)?;
        after = page.get(MARKS_PER_PAGE - 1).map(|(name, _)| name.clone());
        page.into_iter().for_each(|(name, mark)| take(name, mark));
        if after.is_none() {
            return Ok(());
        }
    }
}

impl SweepGroup {
    /// Polls each mark. Returns those that have been idle for long enough, each with the floor that it needs.
    fn poll(&mut self, fences: &FenceSet, rules: &ForgetPolicy) -> Vec<(Arc<str>, Floor)> {
        let mut idle = Vec::new();
        let raised_at_ms = wall_ms();
        self.marks.retain(|name, tracked| {
            let token = match fences.table.mark_idle(fences.key(name), ActiveFence::is_idle) {
                FenceUsage::Absent => return false,
                FenceUsage::Used => {
                    tracked.polls = 1;
                    return true;
                }
                FenceUsage::Idle(token) => token,
            };
            tracked.polls = tracked.polls.saturating_add(1);
            if tracked.polls > POLLS
                && let Some(expiry) = rules.expiry_of(name, tracked.format)
            {
                let pattern = expiry.pattern.clone();
                let format = expiry.format;
                let mark = Mark {
                    token,
                    format,
                    raised_at_ms,
                };
                idle.push((Arc::clone(name), Floor { pattern, mark }));
            }
            true
        });
        idle
    }

    fn forget(
        &mut self,
        keeper: &Keeper,
        rules: &Arc<ForgetPolicy>,
        mut idle: &[(Arc<str>, Floor)],
    ) -> Result<(), LedgerError> {
        let mut arrived_before = 0;
        while !idle.is_empty() {
            let inbox = keeper.sweeper.inbox.lock();
            if inbox.is_stopped || !Arc::ptr_eq(&inbox.rules, rules) {
                break;
            }
            // New tokens wait for a deletion, so a batch is small. But deletions must outpace the new marks.
            let arrived = inbox.new.len() - std::mem::replace(&mut arrived_before, inbox.new.len());
            drop(inbox);
            let (batch, rest) = idle.split_at((BATCH_MIN + 2 * arrived).min(BATCH_MAX).min(idle.len()));
            idle = rest;
            for name in keeper
                .floor_writer
                .forget(&keeper.fences, &keeper.raises, batch)?
            {
                self.marks.remove(&name);
                keeper.record_forgotten(&name);
            }
        }
        Ok(())
    }
}

/// A mark is forgotten after this many polls without a use. So it stays up to a quarter longer than `forget_after`.
const POLLS: u8 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);
const BATCH_MIN: usize = 500;
const BATCH_MAX: usize = 16_384;
/// The number of marks in one read of the ledger. It is large, because etcd visits all later keys for each page.
const MARKS_PER_PAGE: usize = 100_000;
