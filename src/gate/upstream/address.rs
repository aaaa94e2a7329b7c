//! Names that move. A name can have several addresses, and it can lead to another server after a failover. So a
//! question about a session goes to the address that the session's connection had.
//!
//! A record of a session can be old, or come from another gate. Its address alone never decides where a password goes:
//! see [`SessionProber::may_use`]. It also never shows who answers there, so each protocol compares the server's run too.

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

/// Looks for recorded sessions of one server of the configuration.
pub(crate) struct SessionProber<'a> {
    /// The server, by its name.
    pub(crate) server: &'a UpstreamConfig,
    pub(crate) route: Option<&'a Arc<UpstreamRoute>>,
    pub(crate) deadline: Instant,
    /// The finding if the server doesn't answer in time.
    pub(crate) silent: &'static str,
}

/// The address that a session's connection had.
#[derive(Clone, Copy)]
pub(crate) struct RecordedAddress {
    pub(crate) address: IpAddr,
    /// The record has the same name for the server as the [`SessionProber`].
    pub(crate) is_of_this_name: bool,
}

/// One look at some sessions.
pub(crate) struct ProbeTarget {
    /// Where to connect. The certificate is still checked against the name.
    pub(crate) server: UpstreamConfig,
    /// The name no longer has this address.
    pub(crate) is_former: bool,
    /// The places of the sessions in the list of [`SessionProber::probe`].
    pub(crate) indexes: Vec<usize>,
}

impl UpstreamConn {
    /// `upstream` with the address that this connection has. Its name may lead to other servers too.
    #[must_use]
    pub fn same_server(&self, upstream: &UpstreamConfig) -> UpstreamConfig {
        let server = upstream.at(self.server().unwrap_or(&upstream.url));
        // The socket forgets its peer when it is reset.
        let registered = self.registration.as_ref().and_then(|it| it.to.address);
        match registered.or_else(|| self.stream.peer_address()) {
            Some(address) => at_address(&server, address),
            None => server,
        }
    }

    /// The server that it leads to, if its backend can be several.
    pub(crate) fn server(&self) -> Option<&UpstreamUrl> {
        Some(&self.registration.as_ref()?.to.server)
    }

    /// The same with its address.
    pub(crate) fn destination(&self) -> Option<ConnDestination> {
        Some(self.registration.as_ref()?.to.clone())
    }

    /// The address for the record of a session. `None` unless the server has a name.
    pub(crate) fn resolved_address(&self) -> Option<IpAddr> {
        Some(self.registration.as_ref()?.to.address?.ip())
    }
}

impl SessionProber<'_> {
    /// Gives a finding for each session. `recorded` has their addresses. `query` gives a finding for each place of a visit.
    ///
    /// If an address says nothing about a session, the name is tried: this gate may reach the same server in
    /// another way than the gate that has made the record.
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
            // The reason from the session's own address says more.
            if findings[index].is_none() || !finding.is_inconclusive() {
                findings[index] = Some(finding);
            }
        }
        let silent = || ProbeFinding::Unprovable(self.silent.into());
        findings.into_iter().map(|it| it.unwrap_or_else(silent)).collect()
    }

    /// A visit for each address, and its deadline.
    fn targets(&self, recorded: &[Option<IpAddr>], present: &[IpAddr]) -> Vec<(ProbeTarget, Instant)> {
        let Some((_, port)) = name_in(&self.server.url) else {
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
                // The rest of the time is for the name.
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

    /// Whether the gate may log in at this address. Either it was recorded for this name and the server must show a
    /// certificate for that, or the name leads there, or it has led this gate there a short while ago.
    fn may_use(&self, recorded: RecordedAddress, present: &[IpAddr]) -> bool {
        let address = recorded.address;
        let was_reached = |route: &Arc<UpstreamRoute>| route.has_reached(&self.server.url, address);
        recorded.is_of_this_name && self.server.tls.is_some()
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
        found.resize(indexes.len(), ProbeFinding::Unprovable(self.silent.into()));
        indexes.into_iter().zip(found).collect()
    }
}

/// The server at one of its addresses. Its certificate is still checked against its name.
pub(super) fn at_address(server: &UpstreamConfig, address: SocketAddr) -> UpstreamConfig {
    let host = match address {
        SocketAddr::V6(local) if local.scope_id() != 0 => format!("{}%{}", local.ip(), local.scope_id()),
        _ => address.ip().to_string(),
    };
    let (mut server, port) = (server.clone(), address.port());
    server.url.target = UpstreamTarget::Tcp { host, port };
    server
}

/// The host and the port, unless the host is an address itself.
pub(super) fn name_in(url: &UpstreamUrl) -> Option<(&str, u16)> {
    match &url.target {
        UpstreamTarget::Tcp { host, port } if host.parse::<IpAddr>().is_err() => Some((host, *port)),
        UpstreamTarget::Tcp { .. } | UpstreamTarget::Unix { .. } => None,
    }
}

/// The addresses that the URL's name has now, in their order. Empty if it has no name, or the lookup fails.
pub(super) async fn addresses_of(url: &UpstreamUrl) -> Vec<IpAddr> {
    let Some(name) = name_in(url) else {
        return Vec::new();
    };
    match timeout(LOOKUP_MAX, lookup_host(name)).await {
        Ok(Ok(addresses)) => addresses.map(|address| address.ip()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// A server that was replaced may be silent for ever, and must not hold up the looks at the new one.
const FORMER_ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
const LOOKUP_MAX: Duration = Duration::from_millis(500);
