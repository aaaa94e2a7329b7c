//! A client connection that speaks HTTP/1.1 carries one request after the other. `head.rs` waits for a
//! request, `upload.rs` reads its body, and `side.rs` is the connection as the rest of the gate sees it.

mod head;
mod side;
mod upload;

use std::sync::Arc;

use self::head::Head;
use self::side::Http1Side;
use super::Http;
use super::client::{Client, PeerLink, Workspace};
use super::side::Next;
use crate::base::{Buf, Idle};
use crate::gate::{CurrentGate, GateOnCore};
use crate::net::{Stream, linger};

/// A connection being served.
struct Connection<'a> {
    /// The gate of the current request, or of the next one.
    serving: Arc<GateOnCore<Http>>,
    idle: &'a Idle,
    side: Http1Side,
    space: Workspace,
}

/// Serves a connection until it ends. If the client speaks HTTP/2 from its first byte on, this returns the
/// connection with the bytes that have come.
pub async fn serve(
    current_gate: &CurrentGate<Http>,
    serving: Arc<GateOnCore<Http>>,
    stream: Stream,
    peer: &mut PeerLink,
    idle: &Idle,
) -> Option<(Stream, Buf)> {
    let mut connection = Connection {
        side: Http1Side::new(stream),
        serving,
        idle,
        space: Workspace::default(),
    };
    let mut is_first = true;
    let next = loop {
        let head = connection.next_head(is_first).await;
        is_first = false;
        if connection.serving.is_replaced() {
            let latest = current_gate.get();
            if !latest.gate.takes_client_of(&connection.serving.gate, peer.host) {
                break Next::Linger;
            }
            connection.change_gate(latest);
        }
        if peer.is_proxied {
            connection.find_client(peer, &head);
        }
        let mut client = Client {
            gate: &connection.serving.gate,
            core: &connection.serving.core,
            peer,
            side: &mut connection.side,
            space: &mut connection.space,
        };
        let next = match head {
            Head::Complete(len) => {
                client.side.begin_request(len);
                client.handle().await
            }
            Head::Refused(answer) => {
                client.side.begin_request(0);
                client.refuse_unread(*answer).await
            }
            Head::Ended => Next::Close,
            Head::SpeaksHttp2 => return Some((connection.side.stream, connection.side.inbox)),
        };
        if next != Next::Request {
            break next;
        }
    };
    let Http1Side { stream, inbox, .. } = connection.side;
    match next {
        Next::Reset => stream.reset(),
        Next::Close if inbox.is_empty() => stream.close(),
        // If bytes were left unread, a close would become a reset, and the client might lose its answer.
        Next::Close | Next::Linger | Next::Request => {
            linger::close(stream, &mut connection.space.alarm).await
        }
    }
    None
}

impl Connection<'_> {
    /// A proxy can send the requests of many clients on one connection.
    fn find_client(&mut self, peer: &mut PeerLink, head: &Head) {
        let head = match head {
            Head::Complete(len) => &self.side.inbox.filled()[..*len],
            Head::Ended | Head::Refused(_) | Head::SpeaksHttp2 => &[],
        };
        let previous = peer.address;
        peer.find_client(&self.serving.gate, head);
        if peer.address != previous {
            // The store may have authenticated a connection for the previous client.
            self.space.leave();
        }
    }

    /// The next request falls under a new configuration.
    fn change_gate(&mut self, serving: Arc<GateOnCore<Http>>) {
        if serving.gate.listener.upstream.url != self.serving.gate.listener.upstream.url {
            self.space.leave();
        }
        self.serving = serving;
    }
}
