//! Finds the address of the client behind a connection, also behind trusted proxies. Up to three addresses can differ:
//!
//! - The *host* has opened the connection. The listener's `allow` checks this address, also after a reload.
//! - The *source* is the address in a trusted proxy's PROXY header. Without such a header it is the host.
//! - The *client* has sent the current request. It is the source, unless that is a trusted proxy which names another
//!   address in `X-Forwarded-For`. Rules, refusals and the log use it, as [`HttpPeer::address`].

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use smallvec::SmallVec;
use tokio::net::TcpStream;

use crate::base::{ClientCert, IdleFlag};
use crate::net::NetStream;
use crate::protocols::http::HttpGate;
use crate::wire::forwarded_for::{self, UNKNOWN_CLIENT};
use crate::wire::http1::{HeaderStorage, RequestHead, parse_request_with};

/// The client of the current request, and the addresses of its connection.
#[derive(Clone, Debug)]
pub(crate) struct HttpPeer {
    /// The address. Behind a trusted proxy, it is the one that the proxy names. An IPv4 address is never written as IPv6.
    pub(crate) address: IpAddr,
    /// What the gate appends to `X-Forwarded-For`. Without a proxy, it is the address as text.
    pub(crate) forwarded_for: String,
    /// Whether TLS protects the connection.
    pub(crate) has_tls: bool,
    /// The version of HTTP that the client speaks, for `Via`.
    pub(crate) version: &'static str,
    /// The names in its verified certificate; `None` if the client showed no certificate.
    pub(crate) cert: Option<Arc<ClientCert>>,
    pub(crate) host: IpAddr,
    source: IpAddr,
    /// The host is in `trusted_proxies`. A reload that changes this key ends the connection.
    pub(crate) is_proxied: bool,
}

impl HttpPeer {
    /// Reads what comes before the first request: a PROXY header, and TLS's handshake. `None` if that fails.
    pub(crate) async fn accept(
        gate: &HttpGate,
        socket: TcpStream,
        address: SocketAddr,
        idle: &IdleFlag,
    ) -> Option<(NetStream, HttpPeer)> {
        let limits = &gate.settings.keys.limits;
        let timeout = limits.header_timeout;
        let proxies = &gate.listener.access.proxies;
        let host = address.ip().to_canonical();
        let is_proxied = proxies.is_trusted_ip(host);
        let (stream, source) = if is_proxied && proxies.send_header {
            // The future is boxed because it is large, and would otherwise enlarge every connection's task.
            let accepting = gate.accept_from_proxy(socket, address, limits.max_header_bytes, timeout, idle);
            let (stream, origin) = Box::pin(accepting).await?;
            // HAProxy sends no address for its health checks, and none for a client at a Unix socket either. Such a
            // client must not get the proxy's rights, so it counts as unknown.
            (
                stream,
                origin.announced.map_or(UNKNOWN_CLIENT, |_| origin.client()),
            )
        } else {
            (gate.accept(socket, address, timeout, idle).await?, host)
        };
        let peer = HttpPeer {
            address: source,
            forwarded_for: host.to_string(),
            has_tls: stream.tls_state().is_some(),
            version: "1.1",
            cert: stream.peer_names().map(Arc::new),
            host,
            source,
            is_proxied,
        };
        Some((stream, peer))
    }

    pub(crate) fn into_http2(mut self) -> HttpPeer {
        self.version = "2.0";
        self
    }

    /// Sets the client's address from the request with this head. On a connection from a proxy, call this before
    /// handling each request.
    ///
    /// The head is parsed here and again later. That way, requests without a proxy have no extra cost.
    #[inline(never)]
    pub(crate) fn find_client(&mut self, gate: &HttpGate, head: &[u8]) {
        self.address = self.source;
        let mut storage = HeaderStorage::new();
        // A malformed head is refused later.
        if let Ok(head) = parse_request_with(head, &mut storage, gate.settings.violation_policy()) {
            self.address = gate.listener.access.proxies.client(self.source, head.fields);
            self.write_hops(&head);
        }
    }

    /// Sets what the gate appends to `X-Forwarded-For`: the hops that the store would not see otherwise.
    fn write_hops(&mut self, head: &RequestHead<'_, '_>) {
        let mut hops = SmallVec::<IpAddr, 3>::new();
        if head.connection_names(forwarded_for::FIELD) {
            // `Connection` names this field, so the gate drops the request's own `X-Forwarded-For` lines.
            hops.extend([self.address, self.source]);
        } else if forwarded_for::nearest_first(head.fields).next() != Some(self.source) {
            hops.push(self.source);
        }
        hops.push(self.host);
        hops.dedup();
        self.forwarded_for.clear();
        for hop in hops {
            let comma = if self.forwarded_for.is_empty() { "" } else { ", " };
            let _never_fails = write!(self.forwarded_for, "{comma}{hop}");
        }
    }
}
