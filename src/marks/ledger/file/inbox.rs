//! The queue of events for the file ledger's *journal*, which records the resources and sessions in use for the next
//! start after a crash. Events wait here in order, until the ledger's thread takes them into a commit.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use super::journal_state::JournalEvent;
use crate::marks::ledger::CommitCallback;

#[derive(Default)]
pub(super) struct JournalInbox {
    pub(super) pending: Mutex<InboxQueue>,
    /// Whether [`JournalEvent::Begin`] was sent.
    pub(super) has_begun: AtomicBool,
    /// Whether a clean stop must keep the journal.
    pub(super) keeps_journal: AtomicBool,
}

/// The queue is bounded: the keeper limits the calls that wait, and all other events are taken within a second.
#[derive(Default)]
pub(super) struct InboxQueue {
    pub(super) events: Vec<JournalEvent>,
    pub(super) waiting: Vec<CommitCallback>,
    /// The ledger's thread lowers the cover and takes the events while holding the same mutex. So its commit includes
    /// every event that was acknowledged at once under the old cover.
    pub(super) cover: CrashCover,
    pub(super) is_closed: bool,
}

/// Which events may be acknowledged before they are stored, because a durable flag already makes all resources wait
/// after a crash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum CrashCover {
    #[default]
    Nothing,
    /// Joins, because the journal says that all resources are in use.
    Uses,
    /// All events, because the next start won't trust the journal.
    Everything,
}
