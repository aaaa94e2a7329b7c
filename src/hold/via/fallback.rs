//! Tells a client that insists on TLS from one that only prefers it. pgx, for one, closes its connection if TLS doesn't
//! work, and connects again without it. That first try is no failure.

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

/// The connections of one port that have asked for TLS, and whose clients may still come again.
#[derive(Default)]
pub(super) struct TlsFallbacks {
    awaited: Mutex<Vec<(ClientProcess, oneshot::Sender<()>)>>,
    /// The latest clients that have come again. A pool of theirs may close between its two tries.
    known: Mutex<VecDeque<ClientProcess>>,
}

/// A connection that has asked for TLS. Drop this if the connection goes on.
pub(super) struct TlsAttempt<'p> {
    port: &'p LocalPort,
    client: ClientProcess,
    peer: Option<SocketAddr>,
    has_come_again: oneshot::Receiver<()>,
}

/// The process. All clients whose process `hold` can't find count as one.
type ClientProcess = Option<i32>;

impl<'p> TlsAttempt<'p> {
    /// Call this before the client gets an answer.
    pub(super) async fn begin(socket: &RelaySocket, port: &'p LocalPort) -> TlsAttempt<'p> {
        let client = peer::process_of(socket, port).await;
        let (sender, has_come_again) = oneshot::channel();
        let mut awaited = port.fallbacks.awaited.lock();
        awaited.retain(|(_, sender)| !sender.is_closed());
        awaited.push((client, sender));
        TlsAttempt {
            port,
            client,
            peer: socket.stream.peer_address(),
            has_come_again,
        }
    }

    pub(super) fn process(&self) -> Option<i32> {
        self.client
    }

    /// The client's address. Its socket no longer has it after a reset.
    pub(super) fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    /// The try has failed, and the client knows it. Waits whether the same process connects without TLS.
    pub(super) async fn falls_back(self) -> bool {
        let mut finishing = self.port.nodes.finishing.clone();
        tokio::select! {
            biased;
            _ = self.has_come_again => {}
            _ = finishing.wait_for(|finishing| *finishing) => {}
            () = sleep(FALLBACK_WITHIN) => {}
        }
        self.port.fallbacks.known.lock().contains(&self.client)
    }

    /// The client has left before its first request, which the session expects. Unless the client comes again, that
    /// request has failed, and the user learns what `hold` has `seen`.
    pub(super) async fn end<N>(self, seen: &str, session: &RelaySession<'_, N>) {
        if self.falls_back().await {
            session.finish(RequestOutcome::NoSession);
            return session.close(None);
        }
        session.port.warn_of_tls(seen);
        session.fail_all(&RequestFailure::new(RefusalKind::Temporary, NO_TLS));
    }
}

/// A client has begun a connection, and has not asked for TLS.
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
