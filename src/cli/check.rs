//! `fencegate check`: checks a configuration and prints its problems and warnings. It reads the configuration
//! and the files that this names, and connects to nothing.

use std::path::PathBuf;

use super::Configured;
use super::failed::{Failed, print};
use super::text::counted;
use crate::server;

/// The arguments of `fencegate check`.
#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    new: Configured,
    /// Also say what would change for a gate that runs with this older configuration.
    #[arg(long, value_name = "FILE")]
    against: Option<PathBuf>,
}

/// Checks the configuration.
pub(super) fn run(arguments: &Arguments) -> Result<(), Failed> {
    let path = &arguments.new.config;
    let (config, warnings) = super::load(path)?;
    for mut warning in warnings {
        warning.message.insert_str(0, "warning: ");
        eprintln!("{warning}");
    }
    // Only a warning, because the file may be for another machine.
    if let Err(why) = server::check_folder(&config) {
        eprintln!(
            "{}: warning: a gate doesn't start on this machine: {why}",
            path.display()
        );
    }
    let rules = config.listeners.iter().map(|listener| listener.rules).sum();
    print(&format!(
        "{}: ok ({}, {})",
        path.display(),
        counted(config.listeners.len(), "listener"),
        counted(rules, "rule")
    ))?;
    if !config.behaviour().is_latest {
        print(
            "note: `version: 2` has the same keys, and better defaults for long requests and paused gates",
        )?;
    }
    if let Some(old) = &arguments.against {
        // The newer file may be the cure for marks that the older one doesn't find.
        let before = super::load(old).map(|(before, _)| before);
        let before = before.or_else(|_| super::load_for_client(old))?;
        print(&format!("against {}:", old.display()))?;
        for line in server::compare(&before, &config) {
            print(&format!("  {line}"))?;
        }
    }
    Ok(())
}
