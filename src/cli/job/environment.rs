//! Prepares this process for a job, which is the user's command that `fencegate hold` runs under a lock. It sets the
//! variables of the job's `env_file`, and enters the folder of the job's file (`-f FILE`). The lock clients and the
//! command then find their variables and relative paths as usual. The process must have only one thread at that time.

use std::path::{Path, PathBuf};

use crate::cli::error::CliError;
use crate::config::read_env_file;

/// Sets the variables of a file.
pub(super) fn load(path: &Path) -> Result<(), CliError> {
    for (name, value) in read_env_file(path)? {
        // SAFETY: the commands read their options before they start a thread.
        unsafe { std::env::set_var(name, value) };
    }
    Ok(())
}

/// Makes the file's real folder the working folder, and returns it. If the file is a pipe, the working folder
/// stays as it is.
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
