//! The lookup table of `fencegate hold --catch`, which redirects the connections of the job (the user's command) to
//! gates. For the destination of a `connect`, it finds the `--catch` option that covers it, and so the gate that gets
//! the connection. The most specific entry wins.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::old_addresses::UsedAddress;
use super::servers::ResolvedAddresses;
use super::{CatchError, CatchSpec};
use crate::base::addresses::{AddressSet, HostSet};
use crate::hold::via::CaughtAddress;
use crate::wire::destination::PrefaceDestination;

pub(super) struct CatchTable {
    /// Sorted from the most specific entry to the least specific.
    entries: Vec<CatchEntry>,
    /// A negative cache: when the host names were last resolved again because of each unknown address.
    missed: HashMap<SocketAddr, Instant>,
}

struct CatchEntry {
    servers: ResolvedAddresses,
    /// The index of its `--catch`.
    catch: usize,
    /// Whether this is the only host and port that is caught for its gate.
    is_only: bool,
}

impl CatchTable {
    pub(super) fn new(catches: &[CatchSpec]) -> Result<CatchTable, CatchError> {
        let mut entries: Vec<CatchEntry> = Vec::new();
        for (index, catch) in catches.iter().enumerate() {
            // Two host names may lead to the same gate, so gates are told apart only by their ports.
            let port = |catch: &CatchSpec| catch.gate.hosts[0].host_and_port().1;
            let for_gate = || {
                catches
                    .iter()
                    .filter(|other| port(other) == port(catch))
                    .flat_map(|other| &other.addresses)
            };
            for addresses in &catch.addresses {
                let servers = ResolvedAddresses::look_up(addresses)
                    .map_err(|error| CatchError::Unresolved(addresses.clone(), error))?;
                let entry = CatchEntry {
                    servers,
                    catch: index,
                    is_only: addresses.is_one_server() && for_gate().all(|other| other == addresses),
                };
                if let Some(other) = entries
                    .iter()
                    .find(|other| other.catch != index && other.servers.collides_with(&entry.servers))
                {
                    return Err(CatchError::SameAddress(
                        other.servers.given.clone(),
                        addresses.clone(),
                    ));
                }
                entries.push(entry);
            }
        }
        entries.sort_by_key(|entry| match entry.servers.given.hosts {
            HostSet::Ip(_) | HostSet::Name(_) => Reverse(Some(u8::MAX)),
            HostSet::Network(network) => Reverse(Some(network.prefix_len())),
            HostSet::Any => Reverse(None),
        });
        let missed = HashMap::new();
        Ok(CatchTable { entries, missed })
    }

    pub(super) fn has_port(&self, port: u16) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.servers.given.has_port(port))
    }

    /// Finds the entry for a canonical address. If no entry for a single host matches, the host names are resolved
    /// again first, because a node may have moved.
    pub(super) fn find(&mut self, address: SocketAddr) -> Option<CaughtAddress> {
        self.missed.retain(|_, at| at.elapsed() < MISS_CACHE_TIME);
        let is_known = self
            .entry(address)
            .is_some_and(|entry| entry.servers.given.is_one_host());
        if !is_known && !self.missed.contains_key(&address) {
            for entry in &mut self.entries {
                entry.servers.refresh(address.port());
            }
            self.missed.insert(address, Instant::now());
        }
        let entry = self.entry(address)?;
        let other_family = entry
            .servers
            .resolved
            .iter()
            .find(|other| other.is_ipv4() != address.is_ipv4());
        let is_only = entry.is_only;
        Some(CaughtAddress {
            catch: entry.catch,
            destination: PrefaceDestination { address, is_only },
            fallback: other_family
                .map(|ip| SocketAddr::new(*ip, address.port()))
                .filter(|_| entry.servers.resolved.len() == 2),
            liveness_port: self.lasting_port(entry, address),
        })
    }

    /// The port at which to check whether this host's server is alive. A port of a range may be open for one connection
    /// only, as in FTP. So if the same host also has a caught port that is not in a range, that port is used.
    fn lasting_port(&self, entry: &CatchEntry, address: SocketAddr) -> u16 {
        let is_single = |one: &CatchEntry| one.servers.given.ports.len() == 1;
        let others = self
            .entries
            .iter()
            .filter(|other| other.catch == entry.catch && is_single(other));
        let mut ports = others.filter_map(|other| {
            let port = *other.servers.given.ports.start();
            other
                .servers
                .contains((address.ip(), port).into())
                .then_some(port)
        });
        ports
            .next()
            .filter(|_| !is_single(entry))
            .unwrap_or(address.port())
    }

    /// The details for the check in `old_addresses.rs`. `None` unless this address is caught because of a host name.
    pub(super) fn address_to_recheck(&self, address: SocketAddr) -> Option<UsedAddress> {
        let entry = self.entry(address)?;
        let name = &entry.servers.given;
        let others = self
            .entries
            .iter()
            .filter(|other| other.catch == entry.catch)
            .map(|other| &other.servers.given)
            .filter(|other| other.has_port(address.port()) && *other != name);
        name.name().is_some().then(|| UsedAddress {
            address,
            name: name.clone(),
            others: others.cloned().collect(),
        })
    }

    /// Finds a caught entry that includes one of these hosts, or this whole network.
    pub(super) fn covering(&self, servers: &ResolvedAddresses) -> Option<&AddressSet> {
        let covers = |caught: &&ResolvedAddresses| match (&caught.given.hosts, &servers.given.hosts) {
            _ if !caught.given.shares_port(&servers.given) => false,
            (HostSet::Any, _) => true,
            (HostSet::Network(outer), HostSet::Network(inner)) => outer.contains(inner),
            _ => {
                let port = *caught.given.ports.start().max(servers.given.ports.start());
                servers
                    .resolved
                    .iter()
                    .any(|ip| caught.contains((*ip, port).into()))
            }
        };
        let caught = self.entries.iter().map(|entry| &entry.servers).find(covers)?;
        Some(&caught.given)
    }

    fn entry(&self, address: SocketAddr) -> Option<&CatchEntry> {
        self.entries.iter().find(|entry| entry.servers.contains(address))
    }
}

/// How long the negative cache holds. All connections of the job wait while a name is resolved, so that must be rare.
const MISS_CACHE_TIME: Duration = Duration::from_secs(1);
