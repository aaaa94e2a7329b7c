//! Idle connections of one core to one backend, and the limits on the connections of all cores.
//!
//! A part of each backend's connections is reserved for fenced writes, so that clients that read their
//! answers slowly can't keep a holder from the store. There is also a limit for all backends together,
//! because each connection is an open file.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::address::{at_address, name_in};
use super::connect::{connect, is_fixed};
use super::demand::Demand;
use super::route::{Registration, Route, Whereabouts};
use super::silence::SilenceWatch;
use super::{AGE_MAX, Conn};
use crate::base::Buf;
use crate::config::{Listener, Upstream};
use crate::marks::keeper::Flight;
use crate::net::Stream;
use crate::observe::Pace;

/// How long an idle connection is kept. Many servers close one after 5 s.
const IDLE_MAX: Duration = Duration::from_secs(4);
/// One connection of so many is reserved for fenced writes.
const RESERVED_ONE_IN: usize = 8;
/// So many connections of [`Pool::into_spare`] can be open beside `max_connections`.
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
    fn fits(self, conn: &Conn) -> bool {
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
    unreachable: Pace,
    /// Counts the spare connections.
    spare: OnceLock<Arc<Slots>>,
    demand: Arc<Demand>,
}

/// One core's idle connections. The one that was used last is at the end.
type Idle = Mutex<Vec<Conn>>;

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
    slots: Arc<Slots>,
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

    /// Takes a free slot, or closes an idle connection and takes its slot. If there is neither, it waits up
    /// to `patience`.
    async fn take(self: &Arc<Self>, what: Use, patience: Duration) -> Option<Slot> {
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

    fn try_take(self: &Arc<Self>, what: Use) -> Option<Slot> {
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

    /// Whether a request may be waiting for a slot.
    fn are_short(&self) -> bool {
        self.common.is_full() || ALL.is_full()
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

/// One core's connections to one backend. Nearly always only this core takes its lock, so that costs little.
#[derive(Debug)]
pub struct Pool {
    listener: Arc<str>,
    upstream: Upstream,
    route: Option<Arc<Route>>,
    only_to: Option<Whereabouts>,
    slots: Arc<Slots>,
    idle: Arc<Idle>,
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum NoConn {
    /// `max_connections` are open.
    #[error("max_connections are open")]
    Full,
    /// It could not be connected.
    #[error("the gate can't connect to the backend: {0}")]
    Unreachable(#[from] io::Error),
}

impl Pool {
    /// To the backend of this listener, without connections yet.
    #[must_use]
    pub fn new(listener: &Listener, slots: Arc<Slots>) -> Pool {
        let idle = Arc::new(Idle::default());
        for lists in [&slots.idle, &ALL_IDLE] {
            let mut lists = lists.lock();
            // Each new configuration brings new pools, so the lists of old ones are removed here.
            lists.retain(|idle| idle.strong_count() > 0);
            lists.push(Arc::downgrade(&idle));
        }
        Pool {
            listener: Arc::clone(&listener.name),
            upstream: listener.upstream.clone(),
            route: None,
            only_to: None,
            slots,
            idle,
        }
    }

    /// Its connections go where the route leads, and are reset when that changes.
    pub(crate) fn along(self, route: Option<&Arc<Route>>) -> Pool {
        let route = route.cloned();
        Pool { route, ..self }
    }

    /// Its connections go where another connection of its route has gone, wherever the name leads now.
    pub(crate) fn only_to(self, only_to: Option<Whereabouts>) -> Pool {
        Pool { only_to, ..self }
    }

    /// For connections to this address, which count towards the same limit.
    pub(crate) fn at(&self, address: SocketAddr) -> Pool {
        Pool {
            listener: Arc::clone(&self.listener),
            upstream: at_address(&self.upstream, address),
            route: None,
            only_to: None,
            slots: Arc::clone(&self.slots),
            idle: Arc::default(),
        }
    }

    /// For a protocol that begins without TLS, and then calls [`Conn::start_tls`].
    #[must_use]
    pub fn without_tls(self) -> Pool {
        Pool {
            upstream: self.upstream.without_tls(),
            ..self
        }
    }

    /// The backend.
    #[must_use]
    pub fn upstream(&self) -> &Upstream {
        &self.upstream
    }

    /// The connection that was used last, if one for this use is idle and still good.
    #[must_use]
    pub fn take(&self, what: Use) -> Option<Conn> {
        let mut idle = self.idle.lock();
        while let Some(at) = idle.iter().rposition(|conn| what.fits(conn)) {
            let mut conn = idle.remove(at);
            if conn.is_fresh(IDLE_MAX) {
                conn.sent = 0;
                return Some(conn);
            }
        }
        None
    }

    /// Opens a new connection. It waits up to `patience` for a slot, and up to `connect_timeout` for the
    /// connection.
    ///
    /// # Errors
    /// [`NoConn`]; nothing was sent.
    pub async fn connect(&self, what: Use, patience: Duration) -> Result<Conn, NoConn> {
        let slot = self.slots.take(what, patience).await.ok_or(NoConn::Full)?;
        let (stream, registration) = match &self.route {
            Some(route) => Box::pin(self.connect_along(route)).await?,
            None => (connect(&self.upstream).await?, None),
        };
        let now = Instant::now();
        let patience = super::patience(self.upstream.settle_after);
        let conn = Conn {
            silence: SilenceWatch::start(&stream, patience)?,
            registration,
            stream,
            patience,
            has_leased_write: false,
            inbox: Buf::default(),
            sent: 0,
            reused: false,
            own: false,
            idle_since: now,
            retires_at: (!is_fixed(&self.upstream)).then(|| now + AGE_MAX),
            slot,
        };
        conn.registration
            .iter()
            .try_for_each(|registration| registration.attach(&conn.stream))?;
        Ok(conn)
    }

    /// Waits up to `connect_timeout` for a primary, so that a short failover refuses no new client.
    async fn connect_along(&self, route: &Arc<Route>) -> io::Result<(Stream, Option<Box<Registration>>)> {
        let registration = tokio::time::timeout(self.upstream.connect_timeout, route.registration()).await;
        let mut registration =
            registration.map_err(|_| io::Error::other("no server is known to be the primary"))?;
        let mut server = self.upstream.at(&registration.to.server);
        if let Some(only_to) = &self.only_to {
            if only_to.server != server.url {
                return Err(io::Error::other("the server is no longer the primary"));
            }
            if let Some(address) = only_to.address {
                server = at_address(&server, address);
            }
        }
        let stream = connect(&server).await?;
        if name_in(&registration.to.server).is_some() {
            registration.to.address = Some(stream.peer_address().ok_or(io::ErrorKind::ConnectionReset)?);
        }
        Ok((stream, Some(Box::new(registration))))
    }

    /// Logs that the backend can't be connected. Each request notices it, so most of these lines are left
    /// out.
    pub fn note_unreachable(&self, error: &io::Error) {
        if let Some(left_out) = self.slots.unreachable.next() {
            let left_out = Some(left_out).filter(|lines| *lines > 0);
            let (listener, backend) = (&*self.listener, &self.upstream);
            tracing::warn!(listener, %backend, %error, left_out, "the gate can't connect to the backend");
        }
    }

    /// For a few connections that don't count towards `max_connections`.
    pub(crate) fn into_spare(self) -> Pool {
        let slots = Arc::clone(self.slots.spare.get_or_init(|| Slots::new(SPARE_MAX)));
        Pool { slots, ..self }
    }

    /// Whether the connection counts towards this pool's limit.
    pub(crate) fn counts(&self, conn: &Conn) -> bool {
        Arc::ptr_eq(&self.slots, &conn.slot.slots)
    }

    /// Makes a spare connection one of this pool, for fenced writes. It waits up to `patience` for a slot.
    pub(crate) async fn take_over(&self, conn: &mut Conn, patience: Duration) -> Result<(), NoConn> {
        let slot = self.slots.take(Use::FencedWrite, patience).await;
        conn.slot = slot.ok_or(NoConn::Full)?;
        Ok(())
    }

    /// A slot for a spare connection, if one is free now.
    pub(crate) fn free_slot(&self, what: Use) -> Option<Slot> {
        self.slots.try_take(what)
    }

    /// The same, but it waits up to `connect_timeout`.
    pub(crate) async fn next_slot(&self, what: Use) -> Option<Slot> {
        self.slots.take(what, self.upstream.connect_timeout).await
    }

    /// The new holders that wait for a slot. All cores share it, also across reloads.
    pub(crate) fn demand(&self) -> &Arc<Demand> {
        &self.slots.demand
    }

    /// Takes a connection back. Its last answer must have come whole.
    pub fn put(&self, mut conn: Conn, now: Instant) {
        if conn.retires_at.is_some_and(|at| at <= now) {
            return conn.close();
        }
        conn.rest(now);
        self.idle.lock().push(conn);
        if self.slots.are_short() {
            FREED.notify_waiters();
        }
    }

    /// Closes the connections that have been idle for too long.
    pub fn sweep(&self) {
        let is_old = |conn: &mut Conn| conn.idle_since.elapsed() > IDLE_MAX;
        let old: Vec<Conn> = self.idle.lock().extract_if(.., is_old).collect();
        old.into_iter().for_each(Conn::close);
    }

    /// Resets all idle connections.
    pub fn reset(&self) {
        self.idle.lock().clear();
    }

    /// Closes all idle connections.
    pub fn close(&self) {
        let idle = std::mem::take(&mut *self.idle.lock());
        idle.into_iter().for_each(Conn::close);
    }
}
