//! Tells the idle sessions of a backend that a new holder waits for a place among `max_connections`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};

use parking_lot::Mutex;

/// The new holders that wait, and the sessions that could make room for them.
#[derive(Debug, Default)]
pub(crate) struct SlotDemand {
    waiting: AtomicUsize,
    /// A session enters before it looks at `waiting`, and a new holder wakes them after adding to that. The lock
    /// orders both, so one of them sees the other.
    watchers: Mutex<HashMap<usize, Waker>>,
    next_number: AtomicUsize,
}

/// One new holder's part of the demand. It ends when this is dropped.
pub(crate) struct DemandGuard<'d>(&'d SlotDemand);

/// One session's place among the watchers.
pub(crate) struct DemandWatch {
    demand: Arc<SlotDemand>,
    number: usize,
}

impl SlotDemand {
    /// Wakes all watchers.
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
