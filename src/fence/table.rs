//! The table of all fences: a concurrent map from a resource to its [`Entry`]. No guard of the map leaves
//! this file.
//!
//! The table holds a 112-bit keyed hash instead of the resource's name, which would take twice the memory.
//! Two names with the same hash would share the higher mark. That refuses too many writes, never too few. The
//! hash's key is secret and new in each process, so nobody can search for such a pair.
//!
//! The layout is for a million resources, where cache misses decide (`cargo bench --bench fence`). The map
//! holds only pointers, so its free places cost little memory. All else that a request touches is one
//! allocation of 56 bytes: the key, the door and the count of references.

use std::borrow::Borrow;
use std::cell::UnsafeCell;
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};

use dashmap::DashMap;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use siphasher::sip128::SipHasher13;

use super::{Claim, Door};
use crate::base::Token;

/// The keyed hash of a resource's name.
#[repr(Rust, packed(2))]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Key(u64, u32, u16);

/// One fence: its door, and its active state `S` while there is one.
#[derive(Debug)]
pub struct Entry<S> {
    /// Nearly every request needs only this.
    pub door: Door,
    key: Key,
    /// Protects `active`. A mutex around it would need 7 bytes of padding, which the key uses instead.
    lock: Mutex<()>,
    active: UnsafeCell<Option<Box<S>>>,
}

// SAFETY: only `Entry::active` reaches the cell, under the lock. So the bound is that of a mutex.
unsafe impl<S: Send> Sync for Entry<S> {}

/// A counted reference to a fence. Unlike the standard library's, it has no count of weak references.
pub type SharedEntry<S> = triomphe::Arc<Entry<S>>;

const _: () = assert!(cfg!(fence_loom) || size_of::<Entry<()>>() <= 48);

/// The concurrent map of all fences.
#[derive(Debug)]
pub struct Table<S> {
    map: DashMap<ByKey<S>, (), BuildHasherDefault<KeyIsHash>>,
    secret: (u64, u64),
}

/// A lookup writes to the lock of its shard. With fewer shards, two cores would often share a lock. With more,
/// the locks would not stay in the cache (`cargo bench --bench peers -- redis`).
const SHARDS: usize = 64;

impl<S> Default for Table<S> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the hash's secret key: no decision depends on it"
    )]
    fn default() -> Self {
        Table {
            map: DashMap::with_hasher_and_shard_amount(BuildHasherDefault::new(), SHARDS),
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
        Key(hash.h1, hash.h2 as u32, (hash.h2 >> 32) as u16)
    }

    /// The fence of `key`, if there is one.
    #[must_use]
    pub fn get(&self, key: Key) -> Option<SharedEntry<S>> {
        self.map.get(&key).map(|entry| entry.key().0.clone())
    }

    /// [`Door::admits_at_once`] of the fence of `key`; `None` if there is no such fence.
    #[must_use]
    pub fn admits(&self, key: Key, claim: Claim) -> Option<bool> {
        self.map
            .get(&key)
            .map(|entry| entry.key().0.door.admits_at_once(claim))
    }

    /// The fence of `key`. If there is none, adds one without a mark.
    #[must_use]
    pub fn get_or_bare(&self, key: Key) -> SharedEntry<S> {
        if let Some(entry) = self.get(key) {
            return entry;
        }
        self.map.entry(ByKey::new(key, None)).or_default().key().0.clone()
    }

    /// Adds a fence with a mark from the ledger. Only for the start. Of two marks, the higher one stays.
    pub fn load(&self, key: Key, mark: Token) {
        match self.map.entry(ByKey::new(key, Some(mark))) {
            dashmap::Entry::Occupied(old) if old.key().0.door.mark() > Some(mark) => {}
            dashmap::Entry::Occupied(old) => drop(old.replace_entry(())),
            dashmap::Entry::Vacant(free) => drop(free.insert(())),
        }
    }

    /// As [`Table::load`], for many marks. It fills one shard after the other, which stays in the cache
    /// meanwhile (`cargo bench --bench peers -- marks`).
    pub fn load_all(&self, mut marks: Vec<(Key, Token)>) {
        // The map chooses the shard by the bits below the top seven.
        marks.sort_unstable_by_key(|(key, _)| key.0 << 7 >> (u64::BITS - SHARDS.ilog2()));
        while let Some((key, mark)) = marks.pop() {
            self.load(key, mark);
            // The list shrinks while the table grows, so a start needs no more memory than the table.
            if marks.len().is_multiple_of(1 << 16) {
                marks.shrink_to_fit();
            }
        }
    }

    /// Removes the fence of `key` if it never had a mark and is not in use. Writes without a token leave such
    /// fences.
    pub fn forget_bare(&self, key: Key) {
        // The map's shard is locked. A count of one means that no other task has this fence or can get it.
        self.map.remove_if(&key, |ByKey(entry), ()| {
            entry.is_unique()
                && entry.door.mark().is_none()
                && entry.door.committed() == 0
                && !entry.door.is_shut()
                && entry.active().is_none()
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
            let ByKey(entry) = entry.key();
            if let Some(active) = entry.active().as_deref() {
                see(&entry.door, active);
            }
        }
    }
}

impl<S> Entry<S> {
    /// Locks the rest of the state. It is `None` if it can be made again from the door.
    pub fn active(&self) -> MappedMutexGuard<'_, Option<Box<S>>> {
        // SAFETY: the guard holds the lock for as long as the reference lives, so there is no second one.
        MutexGuard::map(self.lock.lock(), |()| unsafe { &mut *self.active.get() })
    }
}

/// A fence that the map finds by the key inside it.
#[derive(Debug)]
struct ByKey<S>(SharedEntry<S>);

impl<S> ByKey<S> {
    fn new(key: Key, mark: Option<Token>) -> ByKey<S> {
        ByKey(SharedEntry::new(Entry {
            door: Door::new(mark),
            key,
            lock: Mutex::new(()),
            active: UnsafeCell::new(None),
        }))
    }
}

impl<S> Borrow<Key> for ByKey<S> {
    fn borrow(&self) -> &Key {
        &self.0.key
    }
}

impl<S> PartialEq for ByKey<S> {
    fn eq(&self, other: &Self) -> bool {
        self.0.key == other.0.key
    }
}

impl<S> Eq for ByKey<S> {}

impl<S> Hash for ByKey<S> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.key.hash(state);
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0);
    }
}

/// A hasher for [`Key`], which is a hash already.
#[derive(Default, Debug)]
struct KeyIsHash(u64);

impl Hasher for KeyIsHash {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("a key is hashed as one number")
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }
}
