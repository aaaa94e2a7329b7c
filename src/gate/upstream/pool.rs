//! The connection pool of one core (worker thread) for one backend. It keeps idle connections, and opens new ones.
//!
//! Each open connection occupies a *slot* of [`ConnSlots`], which enforces `max_connections` across all cores. If the
//! backend has several servers, new connections follow the listener's [`UpstreamRoute`] to the primary.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::address::{at_address, host_name_and_port};
use super::connect::{connect, has_fixed_endpoint};
use super::demand::SlotDemand;
use super::idle::{IdleConns, SharedIdleConns};
use super::route::{ConnDestination, RouteRegistration, UpstreamRoute};
use super::silence::SilenceWatch;
use super::slots::{ConnPurpose, ConnSlot, ConnSlots, ReservePriority};
use super::{AGE_MAX, UpstreamConn};
use crate::base::ByteBuf;
use crate::config::{ListenerConfig, UpstreamConfig};
use crate::net::NetStream;

/// How long an idle connection is kept. Many servers close one after 5 s.
const IDLE_MAX: Duration = Duration::from_secs(4);

/// One core's connections to one backend. Other cores rarely take its mutex, so locking is cheap.
#[derive(Debug)]
pub struct UpstreamPool {
    listener: Arc<str>,
    upstream: UpstreamConfig,
    route: Option<Arc<UpstreamRoute>>,
    /// See [`UpstreamPool::only_to`].
    only_to: Option<ConnDestination>,
    slots: Arc<ConnSlots>,
    idle: Arc<SharedIdleConns>,
}

/// Why the pool can't provide a connection.
#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    /// `max_connections` are open.
    #[error("max_connections are open")]
    Full,
    /// The attempt to connect has failed.
    #[error("the gate can't connect to the store: {0}")]
    Unreachable(#[from] io::Error),
}

impl UpstreamPool {
    /// An empty pool for the backend of this listener.
    #[must_use]
    pub fn new(listener: &ListenerConfig, slots: Arc<ConnSlots>) -> UpstreamPool {
        let idle = slots.new_idle_list();
        UpstreamPool {
            listener: Arc::clone(&listener.name),
            upstream: listener.upstream.clone(),
            route: None,
            only_to: None,
            slots,
            idle,
        }
    }

    /// Makes new connections go to the route's server. They are reset when the route switches to another.
    pub(crate) fn with_route(self, route: Option<&Arc<UpstreamRoute>>) -> UpstreamPool {
        let route = route.cloned();
        UpstreamPool { route, ..self }
    }

    /// Pins new connections to the server and address of an existing connection, wherever the host name leads now.
    pub(crate) fn only_to(self, only_to: Option<ConnDestination>) -> UpstreamPool {
        UpstreamPool { only_to, ..self }
    }

    /// A pool for connections to this address. They count towards the same limit as this pool's.
    pub(crate) fn at(&self, address: SocketAddr) -> UpstreamPool {
        UpstreamPool {
            listener: Arc::clone(&self.listener),
            upstream: at_address(&self.upstream, address),
            route: None,
            only_to: None,
            slots: Arc::clone(&self.slots),
            idle: Arc::default(),
        }
    }

    /// Makes the pool connect without TLS, for a protocol that calls [`UpstreamConn::start_tls`] later.
    #[must_use]
    pub fn without_tls(self) -> UpstreamPool {
        UpstreamPool {
            upstream: self.upstream.without_tls(),
            ..self
        }
    }

    /// The backend.
    #[must_use]
    pub fn upstream(&self) -> &UpstreamConfig {
        &self.upstream
    }

    /// Takes the idle connection that was used last, if one for this purpose is still usable.
    #[must_use]
    pub fn take(&self, purpose: ConnPurpose) -> Option<UpstreamConn> {
        self.take_for(match purpose {
            ConnPurpose::FencedWrite => ReservePriority::FencedWrite,
            ConnPurpose::Other => ReservePriority::Other,
        })
    }

    /// Like [`UpstreamPool::take`], but a lock holder first gets the connections that [`UpstreamPool::put_for`] has reserved.
    pub(crate) fn take_for(&self, priority: ReservePriority) -> Option<UpstreamConn> {
        let may_be_reserved = self.slots.lends_reserve_to(priority);
        let mut idle = self.idle.lock();
        while let Some(mut conn) = idle.pop_newest(may_be_reserved) {
            if conn.is_reusable(IDLE_MAX) {
                conn.sent = 0;
                return Some(conn);
            }
        }
        None
    }

    /// Opens a new connection. It waits up to `timeout` for a slot, and up to `connect_timeout` for the
    /// connection.
    ///
    /// # Errors
    /// [`PoolError`]; nothing was sent.
    pub async fn connect(&self, purpose: ConnPurpose, timeout: Duration) -> Result<UpstreamConn, PoolError> {
        let slot = self.slots.take(purpose, timeout).await.ok_or(PoolError::Full)?;
        let connected = match &self.route {
            Some(route) => Box::pin(self.connect_to_primary(route)).await,
            None => connect(&self.upstream).await.map(|stream| (stream, None)),
        };
        let (stream, registration) = connected.inspect_err(|_| self.slots.reachability.record_failure())?;
        self.slots.reachability.record_success();
        let now = Instant::now();
        let timeout = super::ack_timeout(self.upstream.settle_after);
        let conn = UpstreamConn {
            silence: SilenceWatch::start(&stream, timeout)?,
            registration,
            stream,
            ack_timeout: timeout,
            has_leased_write: false,
            inbox: ByteBuf::default(),
            sent: 0,
            reused: false,
            is_bound: false,
            idle_since: now,
            retires_at: (!has_fixed_endpoint(&self.upstream)).then(|| now + AGE_MAX),
            slot,
        };
        conn.registration
            .iter()
            .try_for_each(|registration| registration.attach(&conn.stream))?;
        Ok(conn)
    }

    /// Waits up to `connect_timeout` for a primary, so that a short failover refuses no new client.
    async fn connect_to_primary(
        &self,
        route: &Arc<UpstreamRoute>,
    ) -> io::Result<(NetStream, Option<Box<RouteRegistration>>)> {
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
        if host_name_and_port(&registration.to.server).is_some() {
            registration.to.address = Some(stream.peer_address().ok_or(io::ErrorKind::ConnectionReset)?);
        }
        Ok((stream, Some(Box::new(registration))))
    }

    /// Logs that the backend is unreachable. Every request would report this, so the lines are rate-limited.
    pub fn record_unreachable(&self, error: &io::Error) {
        if let Some(left_out) = self.slots.unreachable.next() {
            let left_out = Some(left_out).filter(|lines| *lines > 0);
            let listener = &*self.listener;
            let backend = &self.upstream;
            tracing::warn!(listener, %backend, %error, left_out, "the gate can't connect to the store");
        }
    }

    /// Turns this into a pool of *spare* connections: a few extra ones that don't count towards `max_connections`.
    pub(crate) fn into_spare(self) -> UpstreamPool {
        let slots = self.slots.spare();
        UpstreamPool { slots, ..self }
    }

    /// Whether no core has a connection of this listener.
    pub(crate) fn is_unused(&self) -> bool {
        self.slots.are_all_free()
    }

    /// Whether the connection counts towards this pool's limit.
    pub(crate) fn counts(&self, conn: &UpstreamConn) -> bool {
        Arc::ptr_eq(&self.slots, &conn.slot.slots)
    }

    /// Moves a spare connection into this pool's limit, for fenced writes. It waits up to `timeout` for a slot.
    pub(crate) async fn take_over(
        &self,
        conn: &mut UpstreamConn,
        timeout: Duration,
    ) -> Result<(), PoolError> {
        let slot = self.slots.take(ConnPurpose::FencedWrite, timeout).await;
        conn.slot = slot.ok_or(PoolError::Full)?;
        Ok(())
    }

    /// Takes a slot to which a spare connection can move, if one is free now.
    pub(crate) fn try_take_slot(&self, purpose: ConnPurpose) -> Option<ConnSlot> {
        self.slots.try_take(purpose)
    }

    /// Like [`UpstreamPool::try_take_slot`], but waits up to `connect_timeout`.
    pub(crate) async fn wait_for_slot(&self, purpose: ConnPurpose) -> Option<ConnSlot> {
        self.slots.take(purpose, self.upstream.connect_timeout).await
    }

    /// The new holders that wait for a slot. All cores share it, also across reloads.
    pub(crate) fn demand(&self) -> &Arc<SlotDemand> {
        &self.slots.demand
    }

    /// Returns a connection to the pool. Its last response must have arrived completely.
    pub fn put(&self, mut conn: UpstreamConn, now: Instant) {
        if conn.retires_at.is_some_and(|at| at <= now) {
            return conn.close();
        }
        conn.set_idle(now);
        self.idle.lock().push(conn);
        self.slots.announce_idle();
    }

    /// Like [`UpstreamPool::put`]. If there is room, a connection that a lock holder has used is reserved for holders.
    #[inline]
    pub(crate) fn put_for(&self, priority: ReservePriority, mut conn: UpstreamConn, now: Instant) {
        conn.slot.reserve_for(priority);
        self.put(conn, now);
    }

    /// Closes the connections that have been idle for too long.
    pub fn sweep(&self) {
        let is_old = |conn: &mut UpstreamConn| conn.idle_since.elapsed() > IDLE_MAX;
        let old = self.idle.lock().remove_if(is_old);
        old.into_iter().for_each(UpstreamConn::close);
    }

    /// Resets all idle connections.
    pub fn reset(&self) {
        *self.idle.lock() = IdleConns::default();
    }

    /// Closes all idle connections.
    pub fn close(&self) {
        let idle = self.idle.lock().remove_if(|_| true);
        idle.into_iter().for_each(UpstreamConn::close);
    }
}
