//! Chooses the owner and the group of a secret file that `init` adds to an existing configuration. The gate must
//! be able to read that file, and it often runs as another user than `init`.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::cli::error::CliError;
use crate::cli::gate_user::{GateUser, ROOT, UnreadableConfig, is_packaged};
use crate::gate::GateConfig;

/// The users that may read a new secret, in addition to root.
pub(super) enum SecretAccess {
    /// Only the user of this process.
    Own,
    /// Only the gate's user.
    Gate(GateUser),
    /// The owner of an existing file, and perhaps its group.
    Like { uid: u32, group: Option<u32> },
}

/// Chooses the readers of a new secret for the existing `config` in `path`. The gate must be able to read the secret.
/// A user who can't read the earlier secrets must not be able to read this one.
///
/// The secret goes to the gate's user, if the files show which user that is. Otherwise it gets the owner of the most
/// private earlier secret, or that of the configuration. It is never readable for all users.
pub(super) fn secret_access(path: &Path, config: &GateConfig) -> SecretAccess {
    let earlier: Vec<&Path> = secret_files(config).collect();
    // The user is only inferred from the owner of the gate's data folder. That owner may never have run the gate.
    let is_trusted = |user: &GateUser| {
        is_packaged(path)
            || earlier.is_empty()
            || earlier.iter().any(|file| user.can_read(file) == Some(true))
    };
    if let Some(user) = GateUser::infer_from_files(path, config).filter(is_trusted) {
        return SecretAccess::Gate(user);
    }
    let is_private = |(_, metadata): &(&Path, Metadata)| metadata.mode() & ALL_READ == 0;
    let secrets = earlier
        .iter()
        .filter_map(|file| Some((*file, file.metadata().ok()?)));
    let readers = secrets
        .filter(is_private)
        .map(|(file, metadata)| (metadata.uid(), reading_group(file, &metadata)));
    let most_private = readers.min_by_key(|(uid, group)| (group.is_some(), *uid == ROOT));
    let like_configuration = || {
        let metadata = path.metadata().ok()?;
        // Only the group of a root-owned, non-public file counts. A user's own file may have its group by chance.
        let is_for_group = metadata.uid() == ROOT && metadata.mode() & ALL_READ == 0;
        Some((
            metadata.uid(),
            reading_group(path, &metadata).filter(|_| is_for_group),
        ))
    };
    let like = most_private.or_else(like_configuration);
    like.map_or(SecretAccess::Own, |(uid, group)| SecretAccess::Like {
        uid,
        group,
    })
}

/// The secret files that the configuration names. Certificates are public, so they don't count.
fn secret_files(config: &GateConfig) -> impl Iterator<Item = &Path> {
    let is_secret = |key: &str| {
        ["password_file", "token_file", "key_file", "referer_file"]
            .iter()
            .any(|end| key.ends_with(end))
    };
    let values = config.shown.iter().filter(move |(key, _)| is_secret(key));
    values.filter_map(|(_, value)| value.as_str().map(Path::new))
}

/// The file's group, if all its members can read the file.
fn reading_group(path: &Path, metadata: &Metadata) -> Option<u32> {
    let path = path.canonicalize().ok()?;
    // With an ACL, the mode's group bits are only the ACL's mask, and don't show what the group may do.
    let has_acl = rustix::fs::getxattr(&path, "system.posix_acl_access", &mut [0_u8; 0][..]).is_ok();
    let lets_in = |folder: Metadata| {
        let bit = if folder.gid() == metadata.gid() {
            GROUP_ENTERS
        } else {
            ALL_ENTER
        };
        folder.mode() & bit != 0
    };
    let is_reached = path
        .ancestors()
        .skip(1)
        .all(|folder| folder.metadata().is_ok_and(lets_in));
    (metadata.mode() & GROUP_READS != 0 && !has_acl && is_reached).then(|| metadata.gid())
}

/// Refuses a new `text` for `path` with which the running gate could not start again.
pub(super) fn refuse_unreadable(path: &Path, text: &str, config: &GateConfig) -> Result<(), CliError> {
    match UnreadableConfig::find(path, text, config, path).filter(|unreadable| unreadable.is_certain) {
        Some(unreadable) => Err(CliError::runtime(format!(
            "{unreadable}. A new secret gets the owner of the earlier ones, or of the configuration. Nothing was written"
        ))),
        None => Ok(()),
    }
}

const GROUP_READS: u32 = 0o040;
const GROUP_ENTERS: u32 = 0o010;
const ALL_READ: u32 = 0o004;
const ALL_ENTER: u32 = 0o001;
