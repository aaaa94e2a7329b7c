//! Implements [`SessionRecorder`] and [`UsageRecorder`] for a gate that stores its tokens in a file. They record the
//! sessions and resources in use, so that after a crash only new lock holders of these resources have to wait.
//!
//! Each call queues an event for the *journal*, the table that holds this record. A waiting caller is answered after
//! the next commit. While a durable flag makes all resources wait after a crash anyway ([`CrashCover`]), the caller is
//! answered at once.

use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;

use super::FileLedger;
use super::inbox::CrashCover;
use super::journal_state::JournalEvent;
use super::writer::FileJob;
use crate::decide::proof::{ResourceId, SettledParts, StoreSession, UncleanRunRecord, UpstreamReach};
use crate::marks::ledger::{CommitCallback, LedgerError, SessionRecorder, UsageRecorder};

impl FileLedger {
    /// Queues an event. `caller` is answered after the next commit, or at once if the [`CrashCover`] that comes with it
    /// is already in force.
    fn post(&self, event: JournalEvent, caller: Option<(CommitCallback, CrashCover)>) {
        let mut pending = self.shared.inbox.pending.lock();
        if pending.is_closed {
            drop(pending);
            return caller.map_or((), |(done, _)| done(Err(LedgerError::Closed)));
        }
        let mut wakes = pending.events.is_empty();
        pending.events.push(event);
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
            let _ = self.jobs.send(FileJob::JournalEvents);
        }
        if let Some((done, _)) = covered {
            done(Ok(()));
        }
    }
}

impl SessionRecorder for FileLedger {
    fn record_reaches(&self, reaches: &[UpstreamReach]) -> Result<(), LedgerError> {
        let event = JournalEvent::RecordReaches(reaches.to_vec());
        if !self.shared.marked.load(Ordering::Acquire) {
            // No write was sent so far. The commit that records the first use of a resource will include this event.
            self.post(event, None);
            return Ok(());
        }
        let (reply, response) = sync_channel(1);
        let done: CommitCallback = Box::new(move |result| drop(reply.send(result)));
        self.post(event, Some((done, CrashCover::Everything)));
        response.recv().unwrap_or(Err(LedgerError::Closed))
    }

    fn record(&self, number: u64, session: StoreSession, done: CommitCallback) {
        self.post(
            JournalEvent::Record(number, session),
            Some((done, CrashCover::Everything)),
        );
    }

    fn erase(&self, number: u64) {
        self.post(JournalEvent::Erase(number), None);
    }

    fn settle(&self, number: u64, has_settled: bool) {
        self.post(JournalEvent::Settle(number, has_settled), None);
    }

    fn settle_leftovers(&self, settled: SettledParts) {
        if self
            .leftovers
            .lock()
            .as_mut()
            .is_some_and(|leftovers| leftovers.record(&settled))
        {
            self.post(JournalEvent::SettleLeftovers(settled), None);
        }
    }

    fn leftovers(&self) -> Option<UncleanRunRecord> {
        self.leftovers.lock().clone()
    }

    fn keep_after_stop(&self) {
        self.shared.inbox.keeps_journal.store(true, Ordering::Release);
    }

    fn drop_leftovers(&self) {
        if self.leftovers.lock().take().is_some() {
            self.post(JournalEvent::DropLeftovers, None);
        }
    }
}

impl UsageRecorder for FileLedger {
    fn join(&self, id: ResourceId, done: CommitCallback) {
        self.post(JournalEvent::Join(id), Some((done, CrashCover::Uses)));
    }

    fn leave(&self, id: ResourceId) {
        self.post(JournalEvent::Leave(id), None);
    }
}
