//! Gives this process the job's variables and its folder. The locks' clients and the command then find both in the
//! usual places. The process must have only one thread.

use std::path::{Path, PathBuf};

use crate::cli::error::CliError;
use crate::config::read_env_file;

/// Sets the variables of a file.
pub(super) fn load(path: &Path) -> Result<(), CliError> {
    for (name, value) in read_env_file(path)? {
        // SAFETY: the verbs read their options before they start a thread.
        unsafe { std::env::set_var(name, value) };
    }
    Ok(())
}

/// Enters the folder in which the file really is, and returns it. A pipe has none, and the process then stays.
pub(super) fn enter_folder_of(file: &Path) -> Result<PathBuf, CliError> {
    let real = file.canonicalize().ok().filter(|real| real.is_file());
    let Some(folder) = real.as_deref().and_then(Path::parent) else {
        return Ok(PathBuf::new());
    };
    std::env::set_current_dir(folder).map_err(|error| {
        CliError::usage(format!(
            "{}: its folder can't be entered: {error}",
            file.display()
        ))
    })?;
    // SAFETY: as in `load`.
    unsafe { std::env::set_var("PWD", folder) };
    Ok(folder.to_owned())
}
