//! Checks the destination of a raw TCP session. `fencegate hold --catch` sends a program's connections through the
//! gate, and names in each session's first line the cluster node that the program wants to reach. The gate allows only
//! the nodes in `upstream.destinations`, or the one in `upstream.url`.
//!
//! This runs before the token is compared, so a session with a refused address can't raise a resource's highest token.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::TcpGate;
use crate::base::Reason;
use crate::base::addresses::{AddressSet, canonical};
use crate::config::{UpstreamConfig, UpstreamTarget, UpstreamUrl};
use crate::gate::admission::Refusal;
use crate::gate::upstream::{UpstreamProbeError, probe};
use crate::wire::destination::PrefaceDestination;

impl TcpGate {
    /// The node that a session has asked for. `None` if it goes to `upstream.url`.
    pub(super) async fn node(
        &self,
        asked: Option<PrefaceDestination>,
    ) -> Result<Option<SocketAddr>, Refusal> {
        let is_cluster = !self.destinations().is_empty();
        let Some(PrefaceDestination { address, is_only }) = asked else {
            let detail =
                "the session names no node, but the listener has upstream.destinations; use hold --catch";
            return if is_cluster {
                Err(Refusal::new(Reason::BadRequest, detail))
            } else {
                Ok(None)
            };
        };
        let objection = match is_cluster {
            _ if !is_cluster && self.is_backend(address).await => return Ok(Some(address)),
            false if is_only => return Ok(None),
            false => {
                "is not the listener's upstream.url; for several nodes, the listener needs upstream.destinations"
            }
            true if self.is_own(address) => "is an address of the gate itself",
            true if self.is_listed_destination(address).await => return Ok(Some(address)),
            true if is_local(address.ip()) => {
                "is not in upstream.destinations, where a loopback or link-local address must stand as IP:PORT"
            }
            true => "is not in upstream.destinations, and no name there resolves to it",
        };
        Err(Refusal::new(Reason::NotAllowed, format!("{address} {objection}")))
    }

    /// Tests the one backend, or each node that is listed as `HOST:PORT`.
    pub(super) async fn probe_backend(&self) -> Result<(), UpstreamProbeError> {
        let upstream: &UpstreamConfig = &self.listener.upstream;
        if self.destinations().is_empty() {
            return probe(upstream).await;
        }
        let nodes = self.destinations().iter().filter(|nodes| nodes.is_one_server());
        for url in nodes.filter_map(|node| UpstreamUrl::of_address(&node.to_string())) {
            probe(&upstream.at(&url))
                .await
                .map_err(|probe_error| UpstreamProbeError {
                    problem: format!("{url}: {}", probe_error.problem).into(),
                    advice: "; start this node, or correct upstream.destinations",
                })?;
        }
        Ok(())
    }

    fn destinations(&self) -> &[AddressSet] {
        &self.settings.keys.upstream.destinations
    }

    async fn is_backend(&self, address: SocketAddr) -> bool {
        match &self.listener.upstream.url.target {
            UpstreamTarget::Tcp { host, port } => {
                *port == address.port() && self.resolves_to(host, address).await
            }
            UpstreamTarget::Unix { .. } => false,
        }
    }

    async fn is_listed_destination(&self, address: SocketAddr) -> bool {
        // A name or a listed network must not lead to the gate's own machine, so a local address has to be listed exactly.
        let is_exact =
            |nodes: &AddressSet| nodes.is_one_host() && nodes.name().is_none_or(|name| name == "localhost");
        let mut lookups = FuturesUnordered::new();
        for nodes in self.destinations() {
            if !nodes.has_port(address.port()) || is_local(address.ip()) && !is_exact(nodes) {
                continue;
            }
            match nodes.name() {
                Some(name) => lookups.push(self.resolves_to(name, address)),
                None if nodes.contains(address) => return true,
                None => {}
            }
        }
        while let Some(is_found) = lookups.next().await {
            if is_found {
                return true;
            }
        }
        false
    }

    async fn resolves_to(&self, name: &str, address: SocketAddr) -> bool {
        let lookup = lookup_host((name, address.port()));
        match timeout(self.listener.upstream.connect_timeout, lookup).await {
            Ok(Ok(mut found)) => found.any(|found| canonical(found) == address),
            Ok(Err(_)) | Err(_) => false,
        }
    }

    /// Whether a listener of this gate, or its admin API, would take a connection to this address.
    fn is_own(&self, address: SocketAddr) -> bool {
        let mut binds = self
            .listener
            .all_binds()
            .iter()
            .filter(|bind| bind.port() == address.port());
        binds.any(|bind| match bind.ip().is_unspecified() {
            true => may_be_this_machine(address),
            false => canonical(*bind) == address,
        })
    }
}

/// Whether the address is for loopback or link-local.
pub(super) fn is_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
    }
}

/// Whether the address may belong to this machine. The test binds a UDP socket to it and connects that socket, which
/// works only for this machine's own addresses. Nothing is sent.
fn may_be_this_machine(address: SocketAddr) -> bool {
    let routed = UdpSocket::bind((address.ip(), 0)).and_then(|socket| socket.connect(address));
    let code = routed.err().and_then(|error| error.raw_os_error());
    !matches!(code, Some(libc::EADDRNOTAVAIL | libc::ENETUNREACH))
}
