//! The ledger's thread. It gathers the queued changes into one durable commit, and then calls each `done`.
//! After a failure it brings the store back, or finds that this is impossible.
//!
//! It acknowledges nothing that is not durable, and trusts no file after a failed write or fsync: the kernel
//! may have dropped pages that never reached the disk. So it reads such a file from the disk again, compares
//! it with what was acknowledged, and copies all of it into a new file.
//!
//! It also acknowledges nothing while the open files are not the ones at the store's path, and then it puts
//! no other file there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use parking_lot::RwLock;

use super::disk::{Disk, forget_cache};
use super::error::{FileError, WAY_OUT};
use super::folder::Folder;
use super::inbox::Inbox;
use super::journal::Edit;
use super::journal_state::JournalState;
use super::pace::Pace;
use super::record::Head;
use super::slack::Slack;
use super::store::{Store, Unfinished};
use crate::marks::ledger::gathering::Gathering;
use crate::marks::ledger::{Change, Done, FloorChange, Found, StoreError, tell};

/// What the ledger's thread shares with the threads that use the ledger.
pub(super) struct Shared {
    /// The open store, or why it is down.
    pub(super) store: RwLock<Result<Store, StoreError>>,
    /// Whether the next start would notice a crash of this run. Until then nothing that is fenced may be
    /// sent.
    pub(super) marked: AtomicBool,
    /// Whether the latest commit has failed. The log says it once.
    pub(super) failing: AtomicBool,
    pub(super) gathering: Gathering,
    pub(super) pace: Pace,
    pub(super) inbox: Inbox,
}

impl Shared {
    /// Reads from the store if it is open. The store stays open until the read is over.
    pub(super) fn read<T>(&self, work: impl FnOnce(&Store) -> Result<T, FileError>) -> Result<T, StoreError> {
        match &*self.store.read() {
            Ok(store) => work(store).map_err(|trouble| trouble.told()),
            Err(error) => Err(error.clone()),
        }
    }

    fn take(&self, instead: StoreError) -> Option<Store> {
        std::mem::replace(&mut *self.store.write(), Err(instead)).ok()
    }
}

/// A request to the ledger's thread. The keeper bounds how many raises wait at once, and so the length of the
/// queue.
pub(super) enum Job {
    Change(Change, Done),
    /// The inbox has its first note, or the first one that a caller waits for.
    Notes,
    Floors(FloorChange, Done),
    Settle(Duration, SyncSender<Result<(), StoreError>>),
    Close(bool, SyncSender<Result<(), StoreError>>),
    Stop,
}

pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) folder: Folder,
    /// The file that must be at the store's path. It stays open and locked while the store is down.
    pub(super) disk: Disk,
    /// The latest head that was acknowledged. The store must hold exactly this one, or that of the one commit
    /// that was attempted after it.
    pub(super) head: Head,
    /// What each commit of this run writes beside its changes, until the run ends.
    pub(super) marker: Found,
    /// How the store may come back. `None` while it is open, and once it can't come back.
    pub(super) down: Option<Down>,
    /// Whether the latest commit's witness is written and not yet synced.
    pub(super) witness_pending: bool,
    pub(super) slack: Slack,
    pub(super) journal: JournalState,
    /// When the notes are taken that nobody waits for.
    pub(super) notes_due: Option<Instant>,
    /// Whether it is durable that the journal is not declared.
    pub(super) is_revoked: bool,
    pub(super) on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
}

/// The store is down and may come back.
pub(super) struct Down {
    /// The heads that the store may hold.
    known: Vec<Head>,
    /// Whether the store has to go on in a new file, because the old one may not reach the disk.
    remake: bool,
    /// Whether the open files are not the ones at the store's path. The log says it once.
    displaced: bool,
    retry_at: Instant,
    pause: Duration,
}

impl Writer {
    pub(super) fn run(mut self, jobs: &Receiver<Job>) {
        // If this run has begun without room for a commit, the store can at least be read.
        let _still_full = self.come_back(false);
        // The job that came after a batch of changes.
        let mut next = None;
        loop {
            match next.take().or_else(|| self.wait(jobs)) {
                Some(Job::Change(change, done)) => next = self.gather(vec![(change, done)], jobs),
                Some(Job::Notes) if self.has_waiting_notes() => next = self.gather(Vec::new(), jobs),
                Some(Job::Notes) => {}
                Some(Job::Floors(change, done)) => {
                    let result = self.commit(self.marker, &[], Some(&change));
                    self.answer([done], &result);
                    // Only after a commit is the head sure to have the marker of this run.
                    if result.is_ok() {
                        self.shrink();
                    }
                }
                Some(Job::Settle(wait, reply)) => {
                    let _ = reply.send(self.set_settle(wait));
                }
                Some(Job::Close(clean, reply)) => {
                    let _ = reply.send(self.close(clean));
                }
                Some(Job::Stop) => break,
                None if self.is_journal_due() || self.needs_commit() => self.batch(Vec::new()),
                None => self.carry_witness(),
            }
        }
        self.close_inbox();
        // Without a close, the marker still says that this run is not cleanly ended.
        if let Some(store) = self.shared.take(StoreError::Closed) {
            let _ = store.close();
        }
    }

    /// Commits the batch together with all that has come since. Returns the first job that can't share the commit.
    fn gather(&mut self, mut batch: Vec<(Change, Done)>, jobs: &Receiver<Job>) -> Option<Job> {
        self.shared.pace.wait();
        self.shared.gathering.wait(GATHERING_MAX);
        let mut next = None;
        while next.is_none() && batch.len() < BATCH_MAX {
            match jobs.try_recv() {
                Ok(Job::Change(change, done)) => batch.push((change, done)),
                Ok(Job::Notes) => {}
                Ok(other) => next = Some(other),
                Err(_) => break,
            }
        }
        self.batch(batch);
        next
    }

    /// Whether the thread has to try a commit without waiting for a raise: to mark this run, or to open the
    /// store again. Operators and reloads need to read it.
    fn needs_commit(&self) -> bool {
        !self.shared.marked.load(Ordering::Relaxed) || self.down.is_some()
    }

    /// The next job, or `None` if none came for so long that there is other work to do.
    fn wait(&self, jobs: &Receiver<Job>) -> Option<Job> {
        let patience = if self.needs_commit() {
            RETRY_PAUSE
        } else if self.witness_pending {
            QUIET
        } else if let Some(due) = self.journal_due() {
            due.saturating_duration_since(Instant::now())
        } else {
            return Some(jobs.recv().unwrap_or(Job::Stop));
        };
        match jobs.recv_timeout(patience) {
            Ok(job) => Some(job),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Job::Stop),
        }
    }

    fn batch(&mut self, batch: Vec<(Change, Done)>) {
        let started = Instant::now();
        let result = self.commit(self.marker, &batch, None);
        self.shared.pace.note_commit(batch.len(), started.elapsed());
        self.answer(batch.into_iter().map(|(_, done)| done), &result);
    }

    fn answer(&mut self, callers: impl IntoIterator<Item = Done>, result: &Result<(), StoreError>) {
        tell(callers, result);
        // If the disk is full, the store was only closed, and can be opened again for reading. And files that
        // were moved away may be back.
        if self.down.as_ref().is_some_and(|down| !down.remake) {
            let _ = self.come_back(false);
        }
    }

    /// Goes on in a new file if most of this one is unused.
    fn shrink(&mut self) {
        let size = |disk: &Disk| disk.metadata().map_or(0, |metadata| metadata.len());
        let marks = self.head.marks.count;
        if !self.slack.is_large(size(&self.disk), marks) {
            return;
        }
        let made = match &*self.shared.store.read() {
            Ok(store) => remade(&self.folder, &mut self.disk, store, &self.head).map_err(|trouble| {
                let is_in_place = self.folder.stands(&store.disk()).is_ok();
                (trouble, is_in_place)
            }),
            Err(_) => return,
        };
        match made {
            Ok(made) => {
                let old = std::mem::replace(&mut *self.shared.store.write(), Ok(made));
                if let Ok(old) = old {
                    old.abandon(&FileError::Broken("replaced by a new file".into()));
                }
                // That commit declares the journal in the new file.
                self.journal.rewrite_soon(Instant::now());
            }
            Err((trouble, true)) => {
                tracing::warn!(%trouble, "the file of the marks could not be made smaller, and stays as it is");
                let _the_next_start_does_it = self.folder.discard_unfinished();
            }
            Err((trouble, false)) => {
                // The name of the new file may not be durable.
                let trouble = FileError::Broken(trouble.to_string());
                let attempted = None;
                self.go_down(Unfinished { trouble, attempted });
            }
        }
        self.slack.learn(size(&self.disk), marks);
    }

    fn set_settle(&mut self, settle_after: Duration) -> Result<(), StoreError> {
        let marker = Found {
            settle_after,
            ..self.marker
        };
        self.commit(marker, &[], None)?;
        self.marker = marker;
        Ok(())
    }

    fn close(&mut self, clean: bool) -> Result<(), StoreError> {
        self.close_inbox();
        // The store must come back now, because there is no later attempt.
        let mut result = self.come_back(true);
        if clean && result.is_ok() {
            result = self.commit(Found { clean, ..self.marker }, &[], None);
        }
        if clean && matches!(result, Err(StoreError::Full(_))) && self.head.clean {
            // The last commit is the clean end of an earlier run. Only our page says that a run has begun
            // since.
            let unmarked = self.disk.again().and_then(|disk| disk.unmark());
            result = unmarked.map_err(|trouble| trouble.told());
        }
        if let Some(store) = self.shared.take(StoreError::Closed)
            && let Err(trouble) = store.close()
        {
            tracing::warn!(%trouble, "the file of the marks was not closed properly; the next start repairs it");
        }
        self.down = None;
        result
    }

    /// Makes the marker, the changes and the notes durable in one transaction, if there is anything new.
    fn commit(
        &mut self,
        marker: Found,
        batch: &[(Change, Done)],
        of_floors: Option<&FloorChange>,
    ) -> Result<(), StoreError> {
        let is_asked_for =
            !batch.is_empty() || of_floors.is_some() || marker != self.marker || self.needs_commit();
        let is_open = self.come_back(false);
        let (turn, started) = (self.begin_turn(batch), Instant::now());
        let is_over = marker.clean && !self.shared.inbox.keeps.load(Ordering::Acquire);
        let edit = if is_over { &Edit::Delete } else { &turn.edit };
        let is_needed = is_asked_for || !matches!(edit, Edit::Keep);
        let result = is_open.and_then(|()| match is_needed {
            true => self.write(marker, batch, of_floors, edit),
            false => Ok(()),
        });
        if result.is_ok() && (is_asked_for || is_needed && turn.has_requests) {
            (self.on_commit)(started.elapsed());
        }
        self.end_turn(turn.waiting, &result);
        result
    }

    fn write(
        &mut self,
        marker: Found,
        batch: &[(Change, Done)],
        of_floors: Option<&FloorChange>,
        edit: &Edit,
    ) -> Result<(), StoreError> {
        if let Err(trouble) = self.folder.stands(&self.disk) {
            let attempted = None;
            return Err(self.go_down(Unfinished { trouble, attempted }));
        }
        let changes = batch.iter().map(|(change, _)| change);
        let result = match &*self.shared.store.read() {
            Ok(store) => store.commit(&self.head.marked(marker), changes, of_floors, edit),
            Err(error) => return Err(error.clone()),
        };
        let result = result.and_then(|next| {
            // Checked again after the fsync: if the files were moved meanwhile, the next start won't find this
            // commit.
            let stands = self.folder.stands(&self.disk);
            self.is_revoked &= stands.is_err();
            let declared =
                stands.and_then(|()| declare(&mut self.folder, &self.disk, &next, self.journal.has_begun()));
            Unfinished::after(next, declared)
        });
        self.head = result.map_err(|unfinished| self.go_down(unfinished))?;
        self.witness_pending = true;
        self.shared.marked.store(true, Ordering::Release);
        if self.shared.failing.swap(false, Ordering::Relaxed) {
            tracing::info!(file = %self.folder.marks().display(), "the marks are back: a commit has succeeded");
        }
        Ok(())
    }

    /// Carries the latest witness to the disk while nothing else is to do. Otherwise the next commit does it.
    fn carry_witness(&mut self) {
        self.witness_pending = false;
        let is_open = self.shared.store.read().is_ok();
        if is_open && let Err(trouble) = self.disk.sync() {
            let attempted = None;
            self.go_down(Unfinished { trouble, attempted });
        }
    }

    /// Closes the store after a failure, until [`Writer::come_back`] opens it again.
    pub(super) fn go_down(&mut self, unfinished: Unfinished) -> StoreError {
        let Unfinished { trouble, attempted } = unfinished;
        let error = trouble.told();
        let displaced = matches!(trouble, FileError::Displaced(_));
        if displaced {
            say_displaced(&trouble);
        } else if !self.shared.failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(file = %self.folder.marks().display(), %trouble, "a commit failed; raises are refused until one succeeds");
        }
        if let Some(store) = self.shared.take(error.clone()) {
            store.abandon(&trouble);
        }
        self.down = Some(Down {
            known: [self.head]
                .into_iter()
                .chain(attempted.map(|head| *head))
                .collect(),
            remake: taints_file(&trouble),
            displaced,
            retry_at: Instant::now(),
            pause: PAUSE_MIN,
        });
        error
    }

    /// Whether the store is down, and has to go on in a new file.
    pub(super) fn needs_new_file(&self) -> bool {
        self.down.as_ref().is_some_and(|down| down.remake)
    }

    /// Makes sure that the store is open. If it needs a new file, the attempts have growing pauses between
    /// them; `now` means to try at once.
    fn come_back(&mut self, now: bool) -> Result<(), StoreError> {
        let Err(unavailable) = self.shared.read(|_| Ok(())) else {
            return Ok(());
        };
        let Some(down) = &mut self.down else {
            return Err(unavailable);
        };
        if down.remake && !now && Instant::now() < down.retry_at {
            return Err(unavailable);
        }
        let remake = down.remake.then_some(self.marker);
        let error = match reopen(&self.folder, &mut self.disk, &down.known, remake) {
            Ok((store, head)) => {
                self.head = head;
                self.down = None;
                *self.shared.store.write() = Ok(store);
                return Ok(());
            }
            Err(trouble @ (FileError::Damaged(_) | FileError::Version(_))) => {
                tracing::error!(
                    file = %self.folder.marks().display(),
                    %trouble,
                    "after a failed write the file of the marks does not hold what was acknowledged, so raises are refused from now \
                     on. Stop this gate; {WAY_OUT}"
                );
                self.down = None;
                trouble.told()
            }
            Err(trouble) => {
                let displaced = matches!(trouble, FileError::Displaced(_));
                if displaced && !down.displaced {
                    say_displaced(&trouble);
                }
                down.displaced = displaced;
                down.remake |= taints_file(&trouble);
                down.retry_at = Instant::now() + down.pause;
                down.pause = (down.pause * 2).min(PAUSE_MAX);
                trouble.told()
            }
        };
        *self.shared.store.write() = Err(error.clone());
        Err(error)
    }
}

/// Whether the file can't be trusted after this failure, because it is not known what has reached the disk.
fn taints_file(trouble: &FileError) -> bool {
    !matches!(trouble, FileError::Full(_) | FileError::Displaced(_))
}

fn say_displaced(trouble: &FileError) {
    tracing::error!(
        %trouble,
        "the files of the marks are not where they were, so raises are refused until the same files are there again. Put them \
         back, or stop this gate. If only the lock file is gone, start it again then; if the marks are lost: {WAY_OUT}"
    );
}

/// Reads all of the store again, and compares it with the `known` heads. With `remake` the store goes on in a
/// new file, which has that marker and replaces `disk`.
fn reopen(
    folder: &Folder,
    disk: &mut Disk,
    known: &[Head],
    remake: Option<Found>,
) -> Result<(Store, Head), FileError> {
    folder.stands(disk)?;
    if remake.is_some() {
        forget_cache(&folder.marks());
    }
    *disk = disk.again()?;
    let (store, found) = Store::read(disk.clone(), &mut |_, _| ())?;
    if !known.contains(&found) {
        return Err(FileError::Damaged(format!(
            "it holds commit {}, which is not the one that was acknowledged",
            found.sequence
        )));
    }
    let Some(marker) = remake else {
        return Ok((store, found));
    };
    // The new head has the marker of this run, because the one in the old file's page is not copied.
    let head = found.marked(marker);
    let made = remade(folder, disk, &store, &head);
    store.abandon(&FileError::Broken("replaced by a new file".into()));
    made.map(|made| (made, head))
}

fn remade(folder: &Folder, disk: &mut Disk, store: &Store, head: &Head) -> Result<Store, FileError> {
    let failed = |e: std::io::Error| FileError::from_write("put a new file in its place", &e);
    folder.discard_unfinished().map_err(failed)?;
    let made = store.copy_to(&folder.unfinished(), head)?;
    // Checked again, because the copy took some time: a store must never appear at a path where the old one
    // is gone.
    folder.stands(disk)?;
    folder.replace().map_err(failed)?;
    // From here on the new file must be at the path, also if the folder's fsync fails.
    *disk = made.disk();
    folder.sync().map_err(failed)?;
    Ok(made)
}

/// Brings our page and the folder in line with a commit that is durable. `begun` is [`JournalState::has_begun`].
pub(super) fn declare(folder: &mut Folder, disk: &Disk, head: &Head, begun: bool) -> Result<(), FileError> {
    let counts = begun && head.journal.is_some() && !head.clean;
    folder.vouch(counts);
    match counts {
        true => disk.declare(head.settle_ms),
        false => disk.undeclare(),
    }
}

/// The most changes in one transaction.
const BATCH_MAX: usize = 4096;
/// The longest time that a commit waits for the other changes of a pipeline, if their thread doesn't get to run.
const GATHERING_MAX: Duration = Duration::from_millis(100);
/// If no job comes for so long after a commit, its witness is synced, so that the next raise doesn't have to
/// wait for that.
const QUIET: Duration = Duration::from_millis(20);
/// The time between two tries of the thread's own commit: see [`Writer::needs_commit`].
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
