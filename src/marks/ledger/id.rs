//! The id of the marks, which `store.id` names. With it, a gate can tell a lost folder or a wrong prefix from a first start.
//!
//! It is a memo, so versions without that key open such marks too. A gate never writes it.

use std::path::Path;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::{MetadataEntries, MetadataError, MetadataList, MetadataStore};

/// The one entry of [`MetadataList::Id`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MarksId {
    id: String,
}

/// What a folder or a prefix holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FoundId {
    NoMarks,
    NoId,
    Id(MarksId),
}

/// Why a gate doesn't serve from a place. `wanted` is its `store.id`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MarksIdError {
    #[error(
        "there are no marks here, but store.id says that they exist. Without them, old tokens would be accepted. Check the \
         place under `store`, and the volume of a folder. If they are lost, stop all holders, also paused ones, and \
         run as the gate's user: fencegate store create -c FILE"
    )]
    Missing,
    #[error(
        "these marks have no id, but store.id is {wanted}. Correct the place under `store`. If they are this gate's present \
         marks, run: fencegate store identify -c FILE"
    )]
    WithoutId { wanted: MarksId },
    #[error(
        "these marks have the id {found}, but store.id is {wanted}, so they belong to another gate. Correct the place under \
         `store`, or the id"
    )]
    Other { wanted: MarksId, found: MarksId },
}

impl MarksId {
    pub(crate) fn new(id: &str) -> MarksId {
        MarksId { id: id.to_owned() }
    }

    /// It begins with a word, so that no reader of YAML takes it for a number.
    pub(crate) fn random() -> io::Result<MarksId> {
        let mut bytes = [0; 8];
        getrandom::fill(&mut bytes).map_err(io::Error::other)?;
        Ok(MarksId::new(&format!("marks-{}", crate::base::hex(&bytes))))
    }

    pub(crate) fn find_in(metadata_lists: &MetadataEntries) -> Option<MarksId> {
        MarksId::deserialize(metadata_lists.get(&MetadataList::Id)?.first()?).ok()
    }

    /// Gives the marks this id, unless they have one. Returns the id that they have now.
    pub(crate) fn assign(&self, metadata_lists: &MetadataStore) -> Result<MarksId, MetadataError> {
        let mut ids = metadata_lists.change(MetadataList::Id, |ids| ids.resize(1, self.clone()))?;
        Ok(ids.remove(0))
    }

    /// Whether a gate with this `store.id` may serve.
    pub(crate) fn check(&self, found: FoundId) -> Result<(), MarksIdError> {
        let wanted = self.clone();
        match found {
            FoundId::Id(found) if found == wanted => Ok(()),
            FoundId::Id(found) => Err(MarksIdError::Other { wanted, found }),
            FoundId::NoId => Err(MarksIdError::WithoutId { wanted }),
            FoundId::NoMarks => Err(MarksIdError::Missing),
        }
    }
}

impl FoundId {
    /// For marks whose memo has these entries.
    pub(crate) fn of(ids: impl IntoIterator<Item = MarksId>) -> FoundId {
        ids.into_iter().next().map_or(FoundId::NoId, FoundId::Id)
    }

    /// This makes no file and takes no lock, so a gate may be running.
    pub(crate) fn in_folder(path: &Path) -> Result<FoundId, MetadataError> {
        match path.join("marks").try_exists() {
            Ok(false) => Ok(FoundId::NoMarks),
            Ok(true) => MetadataStore::in_folder(path)
                .read(MetadataList::Id)
                .map(FoundId::of),
            Err(error) => Err(MetadataError::Unavailable(format!(
                "{} can't be read: {error}",
                path.display()
            ))),
        }
    }
}

impl fmt::Display for MarksId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.escape_debug().fmt(f)
    }
}
