//! How marks get their id: by `store identify`, `store create`, `init --strict`, or an import. An id never changes.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use super::location::Location;
use super::marker_text;
use crate::cli::failed::Failed;
use crate::config::Store;
use crate::gate::Config;
use crate::marks::ledger::{Found, FoundId, MarksId, MemoEntries, Whole, WrongMarks};

/// Gives existing marks the configured id, or else a new one. Gates may run meanwhile.
pub(super) fn identify(location: &Location, configured: Option<&MarksId>) -> Result<String, Failed> {
    if location.id()? == FoundId::NoMarks {
        return Err(Failed::now(format!(
            "{location}: there are no marks here; look at `store` in the configuration, or begin anew with `fencegate store create`"
        )));
    }
    let id = configured.cloned().map_or_else(random, Ok)?;
    let held = id.give_to(&location.memos()?)?;
    if let Location::File(folder) = location {
        leave_to_owner(folder);
    }
    let mut text = format!("{location}: the marks have the id {held}");
    match configured {
        Some(id) => id.check(FoundId::Id(held)).map_err(refusal(location))?,
        None => text += &format!("\nAdd this key under `store` for each gate, and restart it:\n  id: {held}"),
    }
    Ok(text)
}

/// Makes empty marks with an id. Writes of the gate that had the lost marks may be under way, so the next start waits.
pub(super) fn create(location: &Location, config: &Config) -> Result<String, Failed> {
    // Empty marks without an id may be left from a run of this command that was killed.
    if let Some(held) = location.read()?
        && !(held.whole.contents.marks.is_empty()
            && held.whole.floors.is_empty()
            && MarksId::among(&held.memos).is_none())
    {
        return Err(Failed::now(format!(
            "{location}: nothing was changed, because there are marks here already. To give them an id, run `fencegate store identify`"
        )));
    }
    let mut empty = Whole::default();
    empty.contents.found = Found {
        clean: false,
        settle_after: match &config.store {
            Store::Etcd(etcd) => config.settle_after_max().saturating_add(etcd.owner_ttl),
            Store::File { .. } | Store::Memory => config.settle_after_max(),
        },
    };
    let marker = location.import(&empty, &MemoEntries::new())?.marker;
    let identified = identify(location, config.marks_id().map(MarksId::new).as_ref())?;
    Ok(format!("made empty marks; {}\n{identified}", marker_text(marker)))
}

/// Refuses the export of other marks than those here, or than those of the configuration.
pub(super) fn check_import(
    location: &Location,
    configured: Option<&MarksId>,
    offered: &MemoEntries,
) -> Result<(), Failed> {
    let held = match location.id()? {
        FoundId::Id(held) => Some(held),
        FoundId::NoMarks | FoundId::NoId => None,
    };
    if let Some((id, held)) = configured.zip(held.clone()) {
        id.check(FoundId::Id(held)).map_err(refusal(location))?;
    }
    match (MarksId::among(offered), held.as_ref().or(configured)) {
        (Some(offered), Some(wanted)) if offered != *wanted => Err(Failed::now(format!(
            "{location}: nothing was changed, because the export has the id {offered}, and not {wanted}. To unite \
             two gates' marks, export them with --without-memos"
        ))),
        (None, Some(_)) if held.is_none() => {
            eprintln!("the export has no id; after the import, run: fencegate store identify -c FILE");
            Ok(())
        }
        _ => Ok(()),
    }
}

/// The id for a new configuration with this folder. Marks that are there already keep theirs.
pub(in crate::cli) fn id_for(folder: &Path) -> Result<MarksId, Failed> {
    match FoundId::in_folder(folder)? {
        FoundId::Id(id) => Ok(id),
        FoundId::NoMarks | FoundId::NoId => random(),
    }
}

/// Makes the marks of a new configuration, unless there are some, and gives them the id. The first start doesn't wait.
pub(in crate::cli) fn prepare(folder: &Path, id: &MarksId) -> Result<(), Failed> {
    let location = Location::File(folder.to_owned());
    if location.id()? == FoundId::NoMarks {
        location.import(&Whole::default(), &MemoEntries::new())?;
    }
    identify(&location, Some(id)).map(drop)
}

/// The gate's user could not open the files that root has made in its folder.
fn leave_to_owner(folder: &Path) {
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

fn random() -> Result<MarksId, Failed> {
    MarksId::random().map_err(|error| Failed::now(format!("the system gives no random number: {error}")))
}

fn refusal(location: &Location) -> impl FnOnce(WrongMarks) -> Failed {
    move |wrong| Failed::now(format!("{location}: {wrong}"))
}
