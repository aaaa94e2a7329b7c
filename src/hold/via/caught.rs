//! The local ports of `hold --catch`, which intercepts the `connect` calls of the job (the user's command). When the
//! job connects to an address that `--catch` covers, its socket is connected to one of these ports instead. The port
//! adds the token and forwards to a gate.
//!
//! Each caught address gets its own port. So a client that learns the local port from its socket, and connects there
//! again, reaches the same node of the store.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};

use socket2::{Domain, Socket};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

use super::handshake::{DelayedHandshake, IGNORED_TTL};
use super::{CaughtAddress, LocalPort, PortPurpose, peer, tcp_node};
use crate::endpoint::UrlProtocol;
use crate::hold::verdict::PortEvent;

/// Opens the ports on demand. It is used by the seccomp supervisor's thread, outside the async runtime.
pub(in crate::hold) struct CaughtPorts {
    /// For each `--catch`, the template that its ports are copied from. A template doesn't listen.
    templates: Vec<Arc<LocalPort>>,
    /// The listening ports, by the index of their `--catch` and the caught address.
    open: HashMap<(usize, SocketAddr), Arc<LocalPort>>,
    runtime: Handle,
}

impl CaughtPorts {
    pub(super) fn new(templates: Vec<Arc<LocalPort>>) -> CaughtPorts {
        CaughtPorts {
            templates,
            open: HashMap::new(),
            runtime: Handle::current(),
        }
    }

    /// Whether this is a local port of `--via` or `--catch`. Its number may happen to be one that a `--catch` covers.
    pub(in crate::hold) fn is_own(&self, address: SocketAddr) -> bool {
        let number = address.port();
        let is_of_via = self.templates.iter().any(|template| template.nodes.has(number));
        let is_of_catch = self.open.values().any(|port| port.id.number == number);
        address.ip() == Ipv4Addr::LOCALHOST && (is_of_via || is_of_catch)
    }

    /// Connects a non-blocking socket of the job to the local port for this address.
    pub(in crate::hold) fn connect(&mut self, socket: &Arc<Socket>, caught: CaughtAddress) -> io::Result<()> {
        let port = self.port(caught)?;
        let mut ip = IpAddr::from(Ipv4Addr::LOCALHOST);
        if socket.domain()? == Domain::IPV6 {
            let _fails_if_bound = socket.set_only_v6(false);
            ip = Ipv4Addr::LOCALHOST.to_ipv6_mapped().into();
        }
        let ttl = socket.ttl_v4()?;
        let waits_for_node = port.gate.protocol == UrlProtocol::Tcp;
        if waits_for_node {
            socket.set_ttl_v4(IGNORED_TTL)?;
        }
        // Hold the mutex across `connect`, because the port may accept the connection before that returns.
        let mut own = port.own_clients.lock();
        let connected = socket.connect(&SocketAddr::new(ip, port.id.number).into());
        let has_begun = connected
            .as_ref()
            .is_err_and(|error| error.raw_os_error() == Some(libc::EINPROGRESS));
        let Some(client) = socket.local_addr()?.as_socket().filter(|_| has_begun) else {
            return socket.set_ttl_v4(ttl).and(connected);
        };
        let peer = (client.ip().to_canonical(), client.port()).into();
        own.insert(peer, (rustix::fs::fstat(socket)?.st_ino, Arc::downgrade(socket)));
        drop(own);
        if waits_for_node {
            let socket = Some(Arc::clone(socket));
            let _inside = self.runtime.enter();
            let handshake = DelayedHandshake { socket, peer, ttl };
            let serving = tcp_node::serve_if_reached(handshake, Arc::clone(&port), caught);
            port.nodes.unless_ended(|| port.spawn(peer, Box::pin(serving)));
        }
        connected
    }

    /// Finds the duplicate that `hold` has of the job's socket with this inode, if that socket leads to a port here.
    /// The reference is weak, because `hold` keeps the duplicate only until the socket is connected.
    pub(in crate::hold) fn find(&self, inode: u64) -> Option<Weak<Socket>> {
        self.open.values().find_map(|port| {
            let own = port.own_clients.lock();
            Some(own.values().find(|(own, _)| *own == inode)?.1.clone())
        })
    }

    /// The result of `getpeername` that the job should see for the socket with this inode. `None` if it is not
    /// redirected.
    pub(in crate::hold) fn peer_of(&self, inode: u64) -> Option<io::Result<SocketAddr>> {
        self.open.iter().find_map(|((_, address), port)| {
            let own = port.own_clients.lock();
            let (client, (_, copy)) = own.iter().find(|(_, (own, _))| *own == inode)?;
            let client = *client;
            let copy = copy.upgrade();
            drop(own);
            match copy {
                Some(socket) => Some(socket.peer_addr().map(|_| *address)),
                None => peer::is_open(client, port.id.number).then_some(Ok(*address)),
            }
        })
    }

    /// Calls `then` when the socket has connected (with true) or failed (with false).
    pub(in crate::hold) fn on_connect_result(
        &self,
        socket: Arc<Socket>,
        then: impl FnOnce(bool) + Send + 'static,
    ) {
        let deciding = async move {
            let connecting = async move {
                // SAFETY: the socket owns its descriptor, and is never replaced.
                let copy =
                    unsafe { AsyncFd::register_with_interest(socket.try_clone()?, Interest::WRITABLE) }?;
                let _ready = copy.writable().await?;
                socket.peer_addr().inspect_err(|_| drop(socket.take_error()))
            };
            then(connecting.await.is_ok());
        };
        self.runtime.spawn(deciding);
    }

    fn port(&mut self, caught: CaughtAddress) -> io::Result<Arc<LocalPort>> {
        let template = &self.templates[caught.catch];
        let key = (caught.catch, caught.destination.address);
        // Once the ports are closed, another process may listen on the same port number. So refuse the connection.
        if template.nodes.have_ended() {
            return Err(io::Error::from_raw_os_error(libc::ECONNREFUSED));
        }
        if let Some(port) = self.open.get(&key) {
            return Ok(Arc::clone(port));
        }
        if self.open.len() >= PORTS_MAX {
            return Err(io::Error::other(format!(
                "hold catches at most {PORTS_MAX} addresses"
            )));
        }
        let _inside = self.runtime.enter();
        let port = template.open_copy(template.gate.clone(), PortPurpose::Caught(caught))?;
        template.report(PortEvent::Used);
        self.open.insert(key, Arc::clone(&port));
        Ok(port)
    }
}

const PORTS_MAX: usize = 4096;
