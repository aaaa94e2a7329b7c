//! Chooses the *raiser* that a gate stores in etcd with a resource's new highest token (`store.active: all`). The
//! raiser is a record that tells operators where the token came from.
//!
//! A token that has to wait for other gates is first stored as a *pending change*, and becomes the resource's *mark*
//! later. Another gate may do that second step, so the pending change carries the raiser too.

use std::sync::Arc;

use crate::decide::membership::{MarkLevel, PlannedOp};
use crate::marks::ledger::etcd::raisers;
use crate::marks::ledger::{RaiseRecord, RaisedBy};

/// The origins of the tokens that a gate may write for one resource.
#[derive(Clone, Default)]
pub(super) struct ResourceRaisers {
    /// The origin of the token that has come to this gate, and that this gate wants to store.
    pub(crate) own: RaisedBy,
    /// The origin of the pending change that was last read from etcd.
    pub(crate) pending: RaisedBy,
}

impl ResourceRaisers {
    /// The origin of the token `level`, which `planned_ops` write. An operator's reset of the mark has no origin.
    pub(super) fn of(&self, level: MarkLevel, planned_ops: &[PlannedOp]) -> Option<&Arc<RaiseRecord>> {
        if planned_ops.contains(&PlannedOp::Audit) {
            return None;
        }
        let pending = self
            .pending
            .as_ref()
            .filter(|_| planned_ops.contains(&PlannedOp::DeletePendingChange));
        self.own
            .iter()
            .chain(pending)
            .find(|record| record.token == level.token)
    }

    /// Records the origin of a further raise at this gate. A lower token is ignored, because only the highest is
    /// stored.
    pub(super) fn add_own(&mut self, raised_by: RaisedBy) {
        let known = self.own.as_ref().map(|record| record.token);
        if raised_by.as_ref().map(|record| record.token) >= known {
            self.own = raised_by;
        }
    }

    /// The most bytes that the raisers add to a transaction. The transaction for a gate's first use of a resource has
    /// three branches, each with a copy of `own`.
    pub(super) fn bytes(&self) -> usize {
        3 * raisers::bytes(self.own.as_deref()) + raisers::bytes(self.pending.as_deref())
    }
}
