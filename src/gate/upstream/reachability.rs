//! Remembers whether the last attempt to connect to a backend has succeeded. Only the metrics depend on this: no
//! client is refused because of an earlier failure.
//!
//! The next client may come hours later, so the gate itself retries an unreachable backend (`gate/recheck.rs`). It
//! never rechecks a reachable one.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The pause between two of the gate's own attempts.
const RECHECK_PAUSE: Duration = Duration::from_secs(2);

/// The reachability of one backend. All cores share it, also across reloads.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// When the next retry is due. `None` while the backend is reachable.
    recheck_at: Mutex<Option<Instant>>,
}

impl Reachability {
    pub(crate) fn record_success(&self) {
        *self.recheck_at.lock() = None;
    }

    pub(super) fn record_failure(&self) {
        *self.recheck_at.lock() = Some(Instant::now() + RECHECK_PAUSE);
    }

    pub(super) fn is_reachable(&self) -> bool {
        self.recheck_at.lock().is_none()
    }

    /// Whether the caller has to try the backend now. Only one caller gets true after each pause.
    pub(crate) fn claim_recheck(&self) -> bool {
        let now = Instant::now();
        let mut recheck_at = self.recheck_at.lock();
        let is_due = recheck_at.is_some_and(|at| at <= now);
        if is_due {
            *recheck_at = Some(now + RECHECK_PAUSE);
        }
        is_due
    }
}
