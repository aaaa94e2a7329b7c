//! The limits on the connections of all cores.
//!
//! A part of each backend's connections is reserved for fenced writes, so that clients that read their
//! answers slowly can't keep a holder from the store. There is also a limit for all backends together,
//! because each connection is an open file.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Conn;
use super::demand::Demand;
use crate::config::Upstream;
use crate::marks::keeper::Flight;
use crate::observe::Pace;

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

    /// Whether it may have this connection.
    pub(super) fn fits(self, conn: &Conn) -> bool {
        self == Use::FencedWrite || !conn.slot.is_reserved
    }
}

/// Counts the connections of all cores to one backend, and limits them.
#[derive(Debug)]
pub struct Slots {
    /// For every use.
    common: Share,
    /// For fenced writes only.
    reserved: Share,
    /// The idle connections of each core. One of them is closed where another core needs its slot.
    idle: Mutex<Vec<Weak<Idle>>>,
    /// Limits the log lines that say that the backend can't be connected.
    pub(super) unreachable: Pace,
    /// Counts the spare connections.
    spare: OnceLock<Arc<Slots>>,
    pub(super) demand: Arc<Demand>,
}

/// One core's idle connections. The one that was used last is at the end.
pub(super) type Idle = Mutex<Vec<Conn>>;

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
        let open_max = self.open_max.load(Ordering::Relaxed);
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
            spare: OnceLock::new(),
            demand: Arc::default(),
        })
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
                pop_idle(&self.idle, |conn| what.fits(conn))?.close();
                continue;
            };
            if ALL.enter() {
                let slots = Arc::clone(self);
                return Some(Slot { slots, is_reserved });
            }
            self.leave(is_reserved);
            pop_idle(&ALL_IDLE, |_| true)?.close();
        }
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

/// The oldest idle connection that fits.
fn pop_idle(lists: &Mutex<Vec<Weak<Idle>>>, fits: impl Fn(&Conn) -> bool) -> Option<Conn> {
    lists.lock().iter().filter_map(Weak::upgrade).find_map(|idle| {
        let mut idle = idle.lock();
        let at = idle.iter().position(&fits)?;
        Some(idle.remove(at))
    })
}

impl Slot {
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
