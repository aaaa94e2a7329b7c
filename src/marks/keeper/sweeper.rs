//! A thread that finds the marks that nobody has used for their `forget_after`.
//!
//! Requests read no clock. The thread looks at each passing mark [`LOOKS`] times in that time, and the door
//! says whether it was used since the last look. The table has no names, so the thread keeps them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::Keeper;
use super::active::ActiveFence;
use super::fences::Fences;
use crate::base::TokenFormat;
use crate::base::clock::wall_ms;
use crate::decide::fence::Usage;
use crate::decide::rules::Forgetting;
use crate::marks::ledger::{Floor, FloorLimit, Mark, Presence, StoreError};
use crate::observe::paced;

/// What the keeper tells the thread.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    inbox: Mutex<Inbox>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Inbox {
    rules: Arc<Forgetting>,
    /// The resources that have got a mark since the thread last looked.
    new: Vec<(Arc<str>, TokenFormat)>,
    has_thread: bool,
    is_stopped: bool,
}

impl Sweeper {
    /// A resource has got its first mark, or a reset may have changed its format.
    pub(super) fn note(&self, name: &Arc<str>, format: TokenFormat) {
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

    /// From now on marks go by these rules. If they differ from those before, the time of all marks begins again.
    pub(super) fn forget_by(self: &Arc<Self>, keeper: &Arc<Keeper>, rules: &Arc<Forgetting>) {
        keeper.token_order.set_rules(rules);
        if let Presence::Shared(crew) = keeper.ledger.footprint().presence {
            keeper.fences.brief.set_rules(rules);
            // Only the store knows whether another gate uses a mark.
            return crew.forget_by(Arc::clone(rules));
        }
        let mut inbox = self.inbox.lock();
        if inbox.rules == *rules {
            return;
        }
        inbox.rules = Arc::clone(rules);
        if !inbox.has_thread {
            let (keeper, sweeper) = (Arc::downgrade(keeper), Arc::clone(self));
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

fn run(keeper: &Weak<Keeper>, sweeper: &Sweeper) {
    let mut sweep = Sweep::default();
    loop {
        let mut inbox = sweeper.inbox.lock();
        if !inbox.is_stopped && Arc::ptr_eq(&inbox.rules, &sweep.rules) {
            sweeper.changed.wait_for(&mut inbox, sweep.pause());
        }
        if inbox.is_stopped {
            return;
        }
        if !Arc::ptr_eq(&inbox.rules, &sweep.rules) {
            sweep = Sweep {
                rules: Arc::clone(&inbox.rules),
                ..Sweep::default()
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
struct Sweep {
    rules: Arc<Forgetting>,
    /// Whether the marks that the store had before are in `groups`.
    has_read_store: bool,
    /// The passing marks, by their `forget_after`.
    groups: BTreeMap<Duration, Group>,
}

struct Group {
    /// When the last look has ended.
    looked_at: Instant,
    marks: BTreeMap<Arc<str>, Watched>,
}

struct Watched {
    format: TokenFormat,
    /// How many looks in a row have seen the mark without a use between them.
    looks: u8,
}

impl Sweep {
    fn pause(&self) -> Duration {
        let left = |(after, group): (&Duration, &Group)| {
            (*after / u32::from(LOOKS)).saturating_sub(group.looked_at.elapsed())
        };
        let next = self.groups.iter().map(left).min();
        next.unwrap_or(PAUSE_MAX).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    fn add(&mut self, name: Arc<str>, format: TokenFormat) {
        let Some(fate) = self.rules.fate(&name, format) else {
            return;
        };
        let group = self.groups.entry(fate.after).or_insert_with(|| Group {
            looked_at: Instant::now(),
            marks: BTreeMap::new(),
        });
        group.marks.insert(name, Watched { format, looks: 0 });
    }

    fn step(&mut self, keeper: &Keeper) -> Result<(), StoreError> {
        keeper.floor_writer.forget(&keeper.fences, &keeper.raises, &[])?;
        if !self.has_read_store {
            self.read_store(keeper)?;
            self.has_read_store = true;
        }
        for (after, group) in &mut self.groups {
            if group.looked_at.elapsed() >= *after / u32::from(LOOKS) {
                let mut idle = group.look(&keeper.fences, &self.rules);
                group.looked_at = Instant::now();
                keep_leaps(keeper, &self.rules, &mut idle)?;
                group.forget(keeper, &self.rules, &idle)?;
            }
        }
        Ok(())
    }

    fn read_store(&mut self, keeper: &Keeper) -> Result<(), StoreError> {
        for prefix in Arc::clone(&self.rules).prefixes(None) {
            each_mark(keeper, prefix, |name, mark| self.add(name.into(), mark.format))?;
        }
        Ok(())
    }
}

/// Takes out the marks that would move their floor by more than `max_step`.
fn keep_leaps(
    keeper: &Keeper,
    rules: &Forgetting,
    idle: &mut Vec<(Arc<str>, Floor)>,
) -> Result<(), StoreError> {
    let fate = |name: &str, floor: &Floor| rules.fate(name, floor.mark.format);
    let marks = idle
        .iter()
        .filter_map(|(name, floor)| Some((&**name, floor.mark.token, fate(name, floor)?)));
    for mut limit in FloorLimit::all_for(marks, &keeper.fences.floors()) {
        if let Some(prefix) = limit.prefix_to_read() {
            each_mark(keeper, &prefix, |name, mark| limit.compare_with(&name, mark))?;
        }
        let highest = limit.highest_to_forget();
        idle.retain(|(name, floor)| {
            Some(floor.mark.token) <= highest || fate(name, floor).is_none_or(|fate| !limit.counts_for(&fate))
        });
    }
    Ok(())
}

fn each_mark(keeper: &Keeper, prefix: &str, mut take: impl FnMut(String, Mark)) -> Result<(), StoreError> {
    let mut after = None;
    loop {
        let page = keeper.ledger.scan(prefix, after.as_deref(), PAGE)?;
        after = page.get(PAGE - 1).map(|(name, _)| name.clone());
        page.into_iter().for_each(|(name, mark)| take(name, mark));
        if after.is_none() {
            return Ok(());
        }
    }
}

impl Group {
    /// Looks at each mark. Returns those whose time is over, each with the floor that it needs.
    fn look(&mut self, fences: &Fences, rules: &Forgetting) -> Vec<(Arc<str>, Floor)> {
        let (mut idle, raised_at_ms) = (Vec::new(), wall_ms());
        self.marks.retain(|name, watched| {
            let token = match fences.table.doze(fences.key(name), ActiveFence::is_idle) {
                Usage::Absent => return false,
                Usage::Used => {
                    watched.looks = 1;
                    return true;
                }
                Usage::Idle(token) => token,
            };
            watched.looks = watched.looks.saturating_add(1);
            if watched.looks > LOOKS
                && let Some(fate) = rules.fate(name, watched.format)
            {
                let (pattern, format) = (fate.pattern.clone(), fate.format);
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
        rules: &Arc<Forgetting>,
        mut idle: &[(Arc<str>, Floor)],
    ) -> Result<(), StoreError> {
        let mut arrived_before = 0;
        while !idle.is_empty() {
            let inbox = keeper.sweeper.inbox.lock();
            if inbox.is_stopped || !Arc::ptr_eq(&inbox.rules, rules) {
                break;
            }
            // Raises wait for a deletion, so it is small. But marks must go faster than they come.
            let arrived = inbox.new.len() - std::mem::replace(&mut arrived_before, inbox.new.len());
            drop(inbox);
            let (batch, rest) = idle.split_at((BATCH_MIN + 2 * arrived).min(BATCH_MAX).min(idle.len()));
            idle = rest;
            for name in keeper
                .floor_writer
                .forget(&keeper.fences, &keeper.raises, batch)?
            {
                self.marks.remove(&name);
                keeper.note_forgotten(&name);
            }
        }
        Ok(())
    }
}

/// A mark goes after this many looks without a use. So it stays up to a quarter longer than `forget_after`.
const LOOKS: u8 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);
const BATCH_MIN: usize = 500;
const BATCH_MAX: usize = 16_384;
/// For each page, etcd visits all keys that follow it.
const PAGE: usize = 100_000;
