//! The accept loop of a listening socket. It hands each new connection to the *core* (worker thread) that has the
//! fewest connections. A semaphore limits the number of clients, so that the process doesn't run out of files.
//!
//! The sockets don't use SO_REUSEPORT. With it, a second process could listen on the same port, and half of
//! the writes would miss the fence.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::core::{CoreMessage, ListenerId, WorkerCores};
use crate::observe::paced;

/// How many connections the kernel queues until they are accepted.
const BACKLOG: i32 = 1024;

/// Opens a non-blocking listening socket.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Without this option, a restart would have to wait until old connections have timed out.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Accepts connections for the listener that `owner` names. When that becomes `None`, the connections in the
/// kernel's queue are still served, and then the socket is closed. Each connection holds a permit of `permits` until
/// it ends. If none is free, new clients wait.
pub(crate) async fn accept(
    socket: TcpListener,
    mut owner: watch::Receiver<Option<ListenerId>>,
    cores: WorkerCores,
    permits: Arc<Semaphore>,
) {
    let socket = match tokio::net::TcpListener::from_std(socket) {
        Ok(socket) => socket,
        Err(error) => {
            tracing::error!(%error, "the system refuses to watch a listening socket: this listener takes no connections");
            return;
        }
    };
    let Some(mut listener) = *owner.borrow() else {
        return;
    };
    loop {
        let Some(permit) = acquire_permit(&permits, &mut owner).await else {
            return;
        };
        // Neither branch loses anything if the other one wins: an accepted connection is never dropped here.
        let accepted = tokio::select! {
            biased;
            accepted = socket.accept() => accepted,
            _ = owner.wait_for(Option::is_none) => return,
        };
        listener = owner.borrow().unwrap_or(listener);
        // Deregister the socket from this runtime, so that its core's runtime can take it.
        match accepted.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) {
            Ok((stream, peer)) => {
                if stream.set_nodelay(true).is_ok() {
                    cores.send_to_least_busy(CoreMessage::Serve {
                        stream,
                        peer,
                        listener,
                        permit,
                    });
                }
            }
            Err(error) if affects_only_one_connection(&error) => {}
            Err(error) => {
                // The system has no file or memory left. Other connections may end meanwhile.
                paced!(warn, %error, "a connection can't be accepted; trying again");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Waits for a permit for one more client. Returns `None` if the socket loses its listener first.
async fn acquire_permit(
    permits: &Arc<Semaphore>,
    owner: &mut watch::Receiver<Option<ListenerId>>,
) -> Option<OwnedSemaphorePermit> {
    if let Ok(permit) = Arc::clone(permits).try_acquire_owned() {
        return Some(permit);
    }
    paced!(
        warn,
        "new clients wait until another client leaves: the process may not open more files; raise `ulimit -n`, or systemd's LimitNOFILE"
    );
    tokio::select! {
        permit = Arc::clone(permits).acquire_owned() => permit.ok(),
        _ = owner.wait_for(Option::is_none) => None,
    }
}

fn affects_only_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::Interrupted
    )
}
