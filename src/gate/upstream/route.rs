//! A listener's *route*: the server that its new connections go to, and the list of sockets that are open to it.
//!
//! After a failover, nothing more may reach the old primary. So the thread that learns of the failover resets all
//! those sockets in the kernel. Their sessions then see an ordinary broken connection: nothing more is sent, and the
//! gate assumes that writes under way may still take effect (S6 in `contributing/design.md`). So requests never have to
//! check the route.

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

/// The current server of a listener. A route outlasts a reload that keeps `upstream.url`.
#[derive(Debug)]
pub(crate) struct UpstreamRoute {
    follows_primary: bool,
    /// Whether a switch also resets the connections of the listener's earlier routes. False if a reload goes from one
    /// fixed server to another: a session then stays with its own server.
    resets_earlier_routes: bool,
    state: Mutex<UpstreamRouteState>,
    /// Wakes the connections that wait for a server.
    found: Notify,
}

#[derive(Debug, Default)]
struct UpstreamRouteState {
    server: Option<UpstreamUrl>,
    /// Grows each time the route leaves a server.
    generation: u64,
    left_at: Option<Instant>,
    /// The sockets that are open to the current server, by the numbers of their registrations.
    open: HashMap<u64, RawFd>,
    next: u64,
    /// The listener's routes before a reload changed its URL. Their sessions must not stay on an old primary.
    earlier: Vec<Weak<UpstreamRoute>>,
    /// The addresses that host names have led to, each with the last time a connection there began or ended. Latest last.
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
    /// Creates a route to the server of this URL. If the URL names several, the route has no server yet. `before` is the
    /// listener's previous route.
    pub(crate) fn new(url: &UpstreamUrl, before: Option<&Arc<UpstreamRoute>>) -> Arc<UpstreamRoute> {
        let mut earlier = before.map_or_else(Vec::new, |before| before.state.lock().earlier.clone());
        earlier.extend(before.map(Arc::downgrade));
        earlier.retain(|route| route.strong_count() > 0);
        let route = UpstreamRoute {
            follows_primary: url.has_several_servers(),
            resets_earlier_routes: url.has_several_servers()
                || before.is_some_and(|before| before.follows_primary),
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

    /// Whether the route follows the primary among several servers.
    pub(crate) fn follows_primary(&self) -> bool {
        self.follows_primary
    }

    /// The current server.
    pub(crate) fn server(&self) -> Option<UpstreamUrl> {
        self.state.lock().server.clone()
    }

    /// The current server, or `None` soon after a failover, while clients may still count on sessions at the old one.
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

    /// Sends new connections to this server from now on. Resets all connections to others, and returns their number.
    pub(super) fn switch_to(&self, server: Option<&UpstreamUrl>) -> usize {
        let mut state = self.state.lock();
        let mut closed = 0;
        if state.server.as_ref() != server {
            closed += state.leave();
            state.server = server.cloned();
        }
        let earlier = state.earlier.iter().filter_map(Weak::upgrade);
        for route in earlier.filter(|_| self.resets_earlier_routes) {
            let mut earlier = route.state.lock();
            if earlier.server.as_ref() != server {
                closed += earlier.leave();
            }
        }
        self.found.notify_waiters();
        closed
    }

    /// Waits for a server, and returns the registration for a new connection to it. The caller has to limit the time.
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

    /// Gives up the current server, and resets all sockets that are open to it. Returns their number.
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
    /// Adds the connection's socket to the route, so that it is reset when the route leaves its server.
    ///
    /// # Errors
    /// The route has left the server already. The connection must be dropped.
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
/// How long an address in `reached` is trusted. If the name has lost the address, a stranger may own it later.
const REACHED_AGE_MAX: Duration = Duration::from_secs(600);
/// How many reached addresses are remembered. The oldest is dropped first.
const REACHED_MAX: usize = 32;
