//! The writes that may still take effect although nobody waits for their answers: those in doubt, and those of a
//! run that has crashed. Time settles them, or proof does. A session that is seen alive outlasts the time.

mod interrupted;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;

use self::interrupted::Interrupted;
use super::Fence;
use super::active::ActiveFence;
use super::in_use::InUse;
use crate::base::{Clock, Moment};
use crate::decide::fence::{Key, Step};
use crate::decide::proof::{Case, CaseRegistry, Finding, UncleanRun, Wait};
use crate::marks::ledger::{Ledger, Presence};

/// Says how long a change of a mark has to wait. It never locks or changes a fence.
pub(crate) struct Doubts {
    ledger: Arc<dyn Ledger>,
    in_use: Arc<InUse>,
    clock: Clock,
    pub(super) cases: CaseRegistry,
    /// The ends of the doubts. Past ones are removed when the list is read.
    ends: Mutex<Vec<Moment>>,
    unclean_run: ArcSwapOption<UncleanRun>,
    lost: Mutex<Vec<LostSession>>,
    /// Whether `lost` may have an entry with doubts.
    has_lost: AtomicBool,
    /// The fences that a finding may let go on.
    held: Mutex<HashSet<Key>>,
    pub(super) interrupted: Interrupted,
    pub(super) next_session: AtomicU64,
}

/// A session of this run that has not ended in good order.
#[derive(Debug)]
pub(super) struct LostSession {
    pub(super) number: u64,
    pub(super) case: Arc<Case>,
    /// The fences of its doubts, each with the doubt's end.
    pub(super) doubts: Vec<(Key, Moment)>,
    /// The end of each doubt.
    pub(super) ends: Vec<Moment>,
    /// Whether other gates were asked to look for it.
    pub(super) is_shared: bool,
    /// What the ledger was last told.
    pub(super) has_settled: bool,
}

impl LostSession {
    fn has_doubt_at(&self, key: Key) -> bool {
        self.doubts.iter().any(|doubt| doubt.0 == key)
    }
}

/// What a change of a mark can wait for, besides answers and this gate's store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Awaited {
    Session,
    EarlierRun,
    Gates,
}

impl Doubts {
    /// For a keeper whose raises may have to wait for `hold` from `begun` on.
    pub(super) fn new(
        ledger: Arc<dyn Ledger>,
        in_use: Arc<InUse>,
        clock: Clock,
        begun: Instant,
        hold: Duration,
    ) -> Doubts {
        let (sessions, cases) = (ledger.footprint().sessions, CaseRegistry::default());
        let left = sessions.and_then(|sessions| sessions.left()).unwrap_or_default();
        let unclean_run = (!hold.is_zero() || !left.sessions.is_empty())
            .then(|| UncleanRun::new(left, begun, hold, hold.max(OUT_OF_SIGHT_MIN), &cases));
        if unclean_run.is_none() {
            sessions.inspect(|sessions| sessions.drop_left());
        }
        Doubts {
            ledger,
            in_use,
            clock,
            cases,
            ends: Mutex::default(),
            unclean_run: ArcSwapOption::new(unclean_run.map(Arc::new)),
            lost: Mutex::default(),
            has_lost: AtomicBool::new(false),
            held: Mutex::default(),
            interrupted: Interrupted::default(),
            next_session: AtomicU64::new(0),
        }
    }

    pub(super) fn count(&self) -> usize {
        let now = self.clock.now();
        let lost = self.lost.lock();
        let outlasting = lost.iter().filter(|lost| self.outlasts(lost));
        let late = outlasting
            .flat_map(|lost| &lost.ends)
            .filter(|end| **end <= now)
            .count();
        drop(lost);
        let mut ends = self.ends.lock();
        ends.retain(|until| *until > now);
        ends.len() + late
    }

    pub(super) fn hold_left(&self) -> Duration {
        let (unclean_run, now) = (self.unclean_run.load(), Instant::now());
        let Some(unclean_run) = &*unclean_run else {
            return Duration::ZERO;
        };
        match unclean_run.wait(None, &self.cases, now) {
            Wait::Over | Wait::Unchecked => Duration::ZERO,
            Wait::Until(until) => until - now,
            Wait::Proof => unclean_run
                .until()
                .saturating_duration_since(now)
                .max(Duration::from_secs(1)),
        }
    }

    /// How long it takes until all doubts and the wait after a crash are over, if no proof comes.
    pub(crate) fn settles_in(&self) -> Duration {
        let last_doubt = self.ends.lock().iter().copied().max().unwrap_or_default();
        last_doubt.since(self.clock.now()).max(self.hold_left())
    }

    pub(super) fn awaited(&self, key: Key, resource: &str) -> Option<(Awaited, String)> {
        let now = Instant::now();
        let of_lost = || {
            let lost = self.lost.lock();
            let mut of_key = lost.iter().filter(|lost| lost.has_doubt_at(key));
            let lost = of_key.find(|lost| lost.case.wait(&self.cases, now) > Wait::Unchecked)?;
            Some(format!("an answer was lost, and {}", lost.case.why()))
        };
        let of_unclean_run = || {
            let unclean_run = self.unclean_run.load_full()?;
            let why = unclean_run.why(Some(resource), &self.cases, now);
            let why = why.unwrap_or_else(|| "its writes may still take effect".to_owned());
            let waits = unclean_run.wait(Some(resource), &self.cases, now) > Wait::Unchecked;
            waits.then(|| format!("the run before has not stopped cleanly, and {why}"))
        };
        let session = of_lost()
            .or_else(|| self.interrupted.why(key, now))
            .map(|why| (Awaited::Session, why));
        session
            .or_else(|| Some((Awaited::EarlierRun, of_unclean_run()?)))
            .or_else(|| Some((Awaited::Gates, self.waits_for_gates(resource)?)))
    }

    /// Which other gates a change of this resource waits for.
    pub(super) fn waits_for_gates(&self, resource: &str) -> Option<String> {
        match self.ledger.footprint().presence {
            Presence::Shared(crew) => crew.waits_for(resource),
            Presence::Alone(_) | Presence::Unrecorded => None,
        }
    }

    /// Drops what nothing waits for any more, and returns the fences that were held. `prove` gets the fence and the end
    /// of each doubt that has proof. It runs without a lock.
    pub(super) fn close_cases(&self, prove: impl Fn(Key, Moment)) -> HashSet<Key> {
        let (sessions, now) = (self.ledger.footprint().sessions, Instant::now());
        let mut lost = self.lost.lock();
        let is_over = |lost: &mut LostSession| match lost.case.wait(&self.cases, now) {
            Wait::Over => true,
            Wait::Unchecked => lost.doubts.is_empty(),
            Wait::Until(_) | Wait::Proof => false,
        };
        let closed: Vec<LostSession> = lost.extract_if(.., is_over).collect();
        for lost in lost.iter_mut() {
            self.share(lost);
            let has_settled = lost.case.has_settled(now);
            if std::mem::replace(&mut lost.has_settled, has_settled) != has_settled {
                sessions.inspect(|sessions| sessions.settle(lost.number, has_settled));
            }
        }
        // Under the lock too, so that the ledger hears the latest finding last.
        if let Some((sessions, run)) = sessions.zip(self.unclean_run.load_full()) {
            sessions.settle_left(run.settled(now));
        }
        let has_lost = lost.iter().any(|lost| !lost.doubts.is_empty());
        self.has_lost.store(has_lost, Ordering::SeqCst);
        drop(lost);
        for lost in closed {
            if lost.case.finding() == Some(Finding::Gone) {
                self.remove_ends(&lost);
                lost.doubts.iter().rev().for_each(|&(key, end)| prove(key, end));
            }
            sessions.inspect(|sessions| sessions.erase(lost.number));
        }
        let unclean_run = self.unclean_run.load_full();
        if unclean_run.is_some_and(|run| run.wait(None, &self.cases, now) == Wait::Over) {
            self.unclean_run.store(None);
            sessions.inspect(|sessions| sessions.drop_left());
        }
        std::mem::take(&mut *self.held.lock())
    }

    fn remove_ends(&self, lost: &LostSession) {
        let mut ends = self.ends.lock();
        ends.sort_unstable();
        for end in lost.ends.iter().rev() {
            if let Ok(at) = ends.binary_search(end) {
                ends.remove(at);
            }
        }
    }

    pub(super) fn add(&self, until: Moment) {
        let now = self.clock.now();
        let mut ends = self.ends.lock();
        // Only when the list is full, and not each time: a lost connection may add thousands of doubts, one
        // by one.
        if ends.len() == ends.capacity() {
            ends.retain(|until| *until > now);
        }
        ends.push(until);
    }

    /// Whether a session that may have had writes under way was never seen to end.
    pub(super) fn has_open_cases(&self) -> bool {
        let (unclean_run, now) = (self.unclean_run.load(), Instant::now());
        let is_open =
            |lost: &LostSession| !lost.doubts.is_empty() && lost.case.wait(&self.cases, now) != Wait::Over;
        unclean_run
            .as_ref()
            .is_some_and(|run| run.wait(None, &self.cases, now) != Wait::Over)
            || self.lost.lock().iter().any(is_open)
    }

    /// Asks the other gates to look for a session, if this one can't.
    fn share(&self, lost: &mut LostSession) {
        if let Wait::Until(_) | Wait::Unchecked = lost.case.wait(&self.cases, Instant::now()) {
            self.publish(lost);
        }
    }

    /// Comes before the gate leaves a resource: its use has told the others of these sessions until then.
    pub(super) fn share_sessions_of(&self, key: Key) {
        let is_shared = matches!(self.ledger.footprint().presence, Presence::Shared(_));
        if !is_shared || !self.has_lost.load(Ordering::SeqCst) {
            return;
        }
        for lost in self.lost.lock().iter_mut() {
            if lost.has_doubt_at(key) && lost.case.finding() != Some(Finding::Gone) {
                self.publish(lost);
            }
        }
    }

    fn publish(&self, lost: &mut LostSession) {
        if let Presence::Shared(crew) = self.ledger.footprint().presence
            && !lost.is_shared
            && !lost.doubts.is_empty()
            && lost.case.session.identity.is_some()
        {
            lost.is_shared = true;
            let resources = self.in_use.ids_of(lost.doubts.iter().map(|(key, _)| *key));
            crew.lose(lost.number, lost.case.session.clone(), resources);
        }
    }

    pub(super) fn lost_case(&self, number: u64) -> Option<Arc<Case>> {
        let lost = self.lost.lock();
        lost.iter()
            .find(|lost| lost.number == number)
            .map(|lost| Arc::clone(&lost.case))
    }

    pub(super) fn add_lost(&self, mut session: LostSession) {
        self.share(&mut session);
        let mut lost = self.lost.lock();
        self.has_lost
            .fetch_or(!session.doubts.is_empty(), Ordering::SeqCst);
        lost.push(session);
        drop(lost);
        self.cases.opened.notify_waiters();
    }

    /// Whether a lost session keeps the resource from settling, whatever the time is.
    pub(super) fn is_held(&self, key: Key) -> bool {
        let holds = |lost: &LostSession| lost.has_doubt_at(key) && self.outlasts(lost);
        self.has_lost.load(Ordering::SeqCst) && self.lost.lock().iter().any(holds)
    }

    fn outlasts(&self, lost: &LostSession) -> bool {
        lost.case.wait(&self.cases, Instant::now()) > Wait::Unchecked
    }

    /// The moment before which the change that is under way at this fence must not go to the ledger.
    pub(super) fn hold_of(&self, fence: &Fence<'_>, active: &ActiveFence) -> Moment {
        match active.core.step() {
            Step::Open => Moment::default(),
            Step::Draining | Step::Committing(_) | Step::Unstored { .. } => {
                self.hold_of_change(fence, &active.named())
            }
        }
    }

    /// The same for a change that may begin now.
    pub(super) fn hold_of_change(&self, fence: &Fence<'_>, name: &str) -> Moment {
        let unclean_run = self.unclean_run.load();
        if unclean_run.is_none() && !self.has_lost.load(Ordering::SeqCst) {
            return Moment::default();
        }
        // Before the findings are read, so that no later one is missed.
        self.held.lock().insert(fence.key());
        let now = Instant::now();
        let lost = self.lost.lock();
        let of_key = lost.iter().filter(|lost| lost.has_doubt_at(fence.key()));
        let waits = of_key.map(|lost| lost.case.wait(&self.cases, now));
        let of_run = unclean_run
            .as_ref()
            .map(|run| run.wait(Some(name), &self.cases, now));
        match waits.chain(of_run).max() {
            None | Some(Wait::Over | Wait::Unchecked) => Moment::default(),
            Some(Wait::Until(until)) => self.clock.now().plus(until - now),
            Some(Wait::Proof) => Moment(u64::MAX),
        }
    }
}

/// How long a session of an earlier run counts after it was last seen alive, even if that run has stopped cleanly.
const OUT_OF_SIGHT_MIN: Duration = Duration::from_secs(1);
