//! `fencegate check`: checks a configuration and prints its problems and warnings. It reads the configuration
//! and the files that this names, and connects to nothing.

use std::path::{Path, PathBuf};

use super::ConfigFileArg;
use super::error::{CliError, print, print_notice};
use super::gate_user::UnreadableConfig;
use super::text::counted;
use crate::base::encoding::text_of;
use crate::gate::GateConfig;
use crate::server;

/// The arguments of `fencegate check`.
#[derive(clap::Args)]
pub(super) struct CheckArgs {
    #[command(flatten)]
    new: ConfigFileArg,
    /// Also say what would change for a gate that runs with this older configuration.
    #[arg(long, value_name = "FILE")]
    against: Option<PathBuf>,
}

/// Checks the configuration.
pub(super) fn run(arguments: &CheckArgs) -> Result<(), CliError> {
    let path = &arguments.new.config;
    let (config, warnings) = super::load(path)?;
    for mut warning in warnings {
        warning.message.insert_str(0, "warning: ");
        print_notice!("{warning}");
    }
    // Only a warning, because the file may be for another machine.
    if let Err(why) = server::check_folder(&config) {
        print_notice!(
            "{}: warning: a gate doesn't start on this machine: {why}",
            path.display()
        );
    }
    let verdict = check_as_gate_user(path, &config, arguments.against.as_deref().unwrap_or(path))?;
    let rules = config.listeners.iter().map(|listener| listener.rules).sum();
    print(&format!(
        "{}: {verdict} ({}, {})",
        path.display(),
        counted(config.listeners.len(), "listener"),
        counted(rules, "rule")
    ))?;
    for one in config.listeners.iter().filter(|one| one.listener.only_observes()) {
        let name = &one.listener.name;
        print(&format!(
            "note: the listener {name} only observes, so it protects nothing; see `fencegate traffic`"
        ))?;
    }
    if let Some(old) = &arguments.against {
        // The older file may fail to load because the stored tokens are not at the path that it names. The newer file
        // may be the fix for that.
        let before = super::load(old).map(|(before, _)| before);
        let before = before.or_else(|_| super::load_for_client(old))?;
        print(&format!("against {}:", old.display()))?;
        for line in server::compare(&before, &config) {
            print(&format!("  {line}"))?;
        }
    }
    Ok(())
}

/// Returns the verdict to print. Root may be able to read files that the gate's user can't. So if this runs as root, it
/// loads the configuration again, as the user of the gate that runs with the file `in_use`.
fn check_as_gate_user(path: &Path, config: &GateConfig, in_use: &Path) -> Result<String, CliError> {
    // A pipe can't be read a second time.
    let text = path.is_file().then(|| text_of(&std::fs::read(path).ok()?));
    let unreadable = text
        .flatten()
        .and_then(|text| UnreadableConfig::find(path, &text, config, in_use));
    match unreadable {
        None => Ok("ok".into()),
        Some(unreadable) if unreadable.is_certain => Err(CliError::usage(unreadable.to_string())),
        Some(unreadable) => {
            print_notice!("{unreadable}");
            Ok(format!(
                "valid for root, but not for the user {}",
                unreadable.user
            ))
        }
    }
}
