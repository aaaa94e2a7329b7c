//! The limits on the connections of all cores.
//!
//! A part of each backend's connections is reserved for fenced writes, so that clients that read their
//! answers slowly can't keep a holder from the store. There is also a limit for all backends together,
//! because each connection is an open file.
//!
//! A holder's connection moves into the reserve when it becomes idle. Otherwise a burst of readers would take it, and
//! the holder's new connection would wait in the backend's accept queue behind theirs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Conn;
use super::demand::Demand;
use super::idle::Idle;
use super::reachability::Reachability;
use crate::config::Upstream;
use crate::marks::keeper::Flight;
use crate::observe::{Occupancy, Pace, UpstreamLevels};

/// One connection of so many is reserved for fenced writes.
const RESERVED_ONE_IN: usize = 8;
/// So many connections of [`Slots::spare`] can be open beside `max_connections`.
const SPARE_MAX: usize = 4;

/// What a connection is wanted for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// A write that is bound to a fence, a session that makes such writes, or the first request of a new
    /// holder.
    FencedWrite,
    /// Anything else.
    Other,
}

impl Use {
    /// For the request of this flight.
    #[must_use]
    pub fn of(flight: &Flight<'_>) -> Use {
        match flight.is_fenced_write() {
            true => Use::FencedWrite,
            false => Use::Other,
        }
    }
}

/// A request's right to the idle connections of the reserve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Priority {
    /// See [`Use::FencedWrite`].
    FencedWrite,
    /// A read with the present token. It uses at most half of the reserve, so that slow reads can't shut writes out.
    HolderRead,
    /// It gets no reserved connection.
    Other,
}

/// Counts the connections of all cores to one backend, and limits them.
#[derive(Debug)]
pub struct Slots {
    /// For every use.
    common: Share,
    /// For fenced writes, and for the idle connections of holders.
    reserved: Share,
    /// The idle connections of each core. One of them is closed where another core needs its slot.
    idle: Mutex<Vec<Weak<Idle>>>,
    /// Limits the log lines that say that the backend can't be connected.
    pub(super) unreachable: Pace,
    pub(crate) reachability: Reachability,
    /// Counts the spare connections.
    spare: OnceLock<Arc<Slots>>,
    pub(super) demand: Arc<Demand>,
}

/// A number of open connections, and its limit.
#[derive(Debug)]
struct Share {
    open: AtomicUsize,
    open_max: AtomicUsize,
}

impl Share {
    const fn new(open_max: usize) -> Share {
        Share {
            open: AtomicUsize::new(0),
            open_max: AtomicUsize::new(open_max),
        }
    }

    fn enter(&self) -> bool {
        self.enter_below(self.open_max.load(Ordering::Relaxed))
    }

    fn enter_below(&self, open_max: usize) -> bool {
        self.open
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |open| {
                (open < open_max).then_some(open + 1)
            })
            .is_ok()
    }

    /// Gives whether it was full.
    fn leave(&self) -> bool {
        self.open.fetch_sub(1, Ordering::AcqRel) >= self.open_max.load(Ordering::Relaxed)
    }

    fn occupancy(&self, idle: usize) -> Occupancy {
        Occupancy {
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
static ALL: Share = Share::new(usize::MAX);
/// The idle connections to all backends.
static ALL_IDLE: Mutex<Vec<Weak<Idle>>> = Mutex::new(Vec::new());
/// Tells requests that wait for a slot that one is free.
static FREED: Notify = Notify::const_new();

/// Limits the connections to all backends together.
pub fn limit_connections(open_max: usize) {
    ALL.open_max.store(open_max, Ordering::Relaxed);
}

/// The place of one open connection among the counted ones. Dropping it frees the place.
#[derive(Debug)]
pub struct Slot {
    pub(super) slots: Arc<Slots>,
    pub(super) is_reserved: bool,
}

impl Slots {
    /// For the connections to this backend. `before` are the backend and the slots of the listener's last
    /// gate. If the backend is the same, the connections of both gates count together.
    #[must_use]
    pub fn of(upstream: &Upstream, before: Option<(&Upstream, &Arc<Slots>)>) -> Arc<Slots> {
        let open_max = upstream.max_connections;
        let Some((_, slots)) = before.filter(|(before, _)| before.url == upstream.url) else {
            return Slots::new(open_max);
        };
        let reserved = reserved_of(open_max);
        slots
            .common
            .open_max
            .store(open_max - reserved, Ordering::Relaxed);
        slots.reserved.open_max.store(reserved, Ordering::Relaxed);
        FREED.notify_waiters();
        Arc::clone(slots)
    }

    /// For at most `open_max` connections.
    #[must_use]
    pub fn new(open_max: usize) -> Arc<Slots> {
        let reserved = reserved_of(open_max);
        Arc::new(Slots {
            common: Share::new(open_max - reserved),
            reserved: Share::new(reserved),
            idle: Mutex::default(),
            unreachable: Pace::new(),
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
            files_max: ALL.open_max.load(Ordering::Relaxed),
        }
    }

    /// A list for one core's idle connections, in which the other cores can close one.
    pub(super) fn new_idle_list(&self) -> Arc<Idle> {
        let idle = Arc::new(Idle::default());
        for lists in [&self.idle, &ALL_IDLE] {
            let mut lists = lists.lock();
            // Each new configuration brings new pools, so the lists of old ones are removed here.
            lists.retain(|idle| idle.strong_count() > 0);
            lists.push(Arc::downgrade(&idle));
        }
        idle
    }

    /// The slots of the spare connections.
    pub(super) fn spare(&self) -> Arc<Slots> {
        Arc::clone(self.spare.get_or_init(|| Slots::new(SPARE_MAX)))
    }

    /// Takes a free slot, or closes an idle connection and takes its slot. If there is neither, it waits up
    /// to `patience`.
    pub(super) async fn take(self: &Arc<Self>, what: Use, patience: Duration) -> Option<Slot> {
        let wait = async {
            loop {
                let freed = FREED.notified();
                if let Some(slot) = self.try_take(what) {
                    return slot;
                }
                freed.await;
            }
        };
        match self.try_take(what) {
            Some(slot) => Some(slot),
            None => tokio::time::timeout(patience, wait).await.ok(),
        }
    }

    pub(super) fn try_take(self: &Arc<Self>, what: Use) -> Option<Slot> {
        loop {
            let Some(is_reserved) = self.enter(what) else {
                // This frees its slot.
                pop_idle(&self.idle, what == Use::FencedWrite)?.close();
                continue;
            };
            if ALL.enter() {
                let slots = Arc::clone(self);
                return Some(Slot { slots, is_reserved });
            }
            self.leave(is_reserved);
            pop_idle(&ALL_IDLE, true)?.close();
        }
    }

    pub(super) fn are_all_free(&self) -> bool {
        [&self.common, &self.reserved]
            .iter()
            .all(|share| share.open.load(Ordering::Relaxed) == 0)
    }

    /// Counts one more connection, if there is room. Gives whether it is a reserved one.
    fn enter(&self, what: Use) -> Option<bool> {
        if self.common.enter() {
            return Some(false);
        }
        (what == Use::FencedWrite && self.reserved.enter()).then_some(true)
    }

    fn leave(&self, is_reserved: bool) {
        let share = if is_reserved { &self.reserved } else { &self.common };
        if share.leave() {
            FREED.notify_waiters();
        }
    }

    /// Whether such a request may take an idle connection of the reserve now.
    #[inline]
    pub(super) fn lends_reserve_to(&self, priority: Priority) -> bool {
        match priority {
            Priority::FencedWrite => true,
            Priority::HolderRead => self.reserved.open.load(Ordering::Relaxed) <= self.reserved_max(priority),
            Priority::Other => false,
        }
    }

    #[inline]
    fn reserved_max(&self, priority: Priority) -> usize {
        match priority {
            Priority::FencedWrite => self.reserved.open_max.load(Ordering::Relaxed),
            Priority::HolderRead => self.reserved.open_max.load(Ordering::Relaxed) / 2,
            Priority::Other => 0,
        }
    }

    /// Tells the requests that wait for a slot that a connection has become idle.
    pub(super) fn announce_idle(&self) {
        if self.common.is_full() || ALL.is_full() {
            FREED.notify_waiters();
        }
    }
}

/// How many of `open_max` connections are reserved for fenced writes: at least one, unless there is only one
/// in all.
fn reserved_of(open_max: usize) -> usize {
    open_max.div_ceil(RESERVED_ONE_IN).min(open_max - 1)
}

/// An old idle connection. A reserved one is the last choice.
fn pop_idle(lists: &Mutex<Vec<Weak<Idle>>>, may_be_reserved: bool) -> Option<Conn> {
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

impl Slot {
    /// Moves into the reserve, if that has room for such a request. This frees a common place.
    #[inline]
    pub(super) fn reserve_for(&mut self, priority: Priority) {
        let slots = &self.slots;
        if !self.is_reserved && slots.reserved.enter_below(slots.reserved_max(priority)) {
            slots.leave(false);
            self.is_reserved = true;
        }
    }

    /// The connection counts here from now on, and its earlier place is free.
    pub(crate) fn give_to(self, conn: &mut Conn) {
        conn.slot = self;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let was_full = ALL.leave();
        self.slots.leave(self.is_reserved);
        if was_full {
            FREED.notify_waiters();
        }
    }
}
