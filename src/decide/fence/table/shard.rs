//! One shard of the in-memory table that has an entry for each resource. The shard has the entries, a list of the free
//! ones, and a hash index of the entries that have a mark (a stored highest token).
//!
//! An entry is addressed by its *number*, which is its position in the shard. Entries never move and are only reused,
//! so a reader needs no lock.

use append_only_vec::AppendOnlyVec;
use parking_lot::Mutex;

use super::entry::{FenceEntry, ResourceKey};
use super::index::EntryIndex;
use crate::base::Token;
use crate::base::per_thread::CachePadded;
use crate::decide::fence::FastPath;

#[derive(Debug)]
pub(crate) struct TableShard<S> {
    entries: AppendOnlyVec<FenceEntry<S>>,
    index: EntryIndex,
    /// The numbers of the entries that no resource has. The padding keeps the list's writers from slowing lookups down.
    free: CachePadded<Mutex<Vec<u32>>>,
}

impl<S> Default for TableShard<S> {
    fn default() -> Self {
        TableShard {
            entries: AppendOnlyVec::new(),
            index: EntryIndex::with_room_for(0),
            free: CachePadded::default(),
        }
    }
}

impl<S> TableShard<S> {
    /// The entry of `key`, if it is in the index. It can miss the entry while other entries are removed. The entry can
    /// be reused for another resource at any time.
    #[inline]
    pub(crate) fn find(&self, key: ResourceKey) -> Option<&FenceEntry<S>> {
        self.index.find(key.bits(), |number| {
            Some(self.entry(number)).filter(|entry| entry.key() == key)
        })
    }

    /// The number of the entry of `key`. The caller must keep this key from entering and leaving the index.
    pub(crate) fn number_of(&self, key: ResourceKey) -> Option<u32> {
        self.index.find_surely(key.bits(), |number| {
            (self.entry(number).key() == key).then_some(number)
        })
    }

    #[inline]
    pub(crate) fn entry(&self, number: u32) -> &FenceEntry<S> {
        &self.entries[number as usize]
    }

    /// All entries, also the free ones.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &FenceEntry<S>> {
        self.entries.iter()
    }

    /// How many entries belong to a resource.
    pub(crate) fn count(&self) -> usize {
        let free = self.free.0.lock();
        self.entries.len() - free.len()
    }

    /// Allocates an entry without a mark for this key, and returns its number.
    pub(crate) fn add_unmarked(&self, key: ResourceKey) -> u32 {
        // The lock also covers the push, because two pushes at the same time would spin.
        let mut free = self.free.0.lock();
        let reused = free.pop().inspect(|number| self.entry(*number).set_key(key));
        reused.unwrap_or_else(|| self.entries.push(FenceEntry::new(key, None)) as u32)
    }

    /// Puts an entry into the index.
    pub(crate) fn add_to_index(&self, number: u32) {
        self.index.add(number, |number| self.entry(number).key().bits());
    }

    /// Takes an entry out of the index, and frees it.
    pub(crate) fn remove(&self, number: u32) {
        self.index
            .remove(number, |number| self.entry(number).key().bits());
        self.free(number);
    }

    /// Puts an entry on the free list. It must have no user, and must not be in the index.
    pub(crate) fn free(&self, number: u32) {
        self.free.0.lock().push(number);
    }

    /// Adds an entry, which can be found after [`TableShard::index_loaded`].
    pub(crate) fn load(&mut self, key: ResourceKey, mark: Token) {
        self.entries.push_mut(FenceEntry::new(key, Some(mark)));
    }

    /// Makes the index of the loaded entries. Of two entries with one key, the first gets the higher mark.
    pub(crate) fn index_loaded(&mut self) {
        self.index = EntryIndex::with_room_for(self.entries.len());
        for number in 0..self.entries.len() as u32 {
            let key = self.entry(number).key();
            let has_key = |other| (self.entry(other).key() == key).then_some(other);
            let Some(first) = self.index.find(key.bits(), has_key) else {
                self.add_to_index(number);
                continue;
            };
            let mark = self
                .entry(first)
                .fast_path
                .mark()
                .max(self.entry(number).fast_path.mark());
            self.entries[first as usize].fast_path = FastPath::new(mark);
            self.entries[number as usize].fast_path = FastPath::new(None);
            self.free(number);
        }
    }
}
