//! Tracks the writes that may still take effect although no request waits for their responses. They are the writes *in
//! doubt*, whose response was lost, and the writes of an *unclean run*, an earlier run of the gate that has crashed. A
//! raise or a reset of a resource's mark (its highest token) has to wait for them.
//!
//! The wait for such a write ends after a fixed time, or earlier by *proof*: the store confirms that the write's
//! session is gone. Until then the session is an *orphan* ([`OrphanedSession`]), and the gate probes the store for it.
//! If a probe finds the orphan alive, raises wait even beyond the fixed time.
//!
//! One mutex guards the lists. A caller may hold the lock of a fence. While the mutex is held, this module queries the
//! orphans and [`JoinedResources`], and notifies the ledger. None of them calls back or waits for I/O.

mod causes;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;

pub(crate) use self::causes::ClosedSession;
use self::causes::DoubtCauses;
use super::in_use::JoinedResources;
use crate::decide::fence::ResourceKey;
use crate::decide::proof::{OrphanRegistry, OrphanedSession, ProbeFinding, RaiseWait, UncleanRun};
use crate::decide::rules::NamePattern;
use crate::marks::ledger::{Ledger, UsageTracking};

/// Says how long a change of a mark has to wait. It never locks or changes a fence.
pub(crate) struct DoubtTracker {
    ledger: Arc<dyn Ledger>,
    in_use: Arc<JoinedResources>,
    lists: Mutex<DoubtLists>,
    /// Whether a lost session may have writes in doubt. It changes only under the mutex. Without such a session and
    /// without an unclean run, a raise needs no lock here.
    has_lost_sessions: AtomicBool,
    unclean_run: ArcSwapOption<UncleanRun>,
    /// Set if the wait at the start is not due to a crash, but to `fencegate store create`, which replaced lost marks.
    follows_lost_marks: AtomicBool,
    /// The names that a rename has introduced. The previous run may have written these resources under any name.
    pub(super) new_names: ArcSwap<Vec<NamePattern>>,
    pub(super) orphans: OrphanRegistry,
    pub(super) causes: DoubtCauses,
    /// The number that the next recorded session gets.
    pub(super) next_session: AtomicU64,
}

#[derive(Default)]
struct DoubtLists {
    /// When each write in doubt stops being in doubt. Past times are removed now and then.
    ends: Vec<Instant>,
    lost: Vec<LostSession>,
    /// The resources whose mark change is blocked. They are checked again after each new probe result for an orphan.
    blocked: HashSet<ResourceKey>,
}

/// A session of this run that has not ended in an orderly way. A *doubt* is one of its writes that is in doubt.
#[derive(Debug)]
pub(super) struct LostSession {
    pub(super) number: u64,
    pub(super) orphan: Arc<OrphanedSession>,
    /// The resources of the session's doubts, each with the time at which the doubt ends.
    pub(super) doubts: Vec<(ResourceKey, Instant)>,
    /// The end of each doubt.
    pub(super) ends: Vec<Instant>,
    /// Whether the other gates were asked to probe the store for the session.
    pub(super) is_shared: bool,
    /// The value of `OrphanedSession::has_settled` that was last reported to the ledger.
    pub(super) has_settled: bool,
}

/// What a change of a mark can wait for, besides ordinary responses and this gate's ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RaiseBlocker {
    Session,
    EarlierRun,
    /// Like `EarlierRun`, but after `store create` has replaced lost marks.
    LostMarks,
    Gates,
    AbandonedWrite,
    Closed(ClosedSession),
}

impl DoubtTracker {
    /// The tracker of a new keeper. After an unclean run, raises may have to wait for `recovery_wait` from `begun` on.
    pub(super) fn new(
        ledger: Arc<dyn Ledger>,
        in_use: Arc<JoinedResources>,
        begun: Instant,
        recovery_wait: Duration,
    ) -> DoubtTracker {
        let sessions = ledger.recovery_record().sessions;
        let orphans = OrphanRegistry::default();
        let left = sessions
            .and_then(|sessions| sessions.leftovers())
            .unwrap_or_default();
        let unclean_run = (!recovery_wait.is_zero() || !left.sessions.is_empty()).then(|| {
            UncleanRun::new(
                left,
                begun,
                recovery_wait,
                recovery_wait.max(WAIT_AFTER_LAST_SEEN_MIN),
                &orphans,
            )
        });
        if unclean_run.is_none() {
            sessions.inspect(|sessions| sessions.drop_leftovers());
        }
        DoubtTracker {
            ledger,
            in_use,
            lists: Mutex::default(),
            has_lost_sessions: AtomicBool::new(false),
            unclean_run: ArcSwapOption::new(unclean_run.map(Arc::new)),
            follows_lost_marks: AtomicBool::new(false),
            new_names: ArcSwap::default(),
            orphans,
            causes: DoubtCauses::default(),
            next_session: AtomicU64::new(0),
        }
    }

    /// Records that the wait at the start follows `store create`, and not a crash.
    pub(crate) fn record_lost_marks(&self) {
        self.follows_lost_marks.store(true, Ordering::Relaxed);
    }

    /// Counts a write that is in doubt until `until`.
    pub(super) fn add(&self, until: Instant) {
        let now = Instant::now();
        let ends = &mut self.lists.lock().ends;
        // Remove past doubts only when the list is full, because a lost connection may add thousands, one by one.
        if ends.len() == ends.capacity() {
            ends.retain(|end| *end > now);
        }
        ends.push(until);
    }

    pub(super) fn add_lost(&self, mut session: LostSession) {
        self.share_if_unproven(&mut session);
        let mut lists = self.lists.lock();
        self.has_lost_sessions
            .fetch_or(!session.doubts.is_empty(), Ordering::SeqCst);
        lists.lost.push(session);
        drop(lists);
        self.orphans.orphan_added.notify_waiters();
    }

    /// How long a change of this resource has to wait for lost sessions and for the previous run. If it has to wait,
    /// the next [`DoubtTracker::close_orphans`] returns `key`.
    pub(super) fn wait_of_change(&self, key: ResourceKey, resource: &str, now: Instant) -> RaiseWait {
        let unclean_run = self.unclean_run.load();
        if unclean_run.is_none() && !self.has_lost_sessions.load(Ordering::SeqCst) {
            return RaiseWait::Over;
        }
        let mut lists = self.lists.lock();
        // Register the key before reading the findings, so that no later finding is missed.
        lists.blocked.insert(key);
        let for_run = unclean_run.as_ref().map_or(RaiseWait::Over, |run| {
            run.wait(self.name_in_previous_run(resource), &self.orphans, now)
        });
        let for_sessions = lists
            .lost_sessions_at(key)
            .map(|lost| lost.orphan.wait(&self.orphans, now));
        for_sessions.fold(for_run, RaiseWait::max)
    }

    /// Sets the names that renames have introduced. Earlier names stay while writes of an ended run may take effect.
    pub(crate) fn set_new_names(&self, mut names: Vec<NamePattern>) {
        if self.unclean_run.load().is_some() || self.has_unsettled_run() {
            names.extend(self.new_names.load().iter().cloned());
        }
        names.sort_by(|one, other| one.as_str().cmp(other.as_str()));
        names.dedup();
        self.new_names.store(Arc::new(names));
    }

    pub(super) fn add_new_names(&self, names: impl Iterator<Item = NamePattern>) {
        let all = names.chain(self.new_names.load().to_vec()).collect();
        self.new_names.store(Arc::new(all));
    }

    /// The resource's name in the previous run. `None` if a rename makes it unknown.
    pub(super) fn name_in_previous_run<'r>(&self, resource: &'r str) -> Option<&'r str> {
        let is_new = self.new_names.load().iter().any(|names| names.fits(resource));
        (!is_new).then_some(resource)
    }

    /// Whether raises of this resource still wait for a lost session, even after the fixed time for its writes.
    pub(super) fn is_blocked(&self, key: ResourceKey) -> bool {
        self.is_blocked_at(key, Instant::now())
    }

    pub(super) fn is_blocked_at(&self, key: ResourceKey, now: Instant) -> bool {
        let blocks_raises = |lost: &LostSession| self.blocks_raises(lost, now);
        self.has_lost_sessions.load(Ordering::SeqCst)
            && self.lists.lock().lost_sessions_at(key).any(blocks_raises)
    }

    /// Whether raises still wait for the session, even after the fixed time for its writes.
    fn blocks_raises(&self, lost: &LostSession, now: Instant) -> bool {
        lost.orphan.wait(&self.orphans, now) > RaiseWait::Unchecked
    }
}

// ---- the results of probes for orphans

impl DoubtTracker {
    /// Drops the orphans that nothing waits for any more, and returns the resources that were blocked. For each doubt
    /// whose session is confirmed gone, it calls `prove` with the resource and the doubt's end, without holding a lock.
    pub(super) fn close_orphans(&self, prove: impl Fn(ResourceKey, Instant)) -> HashSet<ResourceKey> {
        let sessions = self.ledger.recovery_record().sessions;
        let now = Instant::now();
        for lost in self.take_closed(now) {
            if lost.orphan.finding() == Some(ProbeFinding::Gone) {
                self.lists.lock().remove_ends(&lost);
                lost.doubts.iter().rev().for_each(|&(key, end)| prove(key, end));
            }
            sessions.inspect(|sessions| sessions.erase(lost.number));
        }
        let unclean_run = self.unclean_run.load_full();
        if unclean_run.is_some_and(|run| run.wait(None, &self.orphans, now) == RaiseWait::Over) {
            self.unclean_run.store(None);
            sessions.inspect(|sessions| sessions.drop_leftovers());
        }
        std::mem::take(&mut self.lists.lock().blocked)
    }

    /// Removes and returns the sessions that nothing waits for, and notifies the ledger about the others.
    fn take_closed(&self, now: Instant) -> Vec<LostSession> {
        let is_over = |lost: &mut LostSession| match lost.orphan.wait(&self.orphans, now) {
            RaiseWait::Over => true,
            RaiseWait::Unchecked => lost.doubts.is_empty(),
            RaiseWait::Until(_) | RaiseWait::Proof => false,
        };
        let mut lists = self.lists.lock();
        let closed = lists.lost.extract_if(.., is_over).collect();
        // Notify under the lock, so that the ledger gets the latest finding last.
        self.notify_ledger(&mut lists.lost, now);
        let has_lost_sessions = lists.lost.iter().any(|lost| !lost.doubts.is_empty());
        self.has_lost_sessions.store(has_lost_sessions, Ordering::SeqCst);
        closed
    }

    fn notify_ledger(&self, open: &mut [LostSession], now: Instant) {
        let sessions = self.ledger.recovery_record().sessions;
        for lost in open {
            self.share_if_unproven(lost);
            let has_settled = lost.orphan.has_settled(now);
            if std::mem::replace(&mut lost.has_settled, has_settled) != has_settled {
                sessions.inspect(|sessions| sessions.settle(lost.number, has_settled));
            }
        }
        if let Some((sessions, run)) = sessions.zip(self.unclean_run.load_full()) {
            sessions.settle_leftovers(run.settled(now));
        }
    }

    /// Whether a session that may have had writes under way was never seen to end.
    pub(super) fn has_open_orphans(&self) -> bool {
        let unclean_run = self.unclean_run.load();
        let now = Instant::now();
        let is_open = |lost: &LostSession| {
            !lost.doubts.is_empty() && lost.orphan.wait(&self.orphans, now) != RaiseWait::Over
        };
        unclean_run
            .as_ref()
            .is_some_and(|run| run.wait(None, &self.orphans, now) != RaiseWait::Over)
            || self.lists.lock().lost.iter().any(is_open)
    }
}

// ---- other gates

impl DoubtTracker {
    /// Publishes the resource's lost sessions to the other gates. Call this before the gate deletes the record which
    /// says that it uses the resource. Until then, that record makes the other gates wait for these sessions.
    pub(super) fn share_sessions_of(&self, key: ResourceKey) {
        let is_shared = matches!(
            self.ledger.recovery_record().usage_tracking,
            UsageTracking::Shared(_)
        );
        if !is_shared || !self.has_lost_sessions.load(Ordering::SeqCst) {
            return;
        }
        for lost in &mut self.lists.lock().lost {
            if lost.has_doubt_at(key) && lost.orphan.finding() != Some(ProbeFinding::Gone) {
                self.share(lost);
            }
        }
    }

    /// Publishes a session to the other gates if this gate can't probe for it.
    fn share_if_unproven(&self, lost: &mut LostSession) {
        if let RaiseWait::Until(_) | RaiseWait::Unchecked = lost.orphan.wait(&self.orphans, Instant::now()) {
            self.share(lost);
        }
    }

    /// Asks the other gates to probe the store for a session.
    fn share(&self, lost: &mut LostSession) {
        if let UsageTracking::Shared(group) = self.ledger.recovery_record().usage_tracking
            && !lost.is_shared
            && !lost.doubts.is_empty()
            && lost.orphan.session.identity.is_some()
        {
            lost.is_shared = true;
            let resources = self.in_use.ids_of(lost.doubts.iter().map(|(key, _)| *key));
            group.publish_lost_session(lost.number, lost.orphan.session.clone(), resources);
        }
    }

    pub(super) fn lost_orphan(&self, number: u64) -> Option<Arc<OrphanedSession>> {
        let lists = self.lists.lock();
        let lost = lists.lost.iter().find(|lost| lost.number == number)?;
        Some(Arc::clone(&lost.orphan))
    }

    /// Describes the other gates that a change of this resource waits for, if any.
    pub(super) fn waits_for_gates(&self, resource: &str) -> Option<String> {
        match self.ledger.recovery_record().usage_tracking {
            UsageTracking::Shared(group) => group.wait_reason(resource),
            UsageTracking::Alone(_) | UsageTracking::Unrecorded => None,
        }
    }
}

// ---- for operators, and for a stop

impl DoubtTracker {
    /// How many writes are in doubt.
    pub(super) fn count(&self) -> usize {
        let now = Instant::now();
        let mut lists = self.lists.lock();
        lists.ends.retain(|end| *end > now);
        let outlasting = lists.lost.iter().filter(|lost| self.blocks_raises(lost, now));
        let late = outlasting.flat_map(|lost| &lost.ends).filter(|end| **end <= now);
        lists.ends.len() + late.count()
    }

    /// What is left of the wait after a crash.
    pub(super) fn recovery_wait_left(&self) -> Duration {
        let Some(unclean_run) = &*self.unclean_run.load() else {
            return Duration::ZERO;
        };
        let now = Instant::now();
        match unclean_run.wait(None, &self.orphans, now) {
            RaiseWait::Over | RaiseWait::Unchecked => Duration::ZERO,
            RaiseWait::Until(until) => until - now,
            RaiseWait::Proof => unclean_run
                .until()
                .saturating_duration_since(now)
                .max(Duration::from_secs(1)),
        }
    }

    /// Whether writes of a run that has ended may still take effect: of this gate's previous run, or of another gate.
    pub(crate) fn has_unsettled_run(&self) -> bool {
        !self.recovery_wait_left().is_zero()
            || matches!(self.ledger.recovery_record().usage_tracking, UsageTracking::Shared(group) if group.has_unsettled_gate())
    }

    /// How long it takes until all doubts and the wait after a crash are over, if no proof comes.
    pub(crate) fn settles_in(&self) -> Duration {
        let last_end = self.lists.lock().ends.iter().copied().max();
        let doubts_left = last_end.map_or(Duration::ZERO, |end| {
            end.saturating_duration_since(Instant::now())
        });
        doubts_left.max(self.recovery_wait_left())
    }

    /// What a change of this resource waits for, and why.
    pub(super) fn blocker_of(&self, key: ResourceKey, resource: &str) -> Option<(RaiseBlocker, String)> {
        let now = Instant::now();
        if let Some(why) = self.why_lost(key, now) {
            return Some((RaiseBlocker::Session, why));
        }
        if let Some(blocker) = self.causes.why(key, now) {
            return Some(blocker);
        }
        if let Some(why) = self.why_unclean_run(resource, now) {
            return Some(match self.follows_lost_marks.load(Ordering::Relaxed) {
                true => (
                    RaiseBlocker::LostMarks,
                    "writes from before the loss of the marks may still take effect".to_owned(),
                ),
                false => (RaiseBlocker::EarlierRun, why),
            });
        }
        Some((RaiseBlocker::Gates, self.waits_for_gates(resource)?))
    }

    fn why_lost(&self, key: ResourceKey, now: Instant) -> Option<String> {
        let lists = self.lists.lock();
        let lost = lists
            .lost_sessions_at(key)
            .find(|lost| lost.orphan.wait(&self.orphans, now) > RaiseWait::Unchecked)?;
        Some(format!("an answer was lost, and {}", lost.orphan.why()))
    }

    fn why_unclean_run(&self, resource: &str, now: Instant) -> Option<String> {
        let unclean_run = self.unclean_run.load_full()?;
        let why = unclean_run.why(self.name_in_previous_run(resource), &self.orphans, now);
        let why = why.unwrap_or_else(|| "its writes may still take effect".to_owned());
        let waits =
            unclean_run.wait(self.name_in_previous_run(resource), &self.orphans, now) > RaiseWait::Unchecked;
        waits.then(|| format!("the run before has not stopped cleanly, and {why}"))
    }
}

impl DoubtLists {
    /// The lost sessions that have a doubt at this fence.
    fn lost_sessions_at(&self, key: ResourceKey) -> impl Iterator<Item = &LostSession> {
        self.lost.iter().filter(move |lost| lost.has_doubt_at(key))
    }

    fn remove_ends(&mut self, lost: &LostSession) {
        self.ends.sort_unstable();
        for end in lost.ends.iter().rev() {
            if let Ok(at) = self.ends.binary_search(end) {
                self.ends.remove(at);
            }
        }
    }
}

impl LostSession {
    fn has_doubt_at(&self, key: ResourceKey) -> bool {
        self.doubts.iter().any(|doubt| doubt.0 == key)
    }
}

/// The minimum time for which a session of an earlier run blocks raises after it was last seen alive. This applies
/// even after a clean stop.
const WAIT_AFTER_LAST_SEEN_MIN: Duration = Duration::from_secs(1);
