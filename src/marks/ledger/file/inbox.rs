//! The notes for the journal wait here, in their order, until the ledger's thread takes them into a commit.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use super::journal_state::JournalEvent;
use crate::marks::ledger::CommitCallback;

#[derive(Default)]
pub(super) struct JournalInbox {
    pub(super) pending: Mutex<InboxQueue>,
    /// Whether [`JournalEvent::Begin`] was sent.
    pub(super) has_begun: AtomicBool,
    /// Whether the journal outlasts a clean stop.
    pub(super) keeps_journal: AtomicBool,
}

/// The keeper bounds how many calls wait. The other notes are taken within a second.
#[derive(Default)]
pub(super) struct InboxQueue {
    pub(super) events: Vec<JournalEvent>,
    pub(super) waiting: Vec<CommitCallback>,
    /// The thread ends a cover under the same lock under which it takes the notes. So its commit has all that was
    /// answered at once.
    pub(super) cover: CrashCover,
    pub(super) is_closed: bool,
}

/// What is safe without a record, because of a durable flag in the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum CrashCover {
    #[default]
    Nothing,
    /// The journal says that all resources are in use.
    Uses,
    /// The journal is not declared.
    Everything,
}
