//! Finds the `--catch` for an address.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use super::{Catch, CatchError};
use crate::base::addresses::{Addresses, Hosts, canonical};
use crate::hold::via::Caught;
use crate::wire::destination::Destination;

pub(super) struct Table {
    /// The narrowest first.
    entries: Vec<Entry>,
    /// When the names were last resolved in vain for an address.
    missed: HashMap<SocketAddr, Instant>,
}

struct Entry {
    addresses: Addresses,
    /// All addresses that its name has had. The job may still use an old one.
    resolved: HashSet<SocketAddr>,
    /// The index of its `--catch`.
    catch: usize,
    /// No other host is caught for its gate.
    is_only: bool,
}

impl Table {
    pub(super) fn new(catches: &[Catch]) -> Result<Table, CatchError> {
        let mut entries: Vec<Entry> = Vec::new();
        for (index, catch) in catches.iter().enumerate() {
            // Two names may lead to one gate, so only the ports tell gates apart.
            let port = |catch: &Catch| catch.gate.places[0].host_and_port().1;
            let for_gate = || {
                catches
                    .iter()
                    .filter(|other| port(other) == port(catch))
                    .flat_map(|other| &other.addresses)
            };
            for addresses in &catch.addresses {
                let mut entry = Entry {
                    addresses: addresses.clone(),
                    resolved: HashSet::new(),
                    catch: index,
                    is_only: addresses.is_one_host() && for_gate().all(|other| other == addresses),
                };
                entry
                    .resolve()
                    .map_err(|error| CatchError::Unresolved(addresses.clone(), error))?;
                if let Some(other) = entries
                    .iter()
                    .find(|other| other.catch != index && other.collides_with(&entry))
                {
                    return Err(CatchError::SameAddress(
                        other.addresses.clone(),
                        addresses.clone(),
                    ));
                }
                entries.push(entry);
            }
        }
        entries.sort_by_key(|entry| match entry.addresses.hosts {
            Hosts::Ip(_) | Hosts::Name(_) => Reverse(Some(u8::MAX)),
            Hosts::Network(network) => Reverse(Some(network.prefix_len())),
            Hosts::Any => Reverse(None),
        });
        let missed = HashMap::new();
        Ok(Table { entries, missed })
    }

    pub(super) fn has_port(&self, port: u16) -> bool {
        self.entries.iter().any(|entry| entry.addresses.port == port)
    }

    /// If no host has this canonical address, the names are resolved again first: a node may have moved.
    pub(super) fn find(&mut self, address: SocketAddr) -> Option<Caught> {
        self.missed.retain(|_, at| at.elapsed() < MISS_LASTS);
        let is_known = self
            .entry(address)
            .is_some_and(|entry| entry.addresses.is_one_host());
        if !is_known && !self.missed.contains_key(&address) {
            for entry in self
                .entries
                .iter_mut()
                .filter(|entry| entry.addresses.port == address.port())
            {
                let _keeps_its_addresses = entry.resolve();
            }
            self.missed.insert(address, Instant::now());
        }
        let entry = self.entry(address)?;
        let other_family = entry
            .resolved
            .iter()
            .find(|other| other.is_ipv4() != address.is_ipv4());
        let is_only = entry.is_only;
        Some(Caught {
            catch: entry.catch,
            destination: Destination { address, is_only },
            fallback: other_family.copied().filter(|_| entry.resolved.len() == 2),
        })
    }

    fn entry(&self, address: SocketAddr) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.contains(address))
    }
}

impl Entry {
    fn resolve(&mut self) -> io::Result<()> {
        let port = self.addresses.port;
        match &self.addresses.hosts {
            // curl and browsers know both addresses of this name without a resolver.
            Hosts::Name(name) if name == "localhost" => {
                self.resolved = [([0_u8; 4], port).into(), ([0_u8; 16], port).into()]
                    .map(canonical)
                    .into();
            }
            Hosts::Name(name) => self
                .resolved
                .extend((&**name, port).to_socket_addrs()?.map(canonical)),
            Hosts::Ip(ip) => self.resolved = [(*ip, port).into()].into(),
            Hosts::Network(_) | Hosts::Any => {}
        }
        Ok(())
    }

    fn contains(&self, address: SocketAddr) -> bool {
        self.addresses.contains(address) || self.resolved.contains(&address)
    }

    fn collides_with(&self, other: &Entry) -> bool {
        self.addresses == other.addresses || !self.resolved.is_disjoint(&other.resolved)
    }
}

/// All connections of the job wait while a name is resolved, so that is not done for each of them.
const MISS_LASTS: Duration = Duration::from_secs(1);
