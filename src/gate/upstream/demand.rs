//! Signals a backend's idle sessions when all `max_connections` are in use and a new lock holder waits for one.
//! A session that watches this signal can then give up its connection, so that the holder isn't kept out.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};

use parking_lot::Mutex;

/// The new holders that wait, and the sessions that could make room for them.
#[derive(Debug, Default)]
pub(crate) struct SlotDemand {
    waiting: AtomicUsize,
    /// The wakers of the sessions. A session registers here before it reads `waiting`, and a new holder wakes all of
    /// them after incrementing `waiting`. The mutex orders the two, so no wake-up is lost.
    watchers: Mutex<HashMap<usize, Waker>>,
    next_number: AtomicUsize,
}

/// Counts one new holder as waiting, until it is dropped.
pub(crate) struct DemandGuard<'d>(&'d SlotDemand);

/// One session's registration for wake-ups. Dropping it unregisters the session.
pub(crate) struct DemandWatch {
    demand: Arc<SlotDemand>,
    number: usize,
}

impl SlotDemand {
    /// Counts one more waiting holder, and wakes all sessions that watch.
    pub(crate) fn announce(&self) -> DemandGuard<'_> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.watchers.lock().values().for_each(Waker::wake_by_ref);
        DemandGuard(self)
    }

    /// From now on this task is woken for each new holder that begins to wait.
    #[cold]
    pub(crate) fn watch(self: &Arc<Self>, cx: &Context<'_>) -> DemandWatch {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.watchers.lock().insert(number, cx.waker().clone());
        let demand = Arc::clone(self);
        DemandWatch { demand, number }
    }
}

impl DemandWatch {
    #[inline]
    pub(crate) fn is_anyone_waiting(&self) -> bool {
        self.demand.waiting.load(Ordering::Relaxed) > 0
    }
}

impl Drop for DemandGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for DemandWatch {
    fn drop(&mut self) {
        self.demand.watchers.lock().remove(&self.number);
    }
}
