//! The protocol by which several active gates (`active: all`) share the *marks*, each resource's highest token. The
//! marks are in a shared *ledger* (etcd). This module only plans transactions, and never talks to the ledger.
//!
//! A gate *joins* a resource before it admits any request there: it writes a *usage record* to the ledger, and reads
//! the mark. A mark changes only while no other gate uses its resource. So a gate that has joined needs no further
//! call to the ledger.
//!
//! A higher token is first stored as a *pending change*. That keeps other gates from joining. It also tells the gates
//! that use the resource to drain their writes and to *leave*. The last gate to leave writes the new mark.
//!
//! A [`Membership`] plans the next transaction of one gate for one resource, as a list of [`PlannedOp`]s. The ledger must run a
//! gate's transactions in their order, each at most once. It must run none after the other gates have *retired* that
//! gate, that is, declared it dead. `contributing/marks.md` has the keys and the safety argument.

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod join_purpose;
mod planned_op;
mod reset_precondition;
pub(crate) mod state;

use std::fmt;

pub(crate) use self::join_purpose::JoinPurpose;
pub(crate) use self::planned_op::{PlannedOp, TxnCondition};
pub(crate) use self::state::{JoinResult, Membership, PlannedStep, RequestedChange};
use crate::base::{Token, TokenFormat};
use crate::decide::owner::Revision;

/// Identifies one run of a gate. An id is never used again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct GateId(pub(crate) u64);

impl GateId {
    /// Parses an id as `Display` writes it.
    #[must_use]
    pub(crate) fn parse(text: &str) -> Option<GateId> {
        u64::from_str_radix(text, 16).ok().map(GateId)
    }
}

impl fmt::Display for GateId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The value of a mark, or the value that a pending change will give it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct MarkLevel {
    /// The token.
    pub(crate) token: Token,
    /// How the resource's tokens are written.
    pub(crate) format: TokenFormat,
    /// No known holder has this token. The mark was only raised to shut out a holder that is gone.
    pub(crate) is_vacant: bool,
}

/// A change of a mark that is stored in the ledger, and waits until the gates that use the resource have left.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum PendingChange {
    /// A raise above the mark. Any gate may finish it, and only a higher raise or a reset replaces it.
    Raise(MarkLevel),
    /// An operator's reset. Only the named gate finishes it, and nothing replaces it.
    Reset(MarkLevel, GateId),
}

/// What the ledger had for one resource at one moment.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct ResourceView {
    /// The mark, and the revision that wrote it.
    pub(crate) mark: Option<(MarkLevel, Revision)>,
    /// The pending change, and the revision that wrote it.
    pub(crate) pending: Option<(PendingChange, Revision)>,
    /// The other gates that use the resource.
    pub(crate) others: Vec<GateId>,
    /// Whether this gate has a usage record for the resource.
    pub(crate) is_user: bool,
}

/// The facts that [`Membership::plan`] needs besides the [`ResourceView`].
#[derive(Clone, Copy)]
pub(crate) struct PlanContext<'a> {
    /// This gate.
    pub(crate) own_id: GateId,
    /// The resource's floor: its lowest valid token if it has no mark, because marks can be forgotten.
    pub(crate) floor: Option<Token>,
    /// Whether all changes of marks must wait, because an earlier run without usage records may still write anywhere.
    pub(crate) is_held: bool,
    /// Whether a gate is known to be retired.
    pub(crate) is_retired: &'a dyn Fn(GateId) -> bool,
    /// Whether a gate is retired, and none of its writes to this resource can take effect any more.
    pub(crate) is_settled: &'a dyn Fn(GateId) -> bool,
}
