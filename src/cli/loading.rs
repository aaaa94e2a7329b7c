//! Loads the gate's configuration for a command, and adds hints to the error if that fails.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::DEFAULT_CONFIG_FILE;
use super::error::CliError;
use crate::config::{self, ConfigProblem};
use crate::gate::GateConfig;
use crate::protocols;
use crate::setup::draft::{UNIT_FILE, UNIT_VARIABLES};

/// Loads a configuration, with its warnings.
pub(super) fn load(path: &Path) -> Result<(GateConfig, Vec<ConfigProblem>), CliError> {
    protocols::load(path).map_err(|problems| load_error(path, &problems))
}

/// Loads a configuration for a command that opens neither the gate's stored tokens nor its log.
pub(super) fn load_for_client(path: &Path) -> Result<GateConfig, CliError> {
    match config::load_for_client(path, protocols::PROTOCOLS) {
        Ok((config, _warnings)) => Ok(config),
        Err(problems) => Err(load_error(path, &problems)),
    }
}

fn load_error(path: &Path, problems: &config::ConfigError) -> CliError {
    let hint = match path.ends_with(DEFAULT_CONFIG_FILE) && !path.exists() {
        true => format!(
            "\nName the configuration with -c FILE, or write one with `fencegate init`.\n{}",
            option_for_unit()
        ),
        false => hint_for_unit(path),
    };
    CliError::usage(format!("{problems}{hint}"))
}

/// A hint for users of the systemd unit. It is always shown, because only root can see whether the unit has a file.
pub(super) fn option_for_unit() -> String {
    format!("For the systemd service, run this as root with -c {UNIT_FILE}")
}

/// A further line for an error if `path` is the systemd unit's configuration. This process may lack the unit's
/// rights or its variables.
pub(super) fn hint_for_unit(path: &Path) -> String {
    // systemd sets this variable for the unit's own commands.
    if path != Path::new(UNIT_FILE) || std::env::var_os("STATE_DIRECTORY").is_some() {
        return String::new();
    }
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => "\nRun this as root.".into(),
        Ok(text) if text.contains("${") && Path::new(UNIT_VARIABLES).exists() => {
            format!("\nIf a variable is missing, first run: set -a; . {UNIT_VARIABLES}; set +a")
        }
        Ok(_) | Err(_) => String::new(),
    }
}

/// Whether a warning says that the gate's stored tokens may be in another folder than the user thinks.
pub(super) fn is_store_path_warning(warning: &ConfigProblem) -> bool {
    warning.message.starts_with("store.path: ")
}
