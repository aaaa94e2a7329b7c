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

use crate::config::Url;
use crate::net::Stream;

/// The way from a listener to its server. It outlasts a reload that keeps `upstream.url`.
#[derive(Debug)]
pub struct Route {
    is_followed: bool,
    /// False between two fixed servers: a session then stays with its own.
    ends_earlier: bool,
    state: Mutex<State>,
    found: Notify,
}

#[derive(Debug, Default)]
struct State {
    server: Option<Url>,
    /// Grows when a server is left.
    term: u64,
    left_at: Option<Instant>,
    /// The sockets of this term, by the numbers of their registrations.
    open: HashMap<u64, RawFd>,
    next: u64,
    /// The listener's routes before a reload changed its URL. Their sessions must not stay on an old primary.
    earlier: Vec<Weak<Route>>,
    /// Where names have led, and when a connection there began or ended last. The latest is at the end.
    reached: Vec<(Whereabouts, Instant)>,
}

/// Where a connection leads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Whereabouts {
    pub(super) server: Url,
    /// The address that the server's name has led to. `None` if the URL has no name.
    pub(super) address: Option<SocketAddr>,
}

/// Registers one connection with a route. It must be detached or dropped before the connection's socket is closed.
#[derive(Debug)]
pub(super) struct Registration {
    route: Arc<Route>,
    pub(super) to: Whereabouts,
    term: u64,
    number: u64,
}

impl Route {
    /// To the server of this URL, or to none yet if it names several. `before` is the listener's last route.
    pub(crate) fn new(url: &Url, before: Option<&Arc<Route>>) -> Arc<Route> {
        let mut earlier = before.map_or_else(Vec::new, |before| before.state.lock().earlier.clone());
        earlier.extend(before.map(Arc::downgrade));
        earlier.retain(|route| route.strong_count() > 0);
        let route = Route {
            is_followed: url.names_several(),
            ends_earlier: url.names_several() || before.is_some_and(|before| before.is_followed),
            state: Mutex::new(State {
                earlier,
                ..State::default()
            }),
            found: Notify::new(),
        };
        if !route.is_followed {
            route.switch_to(Some(url));
        }
        Arc::new(route)
    }

    /// Whether the server is the primary among several.
    pub(crate) fn is_followed(&self) -> bool {
        self.is_followed
    }

    /// The server of this moment.
    pub(crate) fn server(&self) -> Option<Url> {
        self.state.lock().server.clone()
    }

    /// The server, unless clients may still think that they have sessions on another one.
    pub(crate) fn settled_server(&self) -> Option<Url> {
        let state = self.state.lock();
        let is_settled = state.left_at.is_none_or(|at| at.elapsed() > UNSETTLED);
        state.server.clone().filter(|_| is_settled)
    }

    /// Whether this server's name has led to this address, for a connection that began or ended a short while ago.
    pub(super) fn has_reached(&self, server: &Url, address: IpAddr) -> bool {
        self.state.lock().reached.iter().any(|(to, at)| {
            to.server == *server
                && to.address.is_some_and(|it| it.ip() == address)
                && at.elapsed() < REACHED_AGE_MAX
        })
    }

    /// New connections go to this server from now on. Resets all connections to others, and gives their number.
    pub(super) fn switch_to(&self, server: Option<&Url>) -> usize {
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
    pub(super) async fn registration(self: &Arc<Self>) -> Registration {
        loop {
            let found = self.found.notified();
            {
                let mut state = self.state.lock();
                if let Some(server) = state.server.clone() {
                    state.next += 1;
                    return Registration {
                        route: Arc::clone(self),
                        to: Whereabouts {
                            server,
                            address: None,
                        },
                        term: state.term,
                        number: state.next,
                    };
                }
            }
            found.await;
        }
    }
}

impl State {
    fn note_reached(&mut self, to: &Whereabouts) {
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
        self.term += 1;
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

impl Registration {
    /// From now on this connection is reset when its server is left.
    ///
    /// # Errors
    /// The server has been left already. The connection must be dropped.
    pub(super) fn attach(&self, stream: &Stream) -> io::Result<()> {
        let mut state = self.route.state.lock();
        if state.term != self.term {
            return Err(io::Error::other("the server is no longer the primary"));
        }
        state.note_reached(&self.to);
        if let Some(socket) = stream.tcp_socket() {
            state.open.insert(self.number, socket.as_raw_fd());
        }
        Ok(())
    }

    /// Undoes [`Registration::attach`].
    pub(super) fn detach(&self) {
        let mut state = self.route.state.lock();
        state.open.remove(&self.number);
        state.note_reached(&self.to);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.detach();
    }
}

/// How long after a failover a client may still not have noticed the end of its session.
const UNSETTLED: Duration = Duration::from_secs(60);
/// After this time, an address that a name has lost may belong to a stranger.
const REACHED_AGE_MAX: Duration = Duration::from_secs(600);
/// The oldest of more addresses is forgotten.
const REACHED_MAX: usize = 32;
