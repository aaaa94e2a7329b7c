//! The local ports of `--catch`. Each caught address gets its own, so that a client which asks its socket for the
//! peer, and connects there again, reaches the same node.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use socket2::{Domain, Socket};
use tokio::runtime::Handle;

use super::{Port, Purpose};
use crate::wire::destination::Destination;

/// An address that the job connects to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::hold) struct Caught {
    /// The index of its `--catch`.
    pub(in crate::hold) catch: usize,
    pub(in crate::hold) destination: Destination,
    /// The host's one address of the other IP version. The job would try it next, but its `connect` has succeeded.
    pub(in crate::hold) fallback: Option<SocketAddr>,
}

/// Opens ports from another thread than that of the runtime.
pub(in crate::hold) struct CaughtPorts {
    /// For each `--catch`, the port that the others are copies of. It doesn't listen.
    patterns: Vec<Arc<Port>>,
    open: HashMap<(usize, SocketAddr), Arc<Port>>,
    runtime: Handle,
}

impl CaughtPorts {
    pub(super) fn new(patterns: Vec<Arc<Port>>) -> CaughtPorts {
        let (open, runtime) = (HashMap::new(), Handle::current());
        CaughtPorts {
            patterns,
            open,
            runtime,
        }
    }

    /// Connects a socket of the job, which must not block, to the port for this address.
    pub(in crate::hold) fn connect(&mut self, socket: &Socket, caught: Caught) -> io::Result<()> {
        let port = self.port(caught)?;
        let mut ip = IpAddr::from(Ipv4Addr::LOCALHOST);
        if socket.domain()? == Domain::IPV6 {
            let _fails_if_bound = socket.set_only_v6(false);
            ip = Ipv4Addr::LOCALHOST.to_ipv6_mapped().into();
        }
        // The lock is held, because the port may accept the connection before `connect` returns.
        let mut own = port.own_clients.lock();
        let connected = socket.connect(&SocketAddr::new(ip, port.number).into());
        if connected
            .as_ref()
            .is_err_and(|error| error.raw_os_error() == Some(libc::EINPROGRESS))
            && let Some(client) = socket.local_addr()?.as_socket()
        {
            own.insert(
                (client.ip().to_canonical(), client.port()).into(),
                rustix::fs::fstat(socket)?.st_ino,
            );
        }
        connected
    }

    /// Whether the socket with this inode has a connection to one of the ports.
    pub(in crate::hold) fn is_connected(&self, inode: u64) -> bool {
        self.open
            .values()
            .any(|port| port.own_clients.lock().values().any(|own| *own == inode))
    }

    fn port(&mut self, caught: Caught) -> io::Result<Arc<Port>> {
        let (pattern, key) = (
            &self.patterns[caught.catch],
            (caught.catch, caught.destination.address),
        );
        // Another process may have got the number of a port that was closed.
        if pattern.nodes.have_ended() {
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
        let port = pattern.open_copy(pattern.gate.clone(), Purpose::Caught(caught))?;
        pattern.is_used.store(true, Ordering::Relaxed);
        self.open.insert(key, Arc::clone(&port));
        Ok(port)
    }
}

const PORTS_MAX: usize = 4096;
