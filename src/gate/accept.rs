//! The TLS handshake with a client.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpStream;

use super::{Gate, Origin, Protocol};
use crate::base::Idle;
use crate::net::Stream;
use crate::observe::CutReason;

impl<P: Protocol> Gate<P> {
    /// Makes the TLS handshake, if the listener has TLS. `None` if it fails or takes longer than `patience`,
    /// or if the listener closes first.
    pub async fn accept(
        &self,
        socket: TcpStream,
        peer: SocketAddr,
        patience: Duration,
        idle: &Idle,
    ) -> Option<Stream> {
        if self.listener.tls.is_none() {
            return Some(Stream::tcp(socket));
        }
        // No request has begun: a stop may end the connection at any moment.
        idle.rest();
        if self.phase.is_closed() {
            return None;
        }
        let stream = self.handshake(socket, Origin::at(peer), patience).await;
        idle.wake().then_some(stream)?
    }

    /// Makes the TLS handshake of a listener that has TLS. `None` if it fails or takes longer than `patience`.
    pub async fn handshake(&self, socket: TcpStream, origin: Origin, patience: Duration) -> Option<Stream> {
        let why = match tokio::time::timeout(patience, self.listener.tls.as_ref()?.accept(socket)).await {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => {
                CutReason::LateHandshake.log(&self.listener.name, origin.client());
                "it did not end in time".to_owned()
            }
        };
        self.note_failed_handshake(origin.peer, origin.announced.map(|client| client.ip()), &why);
        None
    }

    /// Counts and logs a TLS handshake that failed. `client` is the client's address, if it is known and not
    /// the peer's.
    pub fn note_failed_handshake(&self, peer: SocketAddr, client: Option<IpAddr>, why: &str) {
        self.handshake_failures.inc();
        let (listener, client) = (&*self.listener.name, client.map(tracing::field::display));
        tracing::debug!(listener, client, %peer, why, "a client's TLS handshake failed");
    }
}
