//! The file of the marks (each resource's highest token), as a storage backend for the embedded database redb. The
//! first page is our own, and redb sees the rest as its whole file.
//!
//! Our page has three things:
//!
//! - The header, with the format number. The format becomes 3 before the first floor (a minimum token that replaces
//!   deleted marks) is written, and stays so.
//! - The *witness*: the number of the latest acknowledged commit. If the newest commit is damaged, redb falls back to
//!   the one before, which could lower a mark. The witness reveals that. It is written after the commit's fsync, and
//!   reaches the disk with the next commit, or with an fsync in idle time. So no request waits for a second fsync.
//! - A slot for the *marker*, which says that a run of the gate has not stopped cleanly. It is used if the disk has no
//!   room for a commit: see [`MarksFile::mark_unclean`]. Otherwise the slot *declares* that the *journal*, the list of
//!   the resources in use, is complete: see [`MarksFile::declare`]. In format 3, the slot says whether it is in use.
//!
//! After the first failed system call, nothing more is written to the file. It is unknown what a failed write or fsync
//! has left on the disk, and redb must not overwrite that while it cleans up.

use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::error::MarksFileError;
use super::record::{seal, unseal};

/// The open file of the marks. Clones share the file.
#[derive(Clone, Debug)]
pub(super) struct MarksFile(Arc<OpenedFile>);

#[derive(Debug)]
struct OpenedFile {
    file: File,
    /// The first system call that failed.
    fault: Mutex<Option<MarksFileError>>,
    /// The marker in our page, if the slot is in use.
    marker: Mutex<Option<PageMarker>>,
    /// Whether the header has [`VERSION_FLOORS`].
    has_floors: AtomicBool,
}

/// The contents of the file's first page, which is our own.
#[derive(Clone, Copy, Debug)]
pub(super) struct FirstPage {
    /// The number of the latest commit that was acknowledged.
    pub(super) witness: u64,
    /// The marker of a run that had no room for a commit.
    pub(super) marker: Option<PageMarker>,
    /// Whether the file may have floors.
    has_floors: bool,
}

/// The marker in our page. It says that a run has begun and has not stopped cleanly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PageMarker {
    /// The number of the latest commit when the marker was written. A later commit replaces the marker.
    pub(super) sequence: u64,
    /// How long the next run must wait for this run's writes, in milliseconds.
    pub(super) settle_ms: u64,
}

impl PageMarker {
    /// Whether this value declares the journal. Such a value says nothing about how a run has ended.
    pub(super) fn is_declaration(self) -> bool {
        self.sequence == DECLARATION_SEQUENCE
    }

    /// Whether this value declares the journal for a head record with this `settle_ms`.
    pub(super) fn declares(self, settle_ms: u64) -> bool {
        self.is_declaration() && self.settle_ms > settle_ms
    }
}

impl MarksFile {
    /// Creates a file with our page, and nothing of redb yet.
    pub(super) fn create(path: &Path) -> Result<MarksFile, MarksFileError> {
        let disk = MarksFile::locked(path, OpenOptions::new().create_new(true), "create it")?;
        let mut page = vec![0; PAGE];
        page[..HEADER_LEN].copy_from_slice(&header_bytes(VERSION));
        for slot in WITNESS_OFFSETS {
            page[slot..slot + 16].copy_from_slice(&sealed_numbers(KIND_WITNESS, [0]));
        }
        disk.write_page(0, &page)?;
        Ok(disk)
    }

    /// Opens an existing file.
    pub(super) fn open(path: &Path) -> Result<MarksFile, MarksFileError> {
        MarksFile::locked(path, &mut OpenOptions::new(), "open it")
    }

    /// Opens and locks the file. The folder's lock file is not enough, because somebody could remove it.
    fn locked(path: &Path, options: &mut OpenOptions, call: &str) -> Result<MarksFile, MarksFileError> {
        let file = options
            .read(true)
            .write(true)
            .open(path)
            .map_err(|e| MarksFileError::from_write(call, &e))?;
        lock(&file, File::try_lock)?;
        Ok(MarksFile::new(file))
    }

    /// Opens an existing file for reading. The file may be write-protected.
    pub(super) fn open_read_only(path: &Path) -> Result<MarksFile, MarksFileError> {
        let file = File::open(path).map_err(|e| MarksFileError::from_read("open it", &e))?;
        lock(&file, File::try_lock_shared)?;
        Ok(MarksFile::new(file))
    }

    /// A new handle to the same file, without the recorded fault, so that it can be used again. The lock is kept.
    pub(super) fn without_fault(&self) -> Result<MarksFile, MarksFileError> {
        let file = self.0.file.try_clone();
        let disk = MarksFile::new(file.map_err(|e| MarksFileError::from_read("open it again", &e))?);
        disk.0.has_floors.store(self.has_floors(), Ordering::Relaxed);
        Ok(disk)
    }

    fn new(file: File) -> MarksFile {
        MarksFile(Arc::new(OpenedFile {
            file,
            fault: Mutex::new(None),
            marker: Mutex::new(None),
            has_floors: AtomicBool::new(false),
        }))
    }

    /// Reads our page.
    pub(super) fn header(&self) -> Result<FirstPage, MarksFileError> {
        let len = self
            .metadata()
            .map_err(|e| MarksFileError::from_read("read its size", &e))?
            .len();
        // If the file had only our page, redb would treat it as a new, empty database.
        if len <= PAGE as u64 {
            return Err(MarksFileError::Damaged(format!("it is only {len} bytes long")));
        }
        let mut page = vec![0; PAGE];
        self.0
            .file
            .read_exact_at(&mut page, 0)
            .map_err(|e| MarksFileError::from_read("read it", &e))?;
        let header = read_page(&page)?;
        *self.0.marker.lock() = header.marker;
        self.0.has_floors.store(header.has_floors, Ordering::Relaxed);
        Ok(header)
    }

    /// Whether the file has the format with floors.
    pub(super) fn has_floors(&self) -> bool {
        self.0.has_floors.load(Ordering::Relaxed)
    }

    /// Durably gives the file the format that versions without floors refuse.
    pub(super) fn upgrade_format_for_floors(&self) -> Result<(), MarksFileError> {
        if self.has_floors() {
            return Ok(());
        }
        if self.marker().is_none() {
            self.write_page(MARKER_OFFSET, &sealed_numbers(KIND_NO_MARKER, [0]))?;
            self.sync()?;
        }
        self.write_page(0, &header_bytes(VERSION_FLOORS))?;
        self.0.has_floors.store(true, Ordering::Relaxed);
        self.sync()
    }

    /// The metadata of the open file, even if the file was renamed.
    pub(super) fn metadata(&self) -> io::Result<Metadata> {
        self.0.file.metadata()
    }

    /// Writes the witness: the commit with this number is durable and will be acknowledged.
    pub(super) fn write_witness(&self, sequence: u64) -> Result<(), MarksFileError> {
        let slot = WITNESS_OFFSETS[(sequence % 2) as usize];
        self.write_page(slot, &sealed_numbers(KIND_WITNESS, [sequence]))?;
        if self.marker().is_some_and(|marker| !marker.is_declaration()) {
            // The commit's head record has the run's marker, so the marker in our page is obsolete.
            self.clear_marker()?;
        }
        Ok(())
    }

    /// Durably records that a run has begun, when there is no room for a commit. Our page needs no new space.
    /// The marker is valid until the next commit. Until then the file has another format, so that a version
    /// that doesn't know this slot can't conclude that the last run has stopped cleanly.
    pub(super) fn mark_unclean(&self, marker: PageMarker) -> Result<(), MarksFileError> {
        self.set_marker(marker)?;
        self.sync()
    }

    /// Declares that the journal has everything that this run has used. `settle_ms` is that of the head record. Like
    /// the witness, this reaches the disk with a later fsync.
    ///
    /// An older version of fencegate keeps no journal, so a run of that version must void the declaration. A commit
    /// can't be relied on for that: with a full disk, that version runs without any commit. It even writes nothing at
    /// all if the head record's wait is long enough. So the declaration looks like a marker with a longer wait than the
    /// head record's. Every version has to overwrite or clear such a marker before it admits a write.
    pub(super) fn declare(&self, settle_ms: u64) -> Result<(), MarksFileError> {
        let marker = PageMarker {
            sequence: DECLARATION_SEQUENCE,
            settle_ms: settle_ms.saturating_add(1),
        };
        match self.marker() == Some(marker) {
            true => Ok(()),
            false => self.set_marker(marker),
        }
    }

    /// Removes the declaration of the journal, if there is one. This reaches the disk with a later fsync.
    pub(super) fn revoke_declaration(&self) -> Result<(), MarksFileError> {
        match self.marker().is_some_and(PageMarker::is_declaration) {
            true => self.clear_marker(),
            false => Ok(()),
        }
    }

    /// Durably removes the marker or the declaration from our page.
    pub(super) fn unmark(&self) -> Result<(), MarksFileError> {
        self.clear_marker()?;
        self.sync()
    }

    /// Makes all writes so far durable.
    pub(super) fn sync(&self) -> Result<(), MarksFileError> {
        self.check_not_poisoned()?;
        self.poison_on_error(self.0.file.sync_data(), "fsync")
    }

    /// The first system call that failed, if any.
    pub(super) fn fault(&self) -> Option<MarksFileError> {
        self.0.fault.lock().clone()
    }

    /// Refuses all later writes, because the contents of the file are no longer known.
    pub(super) fn poison(&self, error: &MarksFileError) {
        self.0.fault.lock().get_or_insert_with(|| error.clone());
    }

    fn marker(&self) -> Option<PageMarker> {
        *self.0.marker.lock()
    }

    fn set_marker(&self, marker: PageMarker) -> Result<(), MarksFileError> {
        let numbers = [marker.sequence, marker.settle_ms];
        self.write_page(MARKER_OFFSET, &sealed_numbers(KIND_MARKER, numbers))?;
        if !self.has_floors() && self.marker().is_none() {
            // The marker must be on the disk before the header says that it is there.
            self.sync()?;
            self.write_page(0, &header_bytes(VERSION_MARKED))?;
        }
        *self.0.marker.lock() = Some(marker);
        Ok(())
    }

    fn clear_marker(&self) -> Result<(), MarksFileError> {
        match self.has_floors() {
            true => self.write_page(MARKER_OFFSET, &sealed_numbers(KIND_NO_MARKER, [0]))?,
            false => self.write_page(0, &header_bytes(VERSION))?,
        }
        *self.0.marker.lock() = None;
        Ok(())
    }

    fn write_page(&self, at: usize, bytes: &[u8]) -> Result<(), MarksFileError> {
        self.check_not_poisoned()?;
        self.poison_on_error(self.0.file.write_all_at(bytes, at as u64), "write")
    }

    fn check_not_poisoned(&self) -> Result<(), MarksFileError> {
        self.fault().map_or(Ok(()), Err)
    }

    fn poison_on_error(&self, result: io::Result<()>, call: &'static str) -> Result<(), MarksFileError> {
        result.map_err(|error| {
            let file_error = match call {
                // Not even a full disk is harmless here: it is not known which of the earlier writes have
                // reached the disk.
                "fsync" => MarksFileError::Broken(format!("fsync: {error}")),
                _ => MarksFileError::from_write(call, &error),
            };
            self.poison(&file_error);
            file_error
        })
    }
}

/// Asks the kernel to drop its cache of the file, so that the next read comes from the disk.
pub(super) fn drop_page_cache(path: &Path) {
    if let Ok(file) = File::open(path) {
        let _only_advice = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
    }
}

/// Locks a file: with [`File::try_lock`] for a gate, with [`File::try_lock_shared`] for a program that only
/// reads. It retries for a moment, because the process that has the lock may just be exiting.
pub(super) fn lock(
    file: &File,
    attempt: fn(&File) -> Result<(), TryLockError>,
) -> Result<(), MarksFileError> {
    for _ in 0..LOCK_TRIES {
        match attempt(file) {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(MarksFileError::from_read("lock it", &error)),
        }
    }
    Err(MarksFileError::InUse)
}

impl StorageBackend for MarksFile {
    fn len(&self) -> Result<u64, BackendError> {
        let len = self.metadata()?.len();
        Ok(len.saturating_sub(PAGE as u64))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.file.read_exact_at(out, file_offset(offset)?)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check_not_poisoned()?;
        let result = file_offset(len).and_then(|len| self.0.file.set_len(len));
        Ok(self.poison_on_error(result, "resize")?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check_not_poisoned()?;
        let result = file_offset(offset).and_then(|at| self.0.file.write_all_at(data, at));
        Ok(self.poison_on_error(result, "write")?)
    }
}

impl From<MarksFileError> for BackendError {
    fn from(error: MarksFileError) -> BackendError {
        BackendError::Io(io::Error::other(error))
    }
}

/// Converts an offset of redb into an offset in the file.
fn file_offset(offset: u64) -> io::Result<u64> {
    offset
        .checked_add(PAGE as u64)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "an offset is out of range"))
}

fn read_page(page: &[u8]) -> Result<FirstPage, MarksFileError> {
    if !page.starts_with(MAGIC) {
        return Err(MarksFileError::damaged("it does not begin like a file of marks"));
    }
    let (header, _) = unseal(KIND_TITLE, b"", &page[..HEADER_LEN])
        .map_err(|_| MarksFileError::damaged("its title's checksum does not match"))?;
    let version = header.last_chunk().expect("the title ends with the version");
    let version = u32::from_le_bytes(*version);
    let marker = match version {
        VERSION => None,
        VERSION_FLOORS if read_numbers(KIND_NO_MARKER, &page[MARKER_OFFSET..]) == Some([0]) => None,
        VERSION_MARKED | VERSION_FLOORS => {
            let [sequence, settle_ms] = read_numbers(KIND_MARKER, &page[MARKER_OFFSET..])
                .ok_or_else(|| MarksFileError::damaged("its marker's checksum does not match"))?;
            Some(PageMarker { sequence, settle_ms })
        }
        other => return Err(MarksFileError::Version(other)),
    };
    // One copy of the witness may be half written. Commits write the two copies in turn, so the other copy is from
    // the commit before.
    let witness = WITNESS_OFFSETS
        .iter()
        .filter_map(|slot| read_numbers(KIND_WITNESS, &page[*slot..]))
        .map(|[sequence]| sequence)
        .max()
        .ok_or_else(|| MarksFileError::damaged("neither copy of its witness can be read"))?;
    Ok(FirstPage {
        witness,
        marker,
        has_floors: version == VERSION_FLOORS,
    })
}

fn header_bytes(version: u32) -> Vec<u8> {
    seal(KIND_TITLE, b"", [MAGIC, &version.to_le_bytes()].concat()).bytes
}

/// Encodes numbers, followed by their checksum.
fn sealed_numbers<const N: usize>(kind: u8, numbers: [u64; N]) -> Vec<u8> {
    seal(kind, b"", numbers.map(u64::to_le_bytes).concat()).bytes
}

/// Reads the numbers at the beginning of `bytes`. `None` if their checksum doesn't match.
fn read_numbers<const N: usize>(kind: u8, bytes: &[u8]) -> Option<[u64; N]> {
    let (body, _) = unseal(kind, b"", &bytes[..8 * (N + 1)]).ok()?;
    let (numbers, _) = body.as_chunks();
    Some(std::array::from_fn(|at| u64::from_le_bytes(numbers[at])))
}

const PAGE: usize = 4096;
const MAGIC: &[u8] = b"fencegate marks\n";
/// The format number of the whole file. It names the oldest format whose readers understand the file. A change
/// that older readers may ignore keeps the number, so that an older fencegate can still read the file.
pub(crate) const VERSION: u32 = 1;
/// The format number while the marker's slot in our page is in use. The rest is as in [`VERSION`].
const VERSION_MARKED: u32 = 2;
/// The format of a file that may have floors. A version that ignored them would admit stale tokens.
pub(super) const VERSION_FLOORS: u32 = 3;
/// The length of the header: magic, version, checksum.
const HEADER_LEN: usize = MAGIC.len() + 4 + 8;
/// The offsets of the two copies of the witness, each in its own sector.
const WITNESS_OFFSETS: [usize; 2] = [512, 1024];
/// The offset of the marker's slot, in its own sector.
const MARKER_OFFSET: usize = 1536;
/// The commit number that turns a marker into a declaration. Older versions see a marker that no commit has replaced.
const DECLARATION_SEQUENCE: u64 = u64::MAX;
const KIND_TITLE: u8 = 11;
const KIND_WITNESS: u8 = 12;
const KIND_MARKER: u8 = 13;
const KIND_NO_MARKER: u8 = 14;
const LOCK_TRIES: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests;
