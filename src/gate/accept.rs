//! The first steps on a new client connection, before its protocol begins: reading the PROXY protocol header of a
//! trusted proxy, and the TLS handshake. Both have a timeout. The connection counts as idle meanwhile, so a graceful
//! shutdown doesn't wait for it.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::{ClientOrigin, Gate, Protocol, read_proxy_header};
use crate::base::IdleFlag;
use crate::net::NetStream;
use crate::observe::{CutReason, paced};

impl<P: Protocol> Gate<P> {
    /// Makes the TLS handshake, if the listener has TLS. `None` if it fails or takes longer than `timeout`,
    /// or if the listener closes first.
    pub async fn accept(
        &self,
        socket: TcpStream,
        peer: SocketAddr,
        timeout: Duration,
        idle: &IdleFlag,
    ) -> Option<NetStream> {
        if self.listener.tls.is_none() {
            return Some(NetStream::tcp(socket));
        }
        // No request has begun: a stop may end the connection at any moment.
        idle.set_idle();
        if self.phase.is_closed() {
            return None;
        }
        let stream = self.handshake(socket, ClientOrigin::at(peer), timeout).await;
        idle.begin_request().then_some(stream)?
    }

    /// Reads the PROXY header of a connection, and then makes the TLS handshake if the listener has TLS. `timeout`
    /// covers both steps. Returns `None` if a step fails, or if the listener closes first.
    pub(crate) async fn accept_from_proxy(
        &self,
        socket: TcpStream,
        peer: SocketAddr,
        header_bytes_max: usize,
        timeout: Duration,
        idle: &IdleFlag,
    ) -> Option<(NetStream, ClientOrigin)> {
        // No request has begun: a stop may end the connection at any moment.
        idle.set_idle();
        if self.phase.is_closed() {
            return None;
        }
        let deadline = Instant::now() + timeout;
        let origin = self
            .read_origin(&socket, peer, header_bytes_max, deadline)
            .await?;
        let stream = match self.listener.tls {
            None => NetStream::tcp(socket),
            Some(_) => {
                let time_left = deadline.saturating_duration_since(Instant::now());
                self.handshake(socket, origin, time_left).await?
            }
        };
        idle.begin_request().then_some((stream, origin))
    }

    /// Reads the PROXY header. A proxy that only checks the port sends nothing, and gets no line in the log.
    async fn read_origin(
        &self,
        socket: &TcpStream,
        peer: SocketAddr,
        header_bytes_max: usize,
        deadline: Instant,
    ) -> Option<ClientOrigin> {
        let mut header = Vec::new();
        let read = timeout_at(deadline, read_proxy_header(socket, header_bytes_max, &mut header)).await;
        match read.unwrap_or(Err(Some("it did not arrive within limits.header_timeout"))) {
            Ok(addresses) => Some(ClientOrigin {
                peer,
                announced: addresses.map(|addresses| addresses.source),
            }),
            Err(None) => None,
            Err(Some(why)) => {
                let listener = &*self.listener.name;
                paced!(warn, listener, %peer, why, "{NO_HEADER}");
                None
            }
        }
    }

    /// Makes the TLS handshake of a listener that has TLS. `None` if it fails or takes longer than `timeout`.
    pub async fn handshake(
        &self,
        socket: TcpStream,
        origin: ClientOrigin,
        timeout: Duration,
    ) -> Option<NetStream> {
        let why = match tokio::time::timeout(timeout, self.listener.tls.as_ref()?.accept(socket)).await {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => {
                CutReason::LateHandshake.log(&self.listener.name, origin.client());
                "it did not end in time".to_owned()
            }
        };
        self.record_failed_handshake(origin.peer, origin.announced.map(|client| client.ip()), &why);
        None
    }

    /// Counts and logs a failed TLS handshake. `client` is the client's address, if it is known and differs from the
    /// peer's.
    pub fn record_failed_handshake(&self, peer: SocketAddr, client: Option<IpAddr>, why: &str) {
        self.handshake_failures.inc();
        let listener = &*self.listener.name;
        let client = client.map(tracing::field::display);
        tracing::debug!(listener, client, %peer, why, "a client's TLS handshake failed");
    }
}

const NO_HEADER: &str = "the gate has closed a connection of a trusted proxy without a valid PROXY header; \
    let the proxy send one, or remove accept_proxy";
