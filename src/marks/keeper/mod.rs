//! The async shell around the fences. Only this module calls the transitions of the fences and the ledger.
//!
//! It owns the table of fences, the timer and the waiting requests. A gate gets a [`Flight`] from
//! [`Keeper::quick`] or [`Keeper::admit`], and the flight then commits, settles, or leaves a doubt.
//!
//! Locks: a request takes the mutexes of its fences in the order of their keys. It holds them for a few dozen
//! instructions, and never during an await or a call into the ledger or the table.

mod active;
mod admission;
mod ahead;
mod ask;
mod confirmation;
mod current;
mod deferred;
mod doubts;
mod fence_ref;
mod flight;
mod floors;
mod issuers;
mod joining;
mod lapse_waiters;
mod leaving;
mod observed;
mod operator;
mod quick;
mod raises;
mod recent;
mod session_watch;
mod sessions;
mod stopping;
mod sweeper;
mod timer;
mod work;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use smallvec::SmallVec;

use self::active::ActiveFence;
pub use self::admission::{Admission, Admitted, WaitLimit};
pub use self::ask::{Ask, Refused};
pub use self::current::CurrentKeeper;
use self::deferred::Deferred;
pub(crate) use self::doubts::Awaited;
use self::doubts::Doubts;
pub use self::flight::{Cut, Flight, Lost, Watch};
use self::floors::KeptFloors;
pub use self::issuers::{Issuers, LockNews};
pub(crate) use self::joining::Begun;
pub use self::lapse_waiters::LapseWaiter;
// The name that the first release had for it.
pub use self::lapse_waiters::LapseWaiter as Place;
use self::lapse_waiters::LapseWaiters;
use self::leaving::InUse;
pub use self::observed::OBSERVED_MAX;
pub use self::operator::{FenceView, OperatorError, Page, Reset};
pub(crate) use self::raises::Access;
use self::raises::LAST_RAISES_MAX;
use self::recent::Recent;
pub use self::session_watch::SessionWatch;
pub(crate) use self::sessions::Recorded;
pub(crate) use self::stopping::Busy;
use self::sweeper::Sweeper;
use self::timer::Timer;
pub(crate) use self::work::Work;
use self::work::WorkCounter;
use crate::base::{Clock, Reason, Token};
use crate::decide::fence::{Held, Key, Table, TableBuilder};
use crate::marks::ledger::vacant::Vacant;
use crate::marks::ledger::{KeeperHandle, Ledger, Presence, StoreError};
use crate::observe::events::LastRaise;
use crate::observe::statement::{Raiser, Statements};
use crate::observe::{Decision, Metrics};

/// A fence in the keeper's table.
type Fence<'k> = Held<'k, ActiveFence>;

/// The state of all fences of this process.
pub struct Keeper {
    table: Table<ActiveFence>,
    floors: KeptFloors,
    sweeper: Arc<Sweeper>,
    ledger: Arc<dyn Ledger>,
    /// Whether ownership may lapse. If it can't, the keeper never checks it.
    leased: bool,
    lapse_waiters: LapseWaiters,
    metrics: Arc<Metrics>,
    clock: Clock,
    /// Whether other gates are active too. Then the mark of a fence that is away is only a memory.
    is_one_of_several: bool,
    in_use: InUse,
    /// Writes that were admitted and have not ended, and other work that a stop waits for.
    counter: WorkCounter,
    /// Set at the end of a stop: no write passes its commit point any more.
    sealed: AtomicBool,
    doubts: Doubts,
    /// The highest tokens that rules in observe mode have seen.
    observed: Mutex<Recent<Token>>,
    /// The latest raises, for the refusals of older holders.
    last_raises: Mutex<Recent<(LastRaise, Raiser)>>,
    /// What the clients of the latest raises have said about themselves.
    statements: Statements,
    /// The lock services of the configuration, if it has any.
    issuers: Mutex<Option<Arc<dyn Issuers>>>,
    timer: Timer,
    /// Raises that the ledger has refused, and has not taken since.
    unstored: AtomicUsize,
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
        let footprint = ledger.footprint();
        let table = match footprint.presence {
            Presence::Unrecorded => marks.0.build(),
            Presence::Alone(_) | Presence::Shared(_) => marks.0.build_away(),
        };
        let clock = Clock::new();
        let left = footprint.sessions.and_then(|sessions| sessions.left());
        if let Some(sessions) = footprint
            .sessions
            .filter(|_| hold.is_zero() && left.as_ref().is_none_or(|left| left.sessions.is_empty()))
        {
            sessions.drop_left();
        }
        let keeper = Arc::new(Keeper {
            table,
            floors: KeptFloors::new(ledger.floors()),
            sweeper: Arc::default(),
            leased: ledger.is_leased(),
            lapse_waiters: LapseWaiters::default(),
            is_one_of_several: matches!(footprint.presence, Presence::Shared(_)),
            in_use: InUse::default(),
            ledger,
            metrics,
            clock,
            counter: WorkCounter::default(),
            sealed: AtomicBool::new(false),
            doubts: Doubts::after(left, begun, hold),
            observed: Mutex::new(Recent::new(OBSERVED_MAX)),
            last_raises: Mutex::new(Recent::new(LAST_RAISES_MAX)),
            statements: Statements::default(),
            issuers: Mutex::default(),
            timer: Timer::new(clock),
            unstored: AtomicUsize::new(0),
        });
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
        !self.leased || self.ledger.owned()
    }

    /// Why this instance may not let fenced requests through, for the refusals.
    #[must_use]
    pub fn why_no_owner(&self) -> (Reason, &'static str) {
        match self.ledger.is_shared() {
            true => (
                Reason::NotOwner,
                "this instance is not active now: another one may be",
            ),
            false if self.is_sealed() => (
                Reason::Draining,
                "this instance is stopping; send the request again",
            ),
            false => (
                Reason::StoreUnavailable,
                "the store's disk is full or broken, so that a crash would go unnoticed: only reads are forwarded",
            ),
        }
    }

    /// This instance is not sure any more that it is the owner. That ends all requests under way, also if the
    /// instance is sure again later. The writes past their commit point are then in doubt.
    pub fn lapse(&self) {
        self.lapse_waiters.wake_all();
    }

    /// A waiter that is ready when ownership lapses. `None` if that can't happen.
    pub(crate) fn lapse_waiter(&self) -> Option<LapseWaiter> {
        self.leased.then(|| self.lapse_waiters.enter(self.lapses()))
    }

    /// The tenure is over. The keeper does nothing more, and the timer stops too.
    fn retire(&self) {
        self.lapse();
        self.timer.stop();
        self.sweeper.stop();
    }

    /// How often ownership has lapsed; 0 if it can't.
    fn lapses(&self) -> u64 {
        if self.leased {
            self.lapse_waiters.lapses()
        } else {
            0
        }
    }

    /// The clock that all moments of this keeper are on.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// How many fences there are.
    #[must_use]
    pub fn fences(&self) -> usize {
        self.table.count().saturating_sub(self.table.unused_bare())
    }

    /// How many writes were admitted and have not ended. While writes begin and end, the number may be too
    /// high, but never too low.
    #[must_use]
    pub fn in_flight(&self) -> i64 {
        i64::try_from(self.counter.count(&Work::WRITES)).unwrap_or(i64::MAX)
    }

    /// Whether marks can't be made durable now, as far as is known.
    #[must_use]
    pub fn store_is_failing(&self) -> bool {
        self.unstored.load(Ordering::Acquire) > 0 || self.ledger.is_failing()
    }

    /// Compares a request of a rule that only observes with the marks of such rules.
    ///
    /// # Errors
    /// The rule would refuse the request if it enforced.
    pub fn observe(&self, asks: &[Ask<'_>]) -> Result<Decision, Refused> {
        let keys: SmallVec<[Key; 2]> = asks.iter().map(|ask| self.table.key(ask.name)).collect();
        observed::see(&mut self.observed.lock(), asks, &keys)
    }

    /// How many resources have marks of rules in observe mode.
    #[must_use]
    pub fn observed(&self) -> usize {
        self.observed.lock().len()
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
        if let Some(sessions) = self.ledger.footprint().sessions.filter(|_| self.has_open_cases()) {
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

    /// Lets a fence go on, if it can: its timer has ended, or the last flight that it waited for.
    fn advance(self: &Arc<Self>, fence: &Fence<'_>) {
        let mut slot = fence.active();
        let Some(active) = slot.as_deref_mut() else { return };
        let hold = self.hold_of(fence, active);
        let effects = active.core.advance(&fence.door, self.clock.now(), hold);
        let deferred = active.defer(effects);
        active::rest(&mut slot);
        drop(slot);
        self.carry_out(fence, deferred);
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
