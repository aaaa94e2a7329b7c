//! Loads the gate's configuration for a verb.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::USUAL_FILE;
use super::failed::Failed;
use crate::config::{self, Problem};
use crate::gate::Config;
use crate::protocols;
use crate::setup::draft::{UNIT_FILE, UNIT_VARIABLES};

/// Loads a configuration, with its warnings.
pub(super) fn load(path: &Path) -> Result<(Config, Vec<Problem>), Failed> {
    protocols::load(path).map_err(|problems| unloaded(path, &problems))
}

/// Loads a configuration for a verb that opens neither its store nor its log.
pub(super) fn load_for_client(path: &Path) -> Result<Config, Failed> {
    match config::load_for_client(path, protocols::PROTOCOLS) {
        Ok((config, _warnings)) => Ok(config),
        Err(problems) => Err(unloaded(path, &problems)),
    }
}

fn unloaded(path: &Path, problems: &config::Problems) -> Failed {
    let cure = match path.ends_with(USUAL_FILE) && !path.exists() {
        true => format!(
            "\nName the configuration with -c FILE, or write one with `fencegate init`.\n{}",
            option_for_unit()
        ),
        false => cure_for_unit(path),
    };
    Failed::wrong(format!("{problems}{cure}"))
}

/// Only root can see whether the unit has a configuration, so this doesn't depend on it.
pub(super) fn option_for_unit() -> String {
    format!("For the systemd service, run this as root with -c {UNIT_FILE}")
}

/// A further line, if `path` is the unit's configuration, and may need something that the unit has and this process lacks.
pub(super) fn cure_for_unit(path: &Path) -> String {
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

/// Whether a warning says that the marks may be in another folder than the user thinks.
pub(super) fn is_about_the_folder(warning: &Problem) -> bool {
    warning.message.starts_with("store.path: ")
}
