//! The configuration that `init` writes or extends, and the files with its secrets. Unless all goes well, none of them stays.

use std::fs::{self, Metadata, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crate::cli::failed::Failed;
use crate::cli::gate_user::{GateUser, ROOT, Unreadable, is_packaged};
use crate::config::as_written;
use crate::gate::Config;
use crate::setup::draft::Change;

/// The files that this run has made. They are removed when this is dropped.
#[derive(Default)]
pub(super) struct NewFiles(Vec<PathBuf>);

/// Who may read a new secret, beside root.
pub(super) enum SecretAccess {
    /// Only the user of this process.
    Own,
    /// Only the gate's user.
    Gate(GateUser),
    /// The owner of an existing file, and perhaps its group.
    Like { uid: u32, group: Option<u32> },
}

impl NewFiles {
    /// Writes a secret as one line. It is private until it has its owner.
    pub(super) fn add_secret(
        &mut self,
        path: &Path,
        secret: &str,
        access: &SecretAccess,
    ) -> Result<(), Failed> {
        let file = self.add(path, &format!("{secret}\n"), 0o600)?;
        let (uid, group) = match access {
            SecretAccess::Own => return Ok(()),
            SecretAccess::Gate(user) => (user.uid, None),
            SecretAccess::Like { uid, group } => (*uid, *group),
        };
        fchown(&file, Some(uid), group).map_err(|error| {
            Failed::now(format!(
                "{} can't get the owner that the gate needs: {error}; run this as root. Nothing was written",
                path.display()
            ))
        })?;
        let mode = if group.is_some() { 0o640 } else { 0o600 };
        file.set_permissions(Permissions::from_mode(mode))
            .map_err(unwritten(path))?;
        match access {
            SecretAccess::Gate(user) if user.can_read(path) == Some(false) => Err(Failed::now(format!(
                "the gate's user {user} can't reach {}; let it enter that folder, or name the gate's own file with -o. \
                 Nothing was written",
                path.display()
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn add(&mut self, path: &Path, text: &str, mode: u32) -> Result<fs::File, Failed> {
        refuse_existing(path)?;
        let mut options = OpenOptions::new();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)
            .map_err(unwritten(path))?;
        self.0.push(path.to_owned());
        let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
        written.map_err(unwritten(path))?;
        Ok(file)
    }

    /// Replaces the file in one step, if it still has the text `before`. It keeps its owner, its mode, and a link to it.
    pub(super) fn replace(&mut self, path: &Path, before: &str, after: &str) -> Result<(), Failed> {
        let path = &path.canonicalize().map_err(unwritten(path))?;
        let old = OpenOptions::new()
            .write(true)
            .open(path)
            .map_err(unwritten(path))?;
        // A second `init` waits here, and then finds another text.
        old.lock().map_err(unwritten(path))?;
        if read(path)? != before {
            return Err(Failed::now(format!(
                "{} has changed meanwhile; run init again. Nothing was written",
                path.display()
            )));
        }
        let beside = &path.with_added_extension(format!("{}.new", std::process::id()));
        let new = self.add(beside, after, 0o600)?;
        let like_old = old.metadata().and_then(|old| {
            fchown(&new, Some(old.uid()), Some(old.gid()))?;
            new.set_permissions(old.permissions())
        });
        like_old
            .and_then(|()| fs::rename(beside, path))
            .map_err(unwritten(path))
    }

    pub(super) fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        self.0.iter().for_each(|path| drop(fs::remove_file(path)));
    }
}

/// The rule for a new secret of the existing `config` in `path`. The gate must read it, but nobody who can't read the
/// earlier ones.
///
/// It goes to the gate's user, if the files show that user. Otherwise it is like the most private of the earlier secrets,
/// or like the configuration. It is never for all users.
pub(super) fn secret_access(path: &Path, config: &Config) -> SecretAccess {
    let earlier: Vec<&Path> = secret_files(config).collect();
    // The marks may belong to a user who has never run the gate.
    let is_trusted = |user: &GateUser| {
        is_packaged(path)
            || earlier.is_empty()
            || earlier.iter().any(|file| user.can_read(file) == Some(true))
    };
    if let Some(user) = GateUser::of_files(path, config).filter(is_trusted) {
        return SecretAccess::Gate(user);
    }
    let is_private = |(_, about): &(&Path, Metadata)| about.mode() & 0o004 == 0;
    let secrets = earlier
        .iter()
        .filter_map(|file| Some((*file, file.metadata().ok()?)));
    let readers = secrets
        .filter(is_private)
        .map(|(file, about)| (about.uid(), reading_group(file, &about)));
    let most_private = readers.min_by_key(|(uid, group)| (group.is_some(), *uid == ROOT));
    let like_configuration = || {
        let about = path.metadata().ok()?;
        // A user's own file may have its group by chance.
        let is_for_group = about.uid() == ROOT && about.mode() & 0o004 == 0;
        Some((about.uid(), reading_group(path, &about).filter(|_| is_for_group)))
    };
    let like = most_private.or_else(like_configuration);
    like.map_or(SecretAccess::Own, |(uid, group)| SecretAccess::Like {
        uid,
        group,
    })
}

/// Certificates are public, so they don't count.
fn secret_files(config: &Config) -> impl Iterator<Item = &Path> {
    let is_secret = |key: &str| {
        ["password_file", "token_file", "key_file"]
            .iter()
            .any(|end| key.ends_with(end))
    };
    let values = config.shown.iter().filter(move |(key, _)| is_secret(key));
    values.filter_map(|(_, value)| value.as_str().map(Path::new))
}

/// The file's group, if all its members can read the file.
fn reading_group(path: &Path, about: &Metadata) -> Option<u32> {
    let path = path.canonicalize().ok()?;
    // With an ACL, the bits of the group are only a limit for its entries.
    let has_acl = rustix::fs::getxattr(&path, "system.posix_acl_access", &mut [0_u8; 0][..]).is_ok();
    let lets_in =
        |folder: Metadata| folder.mode() & if folder.gid() == about.gid() { 0o010 } else { 0o001 } != 0;
    let is_reached = path
        .ancestors()
        .skip(1)
        .all(|folder| folder.metadata().is_ok_and(lets_in));
    (about.mode() & 0o040 != 0 && !has_acl && is_reached).then(|| about.gid())
}

/// Refuses a new `text` for `path` with which the running gate could not start again.
pub(super) fn refuse_unreadable(path: &Path, text: &str, config: &Config) -> Result<(), Failed> {
    match Unreadable::find(path, text, config, path).filter(|unreadable| unreadable.is_certain) {
        Some(unreadable) => Err(Failed::now(format!(
            "{unreadable}. A new secret gets the owner of the earlier ones, or of the configuration. Nothing was written"
        ))),
        None => Ok(()),
    }
}

pub(super) fn refuse_existing(path: &Path) -> Result<(), Failed> {
    match path.symlink_metadata() {
        Ok(_) => Err(Failed::wrong(format!(
            "{} exists, and init overwrites nothing; add to it with --add, or name another file with -o",
            path.display()
        ))),
        Err(_) => Ok(()),
    }
}

pub(super) fn read(path: &Path) -> Result<String, Failed> {
    fs::read_to_string(path).map_err(|error| {
        let cure = match error.kind() {
            io::ErrorKind::InvalidData => "save it as UTF-8",
            _ => "name the gate's file with -o, or leave out --add for a new one",
        };
        Failed::wrong(format!("{} can't be read: {error}; {cure}", path.display()))
    })
}

/// Makes the changes, and sees that nothing else has changed with them.
pub(super) fn changed(path: &Path, before: &str, changes: &[Change]) -> Result<String, Failed> {
    let unfit = || {
        Failed::now(format!(
            "{} can't be changed without changing its meaning; write locks, listeners and the job's rules as plain lists, \
             without an anchor or an alias. Nothing was written",
            path.display()
        ))
    };
    let mut values = as_written(before).ok_or_else(unfit)?;
    let mut text = before.to_owned();
    for change in changes {
        text = change.in_text(&text).ok_or_else(unfit)?;
        change.in_values(&mut values);
    }
    match as_written(&text) == Some(values) {
        true => Ok(text),
        false => Err(unfit()),
    }
}

fn unwritten(path: &Path) -> impl FnOnce(io::Error) -> Failed {
    move |error| Failed::now(format!("{} can't be written: {error}", path.display()))
}
