//! Enforces `max_connections` across all cores (worker threads). Each open backend connection takes one [`ConnSlot`].
//!
//! A part of each backend's slots, the *reserve*, is for fenced writes. So clients that read their responses slowly
//! can't keep a lock holder from the store. The other slots are *common*. There is also a limit for all backends
//! together, because each connection is an open file.
//!
//! A holder's connection moves into the reserve when it becomes idle. Otherwise a burst of readers would take it,
//! and the holder's new connection would wait behind theirs in the backend's accept queue.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::UpstreamConn;
use super::demand::SlotDemand;
use super::idle::SharedIdleConns;
use super::reachability::Reachability;
use crate::config::UpstreamConfig;
use crate::marks::keeper::Flight;
use crate::observe::{LogRateLimiter, SlotOccupancy, UpstreamLevels};

/// One in this many connections is reserved for fenced writes.
const RESERVED_ONE_IN: usize = 8;
/// How many spare connections ([`ConnSlots::spare`]) can be open in addition to `max_connections`.
const SPARE_MAX: usize = 4;

/// The purpose of a connection. It decides whether a reserved slot may be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnPurpose {
    /// A write whose token is checked, a session that makes such writes, or the first request of a new lock holder.
    FencedWrite,
    /// Anything else.
    Other,
}

impl ConnPurpose {
    /// The purpose for the request of this flight.
    #[must_use]
    pub fn of(flight: &Flight<'_>) -> ConnPurpose {
        match flight.is_fenced_write() {
            true => ConnPurpose::FencedWrite,
            false => ConnPurpose::Other,
        }
    }
}

/// A request's right to the idle connections of the reserve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReservePriority {
    /// See [`ConnPurpose::FencedWrite`].
    FencedWrite,
    /// A read with the present token. It uses at most half of the reserve, so that slow reads can't shut writes out.
    HolderRead,
    /// Any other request. It gets no reserved connection.
    Other,
}

/// Counts the connections of all cores to one backend, and limits them.
#[derive(Debug)]
pub struct ConnSlots {
    /// The slots for any purpose.
    common: SlotCounter,
    /// The slots for fenced writes, and for the idle connections of holders.
    reserved: SlotCounter,
    /// The idle connections of each core. One of them is closed if another core needs its slot.
    idle: Mutex<Vec<Weak<SharedIdleConns>>>,
    /// Limits the log lines that say that the backend can't be connected.
    pub(super) unreachable: LogRateLimiter,
    pub(crate) reachability: Reachability,
    /// Counts the spare connections.
    spare: OnceLock<Arc<ConnSlots>>,
    pub(super) demand: Arc<SlotDemand>,
}

/// A number of open connections, and its limit.
#[derive(Debug)]
struct SlotCounter {
    open: AtomicUsize,
    open_max: AtomicUsize,
}

impl SlotCounter {
    const fn new(open_max: usize) -> SlotCounter {
        SlotCounter {
            open: AtomicUsize::new(0),
            open_max: AtomicUsize::new(open_max),
        }
    }

    fn try_acquire(&self) -> bool {
        self.try_acquire_below(self.open_max.load(Ordering::Relaxed))
    }

    fn try_acquire_below(&self, open_max: usize) -> bool {
        self.open
            .try_update(Ordering::AcqRel, Ordering::Acquire, |open| {
                (open < open_max).then_some(open + 1)
            })
            .is_ok()
    }

    /// Counts one connection less. Returns whether the limit had been reached.
    fn release(&self) -> bool {
        self.open.fetch_sub(1, Ordering::AcqRel) >= self.open_max.load(Ordering::Relaxed)
    }

    fn occupancy(&self, idle: usize) -> SlotOccupancy {
        SlotOccupancy {
            // An idle connection may have been closed since it was counted.
            in_use: self.open.load(Ordering::Relaxed).saturating_sub(idle),
            max: self.open_max.load(Ordering::Relaxed),
        }
    }

    fn is_full(&self) -> bool {
        self.open.load(Ordering::Acquire) >= self.open_max.load(Ordering::Relaxed)
    }
}

/// The connections to all backends.
static ALL_BACKENDS: SlotCounter = SlotCounter::new(usize::MAX);
/// The idle connections to all backends.
static ALL_IDLE: Mutex<Vec<Weak<SharedIdleConns>>> = Mutex::new(Vec::new());
/// Tells requests that wait for a slot that one is free.
static FREED: Notify = Notify::const_new();

/// Limits the connections to all backends together.
pub(crate) fn limit_connections(open_max: usize) {
    ALL_BACKENDS.open_max.store(open_max, Ordering::Relaxed);
}

/// The permit for one open connection. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct ConnSlot {
    pub(super) slots: Arc<ConnSlots>,
    pub(super) is_reserved: bool,
}

impl ConnSlots {
    /// The slots for this backend. `before` are the backend and the slots of the listener's previous gate. If the
    /// backend is the same, the connections of both gates count together.
    #[must_use]
    pub(crate) fn of(
        upstream: &UpstreamConfig,
        before: Option<(&UpstreamConfig, &Arc<ConnSlots>)>,
    ) -> Arc<ConnSlots> {
        let open_max = upstream.max_connections;
        let Some((_, slots)) = before.filter(|(before, _)| before.url == upstream.url) else {
            return ConnSlots::new(open_max);
        };
        let reserved = reserve_size(open_max);
        slots
            .common
            .open_max
            .store(open_max - reserved, Ordering::Relaxed);
        slots.reserved.open_max.store(reserved, Ordering::Relaxed);
        FREED.notify_waiters();
        Arc::clone(slots)
    }

    /// Creates the slots for at most `open_max` connections.
    #[must_use]
    pub(crate) fn new(open_max: usize) -> Arc<ConnSlots> {
        let reserved = reserve_size(open_max);
        Arc::new(ConnSlots {
            common: SlotCounter::new(open_max - reserved),
            reserved: SlotCounter::new(reserved),
            idle: Mutex::default(),
            unreachable: LogRateLimiter::new(),
            reachability: Reachability::default(),
            spare: OnceLock::new(),
            demand: Arc::default(),
        })
    }

    /// The values for the metrics.
    pub(crate) fn levels(&self) -> UpstreamLevels {
        let mut idle_common = 0;
        let mut idle_reserved = 0;
        for idle in self.idle.lock().iter().filter_map(Weak::upgrade) {
            let idle = idle.lock();
            idle_common += idle.common.len();
            idle_reserved += idle.reserved.len();
        }
        UpstreamLevels {
            is_reachable: self.reachability.is_reachable(),
            common: self.common.occupancy(idle_common),
            reserved: self.reserved.occupancy(idle_reserved),
            files_max: ALL_BACKENDS.open_max.load(Ordering::Relaxed),
        }
    }

    /// Creates the list for one core's idle connections, and registers it so that other cores can close one of them.
    pub(super) fn new_idle_list(&self) -> Arc<SharedIdleConns> {
        let idle = Arc::new(SharedIdleConns::default());
        for lists in [&self.idle, &ALL_IDLE] {
            let mut lists = lists.lock();
            // Each new configuration brings new pools, so the lists of old ones are removed here.
            lists.retain(|idle| idle.strong_count() > 0);
            lists.push(Arc::downgrade(&idle));
        }
        idle
    }

    /// The slots for the few spare connections, which don't count towards `max_connections`.
    pub(super) fn spare(&self) -> Arc<ConnSlots> {
        Arc::clone(self.spare.get_or_init(|| ConnSlots::new(SPARE_MAX)))
    }

    /// Takes a free slot, or closes an idle connection and takes its slot. If there is neither, it waits up
    /// to `timeout`.
    pub(super) async fn take(self: &Arc<Self>, purpose: ConnPurpose, timeout: Duration) -> Option<ConnSlot> {
        let wait = async {
            loop {
                let freed = FREED.notified();
                if let Some(slot) = self.try_take(purpose) {
                    return slot;
                }
                freed.await;
            }
        };
        match self.try_take(purpose) {
            Some(slot) => Some(slot),
            None => tokio::time::timeout(timeout, wait).await.ok(),
        }
    }

    pub(super) fn try_take(self: &Arc<Self>, purpose: ConnPurpose) -> Option<ConnSlot> {
        loop {
            let Some(is_reserved) = self.try_acquire_counter(purpose) else {
                // Closing an idle connection frees its slot.
                pop_idle(&self.idle, purpose == ConnPurpose::FencedWrite)?.close();
                continue;
            };
            if ALL_BACKENDS.try_acquire() {
                let slots = Arc::clone(self);
                return Some(ConnSlot { slots, is_reserved });
            }
            self.release(is_reserved);
            pop_idle(&ALL_IDLE, true)?.close();
        }
    }

    pub(super) fn are_all_free(&self) -> bool {
        [&self.common, &self.reserved]
            .iter()
            .all(|counter| counter.open.load(Ordering::Relaxed) == 0)
    }

    /// Counts one more connection, if there is room. Returns whether it got a reserved slot.
    fn try_acquire_counter(&self, purpose: ConnPurpose) -> Option<bool> {
        if self.common.try_acquire() {
            return Some(false);
        }
        (purpose == ConnPurpose::FencedWrite && self.reserved.try_acquire()).then_some(true)
    }

    fn release(&self, is_reserved: bool) {
        let counter = if is_reserved { &self.reserved } else { &self.common };
        if counter.release() {
            FREED.notify_waiters();
        }
    }

    /// Whether a request of this priority may take an idle connection of the reserve now.
    #[inline]
    pub(super) fn lends_reserve_to(&self, priority: ReservePriority) -> bool {
        match priority {
            ReservePriority::FencedWrite => true,
            ReservePriority::HolderRead => {
                self.reserved.open.load(Ordering::Relaxed) <= self.reserved_max(priority)
            }
            ReservePriority::Other => false,
        }
    }

    #[inline]
    fn reserved_max(&self, priority: ReservePriority) -> usize {
        match priority {
            ReservePriority::FencedWrite => self.reserved.open_max.load(Ordering::Relaxed),
            ReservePriority::HolderRead => self.reserved.open_max.load(Ordering::Relaxed) / 2,
            ReservePriority::Other => 0,
        }
    }

    /// Tells the requests that wait for a slot that a connection has become idle.
    pub(super) fn announce_idle(&self) {
        if self.common.is_full() || ALL_BACKENDS.is_full() {
            FREED.notify_waiters();
        }
    }
}

/// How many of `open_max` connections are reserved for fenced writes: at least one, unless there is only one
/// in all.
fn reserve_size(open_max: usize) -> usize {
    open_max.div_ceil(RESERVED_ONE_IN).min(open_max - 1)
}

/// Removes an old idle connection from one of the lists. A reserved connection is the last choice.
fn pop_idle(lists: &Mutex<Vec<Weak<SharedIdleConns>>>, may_be_reserved: bool) -> Option<UpstreamConn> {
    let lists = lists.lock();
    let oldest = |is_reserved| {
        let mut lists = lists.iter().filter_map(Weak::upgrade);
        lists.find_map(|idle| idle.lock().pop_oldest(is_reserved))
    };
    match oldest(false) {
        None if may_be_reserved => oldest(true),
        common => common,
    }
}

impl ConnSlot {
    /// Moves this slot into the reserve, if the reserve has room for this priority. That frees a common slot.
    #[inline]
    pub(super) fn reserve_for(&mut self, priority: ReservePriority) {
        let slots = &self.slots;
        if !self.is_reserved && slots.reserved.try_acquire_below(slots.reserved_max(priority)) {
            slots.release(false);
            self.is_reserved = true;
        }
    }

    /// Makes this the connection's slot, and frees its earlier one.
    pub(crate) fn give_to(self, conn: &mut UpstreamConn) {
        conn.slot = self;
    }
}

impl Drop for ConnSlot {
    fn drop(&mut self) {
        let was_full = ALL_BACKENDS.release();
        self.slots.release(self.is_reserved);
        if was_full {
            FREED.notify_waiters();
        }
    }
}
