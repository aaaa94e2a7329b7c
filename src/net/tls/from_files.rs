//! A value that is built from files, and rebuilt when they change: a rustls configuration, or a backend's
//! credentials. That lets a running gate use a renewed certificate. The value is replaced as a whole, and only if
//! the new files are valid.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::files::FileContents;
use super::{RefreshOutcome, TlsFileError, WatchedFiles};

/// The value in use, and all that is needed to build it again.
pub(crate) struct FromFiles<C> {
    /// The files, each with its key in the configuration of fencegate.
    files: Vec<(&'static str, PathBuf)>,
    make: Box<BuildFn<C>>,
    /// The value, and when its certificate expires.
    current: RwLock<(Arc<C>, Option<i64>)>,
    seen: Mutex<SeenFingerprints>,
    only_when_steady: bool,
}

/// A built value, and when its certificate expires.
pub(crate) type BuildResult<C> = Result<(C, Option<i64>), TlsFileError>;

type BuildFn<C> = dyn Fn(&FileContents) -> BuildResult<C> + Send + Sync;

/// The hashes of the file contents that earlier polls have seen.
struct SeenFingerprints {
    /// The contents that were last accepted or refused.
    judged: u64,
    /// New contents that must repeat at the next poll before they are judged: invalid ones, or any with
    /// `only_when_steady`. Perhaps only some of the files had been replaced at the last poll.
    unconfirmed: Option<u64>,
}

impl<C> FromFiles<C> {
    pub(crate) fn new(
        files: impl IntoIterator<Item = (&'static str, Option<PathBuf>)>,
        make: impl Fn(&FileContents) -> BuildResult<C> + Send + Sync + 'static,
    ) -> Result<FromFiles<C>, TlsFileError> {
        let named = files.into_iter().filter_map(|(key, path)| Some((key, path?)));
        let files: Vec<_> = named.collect();
        let contents = FileContents::read(&files);
        let (config, not_after) = make(&contents)?;
        Ok(FromFiles {
            files,
            make: Box::new(make),
            only_when_steady: false,
            current: RwLock::new((Arc::new(config), not_after)),
            seen: Mutex::new(SeenFingerprints {
                judged: contents.fingerprint(),
                unconfirmed: None,
            }),
        })
    }

    /// Accepts new contents only if they are the same at two polls in a row. This is for files such as passwords, whose
    /// content doesn't show whether they are complete and belong together.
    #[must_use]
    pub(crate) fn only_when_steady(self) -> Self {
        FromFiles {
            only_when_steady: true,
            ..self
        }
    }

    pub(super) fn has_same_paths(&self, other: &Self) -> bool {
        self.files == other.files
    }

    pub(crate) fn get(&self) -> Arc<C> {
        Arc::clone(&self.current.read().0)
    }
}

impl<C: Send + Sync> WatchedFiles for FromFiles<C> {
    /// Valid contents are accepted at once. Invalid contents are refused only if they are the same at the next poll,
    /// because a certificate and its key are replaced one after the other.
    fn refresh(&self) -> RefreshOutcome {
        let mut seen = self.seen.lock();
        let contents = FileContents::read(&self.files);
        let fingerprint = contents.fingerprint();
        if fingerprint == seen.judged {
            seen.unconfirmed = None;
            return RefreshOutcome::Same;
        }
        if self.only_when_steady && seen.unconfirmed.replace(fingerprint) != Some(fingerprint) {
            return RefreshOutcome::Same;
        }
        let refreshed = match (self.make)(&contents) {
            Ok((config, not_after)) => {
                *self.current.write() = (Arc::new(config), not_after);
                RefreshOutcome::Taken
            }
            Err(_) if seen.unconfirmed != Some(fingerprint) => {
                seen.unconfirmed = Some(fingerprint);
                return RefreshOutcome::Same;
            }
            Err(error) => RefreshOutcome::Refused(error),
        };
        *seen = SeenFingerprints {
            judged: fingerprint,
            unconfirmed: None,
        };
        refreshed
    }

    fn not_after(&self) -> Option<i64> {
        self.current.read().1
    }
}

/// Shows the paths, and never what is in the files.
impl<C> fmt::Debug for FromFiles<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}
