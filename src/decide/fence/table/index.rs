//! The hash index of the in-memory table that has the state of each resource. It maps a hash to an entry's *number*,
//! which is the entry's position in its shard.
//!
//! Each fenced request does a lookup, so a reader takes no lock and writes nothing. The index uses linear probing.
//! A removal shifts later numbers back into the gap and leaves no tombstone, but a reader can miss a number while
//! it moves. `tests/loom/index.rs` checks the memory orderings.

use std::sync::OnceLock;

use parking_lot::Mutex;

use crate::base::atomic::{AtomicU32, Ordering, yield_now};

/// Finds the number of an entry by the entry's hash.
#[derive(Debug)]
pub(crate) struct EntryIndex {
    /// Each array is twice as large as the one before. The older ones stay, because a reader may still use them.
    arrays: [OnceLock<IndexSlots>; NUMBER_BITS as usize],
    /// The position in `arrays` of the array that has all numbers.
    newest: AtomicU32,
    /// A sequence counter, as in a seqlock. It grows by one before and after each removal.
    removal_sequence: AtomicU32,
    /// How many numbers there are. A writer holds this lock.
    len: Mutex<usize>,
}

/// A slot is [`EMPTY`], or has a number and some bits of its hash. These bits save most reads of wrong entries.
#[derive(Debug)]
struct IndexSlots(Box<[AtomicU32]>);

/// All shards together have room for a billion entries.
const NUMBER_BITS: u32 = 26;
const NUMBER_MASK: u32 = (1 << NUMBER_BITS) - 1;
const EMPTY: u32 = u32::MAX;
const SLOTS_MIN: usize = 4;

impl EntryIndex {
    /// An empty index that takes `numbers` numbers, and some more, before it grows.
    pub(crate) fn with_room_for(numbers: usize) -> EntryIndex {
        let mut arrays: [OnceLock<IndexSlots>; _] = Default::default();
        arrays[0] = IndexSlots::new(SLOTS_MIN.max(numbers + numbers / 2)).into();
        EntryIndex {
            arrays,
            newest: AtomicU32::new(0),
            removal_sequence: AtomicU32::new(0),
            len: Mutex::new(0),
        }
    }

    /// Calls `check` for each number that may have this hash, and returns the first result. It can miss a
    /// number while another one is removed.
    #[inline]
    pub(crate) fn find<T>(&self, hash: u64, check: impl Fn(u32) -> Option<T>) -> Option<T> {
        let slots = self.newest();
        let mut at = slots.first(hash);
        loop {
            // Pairs with the store in `IndexSlots::put`: a reader that sees a number also sees its entry.
            let slot = slots.0[at].load(Ordering::Acquire);
            if slot == EMPTY {
                return None;
            }
            if slot & !NUMBER_MASK == tag(hash)
                && let Some(found) = check(slot & NUMBER_MASK)
            {
                return Some(found);
            }
            at = slots.next(at);
        }
    }

    /// Like [`EntryIndex::find`], but it never misses a number that stays in the index during the call.
    pub(crate) fn find_surely<T>(&self, hash: u64, check: impl Fn(u32) -> Option<T>) -> Option<T> {
        loop {
            let before = self.removal_sequence.load(Ordering::Acquire);
            let found = self.find(hash, &check);
            // A miss is certain only if no removal overlapped it. A reader that has seen a removal change a slot also
            // sees the odd or changed counter.
            if found.is_some()
                || before.is_multiple_of(2) && self.removal_sequence.load(Ordering::Acquire) == before
            {
                return found;
            }
            yield_now();
        }
    }

    /// Removes a number that is in the index. `hash_of` must give the hash for every number in the index.
    pub(crate) fn remove(&self, number: u32, hash_of: impl Fn(u32) -> u64) {
        let mut len = self.len.lock();
        *len -= 1;
        self.removal_sequence.fetch_add(1, Ordering::AcqRel);
        self.newest().take(number, hash_of);
        self.removal_sequence.fetch_add(1, Ordering::AcqRel);
    }

    /// Adds a number. `hash_of` must give the hash for this number and all earlier ones.
    pub(crate) fn add(&self, number: u32, hash_of: impl Fn(u32) -> u64) {
        assert!(
            number < NUMBER_MASK,
            "the table has no room for more than a billion resources"
        );
        let mut len = self.len.lock();
        *len += 1;
        // A fifth of the slots stays empty, so that each search ends soon.
        if *len * 5 > self.newest().0.len() * 4 {
            self.grow(&hash_of);
        }
        self.newest().put(number, hash_of(number));
    }

    #[inline]
    fn newest(&self) -> &IndexSlots {
        // Pairs with the store in `grow`: a reader that sees a new array also sees all numbers in it.
        let newest = self.newest.load(Ordering::Acquire);
        self.arrays[newest as usize]
            .get()
            .expect("an array is made before it becomes the newest")
    }

    fn grow(&self, hash_of: impl Fn(u32) -> u64) {
        let old = self.newest();
        let next = self.newest.load(Ordering::Relaxed) + 1;
        let new = self.arrays[next as usize].get_or_init(|| IndexSlots::new(2 * old.0.len()));
        let slots = old.0.iter().map(|slot| slot.load(Ordering::Relaxed));
        for number in slots.filter(|slot| *slot != EMPTY).map(|slot| slot & NUMBER_MASK) {
            new.put(number, hash_of(number));
        }
        self.newest.store(next, Ordering::Release);
    }
}

impl IndexSlots {
    fn new(len: usize) -> IndexSlots {
        IndexSlots((0..len).map(|_| AtomicU32::new(EMPTY)).collect())
    }

    /// Scales the upper half of the hash to the array's length, which need not be a power of two.
    fn first(&self, hash: u64) -> usize {
        (((hash >> 32) * self.0.len() as u64) >> 32) as usize
    }

    fn next(&self, at: usize) -> usize {
        if at + 1 == self.0.len() { 0 } else { at + 1 }
    }

    fn put(&self, number: u32, hash: u64) {
        let mut at = self.first(hash);
        while self.0[at].load(Ordering::Relaxed) != EMPTY {
            at = self.next(at);
        }
        self.0[at].store(tag(hash) | number, Ordering::Release);
    }

    /// Removes a number, and closes the gap with the numbers that follow it.
    fn take(&self, number: u32, hash_of: impl Fn(u32) -> u64) {
        let slot = |at: usize| self.0[at].load(Ordering::Relaxed);
        let steps = |from: usize, to: usize| (to + self.0.len() - from) % self.0.len();
        let mut gap = self.first(hash_of(number));
        while slot(gap) & NUMBER_MASK != number {
            assert_ne!(slot(gap), EMPTY, "only a number of the index is removed");
            gap = self.next(gap);
        }
        let mut at = self.next(gap);
        while slot(at) != EMPTY {
            // Move this number into the gap if a search for it passes the gap, because the search would end there.
            if steps(self.first(hash_of(slot(at) & NUMBER_MASK)), at) >= steps(gap, at) {
                self.0[gap].store(slot(at), Ordering::Release);
                gap = at;
            }
            at = self.next(at);
        }
        self.0[gap].store(EMPTY, Ordering::Release);
    }
}

/// The bits of a hash that a slot keeps beside the number.
fn tag(hash: u64) -> u32 {
    hash as u32 & !NUMBER_MASK
}
