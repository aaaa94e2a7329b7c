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
mod fence_ref;
mod flight;
mod floors;
mod issuers;
mod lapse_waiters;
mod observed;
mod operator;
mod raises;
mod recent;
mod session_watch;
mod stopping;
mod sweeper;
mod tally;
mod timer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use smallvec::SmallVec;

use self::active::ActiveFence;
pub use self::admission::{Admission, Admitted, WaitLimit};
pub use self::ask::{Ask, Refused};
pub use self::current::CurrentKeeper;
pub use self::flight::{Cut, Flight, Lost, Watch};
use self::floors::KeptFloors;
pub use self::issuers::{Issuers, LockNews};
pub use self::lapse_waiters::LapseWaiter;
// The name that the first release had for it.
pub use self::lapse_waiters::LapseWaiter as Place;
use self::lapse_waiters::LapseWaiters;
pub use self::observed::OBSERVED_MAX;
pub use self::operator::{FenceView, OperatorError, Page, Reset};
pub(crate) use self::raises::Access;
use self::raises::{LAST_RAISES_MAX, Source};
use self::recent::Recent;
pub use self::session_watch::SessionWatch;
pub(crate) use self::stopping::Busy;
use self::sweeper::Sweeper;
use self::tally::Tally;
pub(crate) use self::tally::Work;
use self::timer::Timer;
use crate::base::clock::wall_ms;
use crate::base::{Clock, Moment, Reason, Token, TokenFormat};
use crate::fence::{Effects, Held, Key, Persist, Step, Table, TableBuilder};
use crate::ledger::vacant::Vacant;
use crate::ledger::{Audit, Change, Ledger, Mark, StoreError};
use crate::observe::events::{Actor, Happening, LastRaise, Text};
use crate::observe::recent::Cause;
use crate::observe::statement::{Raiser, Statements};
use crate::observe::{Decision, Metrics, events, record};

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
    /// The end of the wait after a crash; zero if there is none.
    hold: Moment,
    /// Writes that were admitted and have not ended, and other work that a stop waits for.
    tally: Tally,
    /// Set at the end of a stop: no write passes its commit point any more.
    sealed: AtomicBool,
    /// The ends of the doubts. Past ones are removed when the list is read.
    doubts: Mutex<Vec<Moment>>,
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
        let table = marks.0.build();
        let clock = Clock::new();
        let left = hold.saturating_sub(begun.elapsed());
        let hold = if left.is_zero() {
            Moment::default()
        } else {
            clock.now().plus(left)
        };
        let keeper = Arc::new(Keeper {
            table,
            floors: KeptFloors::new(ledger.floors()),
            sweeper: Arc::default(),
            leased: ledger.is_leased(),
            lapse_waiters: LapseWaiters::default(),
            ledger,
            metrics,
            clock,
            hold,
            tally: Tally::default(),
            sealed: AtomicBool::new(false),
            doubts: Mutex::new(Vec::new()),
            observed: Mutex::new(Recent::new(OBSERVED_MAX)),
            last_raises: Mutex::new(Recent::new(LAST_RAISES_MAX)),
            statements: Statements::default(),
            issuers: Mutex::default(),
            timer: Timer::new(clock),
            unstored: AtomicUsize::new(0),
        });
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
                "this instance does not own the fences: another one may",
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
        self.table.count()
    }

    /// How many writes were admitted and have not ended. While writes begin and end, the number may be too
    /// high, but never too low.
    #[must_use]
    pub fn in_flight(&self) -> i64 {
        i64::try_from(self.tally.count(&Work::WRITES)).unwrap_or(i64::MAX)
    }

    /// How many writes may still take effect though their answer is lost.
    #[must_use]
    pub fn in_doubt(&self) -> usize {
        let now = self.clock.now();
        let mut doubts = self.doubts.lock();
        doubts.retain(|until| *until > now);
        doubts.len()
    }

    /// How much of the wait after a crash is left.
    #[must_use]
    pub fn hold_left(&self) -> Duration {
        self.hold.since(self.clock.now())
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
        let effects = active.core.advance(&fence.door, self.clock.now(), self.hold);
        let chores = active.chores(effects);
        active::rest(&mut slot);
        drop(slot);
        self.carry_out(fence, chores);
    }

    /// The ledger's answer to a persist.
    fn durable(self: &Arc<Self>, key: Key, persist: Persist, answer: &Result<(), StoreError>) {
        let fence = &self.table.get(key).expect("a shut fence stays in the table");
        let now = self.clock.now();
        let mut slot = fence.active();
        let active = slot
            .as_deref_mut()
            .expect("a fence that commits keeps its active state");
        let was_unstored = std::mem::replace(&mut active.unstored, answer.is_err());
        let before = active.core.mark();
        let effects = active.core.durable(&fence.door, answer.is_ok(), now, self.hold);
        let (name, format) = (active.named(), active.format);
        let source = active.storing_for.clone().unwrap_or(Actor::Operator.into());
        let raise = (answer.is_ok() && !persist.reset).then(|| events::Raise {
            resource: &name,
            token: persist.token,
            before,
            highest: active.core.highest(),
            format,
            drained: active.since.map_or(Duration::ZERO, |since| now.since(since)),
            by: source.by,
        });
        if active.core.step() == Step::Open
            && let Some(since) = active.since.take()
        {
            self.metrics.drain_seconds.observe(now.since(since));
        }
        let reset = (persist.reset && answer.is_ok())
            .then(|| active.reset_is_durable())
            .flatten();
        let chores = active.chores(effects);
        active::rest(&mut slot);
        drop(slot);
        if answer.is_ok() && (before.is_none() || persist.reset) {
            self.sweeper.note(&name, format);
        }
        if let Some(raise) = raise {
            self.metrics.raise_by(raise, &source.raiser);
        }
        if let Some(audit) = reset {
            fence.set_only_read(false);
            self.tell_reset(&name, persist.token, format, &audit);
        }
        self.note_store(&name, was_unstored, answer);
        self.carry_out(fence, chores);
    }

    /// Reported here, and not where the operator's request is answered, since the operator may have gone. The
    /// log escapes the operator's words.
    fn tell_reset(&self, name: &str, token: Token, format: TokenFormat, audit: &Audit) {
        let Audit { from, reason, by } = audit;
        tracing::warn!(resource = name, from, to = %format.show(token), reason, peer = by, "{}", record::RESET);
        let cause = Cause::Reset {
            by: Text::of(by),
            reason: Text::of(reason),
        };
        let (mark, before) = (
            Text::of(format.show(token)),
            (!from.is_empty()).then(|| Text::of(from)),
        );
        self.metrics.recent.note_hand_over(name, mark, before, cause);
        self.metrics.events.tell(|| Happening::Reset {
            resource: Text::of(name),
            token: Text::of(format.show(token)),
            before: Text::of(from),
            reason: Text::of(reason),
            by: Text::of(by),
        });
    }

    fn note_store(&self, name: &str, was_unstored: bool, answer: &Result<(), StoreError>) {
        match (was_unstored, answer) {
            (false, Err(error)) => {
                // Only for the first of several raises that fail together.
                if self.unstored.fetch_add(1, Ordering::AcqRel) == 0 {
                    tracing::error!(resource = name, %error, "a mark could not be made durable: raises get 503 until the store can save it");
                }
            }
            (true, Ok(())) => {
                if self.unstored.fetch_sub(1, Ordering::AcqRel) == 1 {
                    tracing::info!("the store can save marks again");
                }
            }
            (false, Ok(())) | (true, Err(_)) => {}
        }
    }

    /// Does what a transition asked for. The caller holds no lock.
    fn carry_out(self: &Arc<Self>, fence: &Fence<'_>, chores: Chores) {
        for waker in chores.wake {
            waker.wake();
        }
        if let Some(at) = chores.timer {
            self.timer.at(at, fence.key());
        }
        if let Some((persist, change)) = chores.persist {
            let (keeper, key) = (Arc::clone(self), fence.key());
            self.floors.let_deletions_pass();
            self.ledger.submit(
                change,
                Box::new(move |answer| keeper.durable(key, persist, &answer)),
            );
        }
    }

    fn add_doubt(&self, until: Moment) {
        let now = self.clock.now();
        let mut doubts = self.doubts.lock();
        // Only when the list is full, and not each time: a lost connection may add thousands of doubts, one
        // by one.
        if doubts.len() == doubts.capacity() {
            doubts.retain(|until| *until > now);
        }
        doubts.push(until);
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

/// What a transition asked for. It is collected under the fence's lock and done without it.
#[derive(Default)]
struct Chores {
    persist: Option<(Persist, Change)>,
    timer: Option<Moment>,
    wake: Vec<Waker>,
    /// The request, if it has brought a higher token.
    raised: Option<Source>,
    /// The mark of a vacant fence, if the request is the first one with this token.
    occupied: Option<(Token, Source)>,
}

impl ActiveFence {
    fn chores(&mut self, effects: Effects) -> Chores {
        if effects.persist.is_some() {
            self.storing_for.clone_from(&self.raised_by);
        }
        Chores {
            raised: None,
            occupied: None,
            persist: effects.persist.map(|persist| (persist, self.change(persist))),
            timer: effects.timer,
            wake: if effects.wake {
                self.take_wakers()
            } else {
                Vec::new()
            },
        }
    }

    /// The name of a fence that is being raised or reset.
    fn named(&self) -> Arc<str> {
        Arc::clone(
            self.name
                .as_ref()
                .expect("a fence gets its name before it is raised or reset"),
        )
    }

    fn change(&self, persist: Persist) -> Change {
        let name = self.named();
        let mark = Mark {
            token: persist.token,
            format: self.format,
            raised_at_ms: wall_ms(),
        };
        match (&self.reset, persist.reset) {
            (Some(reset), true) => Change::Reset {
                name,
                mark,
                audit: reset.audit.clone(),
            },
            (None, true) => unreachable!("a reset is persisted while its operator's words are kept"),
            (_, false) => Change::Raise { name, mark },
        }
    }
}
