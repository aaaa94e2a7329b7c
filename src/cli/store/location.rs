//! The configured store, in a folder or in etcd.

use std::fmt;
use std::path::PathBuf;

use super::plan::Plan;
use super::{Snapshot, etcd};
use crate::cli::failed::Failed;
use crate::cli::text::plain;
use crate::config::Store;
use crate::gate::Config;
use crate::marks::ledger::etcd::{Reader, Settings, memos_of};
use crate::marks::ledger::file::{Offline, OpenError};
use crate::marks::ledger::{FoundId, MarksId, Memo, MemoEntries, MemoError, Memos, SettleAfter, Whole};
use crate::server;

/// Where the marks are.
pub(super) enum Location {
    /// In a folder of this machine.
    File(PathBuf),
    /// In etcd.
    Etcd(Box<Settings>),
}

impl Location {
    pub(super) fn of(config: &Config) -> Result<Location, Failed> {
        match &config.store {
            Store::File { path } => Ok(Location::File(path.clone())),
            Store::Etcd(store) => {
                let settle_after = SettleAfter::new(config.settle_after_max());
                Ok(Location::Etcd(Box::new(server::settings(store, settle_after))))
            }
            Store::Memory => Err(Failed::wrong(
                "store: the marks of kind memory are lost when the gate stops; ask the running gate: fencegate fences list",
            )),
        }
    }

    pub(super) fn kind(&self) -> &'static str {
        match self {
            Location::File(_) => "file",
            Location::Etcd(_) => "etcd",
        }
    }

    pub(super) fn place(&self) -> String {
        match self {
            Location::File(path) => {
                let absolute = std::path::absolute(path);
                absolute.as_ref().unwrap_or(path).display().to_string()
            }
            Location::Etcd(settings) => format!("{} at {}", settings.prefix, settings.endpoints.join(", ")),
        }
    }

    /// Reads the complete store, and changes nothing. `None` if no gate has ever kept marks here.
    pub(super) fn read(&self) -> Result<Option<Snapshot>, Failed> {
        let path = match self {
            Location::File(path) => path,
            Location::Etcd(settings) => return etcd::read(settings),
        };
        match Offline::look_at_all(path) {
            Err(OpenError::Absent { .. }) => Ok(None),
            Err(error) => Err(error.into()),
            Ok((whole, format)) => Ok(Some(Snapshot {
                whole,
                memos: Memos::in_folder(path).all()?,
                format,
                owner: None,
                details: Vec::new(),
            })),
        }
    }

    /// Reads the complete store. It is an error if there is none.
    pub(super) fn read_existing(&self) -> Result<Snapshot, Failed> {
        self.read()?.ok_or_else(|| {
            Failed::now(format!(
                "{self}: no gate has ever kept marks here; look at `store` in the configuration"
            ))
        })
    }

    /// The id of the marks. A gate may be running.
    pub(super) fn id(&self) -> Result<FoundId, Failed> {
        let reader = match self {
            Location::File(path) => return Ok(FoundId::in_folder(path)?),
            Location::Etcd(settings) => Reader::open(Settings::clone(settings))?,
        };
        Ok(match reader.view().found {
            None => FoundId::NoMarks,
            Some(_) => FoundId::of(MarksId::among(&reader.memos()?)),
        })
    }

    pub(super) fn memos(&self) -> Result<Memos, Failed> {
        match self {
            Location::File(path) => Ok(Memos::in_folder(path)),
            Location::Etcd(settings) => Ok(memos_of(Settings::clone(settings))?),
        }
    }

    /// Imports the marks, floors, resets and memos, while no gate can use the store.
    pub(super) fn import(&self, offered: &Whole, memos: &MemoEntries) -> Result<Plan, Failed> {
        let path = match self {
            Location::File(path) => path,
            Location::Etcd(settings) => return etcd::import(settings, offered, memos),
        };
        let (store, held) = Offline::open_all(path)?;
        let plan = Plan::new(&held, offered)?;
        let mut memos = memos.clone();
        let id = memos.split_off(&Memo::Id);
        Memos::in_folder(path).add(&memos)?;
        store
            .change_all(&plan.changes, &plan.floors, plan.marker)
            .map_err(|error| {
                Failed::now(format!(
                    "it is not known whether the marks were imported: {error}; import them again"
                ))
            })?;
        // After the marks, so that a gate with `store.id` refuses the folder of an import that was killed.
        Memos::in_folder(path).add(&id)?;
        Ok(plan)
    }

    /// Confirms that the marks in etcd are valid.
    pub(super) fn adopt(&self, reason: &str) -> Result<String, Failed> {
        match self {
            Location::Etcd(settings) => Ok(format!("{self}: {}", etcd::adopt(settings, reason)?)),
            Location::File(_) => Err(Failed::wrong(
                "only marks in etcd can be adopted, and these are in a folder",
            )),
        }
    }
}

/// For people: the kind and the place.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), plain(&self.place()))
    }
}

impl From<MemoError> for Failed {
    fn from(error: MemoError) -> Failed {
        Failed::now(error.to_string())
    }
}

impl From<OpenError> for Failed {
    fn from(error: OpenError) -> Failed {
        Failed::now(match error {
            OpenError::InUse { folder } => format!(
                "{}: a gate has these marks open; stop it, or ask it: fencegate fences list",
                folder.display()
            ),
            other => other.to_string(),
        })
    }
}
