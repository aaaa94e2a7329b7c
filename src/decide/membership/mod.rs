//! How several gates share the fences, if all of them are active. Nothing here talks to the store.
//!
//! A gate *joins* a resource before it lets anything through there: it records in the store that it uses the
//! resource, and reads the mark. A mark changes only while no other gate uses its resource. So a gate that has
//! joined needs no further call. A higher token leaves a *want* in the store. It keeps others from joining, and
//! tells the users to drain and to *leave*. The last one to leave writes the new mark.
//!
//! A [`Membership`] plans the next transaction of one gate for one resource, as an [`PlannedOp`]. The store must carry out
//! a gate's acts in their order, each at most once, and none after the gate was retired.

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod join_purpose;
mod planned_op;
mod reset_precondition;
mod state;

use std::fmt;

pub(crate) use self::join_purpose::JoinPurpose;
pub use self::join_purpose::ProposedToken;
pub use self::planned_op::{PlannedOp, TxnCondition};
pub(crate) use self::state::RequestedChange;
pub use self::state::{JoinResult, LocalChange, Membership, PlannedStep};
use crate::base::{Token, TokenFormat};
use crate::decide::owner::Revision;
#[doc(hidden)]
pub use crate::released::names::decide::membership::*;

/// One run of a gate. An id is never used again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct GateId(pub u64);

impl GateId {
    /// Reads what `Display` has written.
    #[must_use]
    pub fn parse(text: &str) -> Option<GateId> {
        u64::from_str_radix(text, 16).ok().map(GateId)
    }
}

impl fmt::Display for GateId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A mark, or one that is wanted.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct MarkLevel {
    /// The token.
    pub token: Token,
    /// How the resource's tokens are written.
    pub format: TokenFormat,
    /// No holder has brought the token: it only shuts out one that is gone.
    pub is_vacant: bool,
}

/// A change of a mark that waits for the users of its resource.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum PendingChange {
    /// It is higher than the mark. Any gate may finish it, and only a higher one or a reset replaces it.
    Raise(MarkLevel),
    /// An operator's reset. Only this gate finishes it, and nothing replaces it.
    Reset(MarkLevel, GateId),
}

/// What the store had for one resource at one moment.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct ResourceView {
    /// The mark, and the revision that wrote it.
    pub mark: Option<(MarkLevel, Revision)>,
    /// The want, and the revision that wrote it.
    pub want: Option<(PendingChange, Revision)>,
    /// The other gates that use the resource.
    pub others: Vec<GateId>,
    /// Whether this gate uses it.
    pub is_user: bool,
}

/// What a plan needs besides the view.
#[derive(Clone, Copy)]
pub struct PlanContext<'a> {
    /// This gate.
    pub me: GateId,
    /// The floor that counts for the resource.
    pub floor: Option<Token>,
    /// A run that has recorded no uses may still write, so no mark may change.
    pub is_held: bool,
    /// Whether a gate is known to be retired.
    pub is_retired: &'a dyn Fn(GateId) -> bool,
    /// Whether a gate is retired, and none of its writes to this resource can take effect any more.
    pub is_settled: &'a dyn Fn(GateId) -> bool,
}
