//! Tracks whether this instance may admit writes, and wakes all requests when it no longer may.
//!
//! If several instances share the marks (each resource's highest token), an instance *owns* them, and may admit writes,
//! only under a lease. When the lease expires, every request under way must stop, because another instance may take
//! over. The list of wakers has a shard for each thread, so that cores don't contend for one lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::base::per_thread::{CachePadded, PerThread};
use crate::marks::ledger::Ledger;

/// Whether this instance owns the fences, how often that ownership has expired, and the requests to wake when it does.
pub(crate) struct Ownership {
    /// The ledger that grants the lease. `None` if ownership can't expire, and then it is never checked.
    leased_from: Option<Arc<dyn Ledger>>,
    expiries: Arc<AtomicU64>,
    shards: PerThread<Arc<CachePadded<WakerShard>>>,
}

/// The wakers of one thread.
#[derive(Debug)]
struct WakerShard {
    expiries: Arc<AtomicU64>,
    wakers: Mutex<Vec<Option<Waker>>>,
}

/// A slot in the list of wakers, for a request that must stop when ownership expires. Dropping it frees the slot.
#[derive(Debug)]
pub struct ExpiryWaiter {
    /// How often ownership had expired when the request began.
    epoch: u64,
    shard: Arc<CachePadded<WakerShard>>,
    index: Option<usize>,
}

impl Ownership {
    pub(super) fn new(ledger: &Arc<dyn Ledger>) -> Ownership {
        let expiries = Arc::default();
        let shards = PerThread::new(|| {
            Arc::new(CachePadded(WakerShard {
                expiries: Arc::clone(&expiries),
                wakers: Mutex::default(),
            }))
        });
        Ownership {
            leased_from: ledger.is_leased().then(|| Arc::clone(ledger)),
            expiries,
            shards,
        }
    }

    #[inline]
    pub(super) fn is_leased(&self) -> bool {
        self.leased_from.is_some()
    }

    #[inline]
    pub(super) fn holds(&self) -> bool {
        self.leased_from.as_ref().is_none_or(|ledger| ledger.owned())
    }

    /// How often ownership has expired so far; 0 if it can't. An expiry ends everything that began before it.
    #[inline]
    pub(super) fn expiries(&self) -> u64 {
        match self.is_leased() {
            // Pairs with `wake_all`, so that a thread that sees the new number also sees what was done before it.
            true => self.expiries.load(Ordering::Acquire),
            false => 0,
        }
    }

    /// A waiter that is ready when ownership expires. `None` if that can't happen.
    pub(crate) fn expiry_waiter(&self) -> Option<ExpiryWaiter> {
        self.is_leased().then(|| self.waiter_since(self.expiries()))
    }

    /// A waiter for a request that began when ownership had expired `epoch` times.
    pub(super) fn waiter_since(&self, epoch: u64) -> ExpiryWaiter {
        ExpiryWaiter {
            epoch,
            shard: Arc::clone(self.shards.local()),
            index: None,
        }
    }

    /// Counts an expiry, and wakes all requests.
    pub(super) fn wake_all(&self) {
        // Count before reading the wakers, so that a request that registers afterwards sees the expiry.
        self.expiries.fetch_add(1, Ordering::AcqRel);
        for shard in self.shards.iter() {
            // Clone the wakers instead of taking them. A waiter clears its slot when dropped, so no other may reuse it.
            let wakers: Vec<Waker> = shard.0.wakers.lock().iter().flatten().cloned().collect();
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}

impl ExpiryWaiter {
    /// Ready once ownership has expired since the request began.
    pub fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut shard = self.shard.0.wakers.lock();
        // Check while holding the wakers' mutex. Otherwise the lease could end between the check and the registration.
        if self.shard.0.expiries.load(Ordering::Acquire) != self.epoch {
            return Poll::Ready(());
        }
        let index = *self.index.get_or_insert_with(|| {
            let free = shard.iter().position(Option::is_none);
            free.unwrap_or_else(|| {
                shard.push(None);
                shard.len() - 1
            })
        });
        match &mut shard[index] {
            Some(waker) => waker.clone_from(cx.waker()),
            empty => *empty = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

impl Drop for ExpiryWaiter {
    fn drop(&mut self) {
        if let Some(index) = self.index {
            self.shard.0.wakers.lock()[index] = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;
    use crate::marks::ledger::memory::MemoryLedger;

    struct Wakes(AtomicU64);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_waiter_of_an_earlier_expiry_does_not_free_the_slot_of_a_later_one() {
        let ownership = Ownership::new(&(Arc::new(MemoryLedger::new()) as Arc<dyn Ledger>));
        let mut earlier = ownership.waiter_since(0);
        let mut later = ownership.waiter_since(1);
        assert!(
            earlier
                .poll_expired(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        ownership.wake_all();
        let wakes = Arc::new(Wakes(AtomicU64::new(0)));
        let waker = Waker::from(Arc::clone(&wakes));
        assert!(later.poll_expired(&mut Context::from_waker(&waker)).is_pending());
        drop(earlier);
        ownership.wake_all();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    }
}
