//! The id of a gate's stored marks (each resource's highest token), which the configuration names in `store.id`.
//! Without it, a lost folder or a wrong etcd prefix would look like a first start, and the gate would accept stale
//! tokens.
//!
//! The id is stored in a metadata list beside the marks, so versions without `store.id` can still open them. Only
//! commands write the id, and never a running gate.

use std::path::Path;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::{MetadataEntries, MetadataError, MetadataList, MetadataStore};

/// The id of the marks. It is the only entry of [`MetadataList::Id`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MarksId {
    id: String,
}

/// Whether a folder or an etcd prefix has marks, and with which id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FoundId {
    NoMarks,
    NoId,
    Id(MarksId),
}

/// Why the marks at the configured location don't match `store.id`, which is `wanted`.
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

    /// A new id. It begins with a word, so that no YAML parser reads it as a number.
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

    /// Checks that a gate with this `store.id` may serve from the marks that were found.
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
    /// The result for existing marks whose list [`MetadataList::Id`] has these entries.
    pub(crate) fn of(ids: impl IntoIterator<Item = MarksId>) -> FoundId {
        ids.into_iter().next().map_or(FoundId::NoId, FoundId::Id)
    }

    /// Reads the id in a folder. This creates no file and takes no lock, so a gate may be running.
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
