//! The shutdown state of one listener, which its connections watch. A listener shuts down with the process, or when
//! a reload removes it.
//!
//! There are two steps. While the listener is *draining*, it still takes requests, but closes each connection after
//! its next response. Once it is *closed*, no new request begins, and sessions get a limited grace period.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::session_state::SessionStates;

/// How far a listener's shutdown has come. A listener keeps this state when it gets a new gate.
#[derive(Debug)]
pub struct ListenerPhase {
    draining: AtomicBool,
    /// The sessions have had their grace period before the listener closed.
    is_grace_shortened: AtomicBool,
    created: Instant,
    /// When the listener closed: milliseconds after `created`, plus one. Zero until then.
    closed_ms: AtomicU64,
    /// Wakes tasks when the drain begins or is undone, and at the close.
    changed: Notify,
    /// Wakes tasks only at the close.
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
    /// How long sessions may go on after the close, if [`ListenerPhase::shorten_grace`] was called.
    pub(crate) const SHORT_GRACE: Duration = Duration::from_millis(500);

    /// From now on each connection is closed with its next response, where the protocol can announce that.
    /// Requests are still taken.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Begins the drain, or undoes it.
    pub(crate) fn set_draining(&self, is_draining: bool) {
        if self.draining.swap(is_draining, Ordering::SeqCst) != is_draining {
            self.changed.notify_waiters();
        }
    }

    /// From now on no new request is begun. Requests in flight are finished.
    pub(crate) fn close(&self) {
        let ms = u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX - 1);
        self.closed_ms.store(ms + 1, Ordering::SeqCst);
        self.drain();
        self.closing.notify_waiters();
    }

    /// Shortens the grace period after [`ListenerPhase::close`], because the sessions have had their time to finish already.
    pub(crate) fn shorten_grace(&self) {
        self.is_grace_shortened.store(true, Ordering::SeqCst);
    }

    /// How long sessions may go on after [`ListenerPhase::close`], if their whole grace period is `grace_period`.
    pub(crate) fn grace_period_left(&self, grace_period: Duration) -> Duration {
        match self.is_grace_shortened.load(Ordering::Relaxed) {
            true => grace_period.min(ListenerPhase::SHORT_GRACE),
            false => grace_period,
        }
    }

    /// The grace period of sessions when the process stops. It is half of `shutdown_timeout`, or less if necessary.
    /// After the gate has ended a session, the session's writes may still take effect for `settle_after`. That time
    /// should fit into the rest of `shutdown_timeout`.
    pub(crate) fn session_grace_period(shutdown_timeout: Duration, settle_after: Duration) -> Duration {
        match shutdown_timeout.saturating_sub(settle_after) {
            Duration::ZERO => shutdown_timeout / 2,
            spare => spare.min(shutdown_timeout / 2),
        }
    }

    /// Whether connections are closed with their next response.
    #[must_use]
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Whether no new request is begun.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed_ms.load(Ordering::SeqCst) != 0
    }

    /// When the listener closed. `None` while it is open.
    #[must_use]
    pub(crate) fn closed_at(&self) -> Option<Instant> {
        match self.closed_ms.load(Ordering::SeqCst) {
            0 => None,
            ms => Some(self.created + Duration::from_millis(ms - 1)),
        }
    }

    /// Completes at the next change. Call it before reading the state, or a change in between is missed.
    fn next_change(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Completes at [`ListenerPhase::close`]. Call it before reading the state, or a close in between is missed.
    pub(crate) fn closing(&self) -> Notified<'_> {
        self.closing.notified()
    }

    /// Waits for [`ListenerPhase::close`].
    pub(crate) async fn closed(&self) {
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
