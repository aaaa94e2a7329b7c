//! The conditions and operations of a transaction on one resource. Several active gates use such transactions to
//! share the resource's *mark*, its highest token, in the *ledger* (etcd).
//!
//! [`Membership`](super::Membership) plans the transactions. They are plain data, so that both etcd and the model in
//! `tests/` can run them. Besides the mark, the ledger has a *usage record* for each gate that serves the resource. It
//! also has at most one *pending change* (`Want` in the names below). That is a new mark, from a higher token or an
//! operator's reset, which waits until those gates have finished their writes and deleted their records.

use super::{GateId, MarkLevel, PendingChange};
use crate::base::{Token, TokenFormat};
use crate::decide::owner::Revision;

/// A condition of a transaction. It sees the ledger as it was before the transaction. [`Revision`] zero means that
/// the key doesn't exist.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum TxnCondition {
    /// The mark has this revision.
    MarkIs(Revision),
    /// A mark exists, and `first token <= mark < second token`. Its format is comparable with the given format. The
    /// condition may also fail if the ledger can't compare the mark.
    MarkBetween(TokenFormat, Token, Token),
    /// The pending change has this revision.
    PendingChangeIs(Revision),
    /// No other gate uses the resource.
    NoOthers,
    /// No floor has changed since [`super::PlanContext::floor`] was read. A floor is the lowest valid token of the
    /// resources without a mark, whose marks may have been forgotten.
    FloorsAreKnown,
}

/// An operation of a transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum PlannedOp {
    /// Runs the first list of operations if all conditions hold, and the second list otherwise.
    If(Vec<TxnCondition>, Vec<PlannedOp>, Vec<PlannedOp>),
    /// Writes this gate's usage record for the resource.
    PutUsage,
    /// Deletes this gate's usage record.
    DeleteUsage,
    /// Deletes the usage record of a gate that has ended.
    Clear(GateId),
    /// Writes the mark: its token, its format, and whether a known holder has that token.
    Mark(MarkLevel),
    /// Adds this gate's reset to the audit trail. The whole transaction fails if that is not possible.
    Audit,
    /// Writes the pending change.
    PutPendingChange(PendingChange),
    /// Deletes the pending change.
    DeletePendingChange,
}
