//! The async shell around the fences. Only this module calls the transitions of the fences and the ledger.
//!
//! The machine in [`crate::decide::resource`] decides, and this module has its mutexes, wakers, timers, ledger and
//! metrics. `transition.rs` gives the machine an event, and `effects.rs` carries out what comes back.
//!
//! Each field of the [`Keeper`] owns one kind of state with its locks. The keeper itself has the steps that need
//! several of them, such as the transitions. A gate gets a [`Flight`] from [`Keeper::quick`] or
//! [`Keeper::admit`], and the flight then commits, settles, or leaves a doubt.
//!
//! Locks: a request takes the mutexes of its fences in the order of their keys. It holds them for a few dozen
//! instructions, and never during an await, a call into the table, or a call into the ledger that can wait or call back.

mod abandoned;
mod active;
mod admission;
mod ask;
mod brief;
mod confirmation;
mod current;
mod doubts;
mod effects;
mod fence_ref;
mod fences;
mod flight;
mod floors;
mod in_use;
mod issuers;
mod joining;
mod observed;
mod operator;
mod ownership;
mod persisting;
mod quick;
mod raises;
mod recent;
mod renames;
mod retirement;
mod session_watch;
mod sessions;
mod sweeper;
#[cfg(test)]
mod tests;
mod timer;
mod token_order;
mod transition;
mod work;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use smallvec::SmallVec;

pub(crate) use self::abandoned::AbandonedWrite;
use self::abandoned::AbandonedWrites;
use self::active::{ActiveFence, WaiterKind};
pub(crate) use self::admission::Begun;
pub use self::admission::{Admission, Admitted, WaitLimit};
pub use self::ask::{Ask, Refused};
pub use self::current::CurrentKeeper;
use self::doubts::Doubts;
pub(crate) use self::doubts::{Awaited, ClosedSession};
use self::fences::Fences;
pub use self::flight::{Cut, Flight, Lost, Watch};
use self::floors::FloorWriter;
use self::in_use::InUse;
use self::issuers::CurrentIssuers;
pub use self::issuers::{Issuers, LockNews};
pub use self::observed::OBSERVED_MAX;
pub(crate) use self::operator::ResetOutcome;
pub use self::operator::{FenceView, OperatorError, Page, Reset};
pub use self::ownership::LapseWaiter;
pub use self::ownership::LapseWaiter as Place; // its name in the first release
use self::ownership::Ownership;
use self::persisting::UnstoredRaises;
pub(crate) use self::raises::Access;
use self::raises::RaiseLog;
use self::recent::Recent;
pub(crate) use self::renames::Linking;
use self::renames::RenameHolds;
pub use self::session_watch::SessionWatch;
pub(crate) use self::sessions::{Recorded, Recording};
use self::sweeper::Sweeper;
use self::timer::Timer;
use self::token_order::TokenOrder;
use self::work::WorkCounter;
pub(crate) use self::work::{Busy, Work};
use crate::base::{Clock, Reason, Token};
use crate::decide::fence::{Held, Key, TableBuilder};
use crate::marks::ledger::vacant::Vacant;
use crate::marks::ledger::{KeeperHandle, Ledger, Presence, RaiseRecords, StoreError};
use crate::observe::events::LastRaise;
use crate::observe::statement::{Remarks, Statement};
use crate::observe::{Decision, Metrics};

/// A fence in the keeper's table.
type Fence<'k> = Held<'k, ActiveFence>;

/// The state of all fences of this process.
pub struct Keeper {
    pub(crate) fences: Fences,
    floor_writer: FloorWriter,
    sweeper: Arc<Sweeper>,
    token_order: TokenOrder,
    ledger: Arc<dyn Ledger>,
    pub(crate) ownership: Ownership,
    metrics: Arc<Metrics>,
    clock: Clock,
    in_use: Arc<InUse>,
    pub(crate) work: WorkCounter,
    pub(crate) doubts: Doubts,
    pub(crate) abandoned: AbandonedWrites,
    /// The highest tokens that rules in observe mode have seen.
    observed: Mutex<Recent<Token>>,
    raises: RaiseLog,
    renames: RenameHolds,
    issuers: CurrentIssuers,
    timer: Timer,
    unstored: UnstoredRaises,
}

impl Keeper {
    /// A keeper for a ledger whose marks are in `marks`. Raises wait for `hold` from now on, since the last
    /// run did not stop cleanly. `hold` is zero if it did.
    #[must_use]
    pub fn new(marks: Marks, ledger: Arc<dyn Ledger>, metrics: Arc<Metrics>, hold: Duration) -> Arc<Keeper> {
        Keeper::since(Instant::now(), marks, ledger, metrics, hold)
    }

    /// The same, but the wait counts from `begun`, which is past.
    #[must_use]
    pub fn since(
        begun: Instant,
        marks: Marks,
        ledger: Arc<dyn Ledger>,
        metrics: Arc<Metrics>,
        hold: Duration,
    ) -> Arc<Keeper> {
        let fences = Fences::new(marks, ledger.floors(), ledger.footprint().presence);
        let (clock, in_use) = (Clock::new(), Arc::default());
        let keeper = Arc::new(Keeper {
            fences,
            doubts: Doubts::new(Arc::clone(&ledger), Arc::clone(&in_use), begun, hold),
            floor_writer: FloorWriter::new(Arc::clone(&ledger), Arc::clone(&metrics)),
            ownership: Ownership::new(&ledger),
            raises: RaiseLog::new(&*ledger, Arc::clone(&metrics)),
            renames: RenameHolds::default(),
            sweeper: Arc::default(),
            token_order: TokenOrder::default(),
            in_use,
            ledger,
            metrics,
            clock,
            work: WorkCounter::default(),
            abandoned: AbandonedWrites::default(),
            observed: Mutex::new(Recent::new(OBSERVED_MAX)),
            issuers: CurrentIssuers::default(),
            timer: Timer::new(clock),
            unstored: UnstoredRaises::default(),
        });
        let records = keeper.ledger.footprint().raises;
        for (name, record) in records.into_iter().flat_map(RaiseRecords::take_loaded) {
            keeper.raises.learn(keeper.fences.key(&name), &record);
        }
        if let Presence::Shared(crew) = keeper.ledger.footprint().presence {
            let handle: Arc<dyn KeeperHandle> = keeper.clone();
            crew.attach(Arc::downgrade(&handle));
        }
        Timer::start(&keeper);
        keeper
    }

    /// The keeper of a standby instance. It admits no fenced request.
    #[must_use]
    pub fn vacant(metrics: Arc<Metrics>) -> Arc<Keeper> {
        Keeper::new(Marks::default(), Arc::new(Vacant), metrics, Duration::ZERO)
    }

    /// Whether this instance may let fenced requests through at this moment.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.ownership.holds()
    }

    /// Whether ownership can lapse.
    #[inline]
    pub(crate) fn is_leased(&self) -> bool {
        self.ownership.is_leased()
    }

    /// Why this instance may not let fenced requests through, for the refusals.
    #[must_use]
    pub fn why_no_owner(&self) -> (Reason, &'static str) {
        match self.ledger.is_shared() {
            true => (
                Reason::NotOwner,
                "this gate is not active now: another one may be",
            ),
            false if self.work.is_sealed() => {
                (Reason::Draining, "this gate is stopping; send the request again")
            }
            false => (
                Reason::StoreUnavailable,
                "the disk of the marks is full or broken, so that a crash would go unnoticed: only reads are forwarded",
            ),
        }
    }

    /// This instance is not sure any more that it is the owner. That ends all requests under way, also if the
    /// instance is sure again later. The writes past their commit point are then in doubt.
    pub fn lapse(&self) {
        self.ownership.wake_all();
    }

    /// The clock that all moments of this keeper are on.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// How many fences there are.
    #[must_use]
    pub fn fences(&self) -> usize {
        let table = &self.fences.table;
        table.count().saturating_sub(table.unused_bare())
    }

    /// How many writes were admitted and have not ended. While writes begin and end, the number may be too
    /// high, but never too low.
    #[must_use]
    pub fn in_flight(&self) -> i64 {
        i64::try_from(self.work.count(&Work::WRITES)).unwrap_or(i64::MAX)
    }

    /// Whether marks can't be made durable now, as far as is known.
    #[must_use]
    pub fn store_is_failing(&self) -> bool {
        self.unstored.any() || self.ledger.is_failing()
    }

    /// Compares a request of a rule that only observes with the marks of such rules.
    ///
    /// # Errors
    /// The rule would refuse the request if it enforced.
    pub fn observe(&self, asks: &[Ask<'_>]) -> Result<Decision, Refused> {
        let keys: SmallVec<[Key; 2]> = asks.iter().map(|ask| self.fences.key(ask.name)).collect();
        observed::see(&mut self.observed.lock(), asks, &keys)
    }

    /// Forgets the marks of rules in observe mode.
    pub(crate) fn forget_observed(&self) {
        let _freed_without_the_lock =
            std::mem::replace(&mut *self.observed.lock(), Recent::new(OBSERVED_MAX));
    }

    /// How many resources have marks of rules in observe mode.
    #[must_use]
    pub fn observed(&self) -> usize {
        self.observed.lock().len()
    }

    /// Cuts all writes that have not passed their commit point, also later ones. The others go on. So once
    /// [`Keeper::is_settled`] is true after this call, no write of this keeper can take effect any more.
    pub(crate) fn seal(&self) {
        if self.work.seal() || self.in_flight() == 0 {
            return;
        }
        let mut wakers = Vec::new();
        self.fences.table.each_active(|_, active| {
            wakers.extend(active.wakers(WaiterKind::Uncommitted));
            wakers.extend(active.wakers(WaiterKind::Exposed));
        });
        wakers.into_iter().for_each(std::task::Waker::wake);
    }

    /// The latest raise of a resource, if it is remembered.
    #[must_use]
    pub fn last_raise(&self, resource: &str) -> Option<LastRaise> {
        self.raises.last(self.fences.key(resource))
    }

    /// See [`RaiseLog::explain_stale`].
    pub(crate) fn explain_stale(
        &self,
        resource: &str,
        highest: Option<&str>,
        client: Option<Arc<Statement>>,
        write: bool,
    ) -> (Option<LastRaise>, Remarks) {
        let key = self.fences.key(resource);
        let is_only_read = || self.fences.at(key).is_some_and(|fence| fence.is_only_read());
        self.raises
            .explain_stale(key, highest, is_only_read, client, write)
    }

    /// How many writes may still take effect though their answer is lost.
    #[must_use]
    pub fn in_doubt(&self) -> usize {
        self.doubts.count()
    }

    /// How much of the wait after a crash is left at most. While it waits for proof, this is at least a second.
    #[must_use]
    pub fn hold_left(&self) -> Duration {
        self.doubts.hold_left()
    }

    /// What a change of this resource waits for, besides ordinary answers and this gate's store. The text names hosts, so it is
    /// not for clients.
    pub(crate) fn awaited(&self, resource: &str) -> Option<(Awaited, String)> {
        let abandoned = || Some((Awaited::AbandonedWrite, self.abandoned.oldest_on(resource)?));
        abandoned().or_else(|| self.doubts.awaited(self.fences.key(resource), resource))
    }

    /// Tells operators why a write on these resources is in doubt for `settle_after`.
    pub(crate) fn tell_interrupted<'r>(
        &self,
        listener: &str,
        resources: impl Iterator<Item = &'r str>,
        settle_after: Duration,
        why: &Arc<str>,
    ) {
        let keys = resources.map(|name| self.fences.key(name));
        self.doubts.interrupted.tell(listener, keys, settle_after, why);
    }

    /// Tells operators why a closed session on these resources is in doubt for `settle_after`.
    pub(crate) fn tell_closed<'r>(
        &self,
        resources: impl Iterator<Item = &'r str>,
        settle_after: Duration,
        closed: ClosedSession,
    ) {
        let keys = resources.map(|name| self.fences.key(name));
        self.doubts.interrupted.tell_closed(keys, settle_after, closed);
    }

    /// Whether no write may still take effect. If this is true when all listeners are closed, the stop is
    /// clean.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.in_flight() == 0 && self.in_doubt() == 0 && self.hold_left().is_zero()
    }

    /// Stops the timer and closes the ledger. The ledger first commits the raises that it has already got.
    ///
    /// # Errors
    /// The ledger failed. The next start then treats this stop as unclean.
    pub fn close(&self, clean: bool) -> Result<(), StoreError> {
        self.timer.stop();
        self.sweeper.stop();
        let sessions = self.ledger.footprint().sessions;
        if let Some(sessions) = sessions.filter(|_| self.doubts.has_open_cases()) {
            sessions.keep();
        }
        self.ledger.close(clean)
    }

    /// Tells the ledger that the wait after a crash is over.
    ///
    /// # Errors
    /// The ledger failed. A later start then waits longer than necessary.
    pub fn note_settle_after(&self, settle_after: Duration) -> Result<(), StoreError> {
        self.ledger.note_settle_after(settle_after)
    }
}

impl std::fmt::Debug for Keeper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keeper")
            .field("fences", &self.fences())
            .field("in_flight", &self.in_flight())
            .finish_non_exhaustive()
    }
}

/// The marks that a ledger had at the start, for a new [`Keeper`].
#[derive(Debug, Default)]
pub struct Marks(TableBuilder<ActiveFence>);

impl Marks {
    /// Adds one mark of the ledger.
    pub fn load(&mut self, name: &str, token: Token) {
        self.0.load(name, token);
    }
}
