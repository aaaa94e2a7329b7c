//! The conditions and operations of a transaction on one resource in the shared ledger, where all gates are active.
//!
//! [`Membership`](super::Membership) plans such transactions. They are plain data, so that both the etcd ledger and the model in
//! `tests/` can run them. For each resource, the ledger has the mark, a *usage record* for each gate that serves the
//! resource, and at most one *pending change*: a raise or a reset that waits for those gates to leave.

use super::{GateId, MarkLevel, PendingChange};
use crate::base::{Token, TokenFormat};
use crate::decide::owner::Revision;

/// A condition of a transaction. It sees the ledger as it was before the transaction. [`Revision`] zero means that
/// the key doesn't exist.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum TxnCondition {
    /// The mark has this revision.
    MarkIs(Revision),
    /// There is a mark of this kind of format, at or above the first token and below the second. The condition may
    /// also fail if the ledger can't compare the mark.
    MarkBetween(TokenFormat, Token, Token),
    /// The pending change has this revision.
    WantIs(Revision),
    /// No other gate uses the resource.
    NoOthers,
    /// The floors are still those that [`super::PlanContext::floor`] was taken from.
    FloorsAreKnown,
}

/// An operation of a transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum PlannedOp {
    /// Runs the first list of operations if all conditions hold, and the second list otherwise.
    If(Vec<TxnCondition>, Vec<PlannedOp>, Vec<PlannedOp>),
    /// Writes this gate's usage record for the resource.
    Use,
    /// Deletes this gate's usage record.
    Unuse,
    /// Deletes the usage record of a gate that has ended.
    Clear(GateId),
    /// Writes the mark.
    Mark(MarkLevel),
    /// Adds this gate's reset to the audit trail. The whole transaction fails if that is not possible.
    Audit,
    /// Writes the pending change.
    Want(PendingChange),
    /// Deletes the pending change.
    Unwant,
}
