//! The resources that this gate has joined. It leaves those that it doesn't use any more, so that their new holders
//! need not wait for it.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

use super::Keeper;
use super::active::ActiveFence;
use crate::decide::fence::ResourceKey;
use crate::decide::proof::{LOST_RESOURCES_MAX, ResourceId};
use crate::marks::ledger::UsageTracking;

/// The resources for which the ledger may have a record, and the table a fence.
#[derive(Debug, Default)]
pub(super) struct JoinedResources(Mutex<HashMap<ResourceKey, ResourceId>>);

impl JoinedResources {
    /// The ledger has answered for a fence that was away. The caller pins the fence, and holds no lock.
    pub(super) fn add(&self, key: ResourceKey, name: &str) {
        let id = ResourceId::of(name);
        self.0.lock().insert(key, id);
    }

    /// The ids of some of these resources: as many as fit into a small record.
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

    /// The same for one resource. False if the gate stays.
    pub(super) fn leave_if_unused(&self, key: ResourceKey) -> bool {
        let (fences, evicts) = (&self.fences, self.fences.is_one_of_several);
        // A later join of the same resource reaches the ledger after this.
        let _leaving = fences.leaving.lock();
        if self.doubts.is_blocked(key) || !fences.table.leave(key, evicts, ActiveFence::is_idle) {
            return false;
        }
        self.doubts.share_sessions_of(key);
        let id = self.in_use.0.lock().remove(&key);
        match (self.ledger.footprint().usage_tracking, id) {
            (UsageTracking::Alone(uses), Some(id)) => uses.leave(id),
            (UsageTracking::Shared(group), Some(id)) => group.leave(id),
            (UsageTracking::Unrecorded, _) | (_, None) => {}
        }
        true
    }
}
