//! The contents of one etcd transaction of a gate with `store.active: all`: planned operations for resources, leaves,
//! new and lost sessions, and keys to delete. The gate's writer collects all work that is due into one batch.

use super::unpublished::UnpublishedSessions;
use crate::decide::membership::PlannedOp;
use crate::decide::proof::{ResourceId, StoreSession};
use crate::marks::ledger::etcd::jobs::WaitingCaller;

#[derive(Default)]
pub(super) struct TransactionBatch {
    pub memberships: Vec<(ResourceId, Vec<PlannedOp>)>,
    pub leaves: Vec<ResourceId>,
    pub sessions: Vec<(u64, (StoreSession, WaitingCaller))>,
    pub lost: UnpublishedSessions,
    pub erased: Vec<String>,
    /// See [`super::resource_txn::ResourceTxn::lost_at`].
    pub lost_at: i64,
}

impl TransactionBatch {
    /// The number of top-level operations, without the leaves. All leaves share one further operation.
    pub(super) fn len(&self) -> usize {
        self.memberships.len() + self.sessions.len() + self.lost.len() + self.erased.len()
    }

    pub(super) fn writes(&self) -> bool {
        self.memberships.iter().any(|(_, acts)| !acts.is_empty())
            || self.len() + self.leaves.len() > self.memberships.len()
    }
}
