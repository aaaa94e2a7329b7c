//! Tracks the resources that this gate has *joined*. For each of them the ledger (the gate's durable storage) has a
//! usage record, which says that this gate may be writing to the resource. A new lock holder has to wait because of
//! that record: after a crash of this gate, or at another active gate. So when the gate no longer uses a resource, it
//! *leaves* it, which deletes the record.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

use super::Keeper;
use super::active::ActiveFence;
use crate::decide::fence::ResourceKey;
use crate::decide::proof::{LOST_RESOURCES_MAX, ResourceId};
use crate::marks::ledger::UsageTracking;

/// The resources that may have a usage record in the ledger, and a fence in the table.
#[derive(Debug, Default)]
pub(super) struct JoinedResources(Mutex<HashMap<ResourceKey, ResourceId>>);

impl JoinedResources {
    /// Adds a resource once the ledger has answered its join. The caller pins the resource's fence, and holds no lock.
    pub(super) fn add(&self, key: ResourceKey, name: &str) {
        let id = ResourceId::of(name);
        self.0.lock().insert(key, id);
    }

    /// The ledger's ids for these keys, but at most [`LOST_RESOURCES_MAX`], so that they fit into a small record.
    pub(super) fn ids_of(&self, keys: impl Iterator<Item = ResourceKey>) -> Vec<ResourceId> {
        let in_use = self.0.lock();
        let ids: BTreeSet<_> = keys.filter_map(|key| in_use.get(&key).copied()).collect();
        ids.into_iter().take(LOST_RESOURCES_MAX).collect()
    }

    pub(super) fn keys(&self) -> Vec<ResourceKey> {
        self.0.lock().keys().copied().collect()
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }
}

impl Keeper {
    /// Leaves the resources that were not used since the last call.
    pub(super) fn leave_unused(&self) {
        for key in self.in_use.keys() {
            self.leave_if_unused(key);
        }
        let mut in_use = self.in_use.0.lock();
        let room = 2 * in_use.len();
        in_use.shrink_to(room);
    }

    /// Leaves one resource if it was not used since the last call. Returns false if the gate stays.
    pub(super) fn leave_if_unused(&self, key: ResourceKey) -> bool {
        let fences = &self.fences;
        let evicts = self.fences.is_one_of_several;
        // This lock makes a later join of the same resource reach the ledger after this leave.
        let _leaving = fences.leaving.lock();
        if self.doubts.is_blocked(key) || !fences.table.leave(key, evicts, ActiveFence::is_idle) {
            return false;
        }
        self.doubts.share_sessions_of(key);
        let id = self.in_use.0.lock().remove(&key);
        match (self.ledger.recovery_record().usage_tracking, id) {
            (UsageTracking::Alone(uses), Some(id)) => uses.leave(id),
            (UsageTracking::Shared(group), Some(id)) => group.leave(id),
            (UsageTracking::Unrecorded, _) | (_, None) => {}
        }
        true
    }
}
