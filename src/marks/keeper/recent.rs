//! A bounded map from resources to values, which keeps the most recently written entries. Clients can name any
//! resource, so an unbounded map would let them fill the memory.
//!
//! The map has two generations. When the young one is full, it replaces the old one.

use std::collections::HashMap;

use crate::decide::fence::ResourceKey;

/// A map of at most `entries_max` entries. It always has at least the latest half of that number.
#[derive(Debug)]
pub(super) struct RecentMap<V> {
    /// The entries since `old` was last replaced.
    young: HashMap<ResourceKey, V>,
    old: HashMap<ResourceKey, V>,
    entries_max: usize,
}

impl<V: Clone> RecentMap<V> {
    pub(super) fn new(entries_max: usize) -> RecentMap<V> {
        RecentMap {
            young: HashMap::new(),
            old: HashMap::new(),
            entries_max,
        }
    }

    pub(super) fn get(&self, key: ResourceKey) -> Option<V> {
        self.young.get(&key).or_else(|| self.old.get(&key)).cloned()
    }

    /// Sets a value. When half of the room is used, the older half is forgotten.
    pub(super) fn put(&mut self, key: ResourceKey, value: V) {
        if self.young.insert(key, value).is_none() {
            self.old.remove(&key);
        }
        if self.young.len() >= self.entries_max / 2 {
            self.old = std::mem::take(&mut self.young);
        }
    }

    pub(super) fn remove(&mut self, key: ResourceKey) {
        self.young.remove(&key);
        self.old.remove(&key);
    }

    pub(super) fn len(&self) -> usize {
        self.young.len() + self.old.len()
    }
}

#[cfg(test)]
mod tests {
    use super::RecentMap;
    use crate::decide::fence::FenceTableBuilder;

    #[test]
    fn the_oldest_entries_are_forgotten_and_used_ones_are_kept() {
        let table = FenceTableBuilder::<()>::default().build();
        let mut recent = RecentMap::new(100);
        let used = table.key("used");
        for n in 0..1_000 {
            recent.put(table.key(&format!("r{n}")), 1);
            recent.put(used, 7);
            assert!(recent.len() <= 100);
        }
        assert_eq!(recent.get(used), Some(7));
        assert_eq!(recent.get(table.key("r0")), None);
        assert_eq!(recent.get(table.key("r999")), Some(1));
    }
}
