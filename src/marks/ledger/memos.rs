//! *Memos*: what gates must not forget beside the marks. A memo is a named list of JSON objects, which only its user
//! understands. Each has its own file or key, at which older versions never look.
//!
//! Memos belong to no tenure, and no request waits for one. All calls block the thread.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The name of a memo.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Memo {
    /// The rules under whose names the gates have fenced.
    Names,
    /// The newest known primary of each store that fails over.
    Primaries,
    /// When a gate last began with empty marks. It is about this place, so it is not among [`Memo::ALL`].
    Start,
    /// The id of the marks. It is the last one, so that an import writes it after all others.
    Id,
}

/// The entries of several memos.
pub(crate) type MemoEntries = BTreeMap<Memo, Vec<Value>>;

/// The memos of one store.
pub(crate) struct Memos {
    place: Box<dyn Place>,
    /// What this process has read or written last.
    latest: Mutex<MemoEntries>,
    /// One call at a time, so that `latest` never goes back.
    turn: Mutex<()>,
}

/// Why a memo can't be read or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemoError {
    /// Another try may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error(
        "{place} can't be read: {what}. Run the version of fencegate that wrote it. If it is damaged, remove it, but \
         only when no holder from before a rename can come back, and no old primary takes writes"
    )]
    Unreadable { place: String, what: String },
}

/// The cause of a [`MemoError::Unavailable`].
pub(super) type PlaceError = Box<dyn std::error::Error>;

/// Where the texts of memos are kept.
pub(super) trait Place: Send + Sync {
    /// The file or the key, for people.
    fn describe(&self, memo: Memo) -> String;
    /// The text, and its revision.
    fn get(&self, memo: Memo) -> Result<(Option<Vec<u8>>, i64), PlaceError>;
    /// Stores the text durably. False if another process has changed the memo since this revision.
    fn put(&self, memo: Memo, text: String, revision: i64) -> Result<bool, PlaceError>;
}

impl Memo {
    /// Those that a gate must be able to read, and that move with the marks.
    pub(crate) const ALL: [Memo; 3] = [Memo::Names, Memo::Primaries, Memo::Id];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Memo::Names => "names",
            Memo::Primaries => "primaries",
            Memo::Start => "start",
            Memo::Id => "id",
        }
    }
}

impl Memos {
    pub(super) fn at(place: impl Place + 'static) -> Memos {
        Memos {
            place: Box::new(place),
            latest: Mutex::default(),
            turn: Mutex::default(),
        }
    }

    /// Those in the folder of a file store. Only the process that has locked the folder may change those that
    /// gates write.
    pub(crate) fn in_folder(path: &Path) -> Memos {
        Memos::at(InFolder(path.to_owned()))
    }

    pub(crate) fn in_memory() -> Memos {
        Memos::at(InMemory::default())
    }

    pub(crate) fn read<T: Serialize + DeserializeOwned>(&self, memo: Memo) -> Result<Vec<T>, MemoError> {
        self.change(memo, |_| ())
    }

    /// What this process has read or written last. It doesn't block.
    pub(crate) fn latest<T: DeserializeOwned>(&self, memo: Memo) -> Option<Vec<T>> {
        let latest = self.latest.lock();
        latest
            .get(&memo)?
            .iter()
            .map(|entry| T::deserialize(entry).ok())
            .collect()
    }

    /// Changes the entries, and gives the result. `edit` runs again if another gate was faster, or an answer was lost.
    pub(crate) fn change<T: Serialize + DeserializeOwned>(
        &self,
        memo: Memo,
        mut edit: impl FnMut(&mut Vec<T>),
    ) -> Result<Vec<T>, MemoError> {
        let _turn = self.turn.lock();
        let place = self.place.describe(memo);
        let unavailable = |why: PlaceError| MemoError::Unavailable(format!("{place}: {why}"));
        let values = |entries: &[T]| -> Vec<Value> { entries.iter().map(|entry| json!(entry)).collect() };
        for _ in 0..ROUNDS_MAX {
            let (text, revision) = self.place.get(memo).map_err(unavailable)?;
            let mut entries = decode(&place, text.as_deref())?;
            let before = values(&entries);
            edit(&mut entries);
            let after = values(&entries);
            let is_same = after == before;
            self.latest.lock().insert(memo, before);
            if is_same
                || self
                    .place
                    .put(memo, encode(&after), revision)
                    .map_err(unavailable)?
            {
                self.latest.lock().insert(memo, after);
                return Ok(entries);
            }
        }
        Err(unavailable("other gates keep changing it".into()))
    }

    pub(crate) fn all(&self) -> Result<MemoEntries, MemoError> {
        Memo::ALL
            .into_iter()
            .map(|memo| Ok((memo, self.read(memo)?)))
            .collect()
    }

    /// Adds the entries of another store. So the user of a memo must expect several entries about one thing.
    pub(crate) fn add(&self, offered: &MemoEntries) -> Result<(), MemoError> {
        for (memo, entries) in offered {
            self.change(*memo, |held: &mut Vec<Value>| {
                let new: Vec<_> = entries.iter().filter(|entry| !held.contains(entry)).collect();
                held.extend(new.into_iter().cloned());
            })?;
        }
        Ok(())
    }
}

impl std::fmt::Debug for Memos {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Memos").finish_non_exhaustive()
    }
}

fn encode(entries: &[Value]) -> String {
    let entries = json!(entries);
    json!({ "format": FORMAT, "sha256": checksum(&entries), "entries": entries }).to_string()
}

/// The entries of a memo's text. A memo that was never written has none.
pub(super) fn decode<T: DeserializeOwned>(place: &str, text: Option<&[u8]>) -> Result<Vec<T>, MemoError> {
    let Some(text) = text else { return Ok(Vec::new()) };
    let unreadable = |what: String| MemoError::Unreadable {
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

struct InFolder(PathBuf);

impl InFolder {
    fn file(&self, memo: Memo) -> PathBuf {
        self.0.join(format!("memo-{}", memo.as_str()))
    }
}

impl Place for InFolder {
    fn describe(&self, memo: Memo) -> String {
        format!("the file {}", self.file(memo).display())
    }

    fn get(&self, memo: Memo) -> Result<(Option<Vec<u8>>, i64), PlaceError> {
        match fs::read(self.file(memo)) {
            Ok(text) => Ok((Some(text), 0)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok((None, 0)),
            Err(error) => Err(error.into()),
        }
    }

    fn put(&self, memo: Memo, text: String, _revision: i64) -> Result<bool, PlaceError> {
        let unfinished = self.file(memo).with_extension("new");
        let write = || -> io::Result<()> {
            let mut file = File::create(&unfinished)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&unfinished, self.file(memo))?;
            File::open(&self.0)?.sync_all()
        };
        write().map(|()| true).map_err(|error| {
            let _may_not_exist = fs::remove_file(&unfinished);
            error.into()
        })
    }
}

#[derive(Default)]
struct InMemory(Mutex<BTreeMap<Memo, Vec<u8>>>);

impl Place for InMemory {
    fn describe(&self, memo: Memo) -> String {
        format!("the memo {}", memo.as_str())
    }

    fn get(&self, memo: Memo) -> Result<(Option<Vec<u8>>, i64), PlaceError> {
        Ok((self.0.lock().get(&memo).cloned(), 0))
    }

    fn put(&self, memo: Memo, text: String, _revision: i64) -> Result<bool, PlaceError> {
        self.0.lock().insert(memo, text.into());
        Ok(true)
    }
}

const FORMAT: u64 = 1;
const ROUNDS_MAX: usize = 16;
