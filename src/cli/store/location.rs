//! The *ledger* that `fencegate store` works on: the place where a gate stores its marks (each resource's highest
//! token). It is a folder or a prefix in etcd, and this file has the operations that differ between the two.

use std::fmt;
use std::path::PathBuf;

use super::plan::ImportPlan;
use super::{LedgerDump, etcd};
use crate::cli::error::CliError;
use crate::cli::text::escape_controls;
use crate::config::LedgerConfig;
use crate::gate::GateConfig;
use crate::marks::ledger::etcd::{EtcdLedgerSettings, PrefixReader, open_metadata};
use crate::marks::ledger::file::{FileOpenError, OfflineLedger};
use crate::marks::ledger::{
    FoundId, LedgerContents, MarksId, MetadataEntries, MetadataError, MetadataList, MetadataStore,
    SettleAfter,
};
use crate::server;

/// Where the marks are.
pub(super) enum LedgerLocation {
    /// In a folder of this machine.
    File(PathBuf),
    /// In etcd.
    Etcd(Box<EtcdLedgerSettings>),
}

impl LedgerLocation {
    pub(super) fn of(config: &GateConfig) -> Result<LedgerLocation, CliError> {
        match &config.store {
            LedgerConfig::File { path, .. } => Ok(LedgerLocation::File(path.clone())),
            LedgerConfig::Etcd(store) => {
                let settle_after = SettleAfter::new(config.settle_after_max());
                Ok(LedgerLocation::Etcd(Box::new(server::settings(
                    store,
                    settle_after,
                ))))
            }
            LedgerConfig::Memory => Err(CliError::usage(
                "store: the marks of kind memory are lost when the gate stops; ask the running gate: fencegate fences list",
            )),
        }
    }

    pub(super) fn kind(&self) -> &'static str {
        match self {
            LedgerLocation::File(_) => "file",
            LedgerLocation::Etcd(_) => "etcd",
        }
    }

    pub(super) fn place(&self) -> String {
        match self {
            LedgerLocation::File(path) => {
                let absolute = std::path::absolute(path);
                absolute.as_ref().unwrap_or(path).display().to_string()
            }
            LedgerLocation::Etcd(settings) => {
                format!("{} at {}", settings.prefix, settings.endpoints.join(", "))
            }
        }
    }

    /// Reads the complete ledger, and changes nothing. `None` if no gate has ever kept marks here.
    pub(super) fn read(&self) -> Result<Option<LedgerDump>, CliError> {
        let path = match self {
            LedgerLocation::File(path) => path,
            LedgerLocation::Etcd(settings) => return etcd::read(settings),
        };
        match OfflineLedger::read(path) {
            Err(FileOpenError::Absent { .. }) => Ok(None),
            Err(error) => Err(error.into()),
            Ok((contents, format)) => Ok(Some(LedgerDump {
                contents,
                metadata_lists: MetadataStore::in_folder(path).all()?,
                format,
                owner: None,
                details: Vec::new(),
            })),
        }
    }

    /// Reads the complete ledger. It is an error if there is none.
    pub(super) fn read_existing(&self) -> Result<LedgerDump, CliError> {
        self.read()?.ok_or_else(|| {
            CliError::runtime(format!(
                "{self}: no gate has ever kept marks here; look at `store` in the configuration"
            ))
        })
    }

    /// The id of the marks. A gate may be running.
    pub(super) fn id(&self) -> Result<FoundId, CliError> {
        let reader = match self {
            LedgerLocation::File(path) => return Ok(FoundId::in_folder(path)?),
            LedgerLocation::Etcd(settings) => PrefixReader::open(EtcdLedgerSettings::clone(settings))?,
        };
        Ok(match reader.view().found {
            None => FoundId::NoMarks,
            Some(_) => FoundId::of(MarksId::find_in(&reader.metadata_entries()?)),
        })
    }

    pub(super) fn metadata_lists(&self) -> Result<MetadataStore, CliError> {
        match self {
            LedgerLocation::File(path) => Ok(MetadataStore::in_folder(path)),
            LedgerLocation::Etcd(settings) => Ok(open_metadata(EtcdLedgerSettings::clone(settings))?),
        }
    }

    /// Imports the marks, floors, resets and metadata lists, while no gate can use the ledger.
    pub(super) fn import(
        &self,
        imported: &LedgerContents,
        metadata_lists: &MetadataEntries,
    ) -> Result<ImportPlan, CliError> {
        let path = match self {
            LedgerLocation::File(path) => path,
            LedgerLocation::Etcd(settings) => return etcd::import(settings, imported, metadata_lists),
        };
        let (store, existing) = OfflineLedger::open(path)?;
        let plan = ImportPlan::new(&existing, imported)?;
        let mut metadata_lists = metadata_lists.clone();
        let id = metadata_lists.split_off(&MetadataList::Id);
        MetadataStore::in_folder(path).add(&metadata_lists)?;
        store
            .change(&plan.changes, &plan.floors, plan.marker)
            .map_err(|error| {
                CliError::runtime(format!(
                    "it is not known whether the marks were imported: {error}; import them again"
                ))
            })?;
        // The id comes after the marks, so that a gate with `store.id` refuses the folder of an import that was
        // killed.
        MetadataStore::in_folder(path).add(&id)?;
        Ok(plan)
    }

    /// Confirms that the marks in etcd are valid.
    pub(super) fn adopt(&self, reason: &str) -> Result<String, CliError> {
        match self {
            LedgerLocation::Etcd(settings) => Ok(format!("{self}: {}", etcd::adopt(settings, reason)?)),
            LedgerLocation::File(_) => Err(CliError::usage(
                "only marks in etcd can be adopted, and these are in a folder",
            )),
        }
    }
}

/// The kind of ledger and its location, for people.
impl fmt::Display for LedgerLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), escape_controls(&self.place()))
    }
}

impl From<MetadataError> for CliError {
    fn from(error: MetadataError) -> CliError {
        CliError::runtime(error.to_string())
    }
}

impl From<FileOpenError> for CliError {
    fn from(error: FileOpenError) -> CliError {
        CliError::runtime(match error {
            FileOpenError::InUse { folder } => format!(
                "{}: a gate has these marks open; stop it, or ask it: fencegate fences list",
                folder.display()
            ),
            other => other.to_string(),
        })
    }
}
