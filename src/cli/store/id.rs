//! Gives a gate's marks (the stored highest tokens of its resources) one id for the whole set. `store identify`,
//! `store create`, `init --strict` and an import use this. A gate with `store.id` starts only on marks with that id, so
//! it notices lost or wrong marks. An id never changes.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use super::location::LedgerLocation;
use super::marker_text;
use crate::cli::error::{CliError, print_notice};
use crate::config::LedgerConfig;
use crate::gate::GateConfig;
use crate::marks::ledger::{FoundId, LedgerContents, MarksId, MarksIdError, MetadataEntries, RunMarker};

/// Gives existing marks the configured id, or else a new one. Gates may run meanwhile.
pub(super) fn identify(location: &LedgerLocation, configured: Option<&MarksId>) -> Result<String, CliError> {
    if location.id()? == FoundId::NoMarks {
        return Err(CliError::runtime(format!(
            "{location}: there are no marks here; look at `store` in the configuration, or begin anew with `fencegate store create`"
        )));
    }
    let id = configured.cloned().map_or_else(random, Ok)?;
    let existing = id.assign(&location.metadata_lists()?)?;
    if let LedgerLocation::File(folder) = location {
        chown_to_folder_owner(folder);
    }
    let mut text = format!("{location}: the marks have the id {existing}");
    match configured {
        Some(id) => id.check(FoundId::Id(existing)).map_err(refusal(location))?,
        None => {
            text += &format!("\nAdd this key under `store` for each gate, and restart it:\n  id: {existing}")
        }
    }
    Ok(text)
}

/// Creates empty marks with an id. The gate that had the lost marks may still have writes in flight, so the next
/// start waits for them.
pub(super) fn create(location: &LedgerLocation, config: &GateConfig) -> Result<String, CliError> {
    // Empty marks without an id may be left from a run of this command that was killed.
    if let Some(existing) = location.read()?
        && !(existing.contents.marks.is_empty()
            && existing.contents.floors.is_empty()
            && MarksId::find_in(&existing.metadata_lists).is_none())
    {
        return Err(CliError::runtime(format!(
            "{location}: nothing was changed, because there are marks here already. To give them an id, run `fencegate store identify`"
        )));
    }
    let empty = LedgerContents {
        found: RunMarker {
            clean: false,
            settle_after: match &config.store {
                LedgerConfig::Etcd(etcd) => config.settle_after_max().saturating_add(etcd.owner_ttl),
                LedgerConfig::File { .. } | LedgerConfig::Memory => config.settle_after_max(),
            },
        },
        ..LedgerContents::default()
    };
    let marker = location.import(&empty, &MetadataEntries::new())?.marker;
    let identified = identify(location, config.marks_id().map(MarksId::new).as_ref())?;
    Ok(format!("made empty marks; {}\n{identified}", marker_text(marker)))
}

/// Refuses an export whose id differs from that of the marks here, or from that in the configuration.
pub(super) fn check_import(
    location: &LedgerLocation,
    configured: Option<&MarksId>,
    imported: &MetadataEntries,
) -> Result<(), CliError> {
    let existing = match location.id()? {
        FoundId::Id(existing) => Some(existing),
        FoundId::NoMarks | FoundId::NoId => None,
    };
    if let Some((id, existing)) = configured.zip(existing.clone()) {
        id.check(FoundId::Id(existing)).map_err(refusal(location))?;
    }
    match (MarksId::find_in(imported), existing.as_ref().or(configured)) {
        (Some(imported), Some(wanted)) if imported != *wanted => Err(CliError::runtime(format!(
            "{location}: nothing was changed, because the export has the id {imported}, and not {wanted}. To unite \
             two gates' marks, export them with --without-memos"
        ))),
        (None, Some(_)) if existing.is_none() => {
            print_notice!("the export has no id; after the import, run: fencegate store identify -c FILE");
            Ok(())
        }
        _ => Ok(()),
    }
}

/// The id for a new configuration with this folder. If the folder already has marks with an id, it is that id.
pub(in crate::cli) fn id_for(folder: &Path) -> Result<MarksId, CliError> {
    match FoundId::in_folder(folder)? {
        FoundId::Id(id) => Ok(id),
        FoundId::NoMarks | FoundId::NoId => random(),
    }
}

/// Creates empty marks in the folder if it has none, and gives the marks this id. After new marks, the gate's first
/// start doesn't wait for old writes.
pub(in crate::cli) fn prepare(folder: &Path, id: &MarksId) -> Result<(), CliError> {
    let location = LedgerLocation::File(folder.to_owned());
    if location.id()? == FoundId::NoMarks {
        location.import(&LedgerContents::default(), &MetadataEntries::new())?;
    }
    identify(&location, Some(id)).map(drop)
}

/// Gives the files that root has created to the folder's owner. Otherwise the gate's user could not open them.
fn chown_to_folder_owner(folder: &Path) {
    let Some(owner) = fs::metadata(folder).ok().filter(|about| about.uid() != 0) else {
        return;
    };
    for file in ["marks", "lock", "memo-id"].map(|name| folder.join(name)) {
        if file
            .symlink_metadata()
            .is_ok_and(|about| about.uid() == 0 && about.nlink() == 1)
        {
            let _only_root_may = lchown(file, Some(owner.uid()), Some(owner.gid()));
        }
    }
}

fn random() -> Result<MarksId, CliError> {
    MarksId::random()
        .map_err(|error| CliError::runtime(format!("the system gives no random number: {error}")))
}

fn refusal(location: &LedgerLocation) -> impl FnOnce(MarksIdError) -> CliError {
    move |wrong| CliError::runtime(format!("{location}: {wrong}"))
}
