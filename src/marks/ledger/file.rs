//! The ledger in a folder of a local disk: one file of an embedded store, one thread that commits to it, and
//! a lock against a second instance.
//!
//! It never starts from marks that may lack something that was acknowledged: a damaged file, a lost file, or
//! a file that lacks the latest acknowledged commit is an error at the start, and the error says what to do.
//! It also never acknowledges a change that the next start would not find, because the files were moved away.

mod disk;
mod error;
mod folder;
mod footprint;
mod inbox;
mod journal;
mod journal_state;
mod offline;
mod overlay;
mod pace;
mod record;
mod recording;
mod slack;
mod store;
mod writer;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, SyncSender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};

pub use self::disk::VERSION as FORMAT;
use self::disk::{Disk, Marker};
use self::error::FileError;
pub use self::error::OpenError;
use self::folder::Folder;
use self::inbox::{Cover, Inbox};
use self::journal_state::{JournalState, Note};
pub use self::offline::Offline;
use self::pace::Pace;
use self::record::Head;
use self::slack::Slack;
use self::store::{Store, Unfinished};
use self::writer::{Job, Shared, Writer};
use super::gathering::Gathering;
use super::{
    AuditEntry, Change, Done, FloorChange, Floors, Footprint, Found, Ledger, Mark, NamedMarks, Presence,
    StoreError, ms_up,
};
use crate::decide::owner::take_over;
use crate::decide::proof::Leftovers;

/// Marks in a folder. If it is dropped without [`Ledger::close`], it commits what is queued, and the next
/// start takes that for an unclean stop.
pub struct FileLedger {
    shared: Arc<Shared>,
    jobs: Sender<Job>,
    writer: Option<JoinHandle<()>>,
    /// Whether this run had its marker when it began.
    was_marked: bool,
    /// The floors at the start.
    floors: Floors,
    left: Mutex<Option<Leftovers>>,
}

impl FileLedger {
    /// Opens the store in the folder `path` and verifies all of it, or makes a store if the folder never held
    /// one. Then it writes the marker of this run, which says that the run is not cleanly ended. The marker
    /// has the larger of `settle_after` and the value that an unclean earlier run left.
    ///
    /// `on_mark` gets each mark while it is read; after an error none of them counts. `on_commit` gets the
    /// duration of each commit.
    ///
    /// A full disk is no error: the marks are read, and each change is refused until there is room.
    ///
    /// The resources in use are recorded once a keeper has asked for [`Ledger::footprint`]. After a crash before
    /// that, all resources wait.
    ///
    /// # Errors
    /// [`OpenError`]: another instance uses the folder, or the store can't be trusted.
    pub fn open(
        path: &Path,
        settle_after: Duration,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
        on_mark: &mut dyn FnMut(&str, Mark),
    ) -> Result<(FileLedger, Found), OpenError> {
        FileLedger::open_as(false, path, settle_after, on_commit, on_mark)
    }

    /// The same. `is_for_keeper` promises that only a keeper lets writes through, so that a run that ends before
    /// its keeper is made has used nothing.
    pub(crate) fn open_as(
        is_for_keeper: bool,
        path: &Path,
        settle_after: Duration,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
        on_mark: &mut dyn FnMut(&str, Mark),
    ) -> Result<(FileLedger, Found), OpenError> {
        let folder = Folder::claim(path)?;
        let file = folder.marks();
        make_if_never_made(&folder)?;
        let (writer, found, floors) = begin(folder, is_for_keeper, settle_after, on_commit, on_mark)
            .map_err(|trouble| trouble.at(&file))?;
        writer
            .folder
            .stands(&writer.disk)
            .map_err(|trouble| trouble.at(path))?;
        let shared = writer.shared.clone();
        let left = Mutex::new(writer.journal.left().cloned());
        let (jobs, coming) = channel();
        let writer = std::thread::Builder::new()
            .name("ledger".into())
            .spawn(move || writer.run(&coming))
            .map_err(|e| FileError::from_read("start its thread", &e).at(&file))?;
        let ledger = FileLedger {
            was_marked: shared.marked.load(Ordering::Acquire),
            shared,
            jobs,
            floors,
            left,
            writer: Some(writer),
        };
        Ok((ledger, found))
    }

    fn ask(&self, job: impl FnOnce(SyncSender<Result<(), StoreError>>) -> Job) -> Result<(), StoreError> {
        let (reply, answer) = sync_channel(1);
        let _ = self.jobs.send(job(reply));
        answer.recv().unwrap_or(Err(StoreError::Closed))
    }
}

impl Ledger for FileLedger {
    fn submit(&self, change: Change, done: Done) {
        // Fails only if the thread has panicked. Then nothing is known of the change, and it gets no answer.
        let _ = self.jobs.send(Job::Change(change, done));
        self.shared.pace.note_change();
    }

    fn floors(&self) -> Floors {
        self.floors.clone()
    }

    fn change_floors(&self, change: FloorChange, done: Done) {
        let _ = self.jobs.send(Job::Floors(change, done));
    }

    fn scan(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<NamedMarks, StoreError> {
        self.shared.read(|store| store.scan(prefix, after, limit))
    }

    fn together(&self, submit: &mut dyn FnMut()) {
        self.shared.gathering.during(submit);
    }

    fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, StoreError> {
        self.shared.read(|store| store.audit_trail(limit))
    }

    fn footprint(&self) -> Footprint<'_> {
        self.begin_record();
        Footprint {
            sessions: Some(self),
            presence: Presence::Alone(self),
            raises: None,
        }
    }

    /// True if this run began without its marker. Then nothing that is fenced may be sent until it has one,
    /// because the next start would not notice a crash.
    fn is_leased(&self) -> bool {
        !self.was_marked
    }

    fn is_failing(&self) -> bool {
        self.shared.failing.load(Ordering::Relaxed)
    }

    fn owned(&self) -> bool {
        self.shared.marked.load(Ordering::Acquire)
    }

    fn note_settle_after(&self, settle_after: Duration) -> Result<(), StoreError> {
        self.ask(|reply| Job::Settle(settle_after, reply))
    }

    fn close(&self, clean: bool) -> Result<(), StoreError> {
        self.ask(|reply| Job::Close(clean, reply))
    }
}

impl Drop for FileLedger {
    fn drop(&mut self) {
        let _ = self.jobs.send(Job::Stop);
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

/// Makes the first store of a folder. It has another name until it is complete.
fn make_if_never_made(folder: &Folder) -> Result<(), OpenError> {
    if folder.holds_marks()? {
        return Ok(());
    }
    let unfinished = folder.unfinished();
    Store::create(&unfinished, &Head::default().marked(Found::default()))
        .and_then(Store::close)
        .map_err(|trouble| trouble.at(&unfinished))?;
    folder
        .replace()
        .and_then(|()| folder.sync())
        .map_err(|e| FileError::from_write("put it in place", &e).at(&folder.marks()))
}

/// Opens and verifies the store, and begins a run. The run's marker is durable before anything else happens.
/// Also tells how the last run has ended, and gives the floors.
fn begin(
    mut folder: Folder,
    is_for_keeper: bool,
    settle_after: Duration,
    on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    on_mark: &mut dyn FnMut(&str, Mark),
) -> Result<(Writer, Found, Floors), FileError> {
    let file = folder.marks();
    let (store, head, no_room) = match Store::open(&file, on_mark) {
        Ok((store, head)) => {
            folder.sign()?;
            (store, head, None)
        }
        Err(full @ FileError::Full(_)) => {
            // The last run has left something to repair, and there is no room for the repair either.
            let (store, head) = Store::look(Disk::open(&file)?, on_mark)?;
            (store, head, Some(full))
        }
        Err(trouble) => return Err(trouble),
    };
    let (found, floors) = (store.left(&head)?, store.floors(&head)?);
    let marker = take_over(Some(found), settle_after).marker;
    let now = Instant::now();
    let mut journal = JournalState::new(
        (!found.clean || head.journal.is_some()).then(|| store.journal(&head, folder.vouches())),
        now,
    );
    if is_for_keeper {
        journal.take(Note::Begin, now);
    }
    let begun = match no_room {
        None => write_marker(&mut folder, &store, &head.marked(marker), &mut journal),
        Some(trouble) => Err(Unfinished {
            trouble,
            attempted: None,
        }),
    };
    let mut writer = Writer {
        disk: store.disk(),
        shared: Arc::new(Shared {
            store: RwLock::new(Ok(store)),
            marked: AtomicBool::new(true),
            gathering: Gathering::default(),
            pace: Pace::default(),
            failing: AtomicBool::new(false),
            inbox: Inbox::default(),
        }),
        folder,
        head,
        marker,
        down: None,
        witness_pending: false,
        slack: Slack::default(),
        journal,
        notes_due: None,
        is_revoked: false,
        on_commit,
    };
    match begun {
        Ok(head) => writer.head = head,
        Err(full) if matches!(full.trouble, FileError::Full(_)) => begin_without_room(&mut writer, full)?,
        Err(unfinished) => return Err(unfinished.trouble),
    }
    Ok((writer, found, floors))
}

fn write_marker(
    folder: &mut Folder,
    store: &Store,
    head: &Head,
    journal: &mut JournalState,
) -> Result<Head, Unfinished> {
    let head = store.commit(head, std::iter::empty(), None, &journal.edit(Instant::now()))?;
    let disk = store.disk();
    let declared = writer::declare(folder, &disk, &head, journal.has_begun());
    // Carries the witness of this commit to the disk.
    Unfinished::after(head, declared.and_then(|()| disk.sync()))
}

/// Begins a run while the disk is full. The marks can be read, and the file has a place for the marker that
/// needs no new room. If even that can't be written, nothing that is fenced may be sent, because the next
/// start would not notice a crash.
fn begin_without_room(writer: &mut Writer, full: Unfinished) -> Result<(), FileError> {
    let trouble = full.trouble.clone();
    let marker = Marker {
        sequence: full.attempted.as_deref().unwrap_or(&writer.head).sequence,
        settle_ms: ms_up(writer.marker.settle_after),
    };
    // Set before `go_down`, which would log a failed commit otherwise.
    writer.shared.failing.store(true, Ordering::Relaxed);
    writer.go_down(full);
    let disk = writer.disk.again()?;
    // If the last run has ended uncleanly with the same wait or a longer one, its marker is enough. But the
    // journal must not count any more, because it won't have this run's uses.
    let is_enough = !writer.head.clean && writer.head.settle_ms >= marker.settle_ms;
    let is_marked = is_enough && writer.folder.retract().is_ok() || disk.mark_unclean(marker).is_ok();
    writer.disk = disk.again()?;
    writer.is_revoked = is_marked;
    writer.journal.has_failed(Instant::now());
    if is_marked {
        writer.shared.inbox.pending.lock().cover = Cover::Everything;
    }
    writer.shared.marked.store(is_marked, Ordering::Release);
    if is_marked {
        tracing::error!(%trouble, "the disk of the marks is full: new holders get 503 until there is room");
    } else {
        tracing::error!(%trouble, "the marks can't be written at all: only reads are forwarded until it can");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
