//! *Metadata lists*: small facts that gates must keep beside the marks (each resource's highest token), such as the
//! newest primary of a store. Each list has a name and holds JSON objects, which only the module that uses it
//! interprets. It has its own file or etcd key, which older versions never read.
//!
//! A standby gate may use the lists too, and no client's request waits for a list. Reads and changes block the calling
//! thread.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The name of a metadata list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MetadataList {
    /// The rules by which the gates have named resources so far.
    Names,
    /// The newest known primary of each store that fails over.
    Primaries,
    /// When a gate last started with no marks. This describes the folder or etcd prefix, and not the marks, so it is
    /// not in [`MetadataList::ALL`].
    Start,
    /// The id of the marks. This variant is last, so that an import writes it after all others.
    Id,
}

/// The entries of several metadata lists.
pub(crate) type MetadataEntries = BTreeMap<MetadataList, Vec<Value>>;

/// Reads and changes the metadata lists of one ledger.
pub struct MetadataStore {
    backend: Box<dyn MetadataBackend>,
    /// What this process has read or written last.
    latest: Mutex<MetadataEntries>,
    /// Allows one call at a time, so that an older result never replaces a newer one in `latest`.
    call_lock: Mutex<()>,
}

/// Why a metadata list can't be read or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MetadataError {
    /// Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error(
        "{place} can't be read: {what}. Run the version of fencegate that wrote it. If it is damaged, remove it, but \
         only when no holder from before a rename can come back, and no old primary takes writes"
    )]
    Unreadable { place: String, what: String },
}

/// The cause of a [`MetadataError::Unavailable`].
pub(super) type MetadataBackendError = Box<dyn std::error::Error>;

/// Where the encoded metadata lists are stored.
pub(super) trait MetadataBackend: Send + Sync {
    /// Names the list's file or key, for error messages.
    fn describe(&self, list: MetadataList) -> String;
    /// The list's text, if it exists, and its revision.
    fn get(&self, list: MetadataList) -> Result<(Option<Vec<u8>>, i64), MetadataBackendError>;
    /// Stores the text durably. Returns false if another process has changed the list since this revision.
    fn put(&self, list: MetadataList, text: String, revision: i64) -> Result<bool, MetadataBackendError>;
}

impl MetadataList {
    /// The lists that a gate must be able to read, and that move with the marks.
    pub(crate) const ALL: [MetadataList; 3] =
        [MetadataList::Names, MetadataList::Primaries, MetadataList::Id];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            MetadataList::Names => "names",
            MetadataList::Primaries => "primaries",
            MetadataList::Start => "start",
            MetadataList::Id => "id",
        }
    }
}

impl MetadataStore {
    pub(super) fn with_backend(place: impl MetadataBackend + 'static) -> MetadataStore {
        MetadataStore {
            backend: Box::new(place),
            latest: Mutex::default(),
            call_lock: Mutex::default(),
        }
    }

    /// The lists in the folder of a file ledger. Only the process that has locked the folder may change the lists
    /// that gates write.
    pub(crate) fn in_folder(path: &Path) -> MetadataStore {
        MetadataStore::with_backend(FolderMetadata(path.to_owned()))
    }

    pub fn in_memory() -> MetadataStore {
        MetadataStore::with_backend(MemoryMetadata::default())
    }

    pub(crate) fn read<T: Serialize + DeserializeOwned>(
        &self,
        list: MetadataList,
    ) -> Result<Vec<T>, MetadataError> {
        self.change(list, |_| ())
    }

    /// The entries that this process has read or written last. This call doesn't block on I/O.
    pub(crate) fn latest<T: DeserializeOwned>(&self, list: MetadataList) -> Option<Vec<T>> {
        let latest = self.latest.lock();
        latest
            .get(&list)?
            .iter()
            .map(|entry| T::deserialize(entry).ok())
            .collect()
    }

    /// Changes the entries, and returns the result. `edit` runs again if another gate was faster, or a response was lost.
    pub(crate) fn change<T: Serialize + DeserializeOwned>(
        &self,
        list: MetadataList,
        mut edit: impl FnMut(&mut Vec<T>),
    ) -> Result<Vec<T>, MetadataError> {
        let _call_lock = self.call_lock.lock();
        let place = self.backend.describe(list);
        let unavailable = |why: MetadataBackendError| MetadataError::Unavailable(format!("{place}: {why}"));
        let values = |entries: &[T]| -> Vec<Value> { entries.iter().map(|entry| json!(entry)).collect() };
        for _ in 0..ATTEMPTS_MAX {
            let (text, revision) = self.backend.get(list).map_err(unavailable)?;
            let mut entries = decode(&place, text.as_deref())?;
            let before = values(&entries);
            edit(&mut entries);
            let after = values(&entries);
            let is_same = after == before;
            self.latest.lock().insert(list, before);
            if is_same
                || self
                    .backend
                    .put(list, encode(&after), revision)
                    .map_err(unavailable)?
            {
                self.latest.lock().insert(list, after);
                return Ok(entries);
            }
        }
        Err(unavailable("other gates keep changing it".into()))
    }

    pub(crate) fn all(&self) -> Result<MetadataEntries, MetadataError> {
        MetadataList::ALL
            .into_iter()
            .map(|list| Ok((list, self.read(list)?)))
            .collect()
    }

    /// Merges in the entries of another ledger. So the code that uses a list must expect several entries about one thing.
    pub(crate) fn add(&self, imported: &MetadataEntries) -> Result<(), MetadataError> {
        for (list, entries) in imported {
            self.change(*list, |held: &mut Vec<Value>| {
                let new: Vec<_> = entries.iter().filter(|entry| !held.contains(entry)).collect();
                held.extend(new.into_iter().cloned());
            })?;
        }
        Ok(())
    }
}

impl std::fmt::Debug for MetadataStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MetadataStore").finish_non_exhaustive()
    }
}

fn encode(entries: &[Value]) -> String {
    let entries = json!(entries);
    json!({ "format": FORMAT, "sha256": checksum(&entries), "entries": entries }).to_string()
}

/// Decodes the text of a metadata list. A list that was never written has no entries.
pub(super) fn decode<T: DeserializeOwned>(place: &str, text: Option<&[u8]>) -> Result<Vec<T>, MetadataError> {
    let Some(text) = text else { return Ok(Vec::new()) };
    let unreadable = |what: String| MetadataError::Unreadable {
        place: place.to_owned(),
        what,
    };
    let whole: Value = serde_json::from_slice(text).map_err(|error| unreadable(error.to_string()))?;
    if whole["format"] != FORMAT {
        return Err(unreadable(format!("its format is not {FORMAT}")));
    }
    if whole["sha256"] != checksum(&whole["entries"]) {
        return Err(unreadable("its checksum is wrong".into()));
    }
    Vec::deserialize(&whole["entries"]).map_err(|error| unreadable(error.to_string()))
}

fn checksum(entries: &Value) -> String {
    crate::base::hex(digest(&SHA256, entries.to_string().as_bytes()).as_ref())
}

struct FolderMetadata(PathBuf);

impl FolderMetadata {
    fn file(&self, list: MetadataList) -> PathBuf {
        self.0.join(format!("memo-{}", list.as_str()))
    }
}

impl MetadataBackend for FolderMetadata {
    fn describe(&self, list: MetadataList) -> String {
        format!("the file {}", self.file(list).display())
    }

    fn get(&self, list: MetadataList) -> Result<(Option<Vec<u8>>, i64), MetadataBackendError> {
        match fs::read(self.file(list)) {
            Ok(text) => Ok((Some(text), 0)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok((None, 0)),
            Err(error) => Err(error.into()),
        }
    }

    fn put(&self, list: MetadataList, text: String, _revision: i64) -> Result<bool, MetadataBackendError> {
        let unfinished = self.file(list).with_extension("new");
        let write = || -> io::Result<()> {
            let mut file = File::create(&unfinished)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&unfinished, self.file(list))?;
            File::open(&self.0)?.sync_all()
        };
        write().map(|()| true).map_err(|error| {
            let _may_not_exist = fs::remove_file(&unfinished);
            error.into()
        })
    }
}

#[derive(Default)]
struct MemoryMetadata(Mutex<BTreeMap<MetadataList, Vec<u8>>>);

impl MetadataBackend for MemoryMetadata {
    fn describe(&self, list: MetadataList) -> String {
        format!("the memo {}", list.as_str())
    }

    fn get(&self, list: MetadataList) -> Result<(Option<Vec<u8>>, i64), MetadataBackendError> {
        Ok((self.0.lock().get(&list).cloned(), 0))
    }

    fn put(&self, list: MetadataList, text: String, _revision: i64) -> Result<bool, MetadataBackendError> {
        self.0.lock().insert(list, text.into());
        Ok(true)
    }
}

const FORMAT: u64 = 1;
const ATTEMPTS_MAX: usize = 16;
