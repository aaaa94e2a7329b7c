//! What a run records about itself besides marks, so that others wait less after its crash: its backends, its
//! sessions there, and the resources that it uses.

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

/// The records that a ledger can keep. The default is none.
#[derive(Clone, Copy, Default)]
pub struct RecoveryRecord<'l> {
    pub(crate) sessions: Option<&'l dyn SessionRecorder>,
    pub(crate) usage_tracking: UsageTracking<'l>,
    pub(crate) raises: Option<&'l dyn RaiseRecorder>,
}

impl Debug for RecoveryRecord<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Footprint").finish_non_exhaustive()
    }
}

/// How a ledger records the resources in use.
#[derive(Clone, Copy, Default)]
pub(crate) enum UsageTracking<'l> {
    /// Not at all: after a crash, all resources wait.
    #[default]
    Unrecorded,
    /// No other gate writes meanwhile.
    Alone(&'l dyn UsageRecorder),
    /// Other gates write too.
    Shared(&'l dyn GroupLedger),
}

/// The record of a run's backends and sessions.
pub(crate) trait SessionRecorder: Send + Sync {
    /// Adds these reaches to those of this run, before a listener can use them. It may block. After `Ok` they are
    /// durable, or the record doesn't count as complete.
    fn record_reaches(&self, reaches: &[UpstreamReach]) -> Result<(), LedgerError>;

    /// Records a session under a number that is new in this run. After `Ok` the session may write: it is durable,
    /// or the record doesn't count as complete. Never blocks on I/O.
    fn record(&self, number: u64, session: StoreSession, done: CommitCallback);

    /// No write of this session can take effect any more. Its record may go at any later time.
    fn erase(&self, number: u64);

    /// Notes whether a lost session has settled, so that nobody waits for it again after a crash. A record that is never
    /// complete has no use for this. Never blocks on I/O.
    fn settle(&self, _number: u64, _has_settled: bool) {}

    /// The same for [`SessionRecorder::leftovers`].
    fn settle_leftovers(&self, _settled: SettledParts) {}

    /// What the runs before have left, if one has ended uncleanly. The store keeps it, also over another crash,
    /// until [`SessionRecorder::drop_leftovers`], or a clean stop without [`SessionRecorder::keep_after_stop`].
    fn leftovers(&self) -> Option<UncleanRunRecord> {
        None
    }

    /// Some sessions were never seen to end. So their records outlast also a clean stop, which follows.
    fn keep_after_stop(&self);

    /// Nothing waits for the runs before any more. Never blocks on I/O.
    fn drop_leftovers(&self) {}
}

/// The record of the resources in use. A raise or a reset that is answered with `Ok` has joined too. No call
/// blocks on I/O, and calls take effect in their order.
pub(crate) trait UsageRecorder: Send + Sync {
    /// After `Ok`, the next run takes the resource for one in use. `done` may be called at once.
    fn join(&self, id: ResourceId, done: CommitCallback);

    /// All writes to the resource have settled. Its record may go at any later time, unless it joins again.
    fn leave(&self, id: ResourceId);
}

/// A shared ledger's answer.
#[derive(Clone, Debug)]
pub(crate) struct JoinResponse {
    pub(crate) join_result: JoinResult,
    /// The standing is no older than this.
    pub(crate) sent_at: Instant,
    /// Whether the join's offer has raised the mark.
    pub(crate) has_raised: bool,
    /// Whether it has become the want instead.
    pub(crate) wrote_pending_change: bool,
    /// The mark before a raise.
    pub(crate) before: Option<Token>,
    /// See [`crate::decide::membership::Membership::has_dropped_reset`].
    pub(crate) has_dropped_reset: bool,
    /// The origin of the standing's want, or of its mark if there is no want.
    pub(crate) raised_by: RaisedBy,
}

/// The callback for [`JoinResponse`].
pub(crate) type JoinCallback = Box<dyn FnOnce(Result<JoinResponse, LedgerError>) + Send>;

/// From a resource's highest token to the one that it has to be raised to, if any.
pub(crate) type RaiseTarget = Box<dyn Fn(MarkLevel) -> Option<MarkLevel> + Send>;

/// A store that several active gates share; see [`crate::decide::membership::Membership`]. No call blocks on I/O, and calls take effect
/// in their order. `raised_by` is the origin of the token that a call brings.
pub(crate) trait GroupLedger: Send + Sync {
    /// Comes before all other calls.
    fn attach(&self, keeper: Weak<dyn KeeperHandle>);

    fn join(&self, name: Arc<str>, purpose: JoinPurpose, raised_by: RaisedBy, on_response: JoinCallback);

    fn leave(&self, id: ResourceId);

    fn announce(&self, name: Arc<str>, level: MarkLevel, raised_by: RaisedBy);

    /// `audit` belongs to a reset. The answer can take as long as other gates need.
    fn conclude(
        &self,
        name: Arc<str>,
        own: Option<RequestedChange>,
        audit: Option<ResetAudit>,
        raised_by: RaisedBy,
        on_response: JoinCallback,
    );

    /// Raises a resource that has a mark, without joining it. It tries until it succeeds.
    fn raise_unjoined(&self, name: Arc<str>, target: RaiseTarget);

    /// From now on marks go by these rules.
    fn set_forgetting_rules(&self, rules: Arc<ForgetPolicy>);

    /// Asks the other gates to look for a recorded session whose answer is lost.
    fn publish_lost_session(&self, number: u64, session: StoreSession, resources: Vec<ResourceId>);

    /// A case has a new finding.
    fn reconsider(&self);

    /// Once the membership is over: by when its connections must be reset, on the clock of
    /// [`crate::base::clock::boot_now`].
    fn reset_deadline(&self) -> Moment;

    /// Whether another gate has ended or is silent, and its writes may still take effect.
    fn has_unsettled_gate(&self) -> bool;

    /// Which other gates a change of this resource waits for, in words for people.
    fn wait_reason(&self, name: &str) -> Option<String>;
}

/// The keeper, as a [`GroupLedger`] calls it.
pub(crate) trait KeeperHandle: Send + Sync {
    /// Another gate wants to change the mark.
    fn on_pending_change(self: Arc<Self>, name: &str, pending_change: PendingChange, raised_by: RaisedBy);

    /// Leaves the resources whose brief use is over, and gives the age of the youngest one that goes on.
    fn release_eagerly(&self) -> Option<Duration>;

    /// Whether a request waits for this resource.
    fn has_waiters(&self, name: &str) -> bool;

    /// Whether an unfinished rename may have given a resource this name.
    fn is_new_name(&self, name: &str) -> bool;

    /// The store has these floors. This comes before each answer that depends on them.
    fn set_floors(&self, floors: Floors);

    /// [`GroupLedger::raise_unjoined`] has raised a resource.
    fn on_unjoined_raise(&self, name: &str, before: Token, level: MarkLevel);

    /// This gate has deleted these marks.
    fn on_marks_forgotten(&self, names: &[Arc<str>]);

    /// The case of a session of [`GroupLedger::publish_lost_session`], while it is open.
    fn lost_session_orphan(&self, number: u64) -> Option<Arc<OrphanedSession>>;

    /// Another gate has looked for a lost session.
    fn on_probe_finding(self: Arc<Self>, orphan: Arc<OrphanedSession>, finding: ProbeFinding);

    /// Whether no write of this keeper is in flight or in doubt, or in a session that was never seen to end.
    fn is_settled(&self) -> bool;

    /// Whether the keeper needs [`KeeperHandle::on_mark_event`].
    fn follows_marks(&self) -> bool;

    /// Some gate has written this mark, or has deleted it.
    fn on_mark_event(&self, name: &str, exists: bool);

    fn orphans(&self) -> &OrphanRegistry;
}
