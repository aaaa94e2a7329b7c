//! Whether a listener still takes requests. It stops with the process, or when a new configuration leaves it
//! out.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::session_state::SessionStates;

/// How far a listener's stop has come. A listener keeps it when it gets a new gate.
#[derive(Debug)]
pub struct Phase {
    draining: AtomicBool,
    /// Whether the sessions have had their time already, before the listener closed.
    hurried: AtomicBool,
    created: Instant,
    /// When the listener closed: milliseconds after `created`, plus one. Zero until then.
    closed_ms: AtomicU64,
    /// Wakes tasks at each step.
    told: Notify,
    /// Wakes tasks at the last step only.
    closing: Notify,
    /// The sessions that a stop may have to wait for.
    pub(crate) sessions: SessionStates,
}

impl Default for Phase {
    fn default() -> Self {
        Phase {
            draining: AtomicBool::new(false),
            hurried: AtomicBool::new(false),
            created: Instant::now(),
            closed_ms: AtomicU64::new(0),
            told: Notify::new(),
            closing: Notify::new(),
            sessions: SessionStates::default(),
        }
    }
}

impl Phase {
    /// How long sessions go on after a hurried close.
    pub(crate) const MOMENT: Duration = Duration::from_millis(500);

    /// From now on each connection is closed with its next answer, where the protocol can announce that.
    /// Requests are still taken.
    pub fn drain(&self) {
        self.draining.store(true, Ordering::SeqCst);
        self.told.notify_waiters();
    }

    /// Begins the drain, or takes it back.
    pub(crate) fn set_draining(&self, is_draining: bool) {
        if self.draining.swap(is_draining, Ordering::SeqCst) != is_draining {
            self.told.notify_waiters();
        }
    }

    /// From now on no new request is begun. Requests in flight are finished.
    pub fn close(&self) {
        let ms = u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX - 1);
        self.closed_ms.store(ms + 1, Ordering::SeqCst);
        self.drain();
        self.closing.notify_waiters();
    }

    /// The sessions have had their time to finish, so they get only a moment after [`Phase::close`].
    pub(crate) fn hurry(&self) {
        self.hurried.store(true, Ordering::SeqCst);
    }

    /// How long sessions may go on after [`Phase::close`], if a stop gives them `patience` in all.
    pub(crate) fn patience_left(&self, patience: Duration) -> Duration {
        match self.hurried.load(Ordering::Relaxed) {
            true => patience.min(Phase::MOMENT),
            false => patience,
        }
    }

    /// How long sessions may go on when the process stops: half of `shutdown_timeout`, or less if the doubt
    /// of a lost session would not end in the rest of it.
    pub(crate) fn session_patience(shutdown_timeout: Duration, settle_after: Duration) -> Duration {
        match shutdown_timeout.saturating_sub(settle_after) {
            Duration::ZERO => shutdown_timeout / 2,
            spare => spare.min(shutdown_timeout / 2),
        }
    }

    /// Whether connections are closed with their next answer.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Whether no new request is begun.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed_ms.load(Ordering::SeqCst) != 0
    }

    /// Since when no new request is begun.
    #[must_use]
    pub fn closed_at(&self) -> Option<Instant> {
        match self.closed_ms.load(Ordering::SeqCst) {
            0 => None,
            ms => Some(self.created + Duration::from_millis(ms - 1)),
        }
    }

    /// Ends at the next step. Call it before looking at the state, or a step in between is missed.
    fn next(&self) -> Notified<'_> {
        self.told.notified()
    }

    /// Ends at [`Phase::close`]. Call it before looking at the state, or a close in between is missed.
    pub fn closing(&self) -> Notified<'_> {
        self.closing.notified()
    }

    /// Waits for [`Phase::drain`].
    pub async fn drained(&self) {
        self.until(Phase::is_draining).await;
    }

    /// Waits for [`Phase::close`].
    pub async fn closed(&self) {
        self.until(Phase::is_closed).await;
    }

    async fn until(&self, reached: fn(&Phase) -> bool) {
        loop {
            let told = self.next();
            if reached(self) {
                return;
            }
            told.await;
        }
    }
}
