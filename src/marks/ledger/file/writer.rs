//! The thread that writes the file ledger, the database of the marks (each resource's highest token). It collects the
//! queued changes into one durable commit, and then calls each caller's callback. After a failure it reopens the
//! database, or finds that this is impossible. Each commit also writes the *marker*, which tells the next start whether
//! this run has stopped cleanly, and updates the *journal* of the resources in use.
//!
//! It acknowledges nothing that is not durable. After a failed write or fsync it doesn't trust the file, because the
//! kernel may have dropped pages that never reached the disk. So it reads the file from the disk again, compares it
//! with what was acknowledged, and copies all of it into a new file.
//!
//! While the open files are moved away from the ledger's path, it acknowledges nothing, and creates no file there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use parking_lot::RwLock;

use super::compaction::CompactionPolicy;
use super::database::{FailedCommit, MarksDatabase};
use super::disk::MarksFile;
use super::error::{MarksFileError, RECOVERY_HINT};
use super::folder::LockedFolder;
use super::inbox::JournalInbox;
use super::journal::JournalEdit;
use super::journal_state::JournalState;
use super::linger::CommitLinger;
use super::record::HeadRecord;
use super::reopen::{copy_to_new_file, reopen};
use crate::marks::ledger::submit_barrier::SubmitBarrier;
use crate::marks::ledger::{CommitCallback, FloorChange, LedgerError, MarkChange, RunMarker, notify_callers};

/// What the ledger's thread shares with the threads that use the ledger.
pub(super) struct FileLedgerShared {
    /// The open database, or why it is closed.
    pub(super) store: RwLock<Result<MarksDatabase, LedgerError>>,
    /// Whether this run's marker is stored, so that the next start would notice a crash. Fenced writes need that.
    pub(super) marked: AtomicBool,
    /// Whether the latest commit has failed. Only the first failure is logged.
    pub(super) failing: AtomicBool,
    pub(super) submit_barrier: SubmitBarrier,
    pub(super) linger: CommitLinger,
    pub(super) inbox: JournalInbox,
}

impl FileLedgerShared {
    /// Reads from the database if it is open. The database stays open until the read is over.
    pub(super) fn read<T>(
        &self,
        work: impl FnOnce(&MarksDatabase) -> Result<T, MarksFileError>,
    ) -> Result<T, LedgerError> {
        match &*self.store.read() {
            Ok(store) => work(store).map_err(|error| error.to_ledger_error()),
            Err(error) => Err(error.clone()),
        }
    }

    /// Takes the open database out. Later reads get the error `instead`.
    fn take(&self, instead: LedgerError) -> Option<MarksDatabase> {
        std::mem::replace(&mut *self.store.write(), Err(instead)).ok()
    }
}

/// A request to the ledger's thread. The queue needs no limit, because the number of waiting callers has one.
pub(super) enum FileJob {
    Change(MarkChange, CommitCallback),
    /// The journal's inbox has got its first event, or the first one that a caller waits for.
    JournalEvents,
    Floors(FloorChange, CommitCallback),
    Settle(Duration, SyncSender<Result<(), LedgerError>>),
    Close(bool, SyncSender<Result<(), LedgerError>>),
    Stop,
}

pub(super) struct FileWriter {
    pub(super) shared: Arc<FileLedgerShared>,
    pub(super) folder: LockedFolder,
    /// The file that must be at the ledger's path. It stays open and locked during an outage.
    pub(super) disk: MarksFile,
    /// The latest acknowledged head, the record that sums up a commit. The database must hold exactly this head, or
    /// that of the one commit that was attempted after it.
    pub(super) head: HeadRecord,
    /// This run's marker, which each commit writes. It tells the next start how long to wait after a crash.
    pub(super) marker: RunMarker,
    /// The state of the recovery. `None` while the database is open, and once it can't recover.
    pub(super) outage: Option<OutageState>,
    /// Whether the latest commit's witness (its number in the file's first page) still needs an fsync.
    pub(super) witness_pending: bool,
    pub(super) compaction: CompactionPolicy,
    pub(super) journal: JournalState,
    /// When to take the journal's events that no caller waits for.
    pub(super) events_due: Option<Instant>,
    /// Whether it is durable that the next start won't trust the journal.
    pub(super) is_journal_revoked: bool,
    pub(super) on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
}

/// The database was closed after a failure, and may be reopened.
pub(super) struct OutageState {
    /// The heads that the database may hold.
    known: Vec<HeadRecord>,
    /// Whether the database has to move to a new file, because writes to the old one may not reach the disk.
    needs_new_file: bool,
    /// Whether the open files were moved away from the ledger's path. That is logged once.
    displaced: bool,
    retry_at: Instant,
    pause: Duration,
}

impl FileWriter {
    pub(super) fn run(mut self, jobs: &Receiver<FileJob>) {
        // If this run has begun on a full disk, reopen the database so that it can at least be read.
        let _still_full = self.ensure_open(false);
        // A job that was received while changes were collected, and has to run next.
        let mut next = None;
        loop {
            match next.take().or_else(|| self.wait(jobs)) {
                Some(FileJob::Change(change, done)) => {
                    next = self.gather_and_commit(vec![(change, done)], jobs)
                }
                Some(FileJob::JournalEvents) if self.has_waiting_events() => {
                    next = self.gather_and_commit(Vec::new(), jobs)
                }
                Some(FileJob::JournalEvents) => {}
                Some(FileJob::Floors(change, done)) => {
                    let result = self.commit(self.marker, &[], Some(&change));
                    self.notify_callers([done], &result);
                    // Compact only after a commit, because only then is the head sure to have this run's marker.
                    if result.is_ok() {
                        self.compact();
                    }
                }
                Some(FileJob::Settle(wait, reply)) => {
                    let _ = reply.send(self.set_settle_after(wait));
                }
                Some(FileJob::Close(clean, reply)) => {
                    let _ = reply.send(self.close(clean));
                }
                Some(FileJob::Stop) => break,
                None if self.is_journal_due() || self.needs_commit() => self.commit_batch(Vec::new()),
                None => self.sync_witness(),
            }
        }
        self.close_inbox();
        // Without `FileJob::Close`, the marker still says that this run has not stopped cleanly.
        if let Some(store) = self.shared.take(LedgerError::Closed) {
            let _ = store.close();
        }
    }

    /// Commits the batch together with the changes queued since. Returns the first job that can't share the commit.
    fn gather_and_commit(
        &mut self,
        mut batch: Vec<(MarkChange, CommitCallback)>,
        jobs: &Receiver<FileJob>,
    ) -> Option<FileJob> {
        self.shared.linger.wait();
        self.shared.submit_barrier.wait(SUBMIT_WAIT_MAX);
        let mut next = None;
        while next.is_none() && batch.len() < BATCH_MAX {
            match jobs.try_recv() {
                Ok(FileJob::Change(change, done)) => batch.push((change, done)),
                Ok(FileJob::JournalEvents) => {}
                Ok(other) => next = Some(other),
                Err(_) => break,
            }
        }
        self.commit_batch(batch);
        next
    }

    /// Whether the thread has to try a commit although no change is queued: to store this run's marker, or to reopen
    /// the database so that operators and reloads can read it.
    fn needs_commit(&self) -> bool {
        !self.shared.marked.load(Ordering::Relaxed) || self.outage.is_some()
    }

    /// Waits for the next job. Returns `None` if other work becomes due first.
    fn wait(&self, jobs: &Receiver<FileJob>) -> Option<FileJob> {
        let timeout = if self.needs_commit() {
            RETRY_PAUSE
        } else if self.witness_pending {
            WITNESS_SYNC_DELAY
        } else if let Some(due) = self.journal_due() {
            due.saturating_duration_since(Instant::now())
        } else {
            return Some(jobs.recv().unwrap_or(FileJob::Stop));
        };
        match jobs.recv_timeout(timeout) {
            Ok(job) => Some(job),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(FileJob::Stop),
        }
    }

    fn commit_batch(&mut self, batch: Vec<(MarkChange, CommitCallback)>) {
        let started = Instant::now();
        let result = self.commit(self.marker, &batch, None);
        self.shared.linger.record_commit(batch.len(), started.elapsed());
        self.notify_callers(batch.into_iter().map(|(_, done)| done), &result);
    }

    fn notify_callers(
        &mut self,
        callers: impl IntoIterator<Item = CommitCallback>,
        result: &Result<(), LedgerError>,
    ) {
        notify_callers(callers, result);
        // After a full disk, the database can be reopened for reading right away. And files that were moved away
        // may be back.
        if self.outage.as_ref().is_some_and(|outage| !outage.needs_new_file) {
            let _ = self.ensure_open(false);
        }
    }

    /// Copies the database to a new file if most of this one is unused.
    fn compact(&mut self) {
        let size = |disk: &MarksFile| disk.metadata().map_or(0, |metadata| metadata.len());
        let marks = self.head.marks.count;
        if !self.compaction.should_compact(size(&self.disk), marks) {
            return;
        }
        let made = match &*self.shared.store.read() {
            Ok(store) => copy_to_new_file(&self.folder, &mut self.disk, store, &self.head).map_err(|error| {
                let is_in_place = self.folder.check_in_place(&store.disk()).is_ok();
                (error, is_in_place)
            }),
            Err(_) => return,
        };
        match made {
            Ok(made) => {
                let old = std::mem::replace(&mut *self.shared.store.write(), Ok(made));
                if let Ok(old) = old {
                    old.abandon(&MarksFileError::Broken("replaced by a new file".into()));
                }
                // Cause a commit soon, because only a commit declares the journal valid in the new file.
                self.journal.rewrite_soon(Instant::now());
            }
            Err((error, true)) => {
                tracing::warn!(trouble = %error, "the file of the marks could not be made smaller, and stays as it is");
                let _the_next_start_does_it = self.folder.discard_unfinished();
            }
            Err((error, false)) => {
                // The name of the new file may not be durable.
                let error = MarksFileError::Broken(error.to_string());
                let attempted = None;
                self.close_after_failure(FailedCommit { error, attempted });
            }
        }
        self.compaction.record_size(size(&self.disk), marks);
    }

    fn set_settle_after(&mut self, settle_after: Duration) -> Result<(), LedgerError> {
        let marker = RunMarker {
            settle_after,
            ..self.marker
        };
        self.commit(marker, &[], None)?;
        self.marker = marker;
        Ok(())
    }

    fn close(&mut self, clean: bool) -> Result<(), LedgerError> {
        self.close_inbox();
        // Reopen the database without any backoff, because there is no later attempt.
        let mut result = self.ensure_open(true);
        if clean && result.is_ok() {
            result = self.commit(RunMarker { clean, ..self.marker }, &[], None);
        }
        if clean && matches!(result, Err(LedgerError::Full(_))) && self.head.clean {
            // The last commit is the clean stop of an earlier run. Only the marker in the file's first page says
            // that a run has begun since, so it is enough to remove that.
            let unmarked = self.disk.without_fault().and_then(|disk| disk.unmark());
            result = unmarked.map_err(|error| error.to_ledger_error());
        }
        if let Some(store) = self.shared.take(LedgerError::Closed)
            && let Err(error) = store.close()
        {
            tracing::warn!(trouble = %error, "the file of the marks was not closed properly; the next start repairs it");
        }
        self.outage = None;
        result
    }

    /// Makes the marker, the changes and the journal's events durable in one transaction, if anything is new.
    fn commit(
        &mut self,
        marker: RunMarker,
        batch: &[(MarkChange, CommitCallback)],
        of_floors: Option<&FloorChange>,
    ) -> Result<(), LedgerError> {
        let is_asked_for =
            !batch.is_empty() || of_floors.is_some() || marker != self.marker || self.needs_commit();
        let is_open = self.ensure_open(false);
        let journal_batch = self.begin_journal_batch(batch);
        let started = Instant::now();
        let is_over = marker.clean && !self.shared.inbox.keeps_journal.load(Ordering::Acquire);
        let edit = if is_over {
            &JournalEdit::Delete
        } else {
            &journal_batch.edit
        };
        let is_needed = is_asked_for || !matches!(edit, JournalEdit::Keep);
        let result = is_open.and_then(|()| match is_needed {
            true => self.write(marker, batch, of_floors, edit),
            false => Ok(()),
        });
        if result.is_ok() && (is_asked_for || is_needed && journal_batch.has_requests) {
            (self.on_commit)(started.elapsed());
        }
        self.end_journal_batch(journal_batch.waiting, &result);
        result
    }

    fn write(
        &mut self,
        marker: RunMarker,
        batch: &[(MarkChange, CommitCallback)],
        of_floors: Option<&FloorChange>,
        edit: &JournalEdit,
    ) -> Result<(), LedgerError> {
        if let Err(error) = self.folder.check_in_place(&self.disk) {
            let attempted = None;
            return Err(self.close_after_failure(FailedCommit { error, attempted }));
        }
        let changes = batch.iter().map(|(change, _)| change);
        let result = match &*self.shared.store.read() {
            Ok(store) => store.commit(&self.head.marked(marker), changes, of_floors, edit),
            Err(error) => return Err(error.clone()),
        };
        let result = result.and_then(|next| {
            // Checked again after the fsync: if the files were moved meanwhile, the next start won't find this
            // commit.
            let in_place = self.folder.check_in_place(&self.disk);
            self.is_journal_revoked &= in_place.is_err();
            let declared = in_place.and_then(|()| declare(&mut self.folder, &self.disk, &next));
            FailedCommit::after(next, declared)
        });
        self.head = result.map_err(|unfinished| self.close_after_failure(unfinished))?;
        self.witness_pending = true;
        self.shared.marked.store(true, Ordering::Release);
        if self.shared.failing.swap(false, Ordering::Relaxed) {
            tracing::info!(file = %self.folder.marks().display(), "the marks are back: a commit has succeeded");
        }
        Ok(())
    }

    /// Syncs the latest witness while the thread is idle. Otherwise the next commit does that.
    fn sync_witness(&mut self) {
        self.witness_pending = false;
        let is_open = self.shared.store.read().is_ok();
        if is_open && let Err(error) = self.disk.sync() {
            let attempted = None;
            self.close_after_failure(FailedCommit { error, attempted });
        }
    }

    /// Closes the database after a failure, until [`FileWriter::ensure_open`] opens it again.
    pub(super) fn close_after_failure(&mut self, unfinished: FailedCommit) -> LedgerError {
        let FailedCommit {
            error: file_error,
            attempted,
        } = unfinished;
        let error = file_error.to_ledger_error();
        let displaced = matches!(file_error, MarksFileError::Displaced(_));
        if displaced {
            log_displaced(&file_error);
        } else if !self.shared.failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(file = %self.folder.marks().display(), trouble = %file_error, "a commit failed; raises are refused until one succeeds");
        }
        if let Some(store) = self.shared.take(error.clone()) {
            store.abandon(&file_error);
        }
        self.outage = Some(OutageState {
            known: [self.head]
                .into_iter()
                .chain(attempted.map(|head| *head))
                .collect(),
            needs_new_file: taints_file(&file_error),
            displaced,
            retry_at: Instant::now(),
            pause: PAUSE_MIN,
        });
        error
    }

    /// Whether the database has failed, and has to move to a new file.
    pub(super) fn needs_new_file(&self) -> bool {
        self.outage.as_ref().is_some_and(|outage| outage.needs_new_file)
    }

    /// Reopens the database if it is closed. If it needs a new file, the attempts back off, unless `now`
    /// is set.
    fn ensure_open(&mut self, now: bool) -> Result<(), LedgerError> {
        let Err(unavailable) = self.shared.read(|_| Ok(())) else {
            return Ok(());
        };
        let Some(outage) = &mut self.outage else {
            return Err(unavailable);
        };
        if outage.needs_new_file && !now && Instant::now() < outage.retry_at {
            return Err(unavailable);
        }
        let needs_new_file = outage.needs_new_file.then_some(self.marker);
        let error = match reopen(&self.folder, &mut self.disk, &outage.known, needs_new_file) {
            Ok((store, head)) => {
                self.head = head;
                self.outage = None;
                *self.shared.store.write() = Ok(store);
                return Ok(());
            }
            Err(file_error @ (MarksFileError::Damaged(_) | MarksFileError::Version(_))) => {
                tracing::error!(
                    file = %self.folder.marks().display(),
                    trouble = %file_error,
                    "after a failed write the file of the marks does not hold what was acknowledged, so raises are refused from now \
                     on. Stop this gate; {RECOVERY_HINT}"
                );
                self.outage = None;
                file_error.to_ledger_error()
            }
            Err(file_error) => {
                let displaced = matches!(file_error, MarksFileError::Displaced(_));
                if displaced && !outage.displaced {
                    log_displaced(&file_error);
                }
                outage.displaced = displaced;
                outage.needs_new_file |= taints_file(&file_error);
                outage.retry_at = Instant::now() + outage.pause;
                outage.pause = (outage.pause * 2).min(PAUSE_MAX);
                file_error.to_ledger_error()
            }
        };
        *self.shared.store.write() = Err(error.clone());
        Err(error)
    }
}

/// Whether the file can't be trusted after this failure, because it is not known what has reached the disk.
fn taints_file(error: &MarksFileError) -> bool {
    !matches!(error, MarksFileError::Full(_) | MarksFileError::Displaced(_))
}

fn log_displaced(error: &MarksFileError) {
    tracing::error!(
        trouble = %error,
        "the files of the marks are not where they were, so raises are refused until the same files are there again. Put them \
         back, or stop this gate. If only the lock file is gone, start it again then; if the marks are lost: {RECOVERY_HINT}"
    );
}

/// After a durable commit, records whether the next start may trust the journal.
pub(super) fn declare(
    folder: &mut LockedFolder,
    disk: &MarksFile,
    head: &HeadRecord,
) -> Result<(), MarksFileError> {
    let counts = head.journal.is_some() && !head.clean;
    folder.set_journal_flag(counts);
    match counts {
        true => disk.declare(head.settle_ms),
        false => disk.revoke_declaration(),
    }
}

/// The most changes in one transaction.
const BATCH_MAX: usize = 4096;
/// How long a commit waits at most for a thread that is still submitting the changes of one pipeline.
const SUBMIT_WAIT_MAX: Duration = Duration::from_millis(100);
/// If no job comes for this long after a commit, the commit's witness (its number in the file's first page) is synced.
/// The delay keeps that fsync from holding up a commit that follows at once.
const WITNESS_SYNC_DELAY: Duration = Duration::from_millis(20);
/// The time between two attempts at a commit that no caller has requested: see [`FileWriter::needs_commit`].
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
