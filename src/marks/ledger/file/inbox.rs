//! The queue of events for the *journal* in the file of the marks. The journal records the resources and sessions in
//! use, so that only these have to wait for old writes after a crash. Events wait here in order, until the thread that
//! writes the file takes them into a commit.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use super::journal_state::JournalEvent;
use crate::marks::ledger::CommitCallback;

#[derive(Default)]
pub(super) struct JournalInbox {
    pub(super) pending: Mutex<InboxQueue>,
    /// Whether a clean stop must keep the journal.
    pub(super) keeps_journal: AtomicBool,
}

/// The queue is bounded: only a limited number of callers may wait, and all other events are taken within a second.
#[derive(Default)]
pub(super) struct InboxQueue {
    pub(super) events: Vec<JournalEvent>,
    /// The callers that wait until these events are stored.
    pub(super) waiting: Vec<CommitCallback>,
    /// Which events may be acknowledged at once. The writing thread lowers this value and takes `events` under the same
    /// lock. So its commit includes every event that was acknowledged at once under the old value.
    pub(super) cover: CrashCover,
    pub(super) is_closed: bool,
}

/// Which events may be acknowledged before they are stored, because a durable flag already makes all resources wait
/// after a crash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum CrashCover {
    #[default]
    Nothing,
    /// Joins (a resource comes into use), because the journal already says that all resources are in use.
    Uses,
    /// All events, because the next start won't trust the journal.
    Everything,
}
