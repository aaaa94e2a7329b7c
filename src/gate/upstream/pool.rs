//! Idle connections of one core to one backend, and the way to new ones.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::address::{at_address, name_in};
use super::connect::{connect, is_fixed};
use super::demand::Demand;
use super::idle::{Idle, IdleConns};
use super::route::{Registration, Route, Whereabouts};
use super::silence::SilenceWatch;
use super::slots::{Priority, Slot, Slots, Use};
use super::{AGE_MAX, Conn};
use crate::base::Buf;
use crate::config::{Listener, Upstream};
use crate::net::Stream;

/// How long an idle connection is kept. Many servers close one after 5 s.
const IDLE_MAX: Duration = Duration::from_secs(4);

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
    #[error("the gate can't connect to the store: {0}")]
    Unreachable(#[from] io::Error),
}

impl Pool {
    /// To the backend of this listener, without connections yet.
    #[must_use]
    pub fn new(listener: &Listener, slots: Arc<Slots>) -> Pool {
        let idle = slots.new_idle_list();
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
        self.take_for(match what {
            Use::FencedWrite => Priority::FencedWrite,
            Use::Other => Priority::Other,
        })
    }

    /// As [`Pool::take`]. A holder first gets the connections of [`Pool::keep_for`].
    pub(crate) fn take_for(&self, priority: Priority) -> Option<Conn> {
        let may_be_reserved = self.slots.lends_reserve_to(priority);
        let mut idle = self.idle.lock();
        while let Some(mut conn) = idle.pop_newest(may_be_reserved) {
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
        let connected = match &self.route {
            Some(route) => Box::pin(self.connect_along(route)).await,
            None => connect(&self.upstream).await.map(|stream| (stream, None)),
        };
        let (stream, registration) = connected.inspect_err(|_| self.slots.reachability.note_failure())?;
        self.slots.reachability.note_success();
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
            tracing::warn!(listener, %backend, %error, left_out, "the gate can't connect to the store");
        }
    }

    /// For a few connections that don't count towards `max_connections`.
    pub(crate) fn into_spare(self) -> Pool {
        let slots = self.slots.spare();
        Pool { slots, ..self }
    }

    /// Whether no core has a connection of this listener.
    pub(crate) fn is_unused(&self) -> bool {
        self.slots.are_all_free()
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
        self.slots.announce_idle();
    }

    /// As [`Pool::put`]. If a holder has used the connection, it is kept for holders.
    #[inline]
    pub(crate) fn keep_for(&self, priority: Priority, mut conn: Conn, now: Instant) {
        conn.slot.reserve_for(priority);
        self.put(conn, now);
    }

    /// Closes the connections that have been idle for too long.
    pub fn sweep(&self) {
        let is_old = |conn: &mut Conn| conn.idle_since.elapsed() > IDLE_MAX;
        let old = self.idle.lock().remove_if(is_old);
        old.into_iter().for_each(Conn::close);
    }

    /// Resets all idle connections.
    pub fn reset(&self) {
        *self.idle.lock() = IdleConns::default();
    }

    /// Closes all idle connections.
    pub fn close(&self) {
        let idle = self.idle.lock().remove_if(|_| true);
        idle.into_iter().for_each(Conn::close);
    }
}
