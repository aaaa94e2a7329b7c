//! A value that is made from files: a configuration of rustls, or a backend's credentials. It is replaced as
//! a whole when the files have changed and fit.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::files::Contents;
use super::{Refreshed, Unfit, Watched};

/// The configuration in use, and what is needed to make it again.
pub struct FromFiles<C> {
    /// The files, each with its key in the configuration of fencegate.
    files: Vec<(&'static str, PathBuf)>,
    make: Box<Make<C>>,
    now: RwLock<(Arc<C>, Option<i64>)>,
    seen: Mutex<Seen>,
    only_when_steady: bool,
}

/// A configuration, and when its certificate expires.
pub type Made<C> = Result<(C, Option<i64>), Unfit>;

type Make<C> = dyn Fn(&Contents) -> Made<C> + Send + Sync;

/// Which contents were looked at.
struct Seen {
    /// The contents that were taken or refused last.
    judged: u64,
    /// The contents that did not fit at the last look. Perhaps only some of the files have been replaced yet.
    suspect: Option<u64>,
}

impl<C> FromFiles<C> {
    pub fn new(
        files: impl IntoIterator<Item = (&'static str, Option<PathBuf>)>,
        make: impl Fn(&Contents) -> Made<C> + Send + Sync + 'static,
    ) -> Result<FromFiles<C>, Unfit> {
        let named = files.into_iter().filter_map(|(key, path)| Some((key, path?)));
        let files: Vec<_> = named.collect();
        let contents = Contents::read(&files);
        let (config, not_after) = make(&contents)?;
        Ok(FromFiles {
            files,
            make: Box::new(make),
            only_when_steady: false,
            now: RwLock::new((Arc::new(config), not_after)),
            seen: Mutex::new(Seen {
                judged: contents.print(),
                suspect: None,
            }),
        })
    }

    /// New contents are taken only if they are the same at two looks. This is for files whose content doesn't
    /// show whether they are complete and belong together.
    #[must_use]
    pub fn only_when_steady(self) -> Self {
        FromFiles {
            only_when_steady: true,
            ..self
        }
    }

    pub(super) fn has_files_of(&self, other: &Self) -> bool {
        self.files == other.files
    }

    pub fn get(&self) -> Arc<C> {
        Arc::clone(&self.now.read().0)
    }
}

impl<C: Send + Sync> Watched for FromFiles<C> {
    /// Contents that fit are taken at once. Others are refused only if they are the same at the next look,
    /// because a certificate and its key are replaced one after the other.
    fn refresh(&self) -> Refreshed {
        let mut seen = self.seen.lock();
        let contents = Contents::read(&self.files);
        let print = contents.print();
        if print == seen.judged {
            seen.suspect = None;
            return Refreshed::Same;
        }
        if self.only_when_steady && seen.suspect.replace(print) != Some(print) {
            return Refreshed::Same;
        }
        let refreshed = match (self.make)(&contents) {
            Ok((config, not_after)) => {
                *self.now.write() = (Arc::new(config), not_after);
                Refreshed::Taken
            }
            Err(_) if seen.suspect != Some(print) => {
                seen.suspect = Some(print);
                return Refreshed::Same;
            }
            Err(unfit) => Refreshed::Refused(unfit),
        };
        *seen = Seen {
            judged: print,
            suspect: None,
        };
        refreshed
    }

    fn not_after(&self) -> Option<i64> {
        self.now.read().1
    }
}

/// Shows the paths, and never what is in the files.
impl<C> fmt::Debug for FromFiles<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}
