//! The interfaces for a gate's *recovery record*: what it stores in the ledger besides the marks (each resource's
//! highest token), so that new lock holders wait less after it crashes. The record has the stores that the gate writes
//! to, its sessions there ([`SessionRecorder`]), and the resources that it uses ([`UsageRecorder`]).
//!
//! A gate *joins* a resource by storing a usage record, and *leaves* by deleting it. If several gates are active, a
//! *raise* of a mark waits as a *pending change* until the other gates have left. The keeper, which admits the
//! requests, then calls [`GroupLedger`] instead of [`UsageRecorder`], and is called back through [`KeeperHandle`].

use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::{CommitCallback, Floors, LedgerError, RaiseRecorder, RaisedBy, ResetAudit};
use crate::base::{Moment, Token};
use crate::decide::membership::{JoinPurpose, JoinResult, MarkLevel, PendingChange, RequestedChange};
use crate::decide::proof::{
    OrphanRegistry, OrphanedSession, ProbeFinding, ResourceId, SettledParts, StoreSession, UncleanRunRecord,
    UpstreamReach,
};
use crate::decide::rules::ForgetPolicy;

/// The parts of the recovery record that a ledger supports. The default is none.
#[derive(Clone, Copy, Default)]
pub struct RecoveryRecord<'l> {
    pub(crate) sessions: Option<&'l dyn SessionRecorder>,
    pub(crate) usage_tracking: UsageTracking<'l>,
    pub(crate) raises: Option<&'l dyn RaiseRecorder>,
}

impl Debug for RecoveryRecord<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecoveryRecord").finish_non_exhaustive()
    }
}

/// How a ledger records the resources in use.
#[derive(Clone, Copy, Default)]
pub(crate) enum UsageTracking<'l> {
    /// They are not recorded. After a crash, new holders of all resources wait.
    #[default]
    Unrecorded,
    /// They are recorded for the next run. No other gate is active meanwhile.
    Alone(&'l dyn UsageRecorder),
    /// They are recorded for the other active gates.
    Shared(&'l dyn GroupLedger),
}

/// Records the stores that this run of the gate writes to, and its sessions there.
pub(crate) trait SessionRecorder: Send + Sync {
    /// Records which resources this run can write at which stores, before a listener uses them. The call may block.
    /// After `Ok`, either `reaches` is durable, or the recovery record doesn't count as complete.
    fn record_reaches(&self, reaches: &[UpstreamReach]) -> Result<(), LedgerError>;

    /// Records a session under a number that is new in this run. After `Ok` the session may write: either its entry is
    /// durable, or the recovery record doesn't count as complete. Never blocks on I/O.
    fn record(&self, number: u64, session: StoreSession, done: CommitCallback);

    /// Reports that no write of this session can take effect any more. Its record may be deleted at any later time.
    fn erase(&self, number: u64);

    /// Records whether a session with a lost response has *settled*: its writes can't take effect any more. No holder
    /// then waits for it again after a crash.
    /// A ledger whose record is never complete can ignore this. Never blocks on I/O.
    fn settle(&self, _number: u64, _has_settled: bool) {}

    /// Records which parts of [`SessionRecorder::leftovers`] have settled, so that no holder waits for them again after a crash.
    fn settle_leftovers(&self, _settled: SettledParts) {}

    /// The record of earlier runs, if one has ended uncleanly. The ledger keeps it, even across another crash,
    /// until [`SessionRecorder::drop_leftovers`], or until a clean stop without [`SessionRecorder::keep_after_stop`].
    fn leftovers(&self) -> Option<UncleanRunRecord> {
        None
    }

    /// Makes the records outlast the clean stop that follows, because some sessions were never seen to end.
    fn keep_after_stop(&self);

    /// Drops the record of earlier runs, because nothing waits for them any more. Never blocks on I/O.
    fn drop_leftovers(&self) {}
}

/// Records the resources in use, for a gate that is active alone. A raise or a reset that is answered with `Ok` also
/// joins its resource. No call blocks on I/O, and calls take effect in their order.
pub(crate) trait UsageRecorder: Send + Sync {
    /// Records that the resource is in use. After `Ok`, the next run knows that. `done` may be called at once.
    fn join(&self, id: ResourceId, done: CommitCallback);

    /// Reports that all writes to the resource have settled. Its usage record may be deleted at any later time, unless
    /// the gate joins again.
    fn leave(&self, id: ResourceId);
}

/// A shared ledger's response to [`GroupLedger::join`] or [`GroupLedger::conclude`].
#[derive(Clone, Debug)]
pub(crate) struct JoinResponse {
    pub(crate) join_result: JoinResult,
    /// The join result is no older than this moment.
    pub(crate) sent_at: Instant,
    /// Whether the token that the join proposed has raised the mark.
    pub(crate) has_raised: bool,
    /// Whether the proposed token was stored as a pending change instead.
    pub(crate) wrote_pending_change: bool,
    /// The mark before a raise.
    pub(crate) before: Option<Token>,
    /// See [`crate::decide::membership::Membership::has_dropped_reset`].
    pub(crate) has_dropped_reset: bool,
    /// The origin of the pending change in the join result, or of the mark if no change is pending.
    pub(crate) raised_by: RaisedBy,
}

/// The callback for [`JoinResponse`].
pub(crate) type JoinCallback = Box<dyn FnOnce(Result<JoinResponse, LedgerError>) + Send>;

/// Maps a resource's highest token to the token that it has to be raised to, if any.
pub(crate) type RaiseTarget = Box<dyn Fn(MarkLevel) -> Option<MarkLevel> + Send>;

/// A ledger that several active gates share. [`crate::decide::membership::Membership`] has the protocol for one resource. No call
/// blocks on I/O, and calls take effect in their order. `raised_by` is the origin of the token in a call.
pub(crate) trait GroupLedger: Send + Sync {
    /// Connects the keeper for the callbacks. Call this before all other methods.
    fn attach(&self, keeper: Weak<dyn KeeperHandle>);

    /// Records that this gate uses the resource. The response has the resource's present mark.
    fn join(&self, name: Arc<str>, purpose: JoinPurpose, raised_by: RaisedBy, on_response: JoinCallback);

    /// Deletes this gate's usage record for the resource.
    fn leave(&self, id: ResourceId);

    /// Tells the other gates of a higher token, while this gate still waits for its own older writes.
    fn announce(&self, name: Arc<str>, level: MarkLevel, raised_by: RaisedBy);

    /// Completes a change of the mark, after this gate's older writes have ended. Without `own`, the change is another
    /// gate's. `audit` belongs to a reset. The response can take as long as the other gates need to leave.
    fn conclude(
        &self,
        name: Arc<str>,
        own: Option<RequestedChange>,
        audit: Option<ResetAudit>,
        raised_by: RaisedBy,
        on_response: JoinCallback,
    );

    /// Raises a resource that has a mark, without joining it. The ledger retries until that succeeds.
    fn raise_unjoined(&self, name: Arc<str>, target: RaiseTarget);

    /// Sets the rules by which idle marks are deleted from now on.
    fn set_forgetting_rules(&self, rules: Arc<ForgetPolicy>);

    /// Asks the other gates to check at the store whether a recorded session, in which a response was lost, is gone.
    fn publish_lost_session(&self, number: u64, session: StoreSession, resources: Vec<ResourceId>);

    /// Checks the waiting changes again, because the store has given a new result about an old session.
    fn reconsider(&self);

    /// By when the connections to the store must be reset, once this gate's registration has ended. The moment is
    /// on the clock of [`crate::base::clock::boot_now`].
    fn reset_deadline(&self) -> Moment;

    /// Whether another gate has ended or is silent, and its writes may still take effect.
    fn has_unsettled_gate(&self) -> bool;

    /// Describes which other gates a change of this resource waits for.
    fn wait_reason(&self, name: &str) -> Option<String>;
}

/// The calls from a shared ledger ([`GroupLedger`]) back to the keeper.
pub(crate) trait KeeperHandle: Send + Sync {
    /// Reports a pending change of the resource's mark, for which this gate has to drain and leave.
    fn on_pending_change(self: Arc<Self>, name: &str, pending_change: PendingChange, raised_by: RaisedBy);

    /// Leaves the resources that are due for an eager release: a leave right after a new holder's requests. Returns the
    /// age of the youngest release that is still planned.
    fn release_eagerly(&self) -> Option<Duration>;

    /// Whether a request waits for this resource.
    fn has_waiters(&self, name: &str) -> bool;

    /// Whether an unfinished rename may have given a resource this name.
    fn is_new_name(&self, name: &str) -> bool;

    /// Reports the ledger's floors. This call comes before each response that depends on them.
    fn set_floors(&self, floors: Floors);

    /// Reports that [`GroupLedger::raise_unjoined`] has raised a resource.
    fn on_unjoined_raise(&self, name: &str, before: Token, level: MarkLevel);

    /// Reports that this gate has deleted these marks.
    fn on_marks_forgotten(&self, names: &[Arc<str>]);

    /// The orphaned session that was passed to [`GroupLedger::publish_lost_session`] with this number, while the keeper still tracks it.
    fn lost_session_orphan(&self, number: u64) -> Option<Arc<OrphanedSession>>;

    /// Reports the result of another gate's probe of a lost session.
    fn on_probe_finding(self: Arc<Self>, orphan: Arc<OrphanedSession>, finding: ProbeFinding);

    /// Whether no write of this keeper is in flight or in doubt, or in a session that was never seen to end.
    fn is_settled(&self) -> bool;

    /// Whether the keeper needs [`KeeperHandle::on_mark_event`].
    fn follows_marks(&self) -> bool;

    /// Reports that some gate has written this mark, or has deleted it.
    fn on_mark_event(&self, name: &str, exists: bool);

    fn orphans(&self) -> &OrphanRegistry;
}
