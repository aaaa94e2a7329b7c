//! One entry of the in-memory table of fences, and the key that finds it. A fence is the state of one resource, above
//! all its mark (its highest token). A gate may hold millions of entries, so each takes at most 48 bytes.
//!
//! The key is a 112-bit keyed hash of the resource's name. The name itself would take twice the memory. Two
//! names with the same hash would share the higher mark. That refuses too many writes, never too few. The
//! hash function's secret is new in each process, so an attacker can't search for such a pair.

use std::cell::UnsafeCell;
use std::hash::{Hash, Hasher};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use siphasher::sip128::Hash128;

use crate::base::Token;
use crate::base::atomic::{AtomicU16, AtomicU32, AtomicU64};
use crate::decide::fence::FastPath;

/// One fence: its fast path, and its active state `S` during a slow operation, such as a change of the mark.
#[derive(Debug)]
pub struct FenceEntry<S> {
    /// The lock-free part of the fence. Nearly every request needs nothing else.
    pub fast_path: FastPath,
    // The key changes when a free entry is reused. A thread that sees a part of the new key also sees that the fast
    // path of the old resource has shut.
    key_high: AtomicU64,
    key_middle: AtomicU32,
    key_low: AtomicU16,
    /// See [`FenceEntry::is_only_read`]. No decision depends on it, so all accesses are relaxed.
    only_read: AtomicBool,
    /// Protects `active`. A mutex that wraps it would need 7 bytes of padding, which the key uses instead.
    lock: Mutex<()>,
    active: UnsafeCell<Option<Box<S>>>,
}

// SAFETY: only `FenceEntry::active` reaches the cell, under the lock. So the bound is that of a mutex.
unsafe impl<S: Send> Sync for FenceEntry<S> {}

const _: () = assert!(cfg!(fence_loom) || size_of::<FenceEntry<()>>() <= 48);

impl<S> FenceEntry<S> {
    pub(super) fn new(key: ResourceKey, mark: Option<Token>) -> FenceEntry<S> {
        FenceEntry {
            fast_path: FastPath::new(mark),
            key_high: AtomicU64::new(key.0),
            key_middle: AtomicU32::new(key.1),
            key_low: AtomicU16::new(key.2),
            only_read: AtomicBool::new(false),
            lock: Mutex::new(()),
            active: UnsafeCell::new(None),
        }
    }

    /// The key of the fence's resource.
    #[inline]
    #[must_use]
    pub(crate) fn key(&self) -> ResourceKey {
        ResourceKey(
            self.key_high.load(Acquire),
            self.key_middle.load(Acquire),
            self.key_low.load(Acquire),
        )
    }

    /// Whether only reads have presented the highest token so far. That is suspicious, because a read's token may come
    /// from another resource's lock.
    #[inline]
    pub(crate) fn is_only_read(&self) -> bool {
        self.only_read.load(Relaxed)
    }

    pub(crate) fn set_only_read(&self, only_read: bool) {
        self.only_read.store(only_read, Relaxed);
    }

    /// Locks the active state. That is `None` if it can be rebuilt from the fast path.
    pub(crate) fn active(&self) -> MappedMutexGuard<'_, Option<Box<S>>> {
        // SAFETY: the guard holds the lock for as long as the reference lives, so there is no second one.
        MutexGuard::map(self.lock.lock(), |()| unsafe { &mut *self.active.get() })
    }

    /// Whether the entry holds nothing except its key, so that another resource can have it.
    pub(super) fn is_reusable(&self) -> bool {
        self.fast_path.is_unmarked() && self.fast_path.committed() == 0 && self.active().is_none()
    }

    /// Gives a free entry to another resource.
    pub(super) fn set_key(&self, key: ResourceKey) {
        debug_assert!(self.is_reusable());
        self.key_high.store(key.0, Release);
        self.key_middle.store(key.1, Release);
        self.key_low.store(key.2, Release);
        self.set_only_read(false);
        // Start a new generation of the fast path last, so that a thread that sees it also sees the new key.
        self.fast_path.renew();
    }
}

/// The keyed hash of a resource's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ResourceKey(u64, u32, u16);

impl ResourceKey {
    /// The bits that find the key in a hash table.
    pub(super) fn bits(self) -> u64 {
        self.0
    }

    /// A few bits that tell this key from nearly all others.
    #[inline]
    pub(crate) fn tag(self) -> u32 {
        self.1
    }

    /// Chooses one of `shards` shards. It uses other bits of the key than [`ResourceKey::bits`].
    pub(super) fn shard(self, shards: usize) -> usize {
        usize::from(self.2) % shards
    }
}

impl From<Hash128> for ResourceKey {
    fn from(hash: Hash128) -> ResourceKey {
        ResourceKey(hash.h1, hash.h2 as u32, (hash.h2 >> 32) as u16)
    }
}

impl Hash for ResourceKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.bits());
    }
}

/// A hasher for [`ResourceKey`], which is a hash already.
#[derive(Default, Debug)]
pub(super) struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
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
