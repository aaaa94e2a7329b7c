//! Tracks why a client has not acquired its lock yet, so that `fencegate hold` can report the right cause when it gives
//! up.
//!
//! A lock can be free and still impossible to acquire, for example while its table is blocked. `hold` must not report
//! that as "busy": no machine would run the user's command, and no operator would be alerted.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::LockError;

/// Why a client has no lock yet. Only [`WaitReason::Holder`] means that the lock is busy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum WaitReason {
    #[error("another process has it")]
    Holder,
    #[error("its service has not answered in time; check the service, or raise --wait")]
    NoResponse,
    #[error(transparent)]
    Error(LockError),
    #[error(
        "no job has the lock, but another session blocks writes to the table fencegate_locks or fencegate_leases, as a \
         dump that locks all tables does; end that session, or keep the lock on another server"
    )]
    TableLocked,
    #[error(
        "no job has the lock, but the server doesn't commit a write to the table fencegate_locks; check its \
         synchronous replicas, its disk, its pooler, and the locks on that table"
    )]
    Commit,
    #[error("no job has the lock, but an earlier waiter has not taken it yet; raise --wait")]
    Waiter,
    #[error(
        "no job has the lock, but another process has begun to take it; if that process has failed, the lock is free \
         after its ttl"
    )]
    Claimed,
    #[error(
        "the last holder's session has ended, and Consul gives the lock to nobody during its lock delay of up to \
         a minute; --wait must be longer than that delay"
    )]
    LockDelay,
    #[error(
        "the Lease seems abandoned, and can be taken only after its duration; --wait must be longer than that"
    )]
    Abandoned,
    #[error(
        "no client has a majority of Redlock's servers that answer; check that all of them run, and that none has \
         a key that an earlier client has left behind"
    )]
    NoMajority,
}

/// The latest wait reason of one attempt to acquire a lock, and when it was recorded. The caller owns this value, so
/// it can still read the reason after it has dropped the call.
pub(crate) struct AcquireProgress(watch::Sender<(WaitReason, Instant)>);

impl AcquireProgress {
    pub(crate) fn record(&self, reason: WaitReason) {
        self.0.send_replace((reason, Instant::now()));
    }

    pub(crate) fn wait_reason(&self) -> WaitReason {
        self.0.borrow().0.clone()
    }

    /// The time since the latest reason was recorded.
    pub(crate) fn age(&self) -> Duration {
        self.0.borrow().1.elapsed()
    }

    /// Returns when the wait reason is a lasting one, and not a step that a healthy service finishes in a moment.
    pub(crate) async fn until_blocked(&self) {
        let mut changes = self.0.subscribe();
        let _sender_lives = changes.wait_for(|(reason, _)| !reason.is_transient()).await;
    }

    /// Returns when the service has shown that another process holds the lock.
    pub(crate) async fn until_holder_seen(&self) {
        let mut changes = self.0.subscribe();
        let _sender_lives = changes
            .wait_for(|(reason, _)| *reason == WaitReason::Holder)
            .await;
    }

    /// The error for a client that gives up now.
    pub(super) fn to_error(&self) -> LockError {
        LockError::Unavailable(self.wait_reason().to_string())
    }
}

impl Default for AcquireProgress {
    fn default() -> AcquireProgress {
        AcquireProgress(watch::Sender::new((WaitReason::NoResponse, Instant::now())))
    }
}

impl WaitReason {
    fn is_transient(&self) -> bool {
        matches!(
            self,
            WaitReason::NoResponse
                | WaitReason::Commit
                | WaitReason::Waiter
                | WaitReason::Claimed
                | WaitReason::NoMajority
        )
    }
}
