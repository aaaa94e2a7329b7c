//! Serves an HTTP/1.1 client connection, one request after the other. Each request uses the latest configuration.
//!
//! `head.rs` waits for a request, `upload.rs` reads its body, and `side.rs` is the connection as the rest of the gate
//! sees it.

mod head;
mod side;
mod upload;

use std::sync::Arc;

use self::head::NextHead;
use self::side::Http1Side;
use super::Http;
use super::client::{HttpPeer, RequestHandler, RequestWorkspace};
use super::side::AfterRequest;
use crate::base::{ByteBuf, IdleFlag};
use crate::gate::{CurrentGate, GateOnCore};
use crate::net::{NetStream, linger};

/// A connection being served.
struct Http1Connection<'a> {
    /// The gate (the listener under one version of the configuration) for the current request, or for the next one.
    serving: Arc<GateOnCore<Http>>,
    idle: &'a IdleFlag,
    side: Http1Side,
    space: RequestWorkspace,
}

/// Serves a connection until it ends. If the client speaks HTTP/2 from its first byte on, this returns the
/// connection with the bytes that have come.
pub(crate) async fn serve(
    current_gate: &CurrentGate<Http>,
    serving: Arc<GateOnCore<Http>>,
    stream: NetStream,
    peer: &mut HttpPeer,
    idle: &IdleFlag,
) -> Option<(NetStream, ByteBuf)> {
    let mut connection = Http1Connection {
        side: Http1Side::new(stream),
        serving,
        idle,
        space: RequestWorkspace::default(),
    };
    let mut is_first = true;
    let next = loop {
        let head = connection.next_head(is_first).await;
        is_first = false;
        if connection.serving.is_replaced() {
            let latest = current_gate.get();
            if !latest.gate.accepts_client_of(&connection.serving.gate, peer.host) {
                break AfterRequest::Linger;
            }
            connection.change_gate(latest);
        }
        if peer.is_proxied {
            connection.find_client(peer, &head);
        }
        let mut client = RequestHandler {
            gate: &connection.serving.gate,
            core: &connection.serving.core,
            peer,
            side: &mut connection.side,
            space: &mut connection.space,
        };
        let next = match head {
            NextHead::Complete(len) => {
                client.side.begin_request(len);
                client.handle().await
            }
            NextHead::Refused(rejection) => {
                client.side.begin_request(0);
                client.refuse_unparsed_head(*rejection).await
            }
            NextHead::Ended => AfterRequest::Close,
            NextHead::SpeaksHttp2 => return Some((connection.side.stream, connection.side.inbox)),
        };
        if next != AfterRequest::Request {
            break next;
        }
    };
    let Http1Side { stream, inbox, .. } = connection.side;
    match next {
        AfterRequest::Reset => stream.reset(),
        AfterRequest::Close if inbox.is_empty() => stream.close(),
        // If bytes were left unread, a close would become a reset, and the client might lose its response.
        AfterRequest::Close | AfterRequest::Linger | AfterRequest::Request => {
            linger::close(stream, &mut connection.space.alarm).await
        }
    }
    None
}

impl Http1Connection<'_> {
    /// Finds the client of this request. A proxy can send the requests of many clients on one connection.
    fn find_client(&mut self, peer: &mut HttpPeer, head: &NextHead) {
        let head = match head {
            NextHead::Complete(len) => &self.side.inbox.filled()[..*len],
            NextHead::Ended | NextHead::Refused(_) | NextHead::SpeaksHttp2 => &[],
        };
        let previous = peer.address;
        peer.find_client(&self.serving.gate, head);
        if peer.address != previous {
            // The store may have authenticated a connection for the previous client.
            self.space.reset();
        }
    }

    /// Switches to the configuration that a reload has brought, for the next request.
    fn change_gate(&mut self, serving: Arc<GateOnCore<Http>>) {
        if serving.gate.listener.upstream.url != self.serving.gate.listener.upstream.url {
            self.space.reset();
        }
        self.serving = serving;
    }
}
