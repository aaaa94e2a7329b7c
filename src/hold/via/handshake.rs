//! `hold --catch` redirects a `connect` of the job (the user's command) to a local port. This file delays that TCP
//! handshake until the gate has reached the store's node, because many clients try their next node only if `connect`
//! itself fails.
//!
//! The job's SYN gets a TTL so low that the local port ignores it (`IP_MINTTL`). To complete the handshake, a second
//! socket with the port's address connects to the job's socket. TCP calls that a simultaneous open.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, Socket};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

/// A socket of the job that waits for the response to its SYN. If this is dropped, its `connect` fails.
pub(super) struct DelayedHandshake {
    pub(super) socket: Option<Arc<Socket>>,
    pub(super) peer: SocketAddr,
    /// The socket's original TTL, which is restored afterwards.
    pub(super) ttl: u32,
}

/// The TTL of a SYN that the local port ignores.
pub(super) const IGNORED_TTL: u32 = 1;

/// Makes the listener ignore packets with [`IGNORED_TTL`], and lets a second socket bind to its port.
pub(super) fn prepare(listener: &TcpListener) -> io::Result<()> {
    // Set this only after `bind`. Otherwise `bind` could pick a port that another listener uses.
    SockRef::from(listener).set_reuse_port(true)?;
    let descriptor = listener.as_raw_fd();
    let least = IGNORED_TTL + 1;
    // SAFETY: the kernel reads four bytes.
    match unsafe {
        libc::setsockopt(
            descriptor,
            libc::IPPROTO_IP,
            libc::IP_MINTTL,
            (&raw const least).cast(),
            4,
        )
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

impl DelayedHandshake {
    /// Completes the handshake by a simultaneous open. If that fails, the port's listener accepts the job's next SYN.
    pub(super) async fn complete(mut self, port: u16) -> io::Result<TcpStream> {
        let peer = self.peer;
        let opening = async {
            let own = TcpSocket::new_v4()?;
            own.set_reuseport(true)?;
            own.bind((Ipv4Addr::LOCALHOST, port).into())?;
            timeout(Duration::from_secs(1), own.connect(peer)).await?
        };
        let opened = opening.await;
        self.release();
        opened
    }

    /// Restores the socket's TTL and takes the socket out, so that a later drop leaves it alone.
    fn release(&mut self) -> Option<Arc<Socket>> {
        let socket = self.socket.take()?;
        let _was_valid_before = socket.set_ttl_v4(self.ttl);
        Some(socket)
    }
}

impl Drop for DelayedHandshake {
    fn drop(&mut self) {
        if let Some(socket) = self.release() {
            let _has_failed_already = socket.shutdown(Shutdown::Both);
        }
    }
}
