//! The lock-down that belongs to a configuration as it is now, and the way back. It only reads from the stores.
//!
//! A step that runs on the gate's host is a script, which can run again after each change. Any other is a text whose
//! indented lines go to the store's administrator.

use std::io;
use std::path::Path;

use ipnet::IpNet;

use super::draft::existing::{Existing, Listener};
use super::draft::{Draft, shell, whole_path};
use super::stores;
use crate::endpoint::Endpoint;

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

#[derive(PartialEq)]
pub(crate) struct Step {
    /// For people. If there is a script, the indented line runs it.
    pub text: String,
    pub script: Option<String>,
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

    /// Listeners that share a server may have the same step.
    pub(crate) async fn step(&self, listener: &Listener) -> io::Result<Step> {
        let url = listener.store()?;
        crate::clients::in_time(stores::of(&url).lock_down(listener, &url, self)).await
    }

    /// Adds to the draft what this listener lacks for the lock-down that `init` gives a new one.
    pub(crate) async fn migrate(listener: &Listener, draft: &mut Draft) -> io::Result<()> {
        let url = listener.store()?;
        crate::clients::in_time(stores::of(&url).migrate(listener, &url, draft)).await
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
            None => stores::source_for_store(store).await?.into(),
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

impl From<String> for Step {
    fn from(text: String) -> Step {
        Step { text, script: None }
    }
}

/// The same for the lock-down of this file.
pub(super) fn run_line(file: &str, listener: &str) -> String {
    format!(
        "    fencegate lock-down -c {} --run {}",
        shell(file),
        shell(listener)
    )
}

/// A whole script: a comment, the variables, the function `steps` with these lines, and the functions that they call.
pub(super) fn script(about: &str, variables: &[(&str, &str)], steps: &[String], functions: &str) -> String {
    let mut lines = vec!["#!/bin/sh".to_owned()];
    lines.extend(about.lines().map(|line| format!("# {line}")));
    lines.push(String::new());
    lines.extend(
        variables
            .iter()
            .map(|(name, value)| format!("{name}={}", word(value))),
    );
    lines.push("\nsteps() {".into());
    lines.extend(steps.iter().map(|step| format!("    {step}")));
    lines.push("}\n".into());
    let is_for_linter = |line: &&str| line.starts_with("# shellcheck shell");
    lines.extend(functions.lines().skip_while(is_for_linter).map(str::to_owned));
    lines.join("\n")
}

/// A line of a script.
pub(super) fn call<'w>(function: &str, arguments: impl IntoIterator<Item = &'w str>) -> String {
    arguments
        .into_iter()
        .fold(function.into(), |line, argument| line + " " + &word(argument))
}

fn word(text: &str) -> String {
    if text.is_empty() { "''".into() } else { shell(text) }
}

/// A single address has no length behind it.
pub(super) fn shown(network: &IpNet) -> String {
    match network.prefix_len() == network.max_prefix_len() {
        true => network.addr().to_string(),
        false => network.to_string(),
    }
}

pub(crate) const ALIAS: &str = "store";
