//! What the user of `fencegate lock-down` asks of each store.

use std::io;
use std::path::Path;

use ipnet::IpNet;

use super::drafting::source_for_store;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::{Existing, Listener};
use crate::setup::draft::{run_line, whole_path};

/// The options of `fencegate lock-down`.
pub(crate) struct Request {
    /// The whole path of the configuration.
    pub(super) file: String,
    pub(super) existing: Existing,
    pub direction: Direction,
    /// The addresses of all gates. If there are none, the gate runs on this host.
    pub gates: Vec<IpNet>,
    /// The name that `mc` has for the store.
    pub alias: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Close,
    Open,
}

impl Request {
    pub(crate) fn new(file: &Path, existing: Existing) -> io::Result<Request> {
        Ok(Request {
            file: whole_path(file)?,
            existing,
            direction: Direction::Close,
            gates: Vec::new(),
            alias: ALIAS.into(),
        })
    }

    /// The listeners with these names, or else all that fence anything.
    pub(crate) fn listeners(&self, names: &[String]) -> io::Result<Vec<&Listener>> {
        let all = self.existing.listeners();
        if names.is_empty() {
            return Ok(all.iter().filter(|one| one.fenced().next().is_some()).collect());
        }
        let named = |name: &String| {
            all.iter().find(|one| one.name == *name).ok_or_else(|| {
                let known: Vec<_> = all.iter().map(|one| &*one.name).collect();
                io::Error::other(format!(
                    "the file has no listener {name:?}, only {}",
                    known.join(", ")
                ))
            })
        };
        names.iter().map(named).collect()
    }

    /// The addresses that stay open. `seen` is this host's, if the store has said it.
    pub(super) async fn gates_at(&self, store: &Endpoint, seen: Option<IpNet>) -> io::Result<Vec<IpNet>> {
        if !self.gates.is_empty() {
            return Ok(self.gates.clone());
        }
        if self.existing.may_have_several_gates() && self.direction == Direction::Close {
            return Err(io::Error::other(
                "the marks are in etcd, so there may be several gates; name the address of each with --gate",
            ));
        }
        Ok(vec![match seen {
            Some(address) => address,
            None => source_for_store(store).await?.into(),
        }])
    }

    /// The indented line that runs this listener's script.
    pub(super) fn run_line(&self, listener: &str) -> String {
        let line = run_line(&self.file, listener);
        match self.direction {
            Direction::Close => line,
            Direction::Open => line + " --undo",
        }
    }
}

/// A single address has no length behind it.
pub(super) fn shown(network: &IpNet) -> String {
    match network.prefix_len() == network.max_prefix_len() {
        true => network.addr().to_string(),
        false => network.to_string(),
    }
}

pub(crate) const ALIAS: &str = "store";
