//! Which server a listener's connections go to, and which connections are open to it.
//!
//! When the server is left, all its connections are reset in the kernel, from whichever thread learns of it.
//! Their sessions then see an ordinary broken connection: nothing more is sent, and what was under way is in
//! doubt (S6). So no request pays anything for this.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::config::UpstreamUrl;
use crate::net::NetStream;

/// The way from a listener to its server. It outlasts a reload that keeps `upstream.url`.
#[derive(Debug)]
pub struct UpstreamRoute {
    follows_primary: bool,
    /// False between two fixed servers: a session then stays with its own.
    ends_earlier: bool,
    state: Mutex<UpstreamRouteState>,
    found: Notify,
}

#[derive(Debug, Default)]
struct UpstreamRouteState {
    server: Option<UpstreamUrl>,
    /// Grows when a server is left.
    generation: u64,
    left_at: Option<Instant>,
    /// The sockets of this term, by the numbers of their registrations.
    open: HashMap<u64, RawFd>,
    next: u64,
    /// The listener's routes before a reload changed its URL. Their sessions must not stay on an old primary.
    earlier: Vec<Weak<UpstreamRoute>>,
    /// Where names have led, and when a connection there began or ended last. The latest is at the end.
    reached: Vec<(ConnDestination, Instant)>,
}

/// Where a connection leads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ConnDestination {
    pub(super) server: UpstreamUrl,
    /// The address that the server's name has led to. `None` if the URL has no name.
    pub(super) address: Option<SocketAddr>,
}

/// Registers one connection with a route. It must be detached or dropped before the connection's socket is closed.
#[derive(Debug)]
pub(super) struct RouteRegistration {
    route: Arc<UpstreamRoute>,
    pub(super) to: ConnDestination,
    generation: u64,
    number: u64,
}

impl UpstreamRoute {
    /// To the server of this URL, or to none yet if it names several. `before` is the listener's last route.
    pub(crate) fn new(url: &UpstreamUrl, before: Option<&Arc<UpstreamRoute>>) -> Arc<UpstreamRoute> {
        let mut earlier = before.map_or_else(Vec::new, |before| before.state.lock().earlier.clone());
        earlier.extend(before.map(Arc::downgrade));
        earlier.retain(|route| route.strong_count() > 0);
        let route = UpstreamRoute {
            follows_primary: url.has_several_servers(),
            ends_earlier: url.has_several_servers() || before.is_some_and(|before| before.follows_primary),
            state: Mutex::new(UpstreamRouteState {
                earlier,
                ..UpstreamRouteState::default()
            }),
            found: Notify::new(),
        };
        if !route.follows_primary {
            route.switch_to(Some(url));
        }
        Arc::new(route)
    }

    /// Whether the server is the primary among several.
    pub(crate) fn follows_primary(&self) -> bool {
        self.follows_primary
    }

    /// The server of this moment.
    pub(crate) fn server(&self) -> Option<UpstreamUrl> {
        self.state.lock().server.clone()
    }

    /// The server, unless clients may still think that they have sessions on another one.
    pub(crate) fn stable_server(&self) -> Option<UpstreamUrl> {
        let state = self.state.lock();
        let is_stable = state.left_at.is_none_or(|at| at.elapsed() > FAILOVER_WINDOW);
        state.server.clone().filter(|_| is_stable)
    }

    /// Whether this server's name has led to this address, for a connection that began or ended a short while ago.
    pub(super) fn has_reached(&self, server: &UpstreamUrl, address: IpAddr) -> bool {
        self.state.lock().reached.iter().any(|(to, at)| {
            to.server == *server
                && to.address.is_some_and(|it| it.ip() == address)
                && at.elapsed() < REACHED_AGE_MAX
        })
    }

    /// New connections go to this server from now on. Resets all connections to others, and gives their number.
    pub(super) fn switch_to(&self, server: Option<&UpstreamUrl>) -> usize {
        let mut state = self.state.lock();
        let mut closed = 0;
        if state.server.as_ref() != server {
            closed += state.leave();
            state.server = server.cloned();
        }
        let earlier = state.earlier.iter().filter_map(Weak::upgrade);
        for route in earlier.filter(|_| self.ends_earlier) {
            let mut earlier = route.state.lock();
            if earlier.server.as_ref() != server {
                closed += earlier.leave();
            }
        }
        self.found.notify_waiters();
        closed
    }

    /// Waits for a server, and gives the registration for a new connection to it. The caller has to limit the time.
    pub(super) async fn registration(self: &Arc<Self>) -> RouteRegistration {
        loop {
            let found = self.found.notified();
            {
                let mut state = self.state.lock();
                if let Some(server) = state.server.clone() {
                    state.next += 1;
                    return RouteRegistration {
                        route: Arc::clone(self),
                        to: ConnDestination {
                            server,
                            address: None,
                        },
                        generation: state.generation,
                        number: state.next,
                    };
                }
            }
            found.await;
        }
    }
}

impl UpstreamRouteState {
    fn record_reached(&mut self, to: &ConnDestination) {
        if to.address.is_some() {
            self.reached.retain(|(known, _)| known != to);
            if self.reached.len() == REACHED_MAX {
                self.reached.remove(0);
            }
            self.reached.push((to.clone(), Instant::now()));
        }
    }

    fn leave(&mut self) -> usize {
        if self.server.take().is_none() {
            return 0;
        }
        self.generation += 1;
        self.left_at = Some(Instant::now());
        let open = std::mem::take(&mut self.open);
        for socket in open.values() {
            // SAFETY: a socket is open while it is listed, and `&mut self` shows that the route's lock is held.
            let socket = unsafe { BorrowedFd::borrow_raw(*socket) };
            // The kernel drops all bytes that it has. The connection's task wakes up and gets an error.
            if rustix::net::connect_unspec(socket).is_err() {
                let _best_effort = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
            }
        }
        open.len()
    }
}

impl RouteRegistration {
    /// From now on this connection is reset when its server is left.
    ///
    /// # Errors
    /// The server has been left already. The connection must be dropped.
    pub(super) fn attach(&self, stream: &NetStream) -> io::Result<()> {
        let mut state = self.route.state.lock();
        if state.generation != self.generation {
            return Err(io::Error::other("the server is no longer the primary"));
        }
        state.record_reached(&self.to);
        if let Some(socket) = stream.tcp_socket() {
            state.open.insert(self.number, socket.as_raw_fd());
        }
        Ok(())
    }

    /// Undoes [`RouteRegistration::attach`].
    pub(super) fn detach(&self) {
        let mut state = self.route.state.lock();
        state.open.remove(&self.number);
        state.record_reached(&self.to);
    }
}

impl Drop for RouteRegistration {
    fn drop(&mut self) {
        self.detach();
    }
}

/// How long after a failover a client may still not have noticed the end of its session.
const FAILOVER_WINDOW: Duration = Duration::from_secs(60);
/// After this time, an address that a name has lost may belong to a stranger.
const REACHED_AGE_MAX: Duration = Duration::from_secs(600);
/// The oldest of more addresses is forgotten.
const REACHED_MAX: usize = 32;
