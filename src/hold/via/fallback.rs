//! Tells a client that insists on TLS from one that only prefers it. pgx, for one, closes its connection if TLS doesn't
//! work, and connects again without it. That first try is no failure.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::opening::Link;
use super::session::Session;
use super::{NO_TLS, Port, peer};
use crate::hold::verdict::{Failure, Outcome};
use crate::report::RefusalKind;

/// The connections of one port that have asked for TLS, and whose clients may still come again.
#[derive(Default)]
pub(super) struct Fallbacks {
    awaited: Mutex<Vec<(Client, oneshot::Sender<()>)>>,
    /// The latest clients that have come again. A pool of theirs may close between its two tries.
    known: Mutex<VecDeque<Client>>,
}

/// A connection that has asked for TLS. Drop this if the connection goes on.
pub(super) struct TlsTry<'p> {
    port: &'p Port,
    client: Client,
    peer: Option<SocketAddr>,
    has_come_again: oneshot::Receiver<()>,
}

/// The process. All clients whose process `hold` can't find count as one.
type Client = Option<i32>;

impl<'p> TlsTry<'p> {
    /// Call this before the client gets an answer.
    pub(super) async fn begin(link: &Link, port: &'p Port) -> TlsTry<'p> {
        let client = peer::process_of(link, port).await;
        let (tell, has_come_again) = oneshot::channel();
        let mut awaited = port.fallbacks.awaited.lock();
        awaited.retain(|(_, tell)| !tell.is_closed());
        awaited.push((client, tell));
        TlsTry {
            port,
            client,
            peer: link.stream.peer_address(),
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
    pub(super) async fn end<N>(self, seen: &str, session: &Session<'_, N>) {
        if self.falls_back().await {
            session.finish(Outcome::NoSession);
            return session.close(None);
        }
        session.port.warn_of_tls(seen);
        session.fail_all(&Failure::new(RefusalKind::Temporary, NO_TLS));
    }
}

/// A client has begun a connection, and has not asked for TLS.
pub(super) async fn note_plain(link: &Link, port: &Port) {
    let Fallbacks { awaited, known } = &port.fallbacks;
    if awaited.lock().iter().all(|(_, tell)| tell.is_closed()) {
        return;
    }
    let client = peer::process_of(link, port).await;
    let mut known = known.lock();
    for (_, tell) in awaited.lock().extract_if(.., |(other, _)| *other == client) {
        if tell.send(()).is_ok() && !known.contains(&client) {
            known.push_front(client);
            known.truncate(KNOWN_MAX);
        }
    }
}

const KNOWN_MAX: usize = 256;
const FALLBACK_WITHIN: Duration = Duration::from_secs(5);
