//! A counter for things that happen with each request. Each thread has its own cell, so that threads don't contend
//! for one cache line. Reading the counter adds the cells up.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::metrics::counter::{Atomic, Counter};

use crate::base::per_thread::PerThread;

/// A Prometheus counter with one cell for each thread.
pub(crate) type RequestCounter = Counter<u64, PerThread<AtomicU64>>;

impl Atomic<u64> for PerThread<AtomicU64> {
    fn inc(&self) -> u64 {
        self.inc_by(1)
    }

    fn inc_by(&self, n: u64) -> u64 {
        self.local().fetch_add(n, Ordering::Relaxed)
    }

    fn get(&self) -> u64 {
        self.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }
}
