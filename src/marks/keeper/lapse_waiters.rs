//! Requests that are woken when this instance's ownership lapses. The list has several parts, so that cores
//! don't wait for each other at one lock. Ownership can only lapse if several instances can own the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::base::per_thread::{Apart, PerThread};

/// The wakers, and how often ownership has lapsed.
#[derive(Debug)]
pub struct LapseWaiters {
    lapses: Arc<AtomicU64>,
    parts: PerThread<Arc<Apart<Part>>>,
}

/// The wakers of one thread.
#[derive(Debug)]
struct Part {
    lapses: Arc<AtomicU64>,
    wakers: Mutex<Vec<Option<Waker>>>,
}

impl Default for LapseWaiters {
    fn default() -> Self {
        let lapses = Arc::default();
        let parts = PerThread::new(|| {
            Arc::new(Apart(Part {
                lapses: Arc::clone(&lapses),
                wakers: Mutex::default(),
            }))
        });
        LapseWaiters { lapses, parts }
    }
}

/// A place in the list of wakers, from [`LapseWaiters::enter`]. Dropping it frees the place.
#[derive(Debug)]
pub struct LapseWaiter {
    epoch: u64,
    part: Arc<Apart<Part>>,
    index: Option<usize>,
}

impl LapseWaiters {
    /// How often ownership has lapsed so far. A lapse ends everything that began before it.
    pub fn lapses(&self) -> u64 {
        // Acquire: pairs with `wake_all`, so that a thread that sees the new number also sees what was done
        // before it.
        self.lapses.load(Ordering::Acquire)
    }

    /// A place for a request that began when there had been `epoch` lapses.
    pub fn enter(&self, epoch: u64) -> LapseWaiter {
        LapseWaiter {
            epoch,
            part: Arc::clone(self.parts.mine()),
            index: None,
        }
    }

    /// Counts a lapse, and wakes all requests.
    pub fn wake_all(&self) {
        // Before the wakers are taken, so that a request that registers afterwards sees the lapse.
        self.lapses.fetch_add(1, Ordering::AcqRel);
        for part in self.parts.iter() {
            let wakers: Vec<Waker> = part.0.wakers.lock().iter_mut().filter_map(Option::take).collect();
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}

impl LapseWaiter {
    /// Ready once ownership has lapsed since the request began.
    pub fn poll_lapsed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut part = self.part.0.wakers.lock();
        // Under the lock under which a lapse takes the wakers, so that no lapse is missed.
        if self.part.0.lapses.load(Ordering::Acquire) != self.epoch {
            return Poll::Ready(());
        }
        let index = *self.index.get_or_insert_with(|| {
            let free = part.iter().position(Option::is_none);
            free.unwrap_or_else(|| {
                part.push(None);
                part.len() - 1
            })
        });
        match &mut part[index] {
            Some(waker) => waker.clone_from(cx.waker()),
            empty => *empty = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

impl Drop for LapseWaiter {
    fn drop(&mut self) {
        if let Some(index) = self.index {
            self.part.0.wakers.lock()[index] = None;
        }
    }
}
