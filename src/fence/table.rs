//! The table of all fences: a concurrent map from a resource to its [`Entry`]. No guard of the map leaves
//! this file.
//!
//! The table holds a 128-bit keyed hash instead of the resource's name, which would take twice the memory.
//! Two names with the same hash would share the higher mark. That refuses too many writes, never too few. The
//! hash's key is secret and new in each process, so nobody can search for such a pair.

use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};
use std::sync::Arc;

use dashmap::DashMap;
use parking_lot::Mutex;
use siphasher::sip128::SipHasher13;

use super::{Claim, Door};
use crate::base::Token;

/// The keyed hash of a resource's name. Packed, so that an entry of the map is 8 bytes smaller.
#[repr(Rust, packed(8))]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Key(u128);

/// One fence: its door, and its active state `S` while there is one.
#[derive(Debug)]
pub struct Entry<S> {
    /// Nearly every request needs only this.
    pub door: Door,
    /// The rest of the state; `None` if it can be made again from the door.
    pub active: Mutex<Option<Box<S>>>,
}

/// The concurrent map of all fences.
#[derive(Debug)]
pub struct Table<S> {
    map: DashMap<Key, Arc<Entry<S>>, BuildHasherDefault<KeyIsHash>>,
    secret: (u64, u64),
}

impl<S> Default for Table<S> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the hash's secret key: no decision depends on it"
    )]
    fn default() -> Self {
        Table {
            map: DashMap::default(),
            // The standard library takes its random keys from the system.
            secret: (RandomState::new().hash_one(0u8), RandomState::new().hash_one(1u8)),
        }
    }
}

impl<S> Table<S> {
    /// The key of a resource's name.
    #[must_use]
    pub fn key(&self, name: &str) -> Key {
        let hash = SipHasher13::new_with_keys(self.secret.0, self.secret.1).hash(name.as_bytes());
        Key(u128::from(hash.h1) << 64 | u128::from(hash.h2))
    }

    /// The fence of `key`, if there is one.
    #[must_use]
    pub fn get(&self, key: Key) -> Option<Arc<Entry<S>>> {
        self.map.get(&key).map(|entry| Arc::clone(&entry))
    }

    /// [`Door::admits_at_once`] of the fence of `key`; `None` if there is no such fence.
    #[must_use]
    pub fn admits(&self, key: Key, claim: Claim) -> Option<bool> {
        self.map.get(&key).map(|entry| entry.door.admits_at_once(claim))
    }

    /// The fence of `key`. If there is none, adds one without a mark.
    #[must_use]
    pub fn get_or_bare(&self, key: Key) -> Arc<Entry<S>> {
        if let Some(entry) = self.get(key) {
            return entry;
        }
        Arc::clone(&self.map.entry(key).or_insert_with(|| Arc::new(Entry::new(None))))
    }

    /// Adds a fence with a mark from the ledger. Only for the start: it replaces what is there.
    pub fn load(&self, key: Key, mark: Token) {
        self.map.insert(key, Arc::new(Entry::new(Some(mark))));
    }

    /// Removes the fence of `key` if it never had a mark and is not in use. Writes without a token leave such
    /// fences.
    pub fn forget_bare(&self, key: Key) {
        // The map's shard is locked. A count of one means that no other task has this fence or can get it.
        self.map.remove_if(&key, |_, entry| {
            Arc::strong_count(entry) == 1
                && entry.door.mark().is_none()
                && entry.door.committed() == 0
                && !entry.door.is_shut()
                && entry.active.lock().is_none()
        });
    }

    /// How many fences there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Calls `see` for each fence that has an active state. `see` must not use the table, or it could
    /// deadlock.
    pub fn each_active(&self, mut see: impl FnMut(&Door, &S)) {
        for entry in &self.map {
            if let Some(active) = entry.active.lock().as_deref() {
                see(&entry.door, active);
            }
        }
    }
}

impl<S> Entry<S> {
    fn new(mark: Option<Token>) -> Entry<S> {
        Entry {
            door: Door::new(mark),
            active: Mutex::new(None),
        }
    }
}

/// A hasher for [`Key`], which is a hash already: takes its lower half.
#[derive(Default, Debug)]
struct KeyIsHash(u64);

impl Hasher for KeyIsHash {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("a key is hashed as one number")
    }

    fn write_u128(&mut self, key: u128) {
        self.0 = key as u64;
    }
}
