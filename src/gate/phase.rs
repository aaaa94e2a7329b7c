//! Whether a listener still takes requests. It stops with the process, or when a new configuration leaves it
//! out.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::session_state::SessionStates;

/// How far a listener's stop has come. A listener keeps it when it gets a new gate.
#[derive(Debug)]
pub struct ListenerPhase {
    draining: AtomicBool,
    /// Whether the sessions have had their time already, before the listener closed.
    is_grace_shortened: AtomicBool,
    created: Instant,
    /// When the listener closed: milliseconds after `created`, plus one. Zero until then.
    closed_ms: AtomicU64,
    /// Wakes tasks at each step.
    changed: Notify,
    /// Wakes tasks at the last step only.
    closing: Notify,
    /// The sessions that a stop may have to wait for.
    pub(crate) sessions: SessionStates,
}

impl Default for ListenerPhase {
    fn default() -> Self {
        ListenerPhase {
            draining: AtomicBool::new(false),
            is_grace_shortened: AtomicBool::new(false),
            created: Instant::now(),
            closed_ms: AtomicU64::new(0),
            changed: Notify::new(),
            closing: Notify::new(),
            sessions: SessionStates::default(),
        }
    }
}

impl ListenerPhase {
    /// How long sessions go on after a hurried close.
    pub(crate) const SHORT_GRACE: Duration = Duration::from_millis(500);

    /// From now on each connection is closed with its next answer, where the protocol can announce that.
    /// Requests are still taken.
    pub fn drain(&self) {
        self.draining.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Begins the drain, or takes it back.
    pub(crate) fn set_draining(&self, is_draining: bool) {
        if self.draining.swap(is_draining, Ordering::SeqCst) != is_draining {
            self.changed.notify_waiters();
        }
    }

    /// From now on no new request is begun. Requests in flight are finished.
    pub fn close(&self) {
        let ms = u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX - 1);
        self.closed_ms.store(ms + 1, Ordering::SeqCst);
        self.drain();
        self.closing.notify_waiters();
    }

    /// The sessions have had their time to finish, so they get only a moment after [`ListenerPhase::close`].
    pub(crate) fn shorten_grace(&self) {
        self.is_grace_shortened.store(true, Ordering::SeqCst);
    }

    /// How long sessions may go on after [`ListenerPhase::close`], if a stop gives them `grace_period` in all.
    pub(crate) fn grace_period_left(&self, grace_period: Duration) -> Duration {
        match self.is_grace_shortened.load(Ordering::Relaxed) {
            true => grace_period.min(ListenerPhase::SHORT_GRACE),
            false => grace_period,
        }
    }

    /// How long sessions may go on when the process stops: half of `shutdown_timeout`, or less if the doubt
    /// of a lost session would not end in the rest of it.
    pub(crate) fn session_grace_period(shutdown_timeout: Duration, settle_after: Duration) -> Duration {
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
    fn next_change(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Ends at [`ListenerPhase::close`]. Call it before looking at the state, or a close in between is missed.
    pub fn closing(&self) -> Notified<'_> {
        self.closing.notified()
    }

    /// Waits for [`ListenerPhase::drain`].
    pub async fn drained(&self) {
        self.until(ListenerPhase::is_draining).await;
    }

    /// Waits for [`ListenerPhase::close`].
    pub async fn closed(&self) {
        self.until(ListenerPhase::is_closed).await;
    }

    async fn until(&self, reached: fn(&ListenerPhase) -> bool) {
        loop {
            let changed = self.next_change();
            if reached(self) {
                return;
            }
            changed.await;
        }
    }
}
