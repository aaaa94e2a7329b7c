//! The contents of one etcd transaction of a gate with `store.active: all`, where several gates admit writes at once.
//! The task that writes this gate's transactions collects all work that is due into one batch.

use super::unpublished::UnpublishedSessions;
use crate::decide::membership::PlannedOp;
use crate::decide::proof::{ResourceId, StoreSession};
use crate::marks::ledger::etcd::jobs::WaitingCaller;

#[derive(Default)]
pub(super) struct TransactionBatch {
    /// For each resource, the operations that are planned for it. Without operations, the resource is only read.
    pub(crate) memberships: Vec<(ResourceId, Vec<PlannedOp>)>,
    /// The resources that the gate *leaves*: it deletes the record which says that it uses them.
    pub(crate) leaves: Vec<ResourceId>,
    /// New sessions at the store that are to be recorded, by their number.
    pub(crate) sessions: Vec<(u64, (StoreSession, WaitingCaller))>,
    /// Sessions with a lost response that the other gates are to learn of.
    pub(crate) lost: UnpublishedSessions,
    /// Keys to delete.
    pub(crate) erased: Vec<String>,
    /// See [`super::resource_txn::ResourceTxn::lost_at`].
    pub(crate) lost_at: i64,
}

impl TransactionBatch {
    /// The number of top-level operations, without the leaves. All leaves share one further operation.
    pub(super) fn len(&self) -> usize {
        self.memberships.len() + self.sessions.len() + self.lost.len() + self.erased.len()
    }

    pub(super) fn writes(&self) -> bool {
        self.memberships
            .iter()
            .any(|(_, planned_ops)| !planned_ops.is_empty())
            || self.len() + self.leaves.len() > self.memberships.len()
    }
}
