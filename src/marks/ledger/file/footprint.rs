//! The file ledger's [`Sessions`] and [`Uses`]. While the store says that the journal lacks such things anyway, the
//! calls are answered at once.

use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;

use super::FileLedger;
use super::inbox::Cover;
use super::journal_state::Note;
use super::writer::Job;
use crate::decide::proof::{Leftovers, NameId, Reach, Session, Settled};
use crate::marks::ledger::{Done, Sessions, StoreError, Uses};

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

    fn settle(&self, number: u64, has_settled: bool) {
        self.post(Note::Settle(number, has_settled), None);
    }

    fn settle_left(&self, settled: Settled) {
        if self.left.lock().as_mut().is_some_and(|left| left.note(&settled)) {
            self.post(Note::SettleLeft(settled), None);
        }
    }

    fn left(&self) -> Option<Leftovers> {
        self.left.lock().clone()
    }

    fn keep(&self) {
        self.shared.inbox.keeps.store(true, Ordering::Release);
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
