//! Loads the gate's configuration for a verb.

use std::path::Path;

use super::USUAL_FILE;
use super::failed::Failed;
use crate::config::{self, Problem};
use crate::gate::Config;
use crate::protocols;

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
    let cure = match path == Path::new(USUAL_FILE) && !path.exists() {
        true => "\nName the configuration with -c FILE, or write one with `fencegate init`.",
        false => "",
    };
    Failed::wrong(format!("{problems}{cure}"))
}

/// Whether a warning says that the marks may be in another folder than the user thinks.
pub(super) fn is_about_the_folder(warning: &Problem) -> bool {
    warning.message.starts_with("store.path: ")
}
