//! One `ADDRESS` of `--catch` or `--direct`, with the IP addresses that it stands for.

use std::collections::HashSet;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use crate::base::addresses::{Addresses, Hosts, canonical};

pub(super) struct Servers {
    pub(super) given: Addresses,
    /// All addresses that its name has had. The job may still use an old one.
    pub(super) resolved: HashSet<SocketAddr>,
}

impl Servers {
    /// Waits for the resolver.
    pub(super) fn look_up(given: &Addresses) -> io::Result<Servers> {
        let port = given.port;
        let resolved = match &given.hosts {
            // curl and browsers know both addresses of this name without a resolver.
            Hosts::Name(name) if name == "localhost" => [([0_u8; 4], port).into(), ([0_u8; 16], port).into()]
                .map(canonical)
                .into(),
            Hosts::Name(name) => (&**name, port).to_socket_addrs()?.map(canonical).collect(),
            Hosts::Ip(ip) => [(*ip, port).into()].into(),
            Hosts::Network(_) | Hosts::Any => HashSet::new(),
        };
        Ok(Servers {
            given: given.clone(),
            resolved,
        })
    }

    /// Adds the name's present addresses, if it has this port and the resolver answers.
    pub(super) fn refresh(&mut self, port: u16) {
        if self.given.port == port
            && let Ok(present) = Servers::look_up(&self.given)
        {
            self.resolved.extend(present.resolved);
        }
    }

    /// Whether it has this canonical address, or has had it.
    pub(super) fn contains(&self, address: SocketAddr) -> bool {
        self.given.contains(address) || self.resolved.contains(&address)
    }

    pub(super) fn collides_with(&self, other: &Servers) -> bool {
        self.given == other.given || !self.resolved.is_disjoint(&other.resolved)
    }
}
