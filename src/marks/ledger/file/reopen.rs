//! Opens the file of the marks (each resource's highest token) again after a failed commit, and checks that it holds
//! what was acknowledged. A file that can't be trusted any more is copied into a new one.

use super::database::MarksDatabase;
use super::disk::{MarksFile, drop_page_cache};
use super::error::MarksFileError;
use super::folder::LockedFolder;
use super::record::HeadRecord;
use crate::marks::ledger::RunMarker;

/// Reads the whole database again, and checks that its *head*, the record that sums up the latest commit, is among the
/// `known` ones. If `needs_new_file` is `Some`, the database is copied to a new file, which replaces `disk`. The new
/// file gets the marker in `needs_new_file`: the record that this run has not stopped cleanly.
pub(super) fn reopen(
    folder: &LockedFolder,
    disk: &mut MarksFile,
    known: &[HeadRecord],
    needs_new_file: Option<RunMarker>,
) -> Result<(MarksDatabase, HeadRecord), MarksFileError> {
    folder.check_in_place(disk)?;
    if needs_new_file.is_some() {
        drop_page_cache(&folder.marks());
    }
    *disk = disk.without_fault()?;
    let (store, found) = MarksDatabase::read(disk.clone(), &mut |_, _| ())?;
    if !known.contains(&found) {
        return Err(MarksFileError::Damaged(format!(
            "it holds commit {}, which is not the one that was acknowledged",
            found.sequence
        )));
    }
    let Some(marker) = needs_new_file else {
        return Ok((store, found));
    };
    // The new head gets this run's marker, because a marker in the old file's first page is not copied.
    let head = found.marked(marker);
    let made = copy_to_new_file(folder, disk, &store, &head);
    store.abandon(&MarksFileError::Broken("replaced by a new file".into()));
    made.map(|made| (made, head))
}

pub(super) fn copy_to_new_file(
    folder: &LockedFolder,
    disk: &mut MarksFile,
    store: &MarksDatabase,
    head: &HeadRecord,
) -> Result<MarksDatabase, MarksFileError> {
    let failed = |e: std::io::Error| MarksFileError::from_write("put a new file in its place", &e);
    folder.discard_unfinished().map_err(failed)?;
    let made = store.copy_to(&folder.unfinished(), head)?;
    // Check again, because the copy took some time. A new file must never appear at a path from which the old one
    // has gone.
    folder.check_in_place(disk)?;
    folder.replace().map_err(failed)?;
    // From here on the new file must be at the path, also if the folder's fsync fails.
    *disk = made.disk();
    folder.sync().map_err(failed)?;
    Ok(made)
}
