//! Paths that begin at the home folder: `~/x` as a shell writes it, `$HOME/x`, and systemd's `%h/x`. It only
//! looks at the text.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// The path below the home folder `home`. `None` if the path doesn't begin at a home folder, and an error with
/// its cure if that folder isn't known.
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
