//! Names that move. A name can have several addresses, and it can lead to another server after a failover. So a
//! question about a session goes to the address that the session's connection had.
//!
//! A record of a session can be old, or come from another gate. Its address alone never decides where a password goes:
//! see [`Lookout::may_use`]. It also never shows who answers there, so each protocol compares the server's run too.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout, timeout_at};

use super::Conn;
use super::route::{Route, Whereabouts};
use crate::config::{Target, Upstream, Url};
use crate::decide::proof::Finding;

/// Looks for recorded sessions of one server of the configuration.
pub(crate) struct Lookout<'a> {
    /// The server, by its name.
    pub(crate) server: &'a Upstream,
    pub(crate) route: Option<&'a Arc<Route>>,
    pub(crate) deadline: Instant,
    /// The finding if the server doesn't answer in time.
    pub(crate) silent: &'static str,
}

/// The address that a session's connection had.
#[derive(Clone, Copy)]
pub(crate) struct RecordedAddress {
    pub(crate) address: IpAddr,
    /// The record has the same name for the server as the [`Lookout`].
    pub(crate) is_of_this_name: bool,
}

/// One look at some sessions.
pub(crate) struct Visit {
    /// Where to connect. The certificate is still checked against the name.
    pub(crate) server: Upstream,
    /// The name no longer has this address.
    pub(crate) is_former: bool,
    /// The places of the sessions in the list of [`Lookout::look`].
    pub(crate) places: Vec<usize>,
}

impl Conn {
    /// `upstream` with the address that this connection has. Its name may lead to other servers too.
    #[must_use]
    pub fn same_server(&self, upstream: &Upstream) -> Upstream {
        let server = upstream.at(self.server().unwrap_or(&upstream.url));
        // The socket forgets its peer when it is reset.
        let noted = self.registration.as_ref().and_then(|it| it.to.address);
        match noted.or_else(|| self.stream.peer_address()) {
            Some(address) => at_address(&server, address),
            None => server,
        }
    }

    /// The server that it leads to, if its backend can be several.
    pub(crate) fn server(&self) -> Option<&Url> {
        Some(&self.registration.as_ref()?.to.server)
    }

    /// The same with its address.
    pub(crate) fn whereabouts(&self) -> Option<Whereabouts> {
        Some(self.registration.as_ref()?.to.clone())
    }

    /// The address for the record of a session. `None` unless the server has a name.
    pub(crate) fn resolved_address(&self) -> Option<IpAddr> {
        Some(self.registration.as_ref()?.to.address?.ip())
    }
}

impl Lookout<'_> {
    /// Gives a finding for each session. `recorded` has their addresses. `ask` gives a finding for each place of a visit.
    ///
    /// If an address says nothing about a session, the name is tried: this gate may reach the same server in
    /// another way than the gate that has made the record.
    pub(crate) async fn look<F: Future<Output = Vec<Finding>>>(
        &self,
        recorded: &[Option<RecordedAddress>],
        ask: impl Fn(Visit) -> F,
    ) -> Vec<Finding> {
        let present = match recorded.iter().any(Option::is_some) {
            true => addresses_of(&self.server.url).await,
            false => Vec::new(),
        };
        let usable =
            |it: &Option<RecordedAddress>| Some(it.filter(|it| self.may_use(*it, &present))?.address);
        let recorded: Vec<_> = recorded.iter().map(usable).collect();
        let mut findings: Vec<Option<Finding>> = vec![None; recorded.len()];
        let visits = self.visits(&recorded, &present).into_iter();
        let visited = join_all(visits.map(|(visit, deadline)| self.visit(visit, deadline, &ask))).await;
        for (place, finding) in visited.into_iter().flatten() {
            findings[place] = Some(finding);
        }
        let is_open = |place: &usize| match &findings[*place] {
            Some(finding) => finding.is_unseen() && present != recorded[*place].as_slice(),
            None => true,
        };
        let by_name = Visit {
            server: self.server.clone(),
            is_former: false,
            places: (0..recorded.len()).filter(is_open).collect(),
        };
        for (place, finding) in self.visit(by_name, self.deadline, &ask).await {
            // The reason from the session's own address says more.
            if findings[place].is_none() || !finding.is_unseen() {
                findings[place] = Some(finding);
            }
        }
        let silent = || Finding::Unprovable(self.silent.into());
        findings.into_iter().map(|it| it.unwrap_or_else(silent)).collect()
    }

    /// A visit for each address, and its deadline.
    fn visits(&self, recorded: &[Option<IpAddr>], present: &[IpAddr]) -> Vec<(Visit, Instant)> {
        let Some((_, port)) = name_in(&self.server.url) else {
            return Vec::new();
        };
        let mut addresses: Vec<IpAddr> = recorded.iter().flatten().copied().collect();
        addresses.sort_unstable();
        addresses.dedup();
        let now = Instant::now();
        let visit = |address: IpAddr| {
            let is_former = !present.is_empty() && !present.contains(&address);
            let deadline = match is_former {
                true => self.deadline.min(now + FORMER_MAX),
                false if present == [address] => self.deadline,
                // The rest of the time is for the name.
                false => now + self.deadline.saturating_duration_since(now) * 3 / 4,
            };
            let places = (0..recorded.len()).filter(|place| recorded[*place] == Some(address));
            let visit = Visit {
                server: at_address(self.server, SocketAddr::new(address, port)),
                is_former,
                places: places.collect(),
            };
            (visit, deadline)
        };
        addresses.into_iter().map(visit).collect()
    }

    /// Whether the gate may log in at this address. Either it was recorded for this name and the server must show a
    /// certificate for that, or the name leads there, or it has led this gate there a short while ago.
    fn may_use(&self, recorded: RecordedAddress, present: &[IpAddr]) -> bool {
        let address = recorded.address;
        let was_reached = |route: &Arc<Route>| route.has_reached(&self.server.url, address);
        recorded.is_of_this_name && self.server.tls.is_some()
            || present.contains(&address)
            || self.route.is_some_and(was_reached)
    }

    async fn visit<F: Future<Output = Vec<Finding>>>(
        &self,
        visit: Visit,
        deadline: Instant,
        ask: &impl Fn(Visit) -> F,
    ) -> Vec<(usize, Finding)> {
        let places = visit.places.clone();
        if places.is_empty() {
            return Vec::new();
        }
        let mut found = timeout_at(deadline, ask(visit)).await.unwrap_or_default();
        found.resize(places.len(), Finding::Unprovable(self.silent.into()));
        places.into_iter().zip(found).collect()
    }
}

/// The server at one of its addresses. Its certificate is still checked against its name.
pub(super) fn at_address(server: &Upstream, address: SocketAddr) -> Upstream {
    let host = match address {
        SocketAddr::V6(local) if local.scope_id() != 0 => format!("{}%{}", local.ip(), local.scope_id()),
        _ => address.ip().to_string(),
    };
    let (mut server, port) = (server.clone(), address.port());
    server.url.target = Target::Tcp { host, port };
    server
}

/// The host and the port, unless the host is an address itself.
pub(super) fn name_in(url: &Url) -> Option<(&str, u16)> {
    match &url.target {
        Target::Tcp { host, port } if host.parse::<IpAddr>().is_err() => Some((host, *port)),
        Target::Tcp { .. } | Target::Unix { .. } => None,
    }
}

/// The addresses that the URL's name has now, in their order. Empty if it has no name, or the lookup fails.
pub(super) async fn addresses_of(url: &Url) -> Vec<IpAddr> {
    let Some(name) = name_in(url) else {
        return Vec::new();
    };
    match timeout(LOOKUP_MAX, lookup_host(name)).await {
        Ok(Ok(addresses)) => addresses.map(|address| address.ip()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// A server that was replaced may be silent for ever, and must not hold up the looks at the new one.
const FORMER_MAX: Duration = Duration::from_secs(1);
const LOOKUP_MAX: Duration = Duration::from_millis(500);
