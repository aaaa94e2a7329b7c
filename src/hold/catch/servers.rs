//! One `ADDRESS` of `--catch` or `--direct`, with the IP addresses that it stands for.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use crate::base::addresses::{AddressSet, HostSet, canonical};

pub(super) struct ResolvedAddresses {
    pub(super) given: AddressSet,
    /// All addresses that its name has had. The job may still use an old one.
    pub(super) resolved: HashSet<IpAddr>,
}

impl ResolvedAddresses {
    /// Waits for the resolver.
    pub(super) fn look_up(given: &AddressSet) -> io::Result<ResolvedAddresses> {
        let ip = |address| canonical(address).ip();
        let resolved = match &given.hosts {
            // curl and browsers know both addresses of this name without a resolver.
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

    /// Adds the name's present addresses, if it has this port and the resolver answers.
    pub(super) fn refresh(&mut self, port: u16) {
        if self.given.has_port(port)
            && let Ok(present) = ResolvedAddresses::look_up(&self.given)
        {
            self.resolved.extend(present.resolved);
        }
    }

    /// Whether it has this canonical address, or has had it.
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
