//! What a run records about itself besides marks, so that others wait less after its crash: its backends, its
//! sessions there, and the resources that it uses.

use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::{Audit, Done, Floors, RaiseRecords, RaisedBy, StoreError};
use crate::base::{Moment, Token};
use crate::decide::crew::{Level, OwnChange, Purpose, Standing, Want};
use crate::decide::proof::{Case, CaseRegistry, Finding, Leftovers, NameId, Reach, Session, Settled};
use crate::decide::rules::Forgetting;

/// The records that a ledger can keep. The default is none.
#[derive(Clone, Copy, Default)]
pub struct Footprint<'l> {
    pub(crate) sessions: Option<&'l dyn Sessions>,
    pub(crate) presence: Presence<'l>,
    pub(crate) raises: Option<&'l dyn RaiseRecords>,
}

impl Debug for Footprint<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Footprint").finish_non_exhaustive()
    }
}

/// How a ledger records the resources in use.
#[derive(Clone, Copy, Default)]
pub(crate) enum Presence<'l> {
    /// Not at all: after a crash, all resources wait.
    #[default]
    Unrecorded,
    /// No other gate writes meanwhile.
    Alone(&'l dyn Uses),
    /// Other gates write too.
    Shared(&'l dyn Crew),
}

/// The record of a run's backends and sessions.
pub(crate) trait Sessions: Send + Sync {
    /// Adds these reaches to those of this run, before a listener can use them. It may block. After `Ok` they are
    /// durable, or the record doesn't count as complete.
    fn describe(&self, reaches: &[Reach]) -> Result<(), StoreError>;

    /// Records a session under a number that is new in this run. After `Ok` the session may write: it is durable,
    /// or the record doesn't count as complete. Never blocks on I/O.
    fn record(&self, number: u64, session: Session, done: Done);

    /// No write of this session can take effect any more. Its record may go at any later time.
    fn erase(&self, number: u64);

    /// Notes whether a lost session has settled, so that nobody waits for it again after a crash. A record that is never
    /// complete has no use for this. Never blocks on I/O.
    fn settle(&self, _number: u64, _has_settled: bool) {}

    /// The same for [`Sessions::left`].
    fn settle_left(&self, _settled: Settled) {}

    /// What the runs before have left, if one has ended uncleanly. The store keeps it, also over another crash,
    /// until [`Sessions::drop_left`], or a clean stop without [`Sessions::keep`].
    fn left(&self) -> Option<Leftovers> {
        None
    }

    /// Some sessions were never seen to end. So their records outlast also a clean stop, which follows.
    fn keep(&self);

    /// Nothing waits for the runs before any more. Never blocks on I/O.
    fn drop_left(&self) {}
}

/// The record of the resources in use. A raise or a reset that is answered with `Ok` has joined too. No call
/// blocks on I/O, and calls take effect in their order.
pub(crate) trait Uses: Send + Sync {
    /// After `Ok`, the next run takes the resource for one in use. `done` may be called at once.
    fn join(&self, id: NameId, done: Done);

    /// All writes to the resource have settled. Its record may go at any later time, unless it joins again.
    fn leave(&self, id: NameId);
}

/// A shared ledger's answer.
#[derive(Clone, Debug)]
pub(crate) struct CrewReply {
    pub(crate) standing: Standing,
    /// The standing is no older than this.
    pub(crate) asked_at: Instant,
    /// Whether the join's offer has raised the mark.
    pub(crate) has_raised: bool,
    /// Whether it has become the want instead.
    pub(crate) has_wanted: bool,
    /// The mark before a raise.
    pub(crate) before: Option<Token>,
    /// See [`crate::decide::crew::Seat::has_dropped_reset`].
    pub(crate) has_dropped_reset: bool,
    /// The origin of the standing's want, or of its mark if there is no want.
    pub(crate) raised_by: RaisedBy,
}

/// The callback for [`CrewReply`].
pub(crate) type OnReply = Box<dyn FnOnce(Result<CrewReply, StoreError>) + Send>;

/// From a resource's highest token to the one that it has to be raised to, if any.
pub(crate) type Lift = Box<dyn Fn(Level) -> Option<Level> + Send>;

/// A store that several active gates share; see [`crate::decide::crew::Seat`]. No call blocks on I/O, and calls take effect
/// in their order. `raised_by` is the origin of the token that a call brings.
pub(crate) trait Crew: Send + Sync {
    /// Comes before all other calls.
    fn attach(&self, keeper: Weak<dyn KeeperHandle>);

    fn join(&self, name: Arc<str>, purpose: Purpose, raised_by: RaisedBy, on_reply: OnReply);

    fn leave(&self, id: NameId);

    fn announce(&self, name: Arc<str>, level: Level, raised_by: RaisedBy);

    /// `audit` belongs to a reset. The answer can take as long as other gates need.
    fn conclude(
        &self,
        name: Arc<str>,
        own: Option<OwnChange>,
        audit: Option<Audit>,
        raised_by: RaisedBy,
        on_reply: OnReply,
    );

    /// Raises a resource that has a mark, without joining it. It tries until it succeeds.
    fn lift(&self, name: Arc<str>, lift: Lift);

    /// From now on marks go by these rules.
    fn forget_by(&self, rules: Arc<Forgetting>);

    /// Asks the other gates to look for a recorded session whose answer is lost.
    fn lose(&self, number: u64, session: Session, resources: Vec<NameId>);

    /// A case has a new finding.
    fn reconsider(&self);

    /// Once the membership is over: by when its connections must be reset, on the clock of
    /// [`crate::base::clock::boot_now`].
    fn connections_end(&self) -> Moment;

    /// Whether another gate has ended or is silent, and its writes may still take effect.
    fn has_unsettled_gate(&self) -> bool;

    /// Which other gates a change of this resource waits for, in words for people.
    fn waits_for(&self, name: &str) -> Option<String>;
}

/// The keeper, as a [`Crew`] calls it.
pub(crate) trait KeeperHandle: Send + Sync {
    /// Another gate wants to change the mark.
    fn wanted(self: Arc<Self>, name: &str, want: Want, raised_by: RaisedBy);

    /// Leaves the resources whose brief use is over, and gives the age of the youngest one that goes on.
    fn leave_early(&self) -> Option<Duration>;

    /// Whether a request waits for this resource.
    fn has_waiters(&self, name: &str) -> bool;

    /// Whether an unfinished rename may have given a resource this name.
    fn is_new_name(&self, name: &str) -> bool;

    /// The store has these floors. This comes before each answer that depends on them.
    fn set_floors(&self, floors: Floors);

    /// [`Crew::lift`] has raised a resource.
    fn lifted(&self, name: &str, before: Token, level: Level);

    /// This gate has deleted these marks.
    fn forgotten(&self, names: &[Arc<str>]);

    /// The case of a session of [`Crew::lose`], while it is open.
    fn lost_case(&self, number: u64) -> Option<Arc<Case>>;

    /// Another gate has looked for a lost session.
    fn found(self: Arc<Self>, case: Arc<Case>, finding: Finding);

    /// Whether no write of this keeper is in flight or in doubt, or in a session that was never seen to end.
    fn is_settled(&self) -> bool;

    /// Whether the keeper needs [`KeeperHandle::hear_of_mark`].
    fn follows_marks(&self) -> bool;

    /// Some gate has written this mark, or has deleted it.
    fn hear_of_mark(&self, name: &str, exists: bool);

    fn cases(&self) -> &CaseRegistry;
}
