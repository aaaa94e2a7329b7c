//! Writes the files of `fencegate init`: the new or extended configuration, and the files with its secrets. If any
//! step of `init` fails, all new files are removed again.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use super::owner::SecretAccess;
use crate::cli::error::CliError;
use crate::config::as_written;
use crate::setup::draft::{ConfigEdit, UNIT_FILE};

/// The files that this run has created. They are removed when this is dropped, unless [`NewFiles::keep`] was called.
#[derive(Default)]
pub(super) struct NewFiles(Vec<CreatedPath>);

enum CreatedPath {
    File(PathBuf),
    /// A folder that is removed only if it is empty.
    Folder(PathBuf),
    /// A folder that is removed with all its contents.
    Tree(PathBuf),
}

/// The owner and the mode of a new file, whatever the umask is.
#[derive(Clone, Copy)]
pub(super) struct FileOwnership {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) mode: u32,
}

impl FileOwnership {
    fn apply_to(self, file: &File) -> io::Result<()> {
        fchown(file, Some(self.uid), Some(self.gid))?;
        file.set_permissions(Permissions::from_mode(self.mode))
    }
}

impl NewFiles {
    /// Writes a secret as one line. The file is private until it has its final owner.
    pub(super) fn add_secret(
        &mut self,
        path: &Path,
        secret: &str,
        access: &SecretAccess,
    ) -> Result<(), CliError> {
        let file = self.add(path, &format!("{secret}\n"), 0o600)?;
        let (uid, group) = match access {
            SecretAccess::Own => return Ok(()),
            SecretAccess::Gate(user) => (user.uid, None),
            SecretAccess::Like { uid, group } => (*uid, *group),
        };
        fchown(&file, Some(uid), group).map_err(|error| {
            CliError::runtime(format!(
                "{} can't get the owner that the gate needs: {error}; run this as root. Nothing was written",
                path.display()
            ))
        })?;
        let mode = if group.is_some() { 0o640 } else { 0o600 };
        file.set_permissions(Permissions::from_mode(mode))
            .map_err(write_error(path))?;
        match access {
            SecretAccess::Gate(user) if user.can_read(path) == Some(false) => {
                Err(CliError::runtime(format!(
                    "the gate's user {user} can't reach {}; let it enter that folder, or name the gate's own file with -o. \
                 Nothing was written",
                    path.display()
                )))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn add(&mut self, path: &Path, text: &str, mode: u32) -> Result<File, CliError> {
        refuse_existing(path)?;
        let mut options = OpenOptions::new();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)
            .map_err(write_error(path))?;
        self.0.push(CreatedPath::File(path.to_owned()));
        let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
        written.map_err(write_error(path))?;
        Ok(file)
    }

    pub(super) fn add_owned(
        &mut self,
        path: &Path,
        text: &str,
        ownership: FileOwnership,
    ) -> Result<(), CliError> {
        let file = self.add(path, text, 0o600)?;
        ownership.apply_to(&file).map_err(write_error(path))
    }

    /// Creates a folder. An existing folder stays as it is.
    pub(super) fn add_folder(&mut self, path: &Path, ownership: FileOwnership) -> Result<(), CliError> {
        if path.is_dir() {
            return Ok(());
        }
        fs::create_dir(path).map_err(write_error(path))?;
        self.0.push(CreatedPath::Folder(path.to_owned()));
        let given = File::open(path).and_then(|folder| ownership.apply_to(&folder));
        given.map_err(write_error(path))
    }

    /// Records that this run has created the folder, so a failure removes it with all its contents.
    pub(super) fn record_created_tree(&mut self, path: &Path) {
        self.0.push(CreatedPath::Tree(path.to_owned()));
    }

    /// Replaces the file atomically, if it still has the text `before`. The file keeps its owner and its mode, and a
    /// symbolic link to it stays a link.
    pub(super) fn replace(&mut self, path: &Path, before: &str, after: &str) -> Result<(), CliError> {
        let path = &path.canonicalize().map_err(write_error(path))?;
        let old = OpenOptions::new()
            .write(true)
            .open(path)
            .map_err(write_error(path))?;
        // A concurrent `init` waits here, and then finds that the text has changed.
        old.lock().map_err(write_error(path))?;
        if read(path)? != before {
            return Err(CliError::runtime(format!(
                "{} has changed meanwhile; run init again. Nothing was written",
                path.display()
            )));
        }
        let beside = &path.with_added_extension(format!("{}.new", std::process::id()));
        let metadata = old.metadata().map_err(write_error(path))?;
        let like_old = FileOwnership {
            uid: metadata.uid(),
            gid: metadata.gid(),
            mode: metadata.mode(),
        };
        self.add_owned(beside, after, like_old)?;
        fs::rename(beside, path).map_err(write_error(path))
    }

    pub(super) fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        for made in self.0.iter().rev() {
            let _stays = match made {
                CreatedPath::File(path) => fs::remove_file(path),
                CreatedPath::Folder(path) => fs::remove_dir(path),
                CreatedPath::Tree(path) => fs::remove_dir_all(path),
            };
        }
    }
}

pub(super) fn refuse_existing(path: &Path) -> Result<(), CliError> {
    match path.symlink_metadata() {
        Ok(_) => Err(CliError::usage(format!(
            "{} exists, and init overwrites nothing; add to it with --add, or name another file with -o",
            path.display()
        ))),
        Err(_) => Ok(()),
    }
}

pub(super) fn read(path: &Path) -> Result<String, CliError> {
    fs::read_to_string(path).map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::InvalidData => "save it as UTF-8",
            io::ErrorKind::PermissionDenied => "run this as its owner, or as root",
            _ => &format!(
                "name the gate's file with -o, or leave out --add for a new one. For {UNIT_FILE}, add --service"
            ),
        };
        CliError::usage(format!("{} can't be read: {error}; {hint}", path.display()))
    })
}

/// Applies the edits to the text, and checks that no other value of the configuration has changed with them.
pub(super) fn apply_changes(path: &Path, before: &str, changes: &[ConfigEdit]) -> Result<String, CliError> {
    let invalid = || {
        CliError::runtime(format!(
            "{} can't be changed without changing its meaning; write locks, listeners and the job's rules as plain lists, \
             without an anchor or an alias. Nothing was written",
            path.display()
        ))
    };
    let mut values = as_written(before).ok_or_else(invalid)?;
    let mut text = before.to_owned();
    for change in changes {
        text = change.apply_to_text(&text).ok_or_else(invalid)?;
        change.apply_to_values(&mut values);
    }
    match as_written(&text) == Some(values) {
        true => Ok(text),
        false => Err(invalid()),
    }
}

fn write_error(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    move |error| CliError::runtime(format!("{} can't be written: {error}", path.display()))
}
