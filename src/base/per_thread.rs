//! Gives each thread its own copy of a value, to avoid contention. Threads that write to the same cache line wait
//! for each other at each write (`cargo bench --bench fence -- threads`).

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Several values, each in cache lines of its own. If there are more threads than values, some threads share
/// one. That only costs time.
#[derive(Debug)]
pub(crate) struct PerThread<T>(Box<[CachePadded<T>]>);

/// A value that is padded and aligned, so that it shares no cache line with another value.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct CachePadded<T>(pub T);

/// The number of values: one for each core, and a few for the other threads.
static SLOTS: LazyLock<usize> = LazyLock::new(|| {
    std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(60)
        + 4
});

impl<T> PerThread<T> {
    /// Calls `make` for each value.
    pub(crate) fn new(mut make: impl FnMut() -> T) -> PerThread<T> {
        PerThread((0..*SLOTS).map(|_| CachePadded(make())).collect())
    }

    /// This thread's value.
    #[inline]
    #[must_use]
    pub(crate) fn local(&self) -> &T {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static THREAD_SLOT: usize = NEXT.fetch_add(1, Ordering::Relaxed) % *SLOTS;
        }
        &self.0[THREAD_SLOT.with(|mine| *mine)].0
    }

    /// All values.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|slot| &slot.0)
    }
}

impl<T: Default> Default for PerThread<T> {
    fn default() -> Self {
        PerThread::new(T::default)
    }
}
