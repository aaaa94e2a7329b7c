//! The store while no instance runs on it: read without a change, or changed in one transaction. Both hold
//! the lock that keeps instances out.

use std::collections::BTreeMap;
use std::path::Path;

use super::disk::{Disk, VERSION, VERSION_FLOORS};
use super::error::{FileError, OpenError};
use super::folder::Folder;
use super::journal::Edit;
use super::make_if_never_made;
use super::record::Head;
use super::store::Store;
use crate::marks::ledger::{Change, Contents, FloorChange, Floors, Found, Mark, Whole};
use crate::observe::Progress;

/// A store that is open for one change.
pub struct Offline {
    folder: Folder,
    store: Store,
    head: Head,
}

impl Offline {
    /// Verifies and reads the store in the folder `path`. Its files and its marker stay as they are, also if
    /// the process is killed meanwhile.
    ///
    /// # Errors
    /// [`OpenError`]: there is no store, an instance uses it, or it can't be trusted.
    pub fn look(path: &Path) -> Result<Contents, OpenError> {
        Offline::look_at_all(path).map(|(whole, _)| whole.contents)
    }

    /// The same with the floors, and with the number of the file's format.
    pub(crate) fn look_at_all(path: &Path) -> Result<(Whole, u32), OpenError> {
        let (file, _lock) = Folder::visit(path)?;
        Disk::open_to_look(&file)
            .and_then(|disk| contents(|on_mark| Store::look(disk, on_mark)))
            .map(|(whole, store, _)| {
                (
                    whole,
                    if store.disk().has_floors() {
                        VERSION_FLOORS
                    } else {
                        VERSION
                    },
                )
            })
            .map_err(|trouble| trouble.at(&file))
    }

    /// Opens the store in the folder `path` for a change, and gives its contents. Makes a store if the folder
    /// never held one.
    ///
    /// # Errors
    /// [`OpenError`]: an instance uses the store, or it can't be trusted.
    pub fn open(path: &Path) -> Result<(Offline, Contents), OpenError> {
        Offline::open_all(path).map(|(store, whole)| (store, whole.contents))
    }

    /// The same with the floors.
    pub(crate) fn open_all(path: &Path) -> Result<(Offline, Whole), OpenError> {
        let mut folder = Folder::claim(path)?;
        let file = folder.marks();
        make_if_never_made(&folder)?;
        let opened = contents(|on_mark| {
            let opened = Store::open(&file, on_mark)?;
            folder.sign()?;
            Ok(opened)
        });
        let (contents, store, head) = opened.map_err(|trouble| trouble.at(&file))?;
        Ok((Offline { folder, store, head }, contents))
    }

    /// Makes all changes and the marker durable in one transaction: after a crash, either all of them are
    /// there or none.
    ///
    /// # Errors
    /// [`OpenError`]: it is not known whether the changes are durable.
    pub fn change(self, changes: &[Change], marker: Found) -> Result<(), OpenError> {
        self.change_all(changes, &Floors::default(), marker)
    }

    /// The same, and the floors rise to these.
    pub(crate) fn change_all(
        self,
        changes: &[Change],
        floors: &Floors,
        marker: Found,
    ) -> Result<(), OpenError> {
        let of_floors = (!floors.is_empty()).then(|| FloorChange::raising(floors.clone()));
        let Offline { folder, store, head } = self;
        let progress = Progress::start("saving the marks", Some(changes.len()));
        let changes = changes.iter().inspect(|_| progress.advance());
        // The marks may come from a run that the journal knows nothing of. Its sessions still count.
        let head = Head {
            journal: None,
            ..head.marked(marker)
        };
        let result = match store.commit(&head, changes, of_floors.as_ref(), &Edit::Keep) {
            Ok(_) => store
                .disk()
                .undeclare()
                .and(folder.stands(&store.disk()))
                .and(store.close()),
            Err(unfinished) => {
                store.abandon(&unfinished.trouble);
                Err(unfinished.trouble)
            }
        };
        result.map_err(|trouble| trouble.at(&folder.marks()))
    }
}

/// Reads all of the store that `open` opens.
fn contents(
    open: impl FnOnce(&mut dyn FnMut(&str, Mark)) -> Result<(Store, Head), FileError>,
) -> Result<(Whole, Store, Head), FileError> {
    let progress = Progress::start("checking and reading the marks", None);
    let mut marks = BTreeMap::new();
    let (store, head) = open(&mut |name, mark| {
        progress.advance();
        marks.insert(name.to_owned(), mark);
    })?;
    let mut resets = store.audit_trail(usize::MAX)?;
    resets.reverse();
    let found = store.left(&head)?;
    let contents = Contents { marks, resets, found };
    let floors = store.floors(&head)?;
    Ok((Whole { contents, floors }, store, head))
}
