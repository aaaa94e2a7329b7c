//! The ledger in a folder on a local disk. The ledger is the durable storage of the *marks*, each resource's highest
//! token. They are in one file of the embedded database redb. One thread commits to it, and a file lock keeps a second
//! gate out.
//!
//! A lost mark would admit stale tokens. So the ledger refuses to open if the file is damaged or missing, or lacks the
//! latest acknowledged commit, and the error says what to do. It also never acknowledges a change that the next start
//! would not find because the files were moved away.
//!
//! A *run* is one lifetime of a gate. At its start, a run stores a *marker* that says "not stopped cleanly". The marker
//! also has `settle_after`: how long the next run must then wait for writes that may still take effect. Only a clean
//! stop changes it. A *journal* lists the resources in use, so that only these have to wait after a crash.

mod compaction;
mod database;
mod disk;
mod error;
mod folder;
mod inbox;
mod journal;
mod journal_state;
mod journaling;
mod linger;
mod offline;
mod overlay;
mod record;
mod recovery_record;
mod reopen;
mod writer;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, SyncSender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};

use self::compaction::CompactionPolicy;
use self::database::{FailedCommit, MarksDatabase};
use self::disk::{MarksFile, PageMarker};
pub use self::error::FileOpenError;
use self::error::MarksFileError;
use self::folder::LockedFolder;
use self::inbox::{CrashCover, JournalInbox};
use self::journal_state::JournalState;
use self::linger::CommitLinger;
pub use self::offline::OfflineLedger;
use self::record::HeadRecord;
use self::writer::{FileJob, FileLedgerShared, FileWriter};
use super::submit_barrier::SubmitBarrier;
use super::{
    AuditEntry, CommitCallback, FloorChange, Floors, Ledger, LedgerError, Mark, MarkChange, NamedMarks,
    RecoveryRecord, RunMarker, UsageTracking, ceil_millis,
};
use crate::decide::owner::take_over;
use crate::decide::proof::UncleanRunRecord;

/// The marks in a folder. If this is dropped without [`Ledger::close`], it commits the queued changes, and the next
/// start treats that as an unclean stop.
pub struct FileLedger {
    shared: Arc<FileLedgerShared>,
    jobs: Sender<FileJob>,
    writer: Option<JoinHandle<()>>,
    /// Whether this run could store its marker at its start.
    stored_marker_at_start: bool,
    /// The floors (the lowest valid tokens where marks were deleted) at the start.
    floors: Floors,
    /// What earlier runs that have not stopped cleanly were using, according to the journal.
    leftovers: Mutex<Option<UncleanRunRecord>>,
}

impl FileLedger {
    /// Opens the ledger in the folder `path` and verifies all of it, or creates one if the folder never held
    /// one. Then it writes the marker of this run, which says that the run has not stopped cleanly. The marker
    /// has the larger of `settle_after` and the value that an unclean earlier run has left.
    ///
    /// `on_mark` gets each mark while it is read. After an error, the caller must discard them all. `on_commit` gets
    /// the duration of each commit.
    ///
    /// A full disk is no error: the marks are read, and each change is refused until there is room.
    ///
    /// A `Keeper` must admit all writes, and report the resources that it uses. So a run that ends before its `Keeper`
    /// exists has used no resource.
    ///
    /// # Errors
    /// [`FileOpenError`]: another gate uses the folder, or the marks can't be trusted.
    pub fn open(
        path: &Path,
        settle_after: Duration,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
        on_mark: &mut dyn FnMut(&str, Mark),
    ) -> Result<(FileLedger, RunMarker), FileOpenError> {
        let folder = LockedFolder::lock(path)?;
        let file = folder.marks();
        create_if_new(&folder)?;
        let (writer, found, floors) =
            begin(folder, settle_after, on_commit, on_mark).map_err(|error| error.into_open_error(&file))?;
        writer
            .folder
            .check_in_place(&writer.disk)
            .map_err(|error| error.into_open_error(path))?;
        let shared = writer.shared.clone();
        let leftovers = Mutex::new(writer.journal.leftovers().cloned());
        let (jobs, queue) = channel();
        let writer = std::thread::Builder::new()
            .name("ledger".into())
            .spawn(move || writer.run(&queue))
            .map_err(|e| MarksFileError::from_read("start its thread", &e).into_open_error(&file))?;
        let ledger = FileLedger {
            stored_marker_at_start: shared.marked.load(Ordering::Acquire),
            shared,
            jobs,
            floors,
            leftovers,
            writer: Some(writer),
        };
        Ok((ledger, found))
    }

    fn request(
        &self,
        job: impl FnOnce(SyncSender<Result<(), LedgerError>>) -> FileJob,
    ) -> Result<(), LedgerError> {
        let (reply, response) = sync_channel(1);
        let _ = self.jobs.send(job(reply));
        response.recv().unwrap_or(Err(LedgerError::Closed))
    }
}

impl Ledger for FileLedger {
    fn submit(&self, change: MarkChange, done: CommitCallback) {
        // This fails only if the thread has panicked. Then the change's outcome is unknown, and it gets no response.
        let _ = self.jobs.send(FileJob::Change(change, done));
        self.shared.linger.record_change();
    }

    fn floors(&self) -> Floors {
        self.floors.clone()
    }

    fn change_floors(&self, change: FloorChange, done: CommitCallback) {
        let _ = self.jobs.send(FileJob::Floors(change, done));
    }

    fn scan(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<NamedMarks, LedgerError> {
        self.shared.read(|store| store.scan(prefix, after, limit))
    }

    fn together(&self, submit: &mut dyn FnMut()) {
        self.shared.submit_barrier.during(submit);
    }

    fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, LedgerError> {
        self.shared.read(|store| store.audit_trail(limit))
    }

    fn recovery_record(&self) -> RecoveryRecord<'_> {
        RecoveryRecord {
            sessions: Some(self),
            usage_tracking: UsageTracking::Alone(self),
            raises: None,
        }
    }

    /// True if this run could not store its marker at its start. No fenced write may be sent until the marker is
    /// stored, because the next start would not notice a crash.
    fn is_leased(&self) -> bool {
        !self.stored_marker_at_start
    }

    fn is_failing(&self) -> bool {
        self.shared.failing.load(Ordering::Relaxed)
    }

    fn owned(&self) -> bool {
        self.shared.marked.load(Ordering::Acquire)
    }

    fn note_settle_after(&self, settle_after: Duration) -> Result<(), LedgerError> {
        self.request(|reply| FileJob::Settle(settle_after, reply))
    }

    fn close(&self, clean: bool) -> Result<(), LedgerError> {
        self.request(|reply| FileJob::Close(clean, reply))
    }
}

impl Drop for FileLedger {
    fn drop(&mut self) {
        let _ = self.jobs.send(FileJob::Stop);
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

/// Creates the file of the marks if the folder never had one. The file has a temporary name until it is complete.
fn create_if_new(folder: &LockedFolder) -> Result<(), FileOpenError> {
    if folder.holds_marks()? {
        return Ok(());
    }
    let unfinished = folder.unfinished();
    MarksDatabase::create(&unfinished, &HeadRecord::default().marked(RunMarker::default()))
        .and_then(MarksDatabase::close)
        .map_err(|error| error.into_open_error(&unfinished))?;
    folder
        .replace()
        .and_then(|()| folder.sync())
        .map_err(|e| MarksFileError::from_write("put it in place", &e).into_open_error(&folder.marks()))
}

/// Opens and verifies the database, and begins a run. The run's marker is durable before anything else happens.
/// Also returns how the last run has ended, and the floors.
fn begin(
    mut folder: LockedFolder,
    settle_after: Duration,
    on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    on_mark: &mut dyn FnMut(&str, Mark),
) -> Result<(FileWriter, RunMarker, Floors), MarksFileError> {
    let file = folder.marks();
    let (store, head, no_room) = match MarksDatabase::open(&file, on_mark) {
        Ok((store, head)) => {
            folder.mark_initialised()?;
            (store, head, None)
        }
        Err(full @ MarksFileError::Full(_)) => {
            // The database needs a repair after the last run, and the disk has no room for that. So repair it in memory.
            let (store, head) = MarksDatabase::open_read_only(MarksFile::open(&file)?, on_mark)?;
            (store, head, Some(full))
        }
        Err(error) => return Err(error),
    };
    let found = store.last_run_marker(&head)?;
    let floors = store.floors(&head)?;
    let marker = take_over(Some(found), settle_after).marker;
    let now = Instant::now();
    let mut journal = JournalState::new(
        (!found.clean || head.journal.is_some()).then(|| store.journal(&head, folder.has_journal_flag())),
        now,
    );
    let begun = match no_room {
        None => write_marker(&mut folder, &store, &head.marked(marker), &mut journal),
        Some(error) => Err(FailedCommit {
            error,
            attempted: None,
        }),
    };
    let mut writer = FileWriter {
        disk: store.disk(),
        shared: Arc::new(FileLedgerShared {
            store: RwLock::new(Ok(store)),
            marked: AtomicBool::new(true),
            submit_barrier: SubmitBarrier::default(),
            linger: CommitLinger::default(),
            failing: AtomicBool::new(false),
            inbox: JournalInbox::default(),
        }),
        folder,
        head,
        marker,
        outage: None,
        witness_pending: false,
        compaction: CompactionPolicy::default(),
        journal,
        events_due: None,
        is_journal_revoked: false,
        on_commit,
    };
    match begun {
        Ok(head) => writer.head = head,
        Err(full) if matches!(full.error, MarksFileError::Full(_)) => begin_on_full_disk(&mut writer, full)?,
        Err(unfinished) => return Err(unfinished.error),
    }
    Ok((writer, found, floors))
}

fn write_marker(
    folder: &mut LockedFolder,
    store: &MarksDatabase,
    head: &HeadRecord,
    journal: &mut JournalState,
) -> Result<HeadRecord, FailedCommit> {
    let head = store.commit(head, std::iter::empty(), None, &journal.edit(Instant::now()))?;
    let disk = store.disk();
    let declared = writer::declare(folder, &disk, &head);
    // The fsync also makes this commit's number in the file's first page durable.
    FailedCommit::after(head, declared.and_then(|()| disk.sync()))
}

/// Begins a run while the disk is full. The marks can be read, and the file's first page has a slot for the marker
/// that needs no new space. If even that can't be written, no fenced write may be sent, because the next start
/// would not notice a crash.
fn begin_on_full_disk(writer: &mut FileWriter, full: FailedCommit) -> Result<(), MarksFileError> {
    let error = full.error.clone();
    let marker = PageMarker {
        sequence: full.attempted.as_deref().unwrap_or(&writer.head).sequence,
        settle_ms: ceil_millis(writer.marker.settle_after),
    };
    // Set this first. Otherwise `close_after_failure` would log a failed commit.
    writer.shared.failing.store(true, Ordering::Relaxed);
    writer.close_after_failure(full);
    let disk = writer.disk.without_fault()?;
    // If the last run has ended uncleanly with the same wait or a longer one, its marker is enough. But the
    // journal must not be trusted any more, because it will lack the resources that this run uses.
    let is_enough = !writer.head.clean && writer.head.settle_ms >= marker.settle_ms;
    let is_marked =
        is_enough && writer.folder.clear_journal_flag().is_ok() || disk.mark_unclean(marker).is_ok();
    writer.disk = disk.without_fault()?;
    writer.is_journal_revoked = is_marked;
    writer.journal.record_failure(Instant::now());
    if is_marked {
        writer.shared.inbox.pending.lock().cover = CrashCover::Everything;
    }
    writer.shared.marked.store(is_marked, Ordering::Release);
    if is_marked {
        tracing::error!(trouble = %error, "the disk of the marks is full: new holders get 503 until there is room");
    } else {
        tracing::error!(trouble = %error, "the marks can't be written at all: only reads are forwarded until it can");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
