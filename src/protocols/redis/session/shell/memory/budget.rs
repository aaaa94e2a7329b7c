//! The memory budget `max_pipeline_bytes`, which all Redis connections of the process share. A connection borrows from it
//! for a long pipeline, a large command or a large transaction. When the budget is full, a connection can be evicted: it
//! has to give up the commands that wait.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

/// Borrowed bytes. They go back when this is dropped.
#[derive(Debug)]
pub(crate) struct MemoryLoan(usize);

/// A connection whose commands wait in borrowed memory.
#[derive(Debug, Default)]
pub(crate) struct MemoryBorrower {
    /// The size of its backlog.
    bytes: AtomicUsize,
    /// Set while the session waits for its client, and has reserved memory for a large command or transaction. Earlier
    /// waits without progress move it back.
    stalled_since: Mutex<Option<Instant>>,
    is_evicted: AtomicBool,
    waker: AtomicWaker,
}

// The counts guard no other memory, so they need no ordering.
static BORROWED_BYTES: AtomicUsize = AtomicUsize::new(0);
static BORROWERS: Mutex<Vec<Weak<MemoryBorrower>>> = Mutex::new(Vec::new());

/// If others need the memory, a stalled client keeps its reservation for this long.
const STALL_MAX: Duration = Duration::from_secs(3);

impl MemoryLoan {
    /// `None` if all loans together would then be above `limit`.
    pub(super) fn take(bytes: usize, limit: usize) -> Option<MemoryLoan> {
        let add = |lent: usize| Some(lent + bytes).filter(|lent| *lent <= limit);
        BORROWED_BYTES
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .ok()
            .map(|_| MemoryLoan(bytes))
    }
}

impl Drop for MemoryLoan {
    fn drop(&mut self) {
        BORROWED_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

impl MemoryBorrower {
    pub(super) fn register() -> Arc<MemoryBorrower> {
        let borrower = Arc::default();
        let mut all = BORROWERS.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&borrower));
        borrower
    }

    /// The connection with the largest backlog, if that is larger than this connection's.
    pub(super) fn largest_other(&self) -> Option<Arc<MemoryBorrower>> {
        let all = BORROWERS.lock();
        let largest = all
            .iter()
            .filter_map(Weak::upgrade)
            .max_by_key(|other| other.bytes());
        largest.filter(|other| other.bytes() > self.bytes())
    }

    /// Evicts all connections that have been stalled for too long. False if there is none.
    pub(super) fn evict_stalled() -> bool {
        let is_late = |other: &Arc<MemoryBorrower>| {
            other
                .stalled_since
                .lock()
                .is_some_and(|since| since.elapsed() > STALL_MAX)
        };
        let late: Vec<_> = BORROWERS
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .filter(is_late)
            .collect();
        for other in &late {
            other.replace_stalled_since(None);
            other.evict();
        }
        !late.is_empty()
    }

    pub(super) fn replace_stalled_since(&self, since: Option<Instant>) -> Option<Instant> {
        std::mem::replace(&mut self.stalled_since.lock(), since)
    }

    fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set_bytes(&self, bytes: usize) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Tells the connection's session to give up the commands that wait.
    pub(super) fn evict(&self) {
        self.is_evicted.store(true, Ordering::Release);
        self.waker.wake();
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::Acquire)
    }

    /// Whether the connection is evicted. If not, an eviction wakes this task.
    pub(crate) fn poll_evicted(&self, cx: &Context<'_>) -> bool {
        self.waker.register(cx.waker());
        self.is_evicted()
    }
}
