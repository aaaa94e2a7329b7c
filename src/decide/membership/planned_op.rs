//! The transactions for one resource, in a form that both the store and a model can carry out.

use super::{GateId, MarkLevel, PendingChange};
use crate::base::{Token, TokenFormat};
use crate::decide::owner::Revision;

/// A comparison. It sees the store as it was before the transaction. [`Revision`] zero means that the key
/// doesn't exist.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum TxnCondition {
    /// The mark has this revision.
    MarkIs(Revision),
    /// There is a mark of this kind, from the first token up to below the second. The store may also say no if
    /// it can't compare a mark.
    MarkBetween(TokenFormat, Token, Token),
    /// The want has this revision.
    WantIs(Revision),
    /// No other gate uses the resource.
    NoOthers,
    /// The floors are those of [`super::PlanContext::floor`].
    FloorsAreKnown,
}

/// A part of a transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum PlannedOp {
    /// If all tests hold, the first acts, else the others.
    If(Vec<TxnCondition>, Vec<PlannedOp>, Vec<PlannedOp>),
    /// Records that this gate uses the resource.
    Use,
    /// Deletes that record.
    Unuse,
    /// Deletes the record of a gate that has ended.
    Clear(GateId),
    /// Writes the mark.
    Mark(MarkLevel),
    /// Adds this gate's reset to the audit trail. The whole transaction fails if that is not possible.
    Audit,
    /// Writes the want.
    Want(PendingChange),
    /// Deletes the want.
    Unwant,
}
