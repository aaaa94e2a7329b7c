//! How the thread that writes the file of the marks maintains the *journal*. The journal records the resources and
//! sessions in use, so that only these have to wait for old writes after a crash. The thread takes the queued events
//! into each commit, and answers their callers.
//!
//! The next start trusts the journal only while the file's first page *declares* it complete: see
//! [`MarksFile::declare`](super::disk::MarksFile::declare). If a commit fails, the thread revokes the declaration,
//! which needs no disk space. Then every resource waits after a crash, so requests can go on without a record. The next
//! successful commit has all that was missed, and declares the journal again.

use std::sync::atomic::Ordering;
use std::time::Instant;

use super::inbox::CrashCover;
use super::journal::JournalEdit;
use super::journal_state::{DELAY_MIN, JournalEvent};
use super::writer::FileWriter;
use crate::decide::proof::ResourceId;
use crate::marks::ledger::{CommitCallback, LedgerError, MarkChange, notify_callers};

/// The journal's part of one commit.
pub(super) struct JournalBatch {
    pub(super) edit: JournalEdit,
    pub(super) waiting: Vec<CommitCallback>,
    /// Whether a client's request waits for the commit, and not only a reload.
    pub(super) has_requests: bool,
}

impl FileWriter {
    /// Whether a caller waits for its event to be durable. This also sets the time at which the other events are taken.
    pub(super) fn has_waiting_events(&mut self) -> bool {
        self.events_due.get_or_insert_with(|| Instant::now() + DELAY_MIN);
        !self.shared.inbox.pending.lock().waiting.is_empty()
    }

    /// When the journal needs attention, even if no caller waits.
    pub(super) fn journal_due(&self) -> Option<Instant> {
        self.events_due.into_iter().chain(self.journal.due()).min()
    }

    /// Takes the events that no caller waits for, once their time has come. Returns true if a commit is due.
    pub(super) fn is_journal_due(&mut self) -> bool {
        let now = Instant::now();
        if let Some(due) = self.events_due.take_if(|due| *due <= now) {
            let events = std::mem::take(&mut self.shared.inbox.pending.lock().events);
            for event in events {
                // Backdate the events, so that the rewrite isn't delayed a second time.
                self.journal
                    .apply(event, due.checked_sub(DELAY_MIN).unwrap_or(due));
            }
            // After a failed commit, the next attempt waits for the journal's backoff.
            if !self.shared.failing.load(Ordering::Relaxed) {
                return true;
            }
        }
        self.journal.due().is_some_and(|due| due <= now)
    }

    /// Takes all queued events for a commit, and records the resources of `batch` as used.
    pub(super) fn begin_journal_batch(&mut self, batch: &[(MarkChange, CommitCallback)]) -> JournalBatch {
        let now = Instant::now();
        let did_overflow = self.journal.overflows();
        self.events_due = None;
        let mut pending = self.shared.inbox.pending.lock();
        let is_request =
            |event: &JournalEvent| matches!(event, JournalEvent::Join(_) | JournalEvent::Record(..));
        let has_requests = !pending.waiting.is_empty() && pending.events.iter().any(is_request);
        for event in std::mem::take(&mut pending.events) {
            self.journal.apply(event, now);
        }
        for (change, _) in batch.iter().filter(|(change, _)| !change.is_audit_only()) {
            self.journal.add_use(ResourceId::of(change.name()));
        }
        let edit = self.journal.edit(now);
        pending.cover = pending.cover.min(self.cover_of_journal());
        let waiting = std::mem::take(&mut pending.waiting);
        drop(pending);
        match (did_overflow, self.journal.overflows()) {
            (false, true) => tracing::info!("very many resources are in use: after a crash, all would wait"),
            (true, false) => tracing::info!("the resources in use are recorded one by one again"),
            _ => {}
        }
        JournalBatch {
            edit,
            waiting,
            has_requests,
        }
    }

    /// Answers the callers that have waited for a commit with this result.
    pub(super) fn end_journal_batch(
        &mut self,
        waiting: Vec<CommitCallback>,
        result: &Result<(), LedgerError>,
    ) {
        let cover = if result.is_ok() {
            self.journal.record_success();
            self.cover_of_journal()
        } else {
            self.journal.record_failure(Instant::now());
            self.is_journal_revoked = self.is_journal_revoked || !waiting.is_empty() && self.revoke();
            if self.is_journal_revoked {
                CrashCover::Everything
            } else {
                CrashCover::Nothing
            }
        };
        let mut pending = self.shared.inbox.pending.lock();
        pending.cover = cover;
        let late = (cover == CrashCover::Everything).then(|| std::mem::take(&mut pending.waiting));
        drop(pending);
        let response = result
            .clone()
            .or_else(|error| late.as_ref().map(drop).ok_or(error));
        notify_callers(waiting.into_iter().chain(late.into_iter().flatten()), &response);
    }

    /// Refuses the callers that wait, and all later ones.
    pub(super) fn close_inbox(&self) {
        let mut pending = self.shared.inbox.pending.lock();
        pending.is_closed = true;
        let waiting = std::mem::take(&mut pending.waiting);
        drop(pending);
        notify_callers(waiting, &Err(LedgerError::Closed));
    }

    /// Which events need not wait for a commit, given what the journal says.
    fn cover_of_journal(&self) -> CrashCover {
        if self.journal.overflows() {
            CrashCover::Uses
        } else {
            CrashCover::Nothing
        }
    }

    /// Makes sure that the next start won't trust the journal. Returns true if that is durable.
    fn revoke(&mut self) -> bool {
        // While the file doesn't record that this run has begun, no fenced write may be sent anyway.
        if !self.shared.marked.load(Ordering::Relaxed) {
            return false;
        }
        // After a failed fsync, it is not even known which file the next start finds.
        let is_unmarked =
            !self.needs_new_file() && self.disk.without_fault().and_then(|disk| disk.unmark()).is_ok();
        let is_revoked = is_unmarked || self.folder.clear_journal_flag().is_ok();
        if is_revoked {
            tracing::warn!(
                "the resources in use can't be recorded: they go on, and after a crash all would wait"
            );
        }
        is_revoked
    }
}
