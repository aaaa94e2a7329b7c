//! The table of all fences: a concurrent map from a resource to its [`Entry`].
//!
//! A fence with a mark stays for ever. So a request finds it without a lock and without a count of
//! references, and writes to no memory except the fence's door. A *bare* fence has no mark yet. It stays only
//! while it is in use, because writes without a token can name any number of resources. Bare fences are in a
//! second map, which has locks and counts their users. A fence keeps its address when it gets its mark.
//!
//! The layout is for millions of resources (`cargo bench --bench fence`). The entries lie side by side, and
//! the index that finds them is small enough for the processor's cache.

mod entry;
mod index;
mod shard;
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher, BuildHasherDefault, RandomState};
use std::ops::Deref;

use dashmap::DashMap;
use siphasher::sip128::SipHasher13;

use self::entry::KeyIsHash;
pub use self::entry::{Entry, Key};
use self::shard::Shard;
use super::Door;
use crate::base::Token;

/// The concurrent map of all fences. `S` is the state of a fence at which something is under way.
#[derive(Debug)]
pub struct Table<S> {
    shards: Box<[Shard<S>; SHARDS]>,
    /// The fences that are in no index yet. A fence enters the index and leaves this map under the map's lock.
    bare: DashMap<Key, Bare, BuildHasherDefault<KeyIsHash>>,
    secret: (u64, u64),
}

/// With fewer shards, the growth of one index would delay a request for longer.
const SHARDS: usize = 16;

#[derive(Debug)]
struct Bare {
    /// The number of the entry in its shard.
    number: u32,
    users: usize,
}

/// A fence in use. The table keeps the fence for as long as this value lives.
pub struct Held<'t, S> {
    entry: &'t Entry<S>,
    /// The table, if this value counts as a user of a bare fence.
    counted_in: Option<&'t Table<S>>,
}

impl<S> Table<S> {
    /// The key of a resource's name.
    #[must_use]
    pub fn key(&self, name: &str) -> Key {
        Key::from(SipHasher13::new_with_keys(self.secret.0, self.secret.1).hash(name.as_bytes()))
    }

    /// The fence of `key`, if there is one.
    #[inline]
    #[must_use]
    pub fn get(&self, key: Key) -> Option<Held<'_, S>> {
        self.indexed(key).or_else(|| self.get_unindexed(key))
    }

    /// The fence of `key`. If there is none, adds one without a mark.
    #[must_use]
    pub fn get_or_bare(&self, key: Key) -> Held<'_, S> {
        self.indexed(key).unwrap_or_else(|| {
            let place = self.bare.entry(key);
            // Again under the lock, because the fence may have moved to the index meanwhile. A second fence
            // for the same key would let stale writes through.
            self.indexed(key).unwrap_or_else(|| {
                let mut bare = place.or_insert_with(|| Bare {
                    number: self.shard(key).add_bare(key),
                    users: 0,
                });
                self.add_user(key, &mut bare)
            })
        })
    }

    /// How many fences there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.shards.iter().map(Shard::count).sum()
    }

    /// Calls `see` for each fence that has an active state. `see` must not use the table, or it could
    /// deadlock.
    pub fn each_active(&self, mut see: impl FnMut(&Door, &S)) {
        for entry in self.shards.iter().flat_map(Shard::entries) {
            if let Some(active) = entry.active().as_deref() {
                see(&entry.door, active);
            }
        }
    }

    /// The keys of the fences that may have no mark. The time for this doesn't grow with the marks.
    pub(crate) fn bare_keys(&self) -> Vec<Key> {
        self.bare.iter().map(|bare| *bare.key()).collect()
    }

    fn shard(&self, key: Key) -> &Shard<S> {
        &self.shards[key.shard(SHARDS)]
    }

    #[inline]
    fn indexed(&self, key: Key) -> Option<Held<'_, S>> {
        Some(Held {
            entry: self.shard(key).find(key)?,
            counted_in: None,
        })
    }

    #[cold]
    fn get_unindexed(&self, key: Key) -> Option<Held<'_, S>> {
        match self.bare.get_mut(&key) {
            Some(mut bare) => Some(self.add_user(key, &mut bare)),
            // The fence may have moved to the index since the caller looked there.
            None => self.indexed(key),
        }
    }

    fn add_user(&self, key: Key, bare: &mut Bare) -> Held<'_, S> {
        bare.users += 1;
        Held {
            entry: self.shard(key).entry(bare.number),
            counted_in: Some(self),
        }
    }

    /// Moves the fence to the index if it has got a mark, and removes it if it is not needed any more.
    #[cold]
    fn remove_user(&self, entry: &Entry<S>) {
        let key = entry.key();
        // If the key is absent, another user has moved the fence to the index.
        self.bare.remove_if_mut(&key, |_, bare| {
            bare.users -= 1;
            if !entry.door.is_bare() {
                self.shard(key).keep(bare.number);
            } else if bare.users == 0 && entry.is_as_new() {
                self.shard(key).free(bare.number);
            } else {
                return false;
            }
            true
        });
    }
}

impl<S> Deref for Held<'_, S> {
    type Target = Entry<S>;

    fn deref(&self) -> &Entry<S> {
        self.entry
    }
}

impl<S> Clone for Held<'_, S> {
    #[inline]
    fn clone(&self) -> Self {
        match self.counted_in {
            Some(table) => table
                .get_unindexed(self.key())
                .expect("a fence in use stays in the table"),
            None => Held { ..*self },
        }
    }
}

impl<S> Drop for Held<'_, S> {
    #[inline]
    fn drop(&mut self) {
        if let Some(table) = self.counted_in {
            table.remove_user(self.entry);
        }
    }
}

impl<S> std::fmt::Debug for Held<'_, S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.door.fmt(f)
    }
}

/// Collects the ledger's marks at a start. The indexes are made at the end, each in one pass and in the right
/// size (`cargo bench --bench peers -- marks`).
#[derive(Debug)]
pub struct TableBuilder<S>(Table<S>);

impl<S> Default for TableBuilder<S> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the hash's secret key: no decision depends on it"
    )]
    fn default() -> Self {
        TableBuilder(Table {
            shards: Box::default(),
            bare: DashMap::default(),
            // The standard library takes its random keys from the system.
            secret: (RandomState::new().hash_one(0u8), RandomState::new().hash_one(1u8)),
        })
    }
}

impl<S> TableBuilder<S> {
    /// Adds a mark. Of two marks for one resource, the higher one stays.
    pub fn load(&mut self, name: &str, mark: Token) {
        let key = self.0.key(name);
        self.0.shards[key.shard(SHARDS)].load(key, mark);
    }

    /// The table with these marks.
    #[must_use]
    pub fn build(mut self) -> Table<S> {
        self.0.shards.iter_mut().for_each(Shard::index_loaded);
        self.0
    }
}
