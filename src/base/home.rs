//! Expands paths that begin at the home folder: a shell's `~/x` and `$HOME/x`, and systemd's `%h/x`. This file
//! only works on the text, and never reads the file system.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Replaces the start of `path` with the home folder `home`. Returns `None` if the path doesn't begin at a home
/// folder, and an error with a hint if that folder isn't known.
pub(crate) fn expand(path: &Path, home: Option<&OsStr>) -> Option<Result<PathBuf, String>> {
    let mut parts = path.components();
    let first = parts.next()?.as_os_str().to_str()?;
    if !["~", "$HOME", "%h"].contains(&first) {
        return first.starts_with('~').then(|| {
            Err(format!(
                "fencegate doesn't look up the home folder {first}; write the whole path, or ./{first} if that is its name"
            ))
        });
    }
    Some(match home.map(Path::new).filter(|home| home.is_absolute()) {
        Some(home) => Ok(home.components().chain(parts).collect()),
        None => Err(format!(
            "{first} stands for the home folder, but the variable HOME is not set to an absolute path; set it, or write the whole path"
        )),
    })
}
