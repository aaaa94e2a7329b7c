//! Batches the leaves that no other gate waits for. With `store.active: all`, a gate has a usage record in etcd for
//! each resource that it uses. It *leaves* the resource by deleting that record.
//!
//! These deletions are added to the gate's next write. A transaction has room for more deletions than new records, so
//! leaves never pile up.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use etcd_client::{KeyValue, Txn, TxnOp, TxnOpResponse};

use super::resource_txn::ResourceOutcome;
use super::values::{nested, read_pending_change};
use crate::decide::membership::{GateId, ResourceView};
use crate::decide::owner::Revision;
use crate::decide::proof::ResourceId;
use crate::marks::ledger::etcd::cluster::keys_read;
use crate::marks::ledger::etcd::raisers::read_raiser;
use crate::marks::ledger::etcd::values::PrefixKeys;

#[derive(Default)]
pub(super) struct LazyLeaves {
    ids: BTreeSet<ResourceId>,
    /// After a failure, the leaves get no transaction of their own before this moment.
    retry_at: Option<Instant>,
    /// When the gate next checks for resources that it can leave early, right after a new lock holder's requests (an
    /// *eager release*). An earlier transaction triggers that check too.
    poll_at: Option<Instant>,
}

impl LazyLeaves {
    pub(super) fn add(&mut self, id: ResourceId) {
        self.ids.insert(id);
    }

    pub(super) fn defer(&mut self, until: Instant) {
        self.retry_at = Some(until);
    }

    /// Schedules the next check for eager releases. `age` is the age of the youngest release that is still planned. The
    /// higher that age, the rarer the checks get.
    pub(super) fn schedule_poll(&mut self, age: Option<Duration>) {
        self.poll_at = age.map(|age| Instant::now() + POLL_PAUSE_MIN.max(age / 4));
    }

    pub(super) fn poll_at(&self) -> Option<Instant> {
        self.poll_at
    }

    pub(super) fn remove(&mut self, id: ResourceId) -> bool {
        self.ids.remove(&id)
    }

    pub(super) fn pop(&mut self) -> Option<ResourceId> {
        self.ids.pop_first()
    }

    pub(super) fn due(&self, now: Instant) -> Option<Instant> {
        (!self.ids.is_empty()).then(|| self.retry_at.unwrap_or(now))
    }
}

/// One operation that deletes this gate's usage records for these resources, and reads their pending changes.
pub(super) fn operation(keys: &PrefixKeys, me: GateId, ids: &[ResourceId]) -> Option<TxnOp> {
    let group = |operations: Vec<TxnOp>| TxnOp::txn(Txn::new().and_then(operations));
    let leave = |id: &ResourceId| {
        [
            TxnOp::delete(keys.usage_record(*id, me), None),
            TxnOp::get(keys.pending_change(*id), None),
        ]
    };
    let groups = ids
        .chunks(LEAVES_PER_GROUP)
        .map(|ids| group(ids.iter().flat_map(leave).collect()));
    (!ids.is_empty()).then(|| group(groups.collect()))
}

/// Decodes the pending changes (new highest tokens that wait for gates to leave) in the response to [`operation`]. An
/// unreadable change is ignored here; the gate that wrote it has to deal with it.
pub(super) fn pending_changes(response: Option<TxnOpResponse>) -> Vec<ResourceOutcome> {
    let Some(TxnOpResponse::Txn(all)) = response else {
        return Vec::new();
    };
    nested(&all)
        .flat_map(|group| keys_read(&group))
        .map(|kv| {
            kv.as_ref()
                .and_then(outcome_with_pending_change)
                .unwrap_or_default()
        })
        .collect()
}

fn outcome_with_pending_change(kv: &KeyValue) -> Option<ResourceOutcome> {
    let view = ResourceView {
        pending: Some((read_pending_change(kv).ok()?.0, Revision(kv.mod_revision()))),
        ..ResourceView::default()
    };
    Some(ResourceOutcome {
        view,
        before: None,
        raised_by: read_raiser(kv.value()),
    })
}

/// Leaves per nested transaction. etcd limits the operations along each path from the outermost transaction to an
/// innermost one, so nested groups allow more operations in total.
const LEAVES_PER_GROUP: usize = 8;
const POLL_PAUSE_MIN: Duration = Duration::from_millis(5);
