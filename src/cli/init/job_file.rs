//! Writes the *job's file* for `fencegate init --service`, into the working folder. A job is the user's command that
//! `fencegate hold -f FILE` runs under a lock. The file names the lock, the gates (`via`) and the command.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::file::{FileOwnership, NewFiles};
use crate::cli::error::CliError;
use crate::config::read_env_file;
use crate::setup::draft::ConfigDraft;

/// Writes the file, which has no secret. It gets the same owner as the folder, because that user may have called
/// `init` through `sudo`.
pub(super) fn write(draft: &mut ConfigDraft, files: &mut NewFiles) -> Result<(), CliError> {
    if !draft.has_job_file() {
        return Ok(());
    }
    let name = draft.job_file_name();
    let path = Path::new(&name);
    if path.symlink_metadata().is_ok() {
        return Err(CliError::usage(format!(
            "{name} exists, and init overwrites no job's file; move it away, or run init in another folder. Nothing was written"
        )));
    }
    let folder = Path::new(".").metadata();
    let folder =
        folder.map_err(|error| CliError::runtime(format!("the working folder can't be read: {error}")))?;
    let like_folder = FileOwnership {
        uid: folder.uid(),
        gid: folder.gid(),
        mode: 0o644,
    };
    let usual = [draft.job_stem() + ".env", "job.env".into()];
    draft.env_file = usual.into_iter().find(|name| is_loaded(Path::new(name)));
    files.add_owned(path, &draft.job_file(), like_folder)
}

/// Whether every variable of this file is set to the same value in the environment of `init`. If not, the file may
/// belong to another job.
fn is_loaded(env_file: &Path) -> bool {
    let is_set = |(name, value): &(String, String)| std::env::var(name).is_ok_and(|own| own == *value);
    env_file.is_file() && read_env_file(env_file).is_ok_and(|all| !all.is_empty() && all.iter().all(is_set))
}
