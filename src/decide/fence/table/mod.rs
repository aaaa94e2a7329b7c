//! The in-memory table of all fences: a concurrent map from a resource to its [`FenceEntry`]. A fence is the state of
//! one resource, above all its *mark* (its highest durable token). Each fenced request looks up its fences here.
//!
//! A request with the current token finds its fence in an index, without a lock and without reference counting
//! ([`FenceTable::get_unpinned`]). All other users *pin* the fence: they are counted in a second map, `pins`, which has
//! locks. A fence without a mark (*unmarked*) is only in `pins`. It stays only while it is in use, because writes
//! without a token can name any number of resources. A fence keeps its address when it gets its mark.
//!
//! A fence with a mark stays until [`FenceTable::remove`]. The memory of an entry is never freed, but is reused for another
//! resource. So a reference without a pin stays valid, and the generation of the entry's fast path shows whether it
//! is still the same fence.
//!
//! The layout is for millions of resources (`cargo bench --bench fence`). The entries lie side by side, and
//! the index that finds them is small enough for the processor's cache.

mod entry;
mod index;
mod shard;
// These tests use the atomics outside a model, which loom forbids.
#[cfg(not(fence_loom))]
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher, BuildHasherDefault, RandomState};
use std::ops::Deref;

use dashmap::DashMap;
use dashmap::mapref::entry::Entry as MapEntry;
use siphasher::sip128::SipHasher13;

pub(crate) use self::entry::FenceEntry;
use self::entry::IdentityHasher;
pub use self::entry::ResourceKey;
use self::shard::TableShard;
use super::{FastPath, Generation};
use crate::base::Token;

/// The concurrent map of all fences. `S` is a fence's *active state*, which exists only during slow operations such as
/// a change of the mark.
#[derive(Debug)]
pub struct FenceTable<S> {
    shards: Box<[TableShard<S>; SHARDS]>,
    /// The fences that are pinned or unmarked. A key enters and leaves the index only under this map's lock.
    pins: DashMap<ResourceKey, PinCount, BuildHasherDefault<IdentityHasher>>,
    secret: (u64, u64),
    /// Whether a new fence starts as *unjoined*. It then admits nothing until the gate has joined its resource, that is,
    /// has recorded its use where the other active gates see it.
    begins_unjoined: bool,
}

/// With fewer shards, the growth of one index would delay a request for longer.
const SHARDS: usize = 16;

#[derive(Debug)]
struct PinCount {
    /// The number of the entry in its shard.
    number: u32,
    users: usize,
    is_indexed: bool,
}

/// What [`FenceTable::mark_idle`] has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FenceUsage {
    /// The table has no such fence.
    Absent,
    /// The fence is in use, or was used since the last call.
    Used,
    /// Nothing has used the fence since the last call. The token is its mark.
    Idle(Token),
}

/// A handle to a fence. It pins the fence, so that the table keeps it for as long as the handle lives. A handle
/// from [`FenceTable::get_unpinned`] does not pin it.
pub struct FenceHandle<'t, S> {
    entry: &'t FenceEntry<S>,
    /// The table, if this handle pins the fence.
    pinned_in: Option<&'t FenceTable<S>>,
}

impl<S> FenceTable<S> {
    /// The key of a resource's name.
    #[must_use]
    pub fn key(&self, name: &str) -> ResourceKey {
        ResourceKey::from(SipHasher13::new_with_keys(self.secret.0, self.secret.1).hash(name.as_bytes()))
    }

    /// The fence of `key` and its generation, if it has a mark. This counts as a use. It takes no lock, and can
    /// miss the fence. The entry is not pinned, so it belongs to `key` only while its generation stays the same.
    #[inline(always)]
    #[must_use]
    pub fn get_unpinned(&self, key: ResourceKey) -> Option<(FenceHandle<'_, S>, Generation)> {
        let entry = self.shard(key).find(key)?;
        let generation = entry.fast_path.touch()?;
        let pinned_in = None;
        // The entry may have been reused for another resource before its generation was read.
        (entry.key() == key).then_some((FenceHandle { entry, pinned_in }, generation))
    }

    /// Pins the fence of `key`, if there is one.
    #[must_use]
    pub(crate) fn get(&self, key: ResourceKey) -> Option<FenceHandle<'_, S>> {
        let mut pins = match self.pins.entry(key) {
            MapEntry::Occupied(map_entry) => map_entry.into_ref(),
            MapEntry::Vacant(map_entry) => map_entry.insert(self.pin_count_if_indexed(key)?),
        };
        Some(self.add_user(key, &mut pins))
    }

    /// Pins the fence of `key`. If there is none, adds one without a mark.
    #[must_use]
    pub(crate) fn get_or_insert(&self, key: ResourceKey) -> FenceHandle<'_, S> {
        // Search and insert under one lock, because a second fence for the same key would let stale writes through.
        let mut pins = self.pins.entry(key).or_insert_with(|| {
            self.pin_count_if_indexed(key).unwrap_or_else(|| {
                let number = self.shard(key).add_unmarked(key);
                if self.begins_unjoined {
                    self.shard(key).entry(number).fast_path.begin_unjoined();
                }
                PinCount {
                    number,
                    users: 0,
                    is_indexed: false,
                }
            })
        });
        self.add_user(key, &mut pins)
    }

    /// Marks the fence as idle, and returns whether it was used since the last call. The callback `is_idle` says
    /// whether the fence's active state counts as idle.
    pub(crate) fn mark_idle(&self, key: ResourceKey, is_idle: impl FnOnce(&S) -> bool) -> FenceUsage {
        let locked = self.pins.entry(key);
        if let MapEntry::Occupied(pins) = &locked {
            return still_used(self.shard(key).entry(pins.get().number));
        }
        let Some(number) = self.shard(key).number_of(key) else {
            return FenceUsage::Absent;
        };
        let entry = self.shard(key).entry(number);
        let active = entry.active();
        if entry.fast_path.committed() > 0 || !active.as_deref().is_none_or(is_idle) {
            return still_used(entry);
        }
        let mark = entry.fast_path.mark().filter(|_| entry.fast_path.mark_idle());
        mark.map_or(FenceUsage::Used, FenceUsage::Idle)
    }

    /// Removes the fence if it is still as [`FenceTable::mark_idle`] has found it: idle, and with this mark.
    pub(crate) fn remove(&self, key: ResourceKey, mark: Token, is_idle: impl FnOnce(&S) -> bool) -> bool {
        let MapEntry::Vacant(_locked) = self.pins.entry(key) else {
            return false;
        };
        let shard = self.shard(key);
        let Some(number) = shard.number_of(key) else {
            return false;
        };
        let entry = shard.entry(number);
        let mut active = entry.active();
        let is_removed = active.as_deref().is_none_or(is_idle)
            && entry.fast_path.mark() == Some(mark)
            && entry.fast_path.retire();
        if is_removed {
            *active = None;
            drop(active);
            shard.remove(number);
        }
        is_removed
    }

    /// Makes the fence unjoined if nothing has used it since the last call. Returns true if it is unjoined then, or
    /// absent. An unjoined fence is removed from the table if it has no mark, or if `evicts` is set.
    pub(crate) fn leave(&self, key: ResourceKey, evicts: bool, is_idle: impl FnOnce(&S) -> bool) -> bool {
        let locked = self.pins.entry(key);
        let shard = self.shard(key);
        let (number, is_pinned) = match &locked {
            MapEntry::Occupied(pins) => (Some(pins.get().number), pins.get().users > 0),
            MapEntry::Vacant(_) => (shard.number_of(key), false),
        };
        let Some(number) = number else { return true };
        let entry = shard.entry(number);
        let mut active = entry.active();
        if is_pinned || entry.fast_path.committed() > 0 || !active.as_deref().is_none_or(is_idle) {
            still_used(entry);
            return false;
        }
        if !entry.fast_path.leave() {
            return false;
        }
        if evicts || matches!(locked, MapEntry::Occupied(_)) {
            entry.fast_path.clear();
            *active = None;
            drop(active);
            match locked {
                MapEntry::Occupied(pins) => shard.free(pins.remove().number),
                MapEntry::Vacant(_locked) => shard.remove(number),
            }
        }
        true
    }

    /// How many fences there are.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.shards.iter().map(TableShard::count).sum()
    }

    /// Calls `visit` for each fence that has an active state. `visit` must not use the table, or it could
    /// deadlock.
    pub(crate) fn each_active(&self, mut visit: impl FnMut(&FastPath, &S)) {
        for entry in self.entries() {
            if let Some(active) = entry.active().as_deref() {
                visit(&entry.fast_path, active);
            }
        }
    }

    /// All entries, also the free ones. None is pinned.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &FenceEntry<S>> {
        self.shards.iter().flat_map(TableShard::entries)
    }

    /// How many fences have neither a mark nor a user.
    pub(crate) fn count_unused_unmarked(&self) -> usize {
        self.pins
            .iter()
            .filter(|pins| !pins.is_indexed && pins.users == 0)
            .count()
    }

    /// The keys of the fences that may have no mark. This doesn't walk through the fences in the index.
    pub(crate) fn unmarked_keys(&self) -> Vec<ResourceKey> {
        let unmarked = self.pins.iter().filter(|pins| !pins.is_indexed);
        unmarked.map(|pins| *pins.key()).collect()
    }

    fn shard(&self, key: ResourceKey) -> &TableShard<S> {
        &self.shards[key.shard(SHARDS)]
    }

    /// A new pin count for `key`, if it is in the index. The caller must hold the lock of `key` in `pins`.
    fn pin_count_if_indexed(&self, key: ResourceKey) -> Option<PinCount> {
        Some(PinCount {
            number: self.shard(key).number_of(key)?,
            users: 0,
            is_indexed: true,
        })
    }

    fn add_user(&self, key: ResourceKey, pins: &mut PinCount) -> FenceHandle<'_, S> {
        pins.users += 1;
        FenceHandle {
            entry: self.shard(key).entry(pins.number),
            pinned_in: Some(self),
        }
    }

    /// Releases one pin. Puts the fence into the index if it has got a mark, and frees it if it is not needed any more.
    #[cold]
    fn remove_user(&self, entry: &FenceEntry<S>) {
        let key = entry.key();
        self.pins.remove_if_mut(&key, |_, pins| {
            pins.users -= 1;
            if !pins.is_indexed && !entry.fast_path.is_unmarked() {
                self.shard(key).add_to_index(pins.number);
                pins.is_indexed = true;
            }
            let is_free = pins.users == 0 && !pins.is_indexed && entry.is_reusable();
            if is_free {
                self.shard(key).free(pins.number);
            }
            is_free || pins.users == 0 && pins.is_indexed
        });
    }
}

/// Returns `Used`, and records a use. The present use may end before the next idle check, which must still count it.
fn still_used<S>(entry: &FenceEntry<S>) -> FenceUsage {
    entry.fast_path.touch();
    FenceUsage::Used
}

impl<S> FenceHandle<'_, S> {
    /// Another handle to the fence, without a pin if it needs none. The caller must already know the fence's generation.
    #[inline]
    pub(crate) fn clone_unpinned(&self) -> Self {
        match self.fast_path.touch() {
            Some(_) => FenceHandle {
                entry: self.entry,
                pinned_in: None,
            },
            None => self.clone(),
        }
    }

    /// Whether the fence has been removed from the table. `tag` is the [`ResourceKey::tag`] of its key. The result is exact only
    /// under the entry's lock.
    pub(crate) fn is_removed_from_table(&self, tag: u32) -> bool {
        self.pinned_in.is_none() && (self.fast_path.is_unmarked() || self.key().tag() != tag)
    }
}

impl<S> Deref for FenceHandle<'_, S> {
    type Target = FenceEntry<S>;

    fn deref(&self) -> &FenceEntry<S> {
        self.entry
    }
}

impl<S> Clone for FenceHandle<'_, S> {
    #[inline]
    fn clone(&self) -> Self {
        match self.pinned_in {
            Some(table) => table.get(self.key()).expect("a fence in use stays in the table"),
            None => FenceHandle { ..*self },
        }
    }
}

impl<S> Drop for FenceHandle<'_, S> {
    #[inline]
    fn drop(&mut self) {
        if let Some(table) = self.pinned_in {
            table.remove_user(self.entry);
        }
    }
}

impl<S> std::fmt::Debug for FenceHandle<'_, S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.fast_path.fmt(f)
    }
}

/// Collects the stored marks when the gate starts. The indexes are made at the end, each in one pass and in the right
/// size (`cargo bench --bench peers -- marks`).
#[derive(Debug)]
pub struct FenceTableBuilder<S>(FenceTable<S>);

impl<S> Default for FenceTableBuilder<S> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the hash's secret key: no decision depends on it"
    )]
    fn default() -> Self {
        FenceTableBuilder(FenceTable {
            shards: Box::default(),
            pins: DashMap::default(),
            begins_unjoined: false,
            // The standard library takes its random keys from the system.
            secret: (RandomState::new().hash_one(0u8), RandomState::new().hash_one(1u8)),
        })
    }
}

impl<S> FenceTableBuilder<S> {
    /// Adds a mark. Of two marks for one resource, the higher one stays.
    pub fn load(&mut self, name: &str, mark: Token) {
        let key = self.0.key(name);
        self.0.shards[key.shard(SHARDS)].load(key, mark);
    }

    /// The table with these marks.
    #[must_use]
    pub fn build(mut self) -> FenceTable<S> {
        self.0.shards.iter_mut().for_each(TableShard::index_loaded);
        self.0
    }

    /// Like [`FenceTableBuilder::build`], but each fence starts as unjoined. It is for a gate that has to join each resource.
    pub(crate) fn build_unjoined(self) -> FenceTable<S> {
        let mut table = self.build();
        table.begins_unjoined = true;
        let entries = table.shards.iter().flat_map(TableShard::entries);
        entries.for_each(|entry| entry.fast_path.begin_unjoined());
        table
    }
}
