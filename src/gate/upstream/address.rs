//! Chooses the address at which the gate probes for an old database session. The gate needs *proof*, the server's
//! confirmation that the session is gone, to know that none of its writes can still take effect.
//!
//! A host name can have several addresses, and it can lead to another server after a failover. So the probe goes to
//! the address that the session's connection had, which is recorded with the session.
//!
//! That record can be old, or come from another gate. So its address alone never decides where the gate sends a
//! password: see [`SessionProber::may_use`]. An address also doesn't identify the server that answers there, so each
//! protocol checks that it is the same run of the server.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout, timeout_at};

use super::UpstreamConn;
use super::route::{ConnDestination, UpstreamRoute};
use crate::config::{UpstreamConfig, UpstreamTarget, UpstreamUrl};
use crate::decide::proof::ProbeFinding;

/// Probes one configured server for recorded sessions.
pub(crate) struct SessionProber<'a> {
    /// The server, with its host name.
    pub(crate) server: &'a UpstreamConfig,
    pub(crate) route: Option<&'a Arc<UpstreamRoute>>,
    pub(crate) deadline: Instant,
    /// The reason to report if the server doesn't answer in time.
    pub(crate) timeout_reason: &'static str,
}

/// The address that a session's connection had.
#[derive(Clone, Copy)]
pub(crate) struct RecordedAddress {
    pub(crate) address: IpAddr,
    /// The record has the same host name for the server as [`SessionProber::server`].
    pub(crate) has_same_host_name: bool,
}

/// One address to probe, and the sessions to probe for there.
pub(crate) struct ProbeTarget {
    /// Where to connect. The certificate is still checked against the name.
    pub(crate) server: UpstreamConfig,
    /// The host name no longer resolves to this address.
    pub(crate) is_former: bool,
    /// The indexes of the sessions in the list that [`SessionProber::probe`] was given.
    pub(crate) indexes: Vec<usize>,
}

impl UpstreamConn {
    /// A copy of `upstream` that is pinned to this connection's address. The host name may lead to other servers too.
    #[must_use]
    pub(crate) fn same_server(&self, upstream: &UpstreamConfig) -> UpstreamConfig {
        let server = upstream.at(self.server().unwrap_or(&upstream.url));
        // The socket forgets its peer when it is reset.
        let registered = self.registration.as_ref().and_then(|it| it.to.address);
        match registered.or_else(|| self.stream.peer_address()) {
            Some(address) => at_address(&server, address),
            None => server,
        }
    }

    /// The server that this connection leads to, if the backend can have several servers.
    pub(crate) fn server(&self) -> Option<&UpstreamUrl> {
        Some(&self.registration.as_ref()?.to.server)
    }

    /// The server that this connection leads to, and its address, if the backend can have several servers.
    pub(crate) fn destination(&self) -> Option<ConnDestination> {
        Some(self.registration.as_ref()?.to.clone())
    }

    /// The address to record with a session. `None` unless the server is configured by a host name.
    pub(crate) fn resolved_address(&self) -> Option<IpAddr> {
        Some(self.registration.as_ref()?.to.address?.ip())
    }
}

impl SessionProber<'_> {
    /// Returns a finding for each session. `recorded` has the sessions' addresses. `query` probes one target, and returns
    /// a finding for each of its sessions.
    ///
    /// If a session's address gives no information, the host name is tried next. This gate may reach the same server at
    /// another address than the gate that made the record.
    pub(crate) async fn probe<F: Future<Output = Vec<ProbeFinding>>>(
        &self,
        recorded: &[Option<RecordedAddress>],
        query: impl Fn(ProbeTarget) -> F,
    ) -> Vec<ProbeFinding> {
        let present = match recorded.iter().any(Option::is_some) {
            true => addresses_of(&self.server.url).await,
            false => Vec::new(),
        };
        let usable =
            |it: &Option<RecordedAddress>| Some(it.filter(|it| self.may_use(*it, &present))?.address);
        let recorded: Vec<_> = recorded.iter().map(usable).collect();
        let mut findings: Vec<Option<ProbeFinding>> = vec![None; recorded.len()];
        let targets = self.targets(&recorded, &present).into_iter();
        let probed =
            join_all(targets.map(|(target, deadline)| self.probe_target(target, deadline, &query))).await;
        for (index, finding) in probed.into_iter().flatten() {
            findings[index] = Some(finding);
        }
        let is_open = |index: &usize| match &findings[*index] {
            Some(finding) => finding.is_inconclusive() && present != recorded[*index].as_slice(),
            None => true,
        };
        let by_name = ProbeTarget {
            server: self.server.clone(),
            is_former: false,
            indexes: (0..recorded.len()).filter(is_open).collect(),
        };
        for (index, finding) in self.probe_target(by_name, self.deadline, &query).await {
            // If both probes fail to see the session, keep the more specific reason from the recorded address.
            if findings[index].is_none() || !finding.is_inconclusive() {
                findings[index] = Some(finding);
            }
        }
        let timeout_reason = || ProbeFinding::Unprovable(self.timeout_reason.into());
        findings
            .into_iter()
            .map(|it| it.unwrap_or_else(timeout_reason))
            .collect()
    }

    /// One target for each recorded address, with its deadline.
    fn targets(&self, recorded: &[Option<IpAddr>], present: &[IpAddr]) -> Vec<(ProbeTarget, Instant)> {
        let Some((_, port)) = host_name_and_port(&self.server.url) else {
            return Vec::new();
        };
        let mut addresses: Vec<IpAddr> = recorded.iter().flatten().copied().collect();
        addresses.sort_unstable();
        addresses.dedup();
        let now = Instant::now();
        let target = |address: IpAddr| {
            let is_former = !present.is_empty() && !present.contains(&address);
            let deadline = match is_former {
                true => self.deadline.min(now + FORMER_ADDRESS_TIMEOUT),
                false if present == [address] => self.deadline,
                // The rest of the time is kept for the probe by host name.
                false => now + self.deadline.saturating_duration_since(now) * 3 / 4,
            };
            let indexes = (0..recorded.len()).filter(|index| recorded[*index] == Some(address));
            let target = ProbeTarget {
                server: at_address(self.server, SocketAddr::new(address, port)),
                is_former,
                indexes: indexes.collect(),
            };
            (target, deadline)
        };
        addresses.into_iter().map(target).collect()
    }

    /// Whether the gate may log in at a recorded address. One of these must be true:
    ///
    /// - The address was recorded for this host name, and TLS will check the server's certificate for that name.
    /// - The name resolves to the address now.
    /// - The name has led this gate to the address a short while ago.
    fn may_use(&self, recorded: RecordedAddress, present: &[IpAddr]) -> bool {
        let address = recorded.address;
        let was_reached = |route: &Arc<UpstreamRoute>| route.has_reached(&self.server.url, address);
        recorded.has_same_host_name && self.server.tls.is_some()
            || present.contains(&address)
            || self.route.is_some_and(was_reached)
    }

    async fn probe_target<F: Future<Output = Vec<ProbeFinding>>>(
        &self,
        target: ProbeTarget,
        deadline: Instant,
        query: &impl Fn(ProbeTarget) -> F,
    ) -> Vec<(usize, ProbeFinding)> {
        let indexes = target.indexes.clone();
        if indexes.is_empty() {
            return Vec::new();
        }
        let mut found = timeout_at(deadline, query(target)).await.unwrap_or_default();
        found.resize(
            indexes.len(),
            ProbeFinding::Unprovable(self.timeout_reason.into()),
        );
        indexes.into_iter().zip(found).collect()
    }
}

/// A copy of `server` that is pinned to one address. Its certificate is still checked against its name.
pub(super) fn at_address(server: &UpstreamConfig, address: SocketAddr) -> UpstreamConfig {
    let host = match address {
        SocketAddr::V6(local) if local.scope_id() != 0 => format!("{}%{}", local.ip(), local.scope_id()),
        _ => address.ip().to_string(),
    };
    let mut server = server.clone();
    let port = address.port();
    server.url.target = UpstreamTarget::Tcp { host, port };
    server
}

/// The URL's host name and port. `None` if the host is an IP address, or for a Unix socket.
pub(super) fn host_name_and_port(url: &UpstreamUrl) -> Option<(&str, u16)> {
    match &url.target {
        UpstreamTarget::Tcp { host, port } if host.parse::<IpAddr>().is_err() => Some((host, *port)),
        UpstreamTarget::Tcp { .. } | UpstreamTarget::Unix { .. } => None,
    }
}

/// Resolves the URL's host name, in the resolver's order. Empty if the URL has no name, or if the lookup fails.
pub(super) async fn addresses_of(url: &UpstreamUrl) -> Vec<IpAddr> {
    let Some(name) = host_name_and_port(url) else {
        return Vec::new();
    };
    match timeout(LOOKUP_MAX, lookup_host(name)).await {
        Ok(Ok(addresses)) => addresses.map(|address| address.ip()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// The timeout for an address that the name no longer has. A replaced server may never answer, and must not delay
/// the probes at the new one.
const FORMER_ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
const LOOKUP_MAX: Duration = Duration::from_millis(500);
