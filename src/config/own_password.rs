//! The password of the gate's own user at the store, which is read again when its file changes.
//!
//! Open connections keep working after a change of password. So an outdated password would show only at the next
//! login, which may be in the middle of a failover.

use std::path::Path;
use std::sync::Arc;

use super::secret_text::ascii_secret_in;
use crate::base::Secret;
use crate::net::{FromFiles, WatchedFiles};

/// The current password. All clones watch the same file.
#[derive(Clone, Debug)]
pub(crate) enum OwnPassword {
    Watched(Arc<FromFiles<Secret>>),
    /// A password from a pipe, which can't be read a second time.
    Fixed(Secret),
}

impl OwnPassword {
    /// Watches the file that `key` names. `first` is the password that was already read from it.
    pub(super) fn watching(key: &'static str, path: &Path, first: Secret) -> OwnPassword {
        let watch = || {
            FromFiles::new([(key, Some(path.into()))], move |files| {
                Ok((ascii_secret_in(files, key)?, None))
            })
        };
        match path.is_file().then(watch) {
            Some(Ok(file)) => OwnPassword::Watched(Arc::new(file.only_when_steady())),
            Some(Err(_)) | None => OwnPassword::Fixed(first),
        }
    }

    pub(crate) fn current(&self) -> Secret {
        match self {
            OwnPassword::Watched(file) => Secret::clone(&file.get()),
            OwnPassword::Fixed(secret) => secret.clone(),
        }
    }

    /// The file, for the task that reads it again.
    pub(crate) fn watched(&self) -> Option<Arc<dyn WatchedFiles>> {
        match self {
            OwnPassword::Watched(file) => Some(Arc::clone(file) as _),
            OwnPassword::Fixed(_) => None,
        }
    }
}
