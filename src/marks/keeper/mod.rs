//! The [`Keeper`] owns all *fences* of a process. A fence is the state in memory of one resource, with its *mark*, the
//! highest token that is stored durably. The keeper compares each request's tokens with the marks, and admits or
//! refuses the request. A higher token *raises* the mark, which the *ledger* (a file or etcd) then stores. No other
//! module changes a fence or writes a mark.
//!
//! A protocol's code gets a [`Flight`], the right to send a request, from [`Keeper::try_admit`] (the fast path) or from
//! [`Keeper::admit`] (the slow path). The flight *commits* just before its last byte goes to the store. It then
//! *settles* with the response, or is *in doubt* if the response is lost.
//!
//! The pure state machine in [`crate::decide::resource`] makes the decisions. This module is its async shell, with the
//! mutexes, wakers, timers, ledger and metrics. `transition.rs` gives the machine an event, and `effects.rs` carries
//! out the result. Each field of the keeper owns one kind of state with its locks. The keeper's own methods are the
//! steps that need several fields.
//!
//! Locks: a request takes the mutexes of its fences in the order of their keys. It holds them for a few dozen
//! instructions, and never during an await, a call into the table, or a call into the ledger that can wait or call back.

mod abandoned;
mod active;
pub(crate) mod admission;
pub(crate) mod claim;
mod confirmation;
mod current;
mod doubts;
mod eager_release;
mod effects;
mod fast_path;
mod fence_ref;
mod fences;
mod flight;
mod floors;
mod in_use;
mod issuers;
mod joining;
mod observed;
pub(crate) mod operator;
mod ownership;
mod persisting;
mod raises;
mod recent;
mod renames;
mod retirement;
pub(crate) mod session_watch;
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

pub(crate) use self::abandoned::AbandonedWriteGuard;
use self::abandoned::AbandonedWrites;
use self::active::{ActiveFence, WaiterKind};
pub(crate) use self::admission::{AdmittedFlight, PendingAdmission, StartedRaise, WaitLimit};
pub(crate) use self::claim::AdmissionError;
pub use self::claim::FenceClaim;
pub use self::current::CurrentKeeper;
use self::doubts::DoubtTracker;
pub(crate) use self::doubts::{ClosedSession, RaiseBlocker};
use self::fences::FenceSet;
pub use self::flight::{Flight, FlightCut};
pub(crate) use self::flight::{FlightWatch, LostResponse};
use self::floors::FloorWriter;
use self::in_use::JoinedResources;
use self::issuers::CurrentIssuers;
pub(crate) use self::issuers::{LockUpdate, TokenIssuers};
pub(crate) use self::observed::OBSERVED_MAX;
pub(crate) use self::operator::{FencePage, FenceView, OperatorError, ResetOutcome, ResetRequest};
pub(crate) use self::ownership::ExpiryWaiter;
use self::ownership::Ownership;
use self::persisting::UnstoredRaises;
use self::raises::RaiseLog;
pub(crate) use self::raises::ResourceAccess;
use self::recent::RecentMap;
use self::renames::RenameBarriers;
pub(crate) use self::renames::RenameTracker;
pub(crate) use self::session_watch::SessionWatch;
pub(crate) use self::sessions::{PendingSessionRecord, RecordedSession};
use self::sweeper::IdleMarkSweeper;
use self::timer::FenceTimer;
use self::token_order::TokenOrder;
use self::work::WorkCounter;
pub(crate) use self::work::WorkKind;
use crate::base::{Clock, Reason, Token};
use crate::decide::fence::{FenceHandle, FenceTableBuilder, ResourceKey};
use crate::marks::ledger::vacant::StandbyLedger;
use crate::marks::ledger::{KeeperHandle, Ledger, LedgerError, RaiseRecorder, UsageTracking};
use crate::observe::events::LastRaise;
use crate::observe::statement::{ClientStatement, EventRemarks};
use crate::observe::{Metrics, RequestDecision};

/// A fence in the keeper's table.
type Fence<'k> = FenceHandle<'k, ActiveFence>;

/// The state of all fences of this process.
pub struct Keeper {
    pub(crate) fences: FenceSet,
    floor_writer: FloorWriter,
    sweeper: Arc<IdleMarkSweeper>,
    token_order: TokenOrder,
    ledger: Arc<dyn Ledger>,
    pub(crate) ownership: Ownership,
    metrics: Arc<Metrics>,
    clock: Clock,
    in_use: Arc<JoinedResources>,
    pub(crate) work: WorkCounter,
    pub(crate) doubts: DoubtTracker,
    pub(crate) abandoned: AbandonedWrites,
    /// The highest tokens that rules in observe mode have seen.
    observed: Mutex<RecentMap<Token>>,
    raises: RaiseLog,
    renames: RenameBarriers,
    issuers: CurrentIssuers,
    timer: FenceTimer,
    unstored: UnstoredRaises,
}

impl Keeper {
    /// A keeper for a ledger whose marks are in `marks`. If the last run did not stop cleanly, raises wait for
    /// `recovery_wait` from now on. After a clean stop that time is zero.
    #[must_use]
    pub fn new(
        marks: LoadedMarks,
        ledger: Arc<dyn Ledger>,
        metrics: Arc<Metrics>,
        recovery_wait: Duration,
    ) -> Arc<Keeper> {
        Keeper::since(Instant::now(), marks, ledger, metrics, recovery_wait)
    }

    /// Like [`Keeper::new`], but the wait counts from `begun`, which is in the past.
    #[must_use]
    pub(crate) fn since(
        begun: Instant,
        marks: LoadedMarks,
        ledger: Arc<dyn Ledger>,
        metrics: Arc<Metrics>,
        recovery_wait: Duration,
    ) -> Arc<Keeper> {
        let fences = FenceSet::new(marks, ledger.floors(), ledger.recovery_record().usage_tracking);
        let clock = Clock::new();
        let in_use = Arc::default();
        let keeper = Arc::new(Keeper {
            fences,
            doubts: DoubtTracker::new(Arc::clone(&ledger), Arc::clone(&in_use), begun, recovery_wait),
            floor_writer: FloorWriter::new(Arc::clone(&ledger), Arc::clone(&metrics)),
            ownership: Ownership::new(&ledger),
            raises: RaiseLog::new(&*ledger, Arc::clone(&metrics)),
            renames: RenameBarriers::default(),
            sweeper: Arc::default(),
            token_order: TokenOrder::default(),
            in_use,
            ledger,
            metrics,
            clock,
            work: WorkCounter::default(),
            abandoned: AbandonedWrites::default(),
            observed: Mutex::new(RecentMap::new(OBSERVED_MAX)),
            issuers: CurrentIssuers::default(),
            timer: FenceTimer::new(clock),
            unstored: UnstoredRaises::default(),
        });
        let records = keeper.ledger.recovery_record().raises;
        for (name, record) in records.into_iter().flat_map(RaiseRecorder::take_loaded) {
            keeper.raises.learn(keeper.fences.key(&name), &record);
        }
        if let UsageTracking::Shared(group) = keeper.ledger.recovery_record().usage_tracking {
            let handle: Arc<dyn KeeperHandle> = keeper.clone();
            group.attach(Arc::downgrade(&handle));
        }
        FenceTimer::start(&keeper);
        keeper
    }

    /// The keeper of a standby instance. It admits no fenced request.
    #[must_use]
    pub fn vacant(metrics: Arc<Metrics>) -> Arc<Keeper> {
        Keeper::new(
            LoadedMarks::default(),
            Arc::new(StandbyLedger),
            metrics,
            Duration::ZERO,
        )
    }

    /// Whether this instance may let fenced requests through at this moment.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.ownership.holds()
    }

    /// Whether this instance owns the marks under a lease, which can expire.
    #[inline]
    pub(crate) fn is_leased(&self) -> bool {
        self.ownership.is_leased()
    }

    /// The reason and the text for a refusal while [`Keeper::is_owner`] is false.
    #[must_use]
    pub(crate) fn why_no_owner(&self) -> (Reason, &'static str) {
        match self.ledger.is_shared() {
            true => (
                Reason::NotOwner,
                "this gate is not active now: another one may be, or etcd may be out of reach",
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

    /// Call this when the instance is no longer sure that it is the owner. It ends all requests under way, even if the
    /// instance regains its ownership later. The writes past their commit point are then in doubt.
    pub fn expire(&self) {
        self.ownership.wake_all();
    }

    /// How many fences there are.
    #[must_use]
    pub fn fences(&self) -> usize {
        let table = &self.fences.table;
        table.count().saturating_sub(table.count_unused_unmarked())
    }

    /// How many writes were admitted and have not ended. While writes begin and end, the number may be too
    /// high, but never too low.
    #[must_use]
    pub fn in_flight(&self) -> i64 {
        i64::try_from(self.work.count(&WorkKind::WRITES)).unwrap_or(i64::MAX)
    }

    /// Whether marks can't be made durable now, as far as is known.
    #[must_use]
    pub fn ledger_is_failing(&self) -> bool {
        self.unstored.any() || self.ledger.is_failing()
    }

    /// Compares a request with the separate marks that are kept for rules in observe mode.
    ///
    /// # Errors
    /// The rule would refuse the request if it enforced.
    pub(crate) fn observe(&self, claims: &[FenceClaim<'_>]) -> Result<RequestDecision, AdmissionError> {
        let keys: SmallVec<ResourceKey, 2> = claims
            .iter()
            .map(|fence_claim| self.fences.key(fence_claim.name))
            .collect();
        observed::observe(&mut self.observed.lock(), claims, &keys)
    }

    /// Forgets the marks of rules in observe mode.
    pub(crate) fn forget_observed(&self) {
        let _freed_without_the_lock =
            std::mem::replace(&mut *self.observed.lock(), RecentMap::new(OBSERVED_MAX));
    }

    /// How many resources have marks of rules in observe mode.
    #[must_use]
    pub(crate) fn observed(&self) -> usize {
        self.observed.lock().len()
    }

    /// Aborts all writes that have not passed their commit point, also future ones. The others go on. So once
    /// [`Keeper::is_settled`] is true after this call, no write of this keeper can take effect any more.
    pub(crate) fn seal(&self) {
        if self.work.seal() || self.in_flight() == 0 {
            return;
        }
        let mut wakers = Vec::new();
        self.fences.table.each_active(|_, active| {
            wakers.extend(active.wakers(WaiterKind::Uncommitted));
            wakers.extend(active.wakers(WaiterKind::CommittedEarly));
        });
        wakers.into_iter().for_each(std::task::Waker::wake);
    }

    /// Explains why a token is stale; see [`RaiseLog::explain_stale`].
    pub(crate) fn explain_stale(
        &self,
        resource: &str,
        highest: Option<&str>,
        client: Option<Arc<ClientStatement>>,
        write: bool,
    ) -> (Option<LastRaise>, EventRemarks) {
        let key = self.fences.key(resource);
        let is_only_read = || self.fences.at(key).is_some_and(|fence| fence.is_only_read());
        self.raises
            .explain_stale(key, highest, is_only_read, client, write)
    }

    /// How many writes may still take effect though their response is lost.
    #[must_use]
    pub fn in_doubt(&self) -> usize {
        self.doubts.count()
    }

    /// How much of the wait after a crash is left at most. While the keeper waits for the store to confirm that old
    /// sessions are gone, this is at least a second.
    #[must_use]
    pub(crate) fn recovery_wait_left(&self) -> Duration {
        self.doubts.recovery_wait_left()
    }

    /// What a change of this resource waits for, besides ordinary responses and this gate's ledger. The text names hosts,
    /// so it is not for clients.
    pub(crate) fn blocker_of(&self, resource: &str) -> Option<(RaiseBlocker, String)> {
        let abandoned = || Some((RaiseBlocker::AbandonedWrite, self.abandoned.oldest_on(resource)?));
        abandoned().or_else(|| self.doubts.blocker_of(self.fences.key(resource), resource))
    }

    /// Tells operators why a write on these resources is in doubt for `settle_after`.
    pub(crate) fn report_interrupted<'r>(
        &self,
        listener: &str,
        resources: impl Iterator<Item = &'r str>,
        settle_after: Duration,
        why: &Arc<str>,
    ) {
        let keys = resources.map(|name| self.fences.key(name));
        self.doubts
            .causes
            .report_running(listener, keys, settle_after, why);
    }

    /// Tells operators why a closed session on these resources is in doubt for `settle_after`.
    pub(crate) fn report_closed<'r>(
        &self,
        resources: impl Iterator<Item = &'r str>,
        settle_after: Duration,
        closed: ClosedSession,
    ) {
        let keys = resources.map(|name| self.fences.key(name));
        self.doubts.causes.report_closed(keys, settle_after, closed);
    }

    /// Whether no write may still take effect. If this is true when all listeners are closed, the stop is
    /// clean.
    #[must_use]
    pub(crate) fn is_settled(&self) -> bool {
        self.in_flight() == 0 && self.in_doubt() == 0 && self.recovery_wait_left().is_zero()
    }

    /// Stops the timer and closes the ledger. The ledger first stores the raises that it has already received.
    ///
    /// # Errors
    /// The ledger failed. The next start then treats this stop as unclean.
    pub(crate) fn close(&self, clean: bool) -> Result<(), LedgerError> {
        self.timer.stop();
        self.sweeper.stop();
        let sessions = self.ledger.recovery_record().sessions;
        if let Some(sessions) = sessions.filter(|_| self.doubts.has_open_orphans()) {
            sessions.keep_after_stop();
        }
        self.ledger.close(clean)
    }

    /// Tells the ledger that the wait after a crash is over.
    ///
    /// # Errors
    /// The ledger failed. A later start then waits longer than necessary.
    pub(crate) fn record_settle_after(&self, settle_after: Duration) -> Result<(), LedgerError> {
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
pub struct LoadedMarks(FenceTableBuilder<ActiveFence>);

impl LoadedMarks {
    /// Adds one mark of the ledger.
    pub fn load(&mut self, name: &str, token: Token) {
        self.0.load(name, token);
    }
}
