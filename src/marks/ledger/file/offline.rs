//! Access to the ledger in a folder while no gate runs on it, for commands such as `store export` and `store import`.
//! The ledger is either read without any change, or changed in one transaction. A lock keeps gates out meanwhile.
//!
//! The *ledger* has the *marks* (each resource's highest token), the *floors* (the lowest valid tokens where marks were
//! deleted), and the *marker*, which says whether the last run of a gate has stopped cleanly.

use std::collections::BTreeMap;
use std::path::Path;

use super::create_if_new;
use super::database::MarksDatabase;
use super::disk::{MarksFile, VERSION, VERSION_FLOORS};
use super::error::{FileOpenError, MarksFileError};
use super::folder::LockedFolder;
use super::journal::JournalEdit;
use super::record::HeadRecord;
use crate::marks::ledger::{FloorChange, Floors, LedgerContents, Mark, MarkChange, RunMarker};
use crate::observe::ProgressLine;

/// A ledger that is open for one transaction.
pub struct OfflineLedger {
    folder: LockedFolder,
    store: MarksDatabase,
    head: HeadRecord,
}

impl OfflineLedger {
    /// Verifies and reads the ledger in the folder `path`. Its files and its marker stay as they are, even if
    /// the process is killed meanwhile.
    /// It also returns the number of the file's format.
    ///
    /// # Errors
    /// [`FileOpenError`]: there is no ledger, a gate uses it, or it can't be trusted.
    pub fn read(path: &Path) -> Result<(LedgerContents, u32), FileOpenError> {
        let (file, _lock) = LockedFolder::lock_shared(path)?;
        MarksFile::open_read_only(&file)
            .and_then(|disk| contents(|on_mark| MarksDatabase::open_read_only(disk, on_mark)))
            .map(|(snapshot, store, _)| {
                (
                    snapshot,
                    if store.disk().has_floors() {
                        VERSION_FLOORS
                    } else {
                        VERSION
                    },
                )
            })
            .map_err(|error| error.into_open_error(&file))
    }

    /// Opens the ledger in the folder `path` for a change, and returns its contents. Creates a ledger if the folder
    /// never held one.
    ///
    /// # Errors
    /// [`FileOpenError`]: a gate uses the ledger, or it can't be trusted.
    pub(crate) fn open(path: &Path) -> Result<(OfflineLedger, LedgerContents), FileOpenError> {
        let mut folder = LockedFolder::lock(path)?;
        let file = folder.marks();
        create_if_new(&folder)?;
        let opened = contents(|on_mark| {
            let opened = MarksDatabase::open(&file, on_mark)?;
            folder.mark_initialised()?;
            Ok(opened)
        });
        let (contents, store, head) = opened.map_err(|error| error.into_open_error(&file))?;
        Ok((OfflineLedger { folder, store, head }, contents))
    }

    /// Makes all changes and the marker durable in one transaction: after a crash, either all of them are
    /// there or none.
    /// The same transaction raises the floors to `floors`.
    ///
    /// # Errors
    /// [`FileOpenError`]: it is not known whether the changes are durable.
    pub(crate) fn change(
        self,
        changes: &[MarkChange],
        floors: &Floors,
        marker: RunMarker,
    ) -> Result<(), FileOpenError> {
        let of_floors = (!floors.is_empty()).then(|| FloorChange::raising(floors.clone()));
        let OfflineLedger { folder, store, head } = self;
        let progress = ProgressLine::start("saving the marks", Some(changes.len()));
        let changes = changes.iter().inspect(|_| progress.advance());
        // The marks may come from a run that the journal (the list of resources in use) knows nothing of. So drop the
        // journal's checksum. The next start then takes only the sessions from it, and counts all resources as used.
        let head = HeadRecord {
            journal: None,
            ..head.marked(marker)
        };
        let result = match store.commit(&head, changes, of_floors.as_ref(), &JournalEdit::Keep) {
            Ok(_) => store
                .disk()
                .revoke_declaration()
                .and(folder.check_in_place(&store.disk()))
                .and(store.close()),
            Err(unfinished) => {
                store.abandon(&unfinished.error);
                Err(unfinished.error)
            }
        };
        result.map_err(|error| error.into_open_error(&folder.marks()))
    }
}

/// Reads the whole database that `open` opens.
fn contents(
    open: impl FnOnce(&mut dyn FnMut(&str, Mark)) -> Result<(MarksDatabase, HeadRecord), MarksFileError>,
) -> Result<(LedgerContents, MarksDatabase, HeadRecord), MarksFileError> {
    let progress = ProgressLine::start("checking and reading the marks", None);
    let mut marks = BTreeMap::new();
    let (store, head) = open(&mut |name, mark| {
        progress.advance();
        marks.insert(name.to_owned(), mark);
    })?;
    let mut resets = store.audit_trail(usize::MAX)?;
    resets.reverse();
    let found = store.last_run_marker(&head)?;
    let floors = store.floors(&head)?;
    Ok((
        LedgerContents {
            marks,
            resets,
            found,
            floors,
        },
        store,
        head,
    ))
}
