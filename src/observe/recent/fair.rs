//! A bounded map with fair eviction, for records that many clients fill. Each entry counts towards a *share*, for
//! example that of one client. When the map is full, the largest share loses its oldest entry. So a flood from one
//! client evicts only its own entries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use foldhash::fast::RandomState;

/// Identifies a share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct ShareId(pub(super) u64);

/// A map of at most `entries_max` entries. No change walks through all of them.
#[derive(Debug)]
pub(super) struct FairMap<V> {
    entries: HashMap<u64, FairMapEntry<V>, RandomState>,
    shares: HashMap<ShareId, KeysByTick, RandomState>,
    /// The shares by their size, then by the age of their oldest entry. The next eviction hits the last share.
    ranks: BTreeSet<(usize, Reverse<u64>, ShareId)>,
    /// A logical clock for the age of entries. It grows with each use of an entry.
    tick: u64,
    entries_max: usize,
}

/// The keys of one share's entries, by the tick of their last use.
type KeysByTick = BTreeMap<u64, u64>;

#[derive(Debug)]
struct FairMapEntry<V> {
    share: ShareId,
    tick: u64,
    value: V,
}

impl<V> FairMap<V> {
    pub(super) fn new(entries_max: usize) -> FairMap<V> {
        FairMap {
            entries: HashMap::default(),
            shares: HashMap::default(),
            ranks: BTreeSet::new(),
            tick: 0,
            entries_max,
        }
    }

    pub(super) fn get(&self, key: u64) -> Option<&V> {
        self.entries.get(&key).map(|slot| &slot.value)
    }

    /// A cheaper [`FairMap::touch`] for an entry that exists. It doesn't update the entry's age, which matters only in a
    /// full map. Returns `None` if the map is full.
    pub(super) fn get_unless_full(&mut self, key: u64) -> Option<&mut V> {
        let has_room = self.entries.len() < self.entries_max;
        let slot = self.entries.get_mut(&key).filter(|_| has_room)?;
        Some(&mut slot.value)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.entries.values().map(|slot| &slot.value)
    }

    /// Makes an entry the newest of `share`. `new` gives its value if the entry doesn't exist.
    pub(super) fn touch(&mut self, key: u64, share: ShareId, new: impl FnOnce() -> V) -> &mut V {
        self.touch_with_on_evict(key, share, new, drop)
    }

    /// Like [`FairMap::touch`]. If an entry is evicted to make room, `on_evict` gets its value.
    pub(super) fn touch_with_on_evict(
        &mut self,
        key: u64,
        share: ShareId,
        new: impl FnOnce() -> V,
        on_evict: impl FnOnce(V),
    ) -> &mut V {
        let value = self.remove(key).unwrap_or_else(new);
        if self.entries.len() >= self.entries_max
            && let Some((_, Reverse(oldest), largest)) = self.ranks.last().copied()
            && let Some(evicted) = self.remove(self.shares[&largest][&oldest])
        {
            on_evict(evicted);
        }
        self.tick += 1;
        let tick = self.tick;
        self.change_share(share, |keys| keys.insert(tick, key));
        &mut self
            .entries
            .entry(key)
            .or_insert(FairMapEntry { share, tick, value })
            .value
    }

    fn remove(&mut self, key: u64) -> Option<V> {
        let slot = self.entries.remove(&key)?;
        self.change_share(slot.share, |keys| keys.remove(&slot.tick));
        Some(slot.value)
    }

    /// Changes the keys of a share, and gives the share its new rank.
    fn change_share(&mut self, share: ShareId, change: impl FnOnce(&mut KeysByTick) -> Option<u64>) {
        let rank = |keys: &KeysByTick| Some((keys.len(), Reverse(*keys.keys().next()?), share));
        let keys = self.shares.entry(share).or_default();
        if let Some(old) = rank(keys) {
            self.ranks.remove(&old);
        }
        change(keys);
        if let Some(new) = rank(keys) {
            self.ranks.insert(new);
        } else {
            self.shares.remove(&share);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{FairMap, ShareId};

    #[test]
    fn a_flood_replaces_only_its_own_unused_entries() {
        let mut map = FairMap::new(10);
        map.touch(0, ShareId(1), || 7);
        for key in 2..1002 {
            map.touch(key, ShareId(2), || 0);
            *map.touch(1, ShareId(2), || 0) += 1;
        }
        assert_eq!(
            (map.get(0), map.get(1), map.get(2)),
            (Some(&7), Some(&1000), None)
        );
        assert_eq!(map.values().count(), 10);
    }

    #[test]
    fn of_many_equal_shares_the_newest_are_kept() {
        let mut map = FairMap::new(10);
        for key in 0..1000 {
            map.touch(key, ShareId(key), || key);
        }
        assert_eq!(map.values().min(), Some(&990));
        assert_eq!((map.shares.len(), map.ranks.len()), (10, 10));
    }
}
