//! Resolves one `ADDRESS` of `fencegate hold --catch` or `--direct`, and matches against it the destinations to which
//! the job (the user's command) connects. An `ADDRESS` is a host name, an IP address, a network or `*`, with a port or
//! a range of ports.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use crate::base::addresses::{AddressSet, HostSet, canonical};

pub(super) struct ResolvedAddresses {
    pub(super) given: AddressSet,
    /// All IP addresses that the name has had so far. The job may have cached an old one.
    pub(super) resolved: HashSet<IpAddr>,
}

impl ResolvedAddresses {
    /// Resolves the host name, if there is one. This blocks on DNS.
    pub(super) fn look_up(given: &AddressSet) -> io::Result<ResolvedAddresses> {
        let ip = |address| canonical(address).ip();
        let resolved = match &given.hosts {
            // curl and browsers use both loopback addresses for this name, without asking a resolver.
            HostSet::Name(name) if name == "localhost" => {
                [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()].into()
            }
            HostSet::Name(name) => (&**name, *given.ports.start())
                .to_socket_addrs()?
                .map(ip)
                .collect(),
            HostSet::Ip(ip) => [*ip].into(),
            HostSet::Network(_) | HostSet::Any => HashSet::new(),
        };
        Ok(ResolvedAddresses {
            given: given.clone(),
            resolved,
        })
    }

    /// Resolves the name again and adds its current addresses. It does nothing for another port, or if the lookup
    /// fails.
    pub(super) fn refresh(&mut self, port: u16) {
        if self.given.has_port(port)
            && let Ok(present) = ResolvedAddresses::look_up(&self.given)
        {
            self.resolved.extend(present.resolved);
        }
    }

    /// Whether this canonical address matches now, or has matched earlier.
    pub(super) fn contains(&self, address: SocketAddr) -> bool {
        self.given.contains(address)
            || self.given.has_port(address.port()) && self.resolved.contains(&address.ip())
    }

    pub(super) fn collides_with(&self, other: &ResolvedAddresses) -> bool {
        let shares_host =
            self.given.hosts == other.given.hosts || !self.resolved.is_disjoint(&other.resolved);
        shares_host && self.given.shares_port(&other.given)
    }
}
