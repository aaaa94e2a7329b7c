//! The number of writes in flight. Each thread counts in a place of its own, since threads that share a
//! counter would wait for each other at each write.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::per_thread::PerThread;

/// Two counts that only grow: the writes that have begun, and the writes that have ended.
#[derive(Debug, Default)]
pub(super) struct Tally {
    places: PerThread<Place>,
}

/// The counts of one thread.
#[derive(Debug, Default)]
struct Place {
    begun: AtomicU64,
    ended: AtomicU64,
}

impl Tally {
    #[inline]
    pub(super) fn begin(&self) {
        self.places.mine().begun.fetch_add(1, Ordering::AcqRel);
    }

    /// Ends a write that has begun on any thread.
    #[inline]
    pub(super) fn end(&self) {
        // Pairs with the Acquire load in `count`: a thread that sees this end also sees its begin.
        self.places.mine().ended.fetch_add(1, Ordering::AcqRel);
    }

    /// How many writes have begun and not ended. While writes begin and end, the number may be too high, but
    /// never too low: 0 means that no write is left.
    pub(super) fn count(&self) -> u64 {
        // Reads all ends before any begin, so that no end is counted without its begin.
        let ended = self.sum(|place| &place.ended);
        let begun = self.sum(|place| &place.begun);
        begun.wrapping_sub(ended)
    }

    fn sum(&self, of: impl Fn(&Place) -> &AtomicU64) -> u64 {
        let counts = self.places.iter().map(|place| of(place).load(Ordering::Acquire));
        counts.fold(0, u64::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::Tally;

    /// At least as many as a tally has.
    const PLACES: usize = 64;

    #[test]
    fn a_write_may_begin_on_one_thread_and_end_on_another() {
        let tally = Tally::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * PLACES {
                scope.spawn(|| (0..100).for_each(|_| tally.begin()));
            }
        });
        assert_eq!(tally.count(), 200 * PLACES as u64);
        (0..200 * PLACES).for_each(|_| tally.end());
        assert_eq!(tally.count(), 0);
    }

    #[test]
    fn a_long_write_is_always_counted_while_others_begin_and_end() {
        let tally = Tally::default();
        let over = AtomicBool::new(false);
        tally.begin();
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    while !over.load(Ordering::Relaxed) {
                        tally.begin();
                        tally.end();
                    }
                });
            }
            for _ in 0..20_000 {
                assert!(tally.count() >= 1);
            }
            over.store(true, Ordering::Relaxed);
        });
        assert_eq!(tally.count(), 1);
    }
}
