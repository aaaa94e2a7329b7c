//! The file ledger's [`Sessions`] and [`Uses`]: the calls wait here, in their order, until the ledger's thread takes
//! them into a commit. While the store says that the journal lacks such things anyway, they are answered at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;

use parking_lot::Mutex;

use super::FileLedger;
use super::book::Note;
use super::writer::Job;
use crate::ledger::{Done, Sessions, StoreError, Uses};
use crate::proof::{Left, NameId, Reach, Session};

#[derive(Default)]
pub(super) struct Inbox {
    pub(super) pending: Mutex<Pending>,
    /// Whether [`Note::Begin`] was sent.
    has_begun: AtomicBool,
}

/// The keeper bounds how many calls wait. The other notes are taken within a second.
#[derive(Default)]
pub(super) struct Pending {
    pub(super) notes: Vec<Note>,
    pub(super) waiting: Vec<Done>,
    /// The thread ends a cover under the same lock under which it takes the notes. So its commit has all that was
    /// answered at once.
    pub(super) cover: Cover,
    pub(super) is_closed: bool,
}

/// What is safe without a record, because of a durable flag in the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum Cover {
    #[default]
    Nothing,
    /// The journal says that all resources are in use.
    Uses,
    /// The journal is not declared.
    Everything,
}

impl FileLedger {
    /// The caller takes on the duty to join each resource before it is used.
    pub(super) fn begin_record(&self) {
        let has_begun = &self.shared.inbox.has_begun;
        if !has_begun.load(Ordering::Acquire) {
            self.post(Note::Begin, None);
            has_begun.store(true, Ordering::Release);
        }
    }

    /// `caller` gets its answer after the next commit, or at once under that cover.
    fn post(&self, note: Note, caller: Option<(Done, Cover)>) {
        let mut pending = self.shared.inbox.pending.lock();
        if pending.is_closed {
            drop(pending);
            return caller.map_or((), |(done, _)| done(Err(StoreError::Closed)));
        }
        let mut wakes = pending.notes.is_empty();
        pending.notes.push(note);
        let covered = match caller {
            Some((done, needed)) if pending.cover < needed => {
                wakes = pending.waiting.is_empty();
                pending.waiting.push(done);
                None
            }
            other => other,
        };
        drop(pending);
        if wakes {
            let _ = self.jobs.send(Job::Notes);
        }
        if let Some((done, _)) = covered {
            done(Ok(()));
        }
    }
}

impl Sessions for FileLedger {
    fn describe(&self, reaches: &[Reach]) -> Result<(), StoreError> {
        let note = Note::Describe(reaches.to_vec());
        if !self.shared.marked.load(Ordering::Acquire) {
            // Nothing was sent so far, and the commit for the first use takes the reaches along.
            self.post(note, None);
            return Ok(());
        }
        let (reply, answer) = sync_channel(1);
        let done: Done = Box::new(move |result| drop(reply.send(result)));
        self.post(note, Some((done, Cover::Everything)));
        answer.recv().unwrap_or(Err(StoreError::Closed))
    }

    fn record(&self, number: u64, session: Session, done: Done) {
        self.post(Note::Record(number, session), Some((done, Cover::Everything)));
    }

    fn erase(&self, number: u64) {
        self.post(Note::Erase(number), None);
    }

    fn left(&self) -> Option<Left> {
        self.left.lock().clone()
    }

    fn drop_left(&self) {
        if self.left.lock().take().is_some() {
            self.post(Note::DropLeft, None);
        }
    }
}

impl Uses for FileLedger {
    fn join(&self, id: NameId, done: Done) {
        self.post(Note::Join(id), Some((done, Cover::Uses)));
    }

    fn leave(&self, id: NameId) {
        self.post(Note::Leave(id), None);
    }
}
