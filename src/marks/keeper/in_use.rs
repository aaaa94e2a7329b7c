//! The resources that this gate has joined. It leaves those that it doesn't use any more, so that their new holders
//! need not wait for it.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

use super::active::ActiveFence;
use super::fences::Fences;
use crate::decide::fence::Key;
use crate::decide::proof::{LOST_RESOURCES_MAX, NameId};
use crate::marks::ledger::Presence;

/// The resources for which the ledger may have a record, and the table a fence.
#[derive(Debug, Default)]
pub(super) struct InUse(Mutex<HashMap<Key, NameId>>);

impl InUse {
    /// The ledger has answered for a fence that was away. The caller pins the fence, and holds no lock.
    pub(super) fn add(&self, key: Key, name: &str) {
        let id = NameId::of(name);
        self.0.lock().insert(key, id);
    }

    /// The ids of some of these resources: as many as fit into a small record.
    pub(super) fn ids_of(&self, keys: impl Iterator<Item = Key>) -> Vec<NameId> {
        let in_use = self.0.lock();
        let ids: BTreeSet<NameId> = keys.filter_map(|key| in_use.get(&key).copied()).collect();
        ids.into_iter().take(LOST_RESOURCES_MAX).collect()
    }

    /// Leaves the resources that were not used since the last call, except those that are held. `before_leave` runs
    /// for each resource that the gate leaves, before the ledger hears of it.
    pub(super) fn leave_unused(
        &self,
        fences: &Fences,
        presence: Presence<'_>,
        is_held: impl Fn(Key) -> bool,
        before_leave: impl Fn(Key),
    ) {
        let keys: Vec<Key> = self.0.lock().keys().copied().collect();
        for keys in keys.chunks(BATCH) {
            // A later join of the same resource reaches the ledger after this.
            let _leaving = fences.leaving.lock();
            for key in keys {
                if is_held(*key)
                    || !fences
                        .table
                        .leave(*key, fences.is_one_of_several, ActiveFence::is_idle)
                {
                    continue;
                }
                before_leave(*key);
                let id = self.0.lock().remove(key);
                match (presence, id) {
                    (Presence::Alone(uses), Some(id)) => uses.leave(id),
                    (Presence::Shared(crew), Some(id)) => crew.leave(id),
                    (Presence::Unrecorded, _) | (_, None) => {}
                }
            }
        }
        let mut in_use = self.0.lock();
        let room = 2 * in_use.len();
        in_use.shrink_to(room);
    }
}

/// Raises and joins wait while so many fences are looked at.
const BATCH: usize = 256;
