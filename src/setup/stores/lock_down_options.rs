//! The options of `fencegate lock-down`, as the code for each store gets them. That command closes stores to direct
//! writes, so that only the gates can write, or opens them again.

use std::io;
use std::path::Path;

use ipnet::IpNet;

use super::drafting::source_address_for_store;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::{ExistingConfig, ExistingListener};
use crate::setup::draft::{absolute_path, run_line};
use crate::setup::error::SetupInputError;

/// The options of `fencegate lock-down`.
pub(crate) struct LockDownOptions {
    /// The absolute path of the configuration.
    pub(super) file: String,
    pub(super) existing: ExistingConfig,
    pub(crate) direction: LockDownDirection,
    /// The addresses of all gates. An empty list means that the gate runs on this host.
    pub(crate) gates: Vec<IpNet>,
    /// The alias under which MinIO's client `mc` knows the store.
    pub(crate) alias: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockDownDirection {
    Close,
    Open,
}

impl LockDownOptions {
    pub(crate) fn new(file: &Path, existing: ExistingConfig) -> io::Result<LockDownOptions> {
        Ok(LockDownOptions {
            file: absolute_path(file)?,
            existing,
            direction: LockDownDirection::Close,
            gates: Vec::new(),
            alias: DEFAULT_MC_ALIAS.into(),
        })
    }

    /// The listeners with these names. Without names, all listeners that have a rule which compares tokens.
    pub(crate) fn listeners(&self, names: &[String]) -> Result<Vec<&ExistingListener>, SetupInputError> {
        let all = self.existing.listeners();
        if names.is_empty() {
            return Ok(all
                .iter()
                .filter(|one| one.fenced_rules().next().is_some())
                .collect());
        }
        let named = |name: &String| {
            all.iter().find(|one| one.name == *name).ok_or_else(|| {
                let known: Vec<_> = all.iter().map(|one| &*one.name).collect();
                SetupInputError::new(format!(
                    "the file has no listener {name:?}, only {}",
                    known.join(", ")
                ))
            })
        };
        names.iter().map(named).collect()
    }

    /// The addresses that may still write to the store. `seen` is this host's address, if the store has reported it.
    pub(super) async fn gate_addresses_for(
        &self,
        store: &Endpoint,
        seen: Option<IpNet>,
    ) -> io::Result<Vec<IpNet>> {
        if !self.gates.is_empty() {
            return Ok(self.gates.clone());
        }
        if self.existing.may_have_several_gates() && self.direction == LockDownDirection::Close {
            return Err(io::Error::other(
                "the marks are in etcd, so there may be several gates; name the address of each with --gate",
            ));
        }
        Ok(vec![match seen {
            Some(address) => address,
            None => source_address_for_store(store).await?.into(),
        }])
    }

    /// The indented command line that runs this listener's script.
    pub(super) fn run_line(&self, listener: &str) -> String {
        let line = run_line(&self.file, listener);
        match self.direction {
            LockDownDirection::Close => line,
            LockDownDirection::Open => line + " --undo",
        }
    }
}

/// Formats a network. A single address is written without a prefix length.
pub(super) fn format_network(network: &IpNet) -> String {
    match network.prefix_len() == network.max_prefix_len() {
        true => network.addr().to_string(),
        false => network.to_string(),
    }
}

pub(crate) const DEFAULT_MC_ALIAS: &str = "store";
