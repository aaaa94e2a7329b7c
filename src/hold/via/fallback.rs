//! Tells a client that insists on TLS from one that only prefers it. The clients belong to the job (the user's command
//! that `hold` runs), and connect to a local port of `hold` that offers no usable TLS.
//!
//! Some clients, such as pgx, close their connection if TLS doesn't work, and connect again without it. That first
//! attempt must not count as a failure of the job. So `hold` waits a moment for a new connection of the same process.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::opening::RelaySocket;
use super::session::RelaySession;
use super::{LocalPort, NO_TLS, peer};
use crate::hold::verdict::{RequestFailure, RequestOutcome};
use crate::report::RefusalKind;

/// The TLS attempts at one port whose clients may still reconnect without TLS.
#[derive(Default)]
pub(super) struct TlsFallbacks {
    /// The open attempts. Each sender fires when its process connects without TLS.
    awaited: Mutex<Vec<(ClientProcess, oneshot::Sender<()>)>>,
    /// The latest clients that have reconnected without TLS. Their later TLS attempts don't count as failures,
    /// because a connection pool may be closed between the try with TLS and the try without it.
    known: Mutex<VecDeque<ClientProcess>>,
}

/// A connection that has asked for TLS. Drop this if the connection goes on.
pub(super) struct TlsAttempt<'p> {
    port: &'p LocalPort,
    client: ClientProcess,
    peer: Option<SocketAddr>,
    reconnected_without_tls: oneshot::Receiver<()>,
}

/// The client's process id. All clients whose process `hold` can't find count as one.
type ClientProcess = Option<i32>;

impl<'p> TlsAttempt<'p> {
    /// Registers the attempt. Call this before the client gets a response, because it may reconnect at once.
    pub(super) async fn begin(socket: &RelaySocket, port: &'p LocalPort) -> TlsAttempt<'p> {
        let client = peer::process_of(socket, port).await;
        let (sender, reconnected_without_tls) = oneshot::channel();
        let mut awaited = port.fallbacks.awaited.lock();
        awaited.retain(|(_, sender)| !sender.is_closed());
        awaited.push((client, sender));
        TlsAttempt {
            port,
            client,
            peer: socket.stream.peer_address(),
            reconnected_without_tls,
        }
    }

    pub(super) fn process(&self) -> Option<i32> {
        self.client
    }

    /// The client's address. It is saved, because the socket no longer has it after a reset.
    pub(super) fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    /// Waits a moment, and returns whether the same process connects without TLS. Call this when the client has
    /// seen the failure.
    pub(super) async fn falls_back(self) -> bool {
        let mut finishing = self.port.nodes.finishing.clone();
        tokio::select! {
            biased;
            _ = self.reconnected_without_tls => {}
            _ = finishing.wait_for(|finishing| *finishing) => {}
            () = sleep(FALLBACK_WITHIN) => {}
        }
        self.port.fallbacks.known.lock().contains(&self.client)
    }

    /// Ends the session of a client that has left before its first request. Unless the client reconnects, that request
    /// counts as failed, and the user gets `seen` as a warning.
    pub(super) async fn end<N>(self, seen: &str, session: &RelaySession<'_, N>) {
        if self.falls_back().await {
            session.finish(RequestOutcome::StoreRefusedLogin);
            return session.close(None);
        }
        session.port.warn_of_tls(seen);
        session.fail_all(&RequestFailure::new(RefusalKind::Temporary, NO_TLS));
    }
}

/// Records that a client has connected without TLS. The open TLS attempts of its process then aren't failures.
pub(super) async fn record_plaintext_client(socket: &RelaySocket, port: &LocalPort) {
    let TlsFallbacks { awaited, known } = &port.fallbacks;
    if awaited.lock().iter().all(|(_, sender)| sender.is_closed()) {
        return;
    }
    let client = peer::process_of(socket, port).await;
    let mut known = known.lock();
    for (_, sender) in awaited.lock().extract_if(.., |(other, _)| *other == client) {
        if sender.send(()).is_ok() && !known.contains(&client) {
            known.push_front(client);
            known.truncate(KNOWN_MAX);
        }
    }
}

const KNOWN_MAX: usize = 256;
const FALLBACK_WITHIN: Duration = Duration::from_secs(5);
