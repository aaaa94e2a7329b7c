//! The *ledger* stores the marks durably: in a folder, in etcd, or (for trying out) in memory. A resource's *mark* is
//! its highest token, and is stored only once no write with an older token can take effect any more. The *keeper*,
//! which admits the requests, decides on each change: a *raise* to a higher token, or an operator's *reset*. The ledger
//! only stores it. A *floor* is the lowest valid token for resources whose unused marks were deleted.
//!
//! The contract of a [`Ledger`]:
//! - For each submitted change the ledger calls `done` exactly once, from a thread of its own. The order is not fixed.
//! - `Ok` means that the change will be there after a crash of the process or of the machine.
//! - `Err` means that the change is *not known to be durable*: it may be there after a crash, or not. The caller may
//!   submit the raise again.
//! - Changes that are submitted while a commit runs share the next commit.
//! - A raise never lowers a mark; only a reset does.
//! - A change of floors takes effect after all changes that were submitted before it, and before all later ones.

pub(crate) mod etcd;
pub(crate) mod file;
mod floor;
mod floor_limit;
mod id;
pub(crate) mod memory;
mod metadata;
mod raisers;
mod recovery_record;
mod submit_barrier;
pub(crate) mod vacant;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use self::floor::{Floor, FloorChange, Floors};
pub(crate) use self::floor_limit::FloorLimit;
pub(crate) use self::id::{FoundId, MarksId, MarksIdError};
pub use self::metadata::MetadataStore;
pub(crate) use self::metadata::{MetadataEntries, MetadataError, MetadataList};
pub(crate) use self::raisers::{LATEST_RAISES, RaiseRecord, RaiseRecorder, RaisedBy};
pub(crate) use self::recovery_record::{
    GroupLedger, JoinCallback, JoinResponse, KeeperHandle, RaiseTarget, RecoveryRecord, SessionRecorder,
    UsageRecorder, UsageTracking,
};
use crate::base::{Token, TokenFormat};
pub use crate::decide::owner::RunMarker;

/// A durable mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mark {
    /// The token.
    pub token: Token,
    /// How the resource's tokens are written.
    pub format: TokenFormat,
    /// When the mark was raised, in milliseconds since 1970 on the wall clock. No guarantee depends on it.
    pub raised_at_ms: u64,
}

/// Some marks, each with the name of its resource.
pub(crate) type NamedMarks = Vec<(String, Mark)>;

/// One change of one mark.
#[derive(Clone, Debug)]
pub enum MarkChange {
    /// A higher token raises the mark.
    Raise {
        /// The resource's name.
        name: Arc<str>,
        /// The new mark.
        mark: Mark,
    },
    /// An operator sets the mark, which may lower it. The same transaction records the reset in the audit
    /// trail.
    Reset {
        /// The resource's name.
        name: Arc<str>,
        /// The new mark.
        mark: Mark,
        /// The record for the audit trail.
        audit: ResetAudit,
    },
    /// Copies the record of a reset from another ledger's audit trail. No mark changes.
    Note {
        /// The resource's name.
        name: Arc<str>,
        /// The mark that the reset has set.
        mark: Mark,
        /// The record from the other audit trail.
        audit: ResetAudit,
    },
}

impl MarkChange {
    fn name(&self) -> &Arc<str> {
        match self {
            MarkChange::Raise { name, .. }
            | MarkChange::Reset { name, .. }
            | MarkChange::Note { name, .. } => name,
        }
    }

    pub(crate) fn mark(&self) -> &Mark {
        match self {
            MarkChange::Raise { mark, .. }
            | MarkChange::Reset { mark, .. }
            | MarkChange::Note { mark, .. } => mark,
        }
    }

    /// What this change adds to the audit trail, if anything.
    pub(crate) fn audit(&self) -> Option<&ResetAudit> {
        match self {
            MarkChange::Raise { .. } => None,
            MarkChange::Reset { audit, .. } | MarkChange::Note { audit, .. } => Some(audit),
        }
    }

    /// Whether this change sets the mark of a resource whose mark is `held` so far.
    fn sets_mark(&self, held: Option<Token>) -> bool {
        match self {
            MarkChange::Raise { mark, .. } => held.is_none_or(|held| held < mark.token),
            MarkChange::Reset { .. } => true,
            MarkChange::Note { .. } => false,
        }
    }

    fn is_reset(&self) -> bool {
        matches!(self, MarkChange::Reset { .. })
    }

    fn is_audit_only(&self) -> bool {
        matches!(self, MarkChange::Note { .. })
    }
}

/// Why a mark was reset, for the audit trail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResetAudit {
    /// The highest token before the reset, in the resource's format. Empty if there was none.
    pub from: String,
    /// The reason that the operator gave.
    pub reason: String,
    /// The address from which the operator's request came to the admin address.
    pub by: String,
}

/// One entry of the audit trail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditEntry {
    /// Grows by one with each entry of this ledger.
    pub sequence: u64,
    /// The resource's name.
    pub name: String,
    /// The mark that the reset has set.
    pub mark: Mark,
    /// Why the mark was reset, and by whom.
    pub audit: ResetAudit,
}

/// The callback that gets the result of a change.
pub type CommitCallback = Box<dyn FnOnce(Result<(), LedgerError>) + Send>;

/// An error of a ledger. After a failed change, the caller must assume that the change may be durable all the same.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LedgerError {
    /// There is no room on the device. The ledger recovers when there is some.
    #[error("there is no room for the marks: {0}")]
    Full(String),
    /// A write or an fsync failed. The ledger reads its marks again before it accepts another change.
    #[error("the marks can't be saved or read: {0}")]
    Failed(String),
    /// The ledger's server did not answer, or not in time.
    #[error("the marks can't be reached: {0}")]
    Unavailable(String),
    /// Another gate owns the marks, or no gate does.
    #[error("this gate does not own the marks")]
    NotOwner,
    /// The ledger is closed.
    #[error("the marks are closed")]
    Closed,
}

/// Everything in a ledger, read while no gate used it. The default stands for a ledger that
/// doesn't exist yet.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LedgerContents {
    /// The mark of each resource, in the byte order of the names.
    pub marks: BTreeMap<String, Mark>,
    /// The audit trail, the oldest entry first.
    pub resets: Vec<AuditEntry>,
    /// How the latest run has ended.
    pub found: RunMarker,
    /// The floors of the forgotten marks.
    pub(crate) floors: Floors,
}

/// The largest `settle_after` of all configurations that this process has had. It never shrinks, because a
/// write that was sent under an earlier configuration can still take effect.
#[derive(Clone, Debug)]
pub struct SettleAfter(Arc<AtomicU64>);

impl SettleAfter {
    /// Begins with the `settle_after` of the first configuration.
    #[must_use]
    pub fn new(settle_after: Duration) -> SettleAfter {
        SettleAfter(Arc::new(AtomicU64::new(ceil_millis(settle_after))))
    }

    /// How long the next run has to wait after a crash of this one.
    #[must_use]
    pub(crate) fn get(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Acquire))
    }

    /// Takes the value of a new configuration into account. True if it is larger than all before.
    pub(crate) fn grow(&self, settle_after: Duration) -> bool {
        let ms = ceil_millis(settle_after);
        self.0.fetch_max(ms, Ordering::AcqRel) < ms
    }
}

/// Changes floors, and blocks until the ledger has answered.
pub(crate) fn change_floors_blocking(ledger: &dyn Ledger, change: FloorChange) -> Result<(), LedgerError> {
    let (reply, response) = std::sync::mpsc::sync_channel(1);
    ledger.change_floors(change, Box::new(move |result| drop(reply.send(result))));
    response.recv().unwrap_or(Err(LedgerError::Closed))
}

fn notify_callers(callers: impl IntoIterator<Item = CommitCallback>, result: &Result<(), LedgerError>) {
    for done in callers {
        let result = result.clone();
        if catch_unwind(AssertUnwindSafe(|| done(result))).is_err() {
            tracing::error!("a callback of the ledger panicked; this is a bug");
        }
    }
}

/// Whole milliseconds, rounded up, so that a wait can become longer but never shorter.
fn ceil_millis(wait: Duration) -> u64 {
    u64::try_from(wait.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Where [`Ledger::scan`] begins to read.
fn scan_start<'n>(prefix: &'n str, after: Option<&'n str>) -> Bound<&'n str> {
    match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    }
}

/// Durable storage for marks. The module's documentation has the contract.
pub trait Ledger: Send + Sync + 'static {
    /// Queues a change. Never blocks on I/O.
    fn submit(&self, change: MarkChange, done: CommitCallback);

    /// Up to `limit` marks whose names start with `prefix` and come after `after`, in the byte order of the
    /// names.
    ///
    /// # Errors
    /// [`LedgerError`] if the ledger can't be read now.
    fn scan(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<NamedMarks, LedgerError>;

    /// Calls `submit` once. If possible, the ledger puts all changes that arrive meanwhile into one commit. So `submit`
    /// has to be short, and must not wait for a response of the ledger.
    fn together(&self, submit: &mut dyn FnMut()) {
        submit();
    }

    /// The latest `limit` resets, the newest first.
    ///
    /// # Errors
    /// [`LedgerError`] if the ledger can't be read now.
    fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, LedgerError>;

    /// The floors that were stored when this ledger was opened.
    fn floors(&self) -> Floors {
        Floors::default()
    }

    /// Queues a change of floors. Never blocks on I/O.
    fn change_floors(&self, _change: FloorChange, done: CommitCallback) {
        done(Err(LedgerError::Failed("these marks have no floors".to_owned())));
    }

    /// The interfaces with which the gate records its sessions and resources besides the marks, so that there is less
    /// to wait for after a crash. Never changes.
    fn recovery_record(&self) -> RecoveryRecord<'_> {
        RecoveryRecord::default()
    }

    /// Whether the gate has to check [`Ledger::owned`] before it sends. Never changes.
    fn is_leased(&self) -> bool {
        false
    }

    /// Whether other gates may own the marks. Never changes.
    fn is_shared(&self) -> bool {
        false
    }

    /// True while it is known that no change can be made durable.
    fn is_failing(&self) -> bool {
        false
    }

    /// Whether this gate may send fenced bytes at this very moment. The gate checks it before each
    /// system call that could carry the last byte of a write.
    fn owned(&self) -> bool {
        true
    }

    /// Stores how long the next run has to wait if this one crashes from now on. The gate calls it once its
    /// own wait after an earlier crash is over, and when a new configuration has a larger `settle_after`.
    ///
    /// # Errors
    /// [`LedgerError`]: the ledger keeps the value that it had.
    fn note_settle_after(&self, settle_after: Duration) -> Result<(), LedgerError>;

    /// Commits the queued changes, and closes the ledger. `clean` means that no write is in flight. The ledger then
    /// stores a *marker* that tells the next run that it need not wait.
    ///
    /// # Errors
    /// [`LedgerError`] if the marker could not be written. The next run then treats this stop as a crash.
    fn close(&self, clean: bool) -> Result<(), LedgerError>;
}
