//! `fencegate hold --direct`. The option `--catch` redirects the connections of the job (the user's command) for
//! certain addresses to a gate. `--direct` lists the other servers that the job may reach on the same port numbers.
//!
//! With this option, `hold` refuses a connection to such a port if neither option names its host. So the job can't
//! reach the store under an address that the user has forgotten. A caught address is never exempted.

use std::net::SocketAddr;

use super::servers::ResolvedAddresses;
use super::table::CatchTable;
use super::{CatchError, split_addresses};
use crate::base::addresses::AddressSet;
use crate::hold::say::say;

/// The addresses of all `--direct` together.
pub(in crate::hold) struct DirectAddresses(Vec<AddressSet>);

/// The addresses of [`DirectAddresses`], with their host names resolved.
pub(super) struct AllowedServers(Vec<ResolvedAddresses>);

/// The job has tried to connect to an address that neither `--catch` nor `--direct` names.
#[derive(Debug, thiserror::Error)]
#[error(
    "its connection to {address} was refused, because neither --catch nor --direct names that address. If it is \
    another server, name it in --direct. If it is the store, add it to --catch. If the store's addresses change all \
    the time, use --via, or --catch '*:{}=tcp://GATE:PORT/RESOURCE' with the store's network in the listener's \
    upstream.destinations",
    address.port()
)]
pub(super) struct UnlistedAddressError {
    pub(super) address: SocketAddr,
}

impl DirectAddresses {
    /// Parses the values of all `--direct` options. `None` if there is none.
    pub(in crate::hold) fn read(lists: &[String]) -> Result<Option<DirectAddresses>, CatchError> {
        let all = lists.iter().flat_map(|list| split_addresses(list));
        let (nones, others): (Vec<_>, Vec<_>) = all.partition(|item| *item == "none");
        let addresses: Option<Vec<_>> = others.into_iter().map(AddressSet::read).collect();
        let addresses = addresses.ok_or(CatchError::DirectForm)?;
        if !nones.is_empty() && !addresses.is_empty() {
            return Err(CatchError::NoneWithAddresses);
        }
        Ok((!lists.is_empty()).then_some(DirectAddresses(addresses)))
    }

    pub(super) fn resolve(&self, table: &CatchTable) -> Result<AllowedServers, CatchError> {
        let mut all = Vec::new();
        for given in &self.0 {
            let servers = ResolvedAddresses::look_up(given)
                .map_err(|error| CatchError::DirectUnresolved(given.clone(), error))?;
            if let Some(caught) = table.covering(&servers) {
                say!(
                    "warning: --direct {given} still goes to the gate, because of --catch {caught}; if it is another server, catch only the store's addresses"
                );
            }
            all.push(servers);
        }
        Ok(AllowedServers(all))
    }
}

impl AllowedServers {
    /// Checks that `--direct` names this canonical address. Before it fails, it resolves the host names again.
    pub(super) fn check(&mut self, address: SocketAddr) -> Result<(), UnlistedAddressError> {
        if self.0.iter().any(|servers| servers.contains(address)) {
            return Ok(());
        }
        for servers in &mut self.0 {
            servers.refresh(address.port());
            if servers.contains(address) {
                return Ok(());
            }
        }
        Err(UnlistedAddressError { address })
    }
}
