//! The waits and timeouts of a raw TCP session. When no bytes can be moved, it sleeps until a socket is ready, a higher
//! token arrives for one of its resources, this gate may no longer admit writes, or the nearest deadline passes.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::sync::futures::Notified;

use super::{TcpRelayError, TcpSession, ToBackendState};
use crate::base::Reason;
use crate::marks::keeper::FlightCut;
use crate::net::NetStream;
use crate::observe::CutReason;

/// What ended a wait.
enum TcpWakeup {
    /// Bytes can be moved, or a shutdown has begun.
    Ready,
    /// A higher token has arrived for one of the session's resources.
    HigherToken,
    /// This instance is no longer the owner.
    NotOwner,
    TimedOut(TcpTimer),
}

/// Which deadline is over.
#[derive(Clone, Copy)]
enum TcpTimer {
    /// There was none.
    Never,
    /// Nothing has moved for [`QUIET`].
    Quiet,
    /// The backend did not close its side within `settle_after`.
    BackendClose,
    /// Nothing has moved for `idle_timeout`.
    Idle,
    /// The listener closes, and the session has had its time.
    Stopping,
}

/// A session that is quiet for this long frees its buffers. If the listener closes, the session is ended.
const QUIET: Duration = Duration::from_secs(1);
/// For waits without a deadline.
const NO_DEADLINE_WAIT: Duration = Duration::from_secs(3600);

impl TcpSession<'_, '_> {
    /// Waits, because no bytes can be moved now.
    pub(super) async fn wait(&mut self, mut closing: Pin<&mut Notified<'_>>) -> Result<(), TcpRelayError> {
        if let Some(flight) = &mut self.flight {
            flight.count_as_session();
            if self.expiry_waiter.is_none() {
                self.expiry_waiter = flight.expiry_waiter();
            }
            let committed = flight.is_committed();
            let watches = self.watch.is_some() && self.watched_as_committed == committed;
            if !watches && flight.is_fenced_write() && !self.was_cut {
                self.watch = Some(flight.watch());
                self.watched_as_committed = committed;
            }
        }
        let is_at_rest = self.is_quiet && self.outbox.is_empty() && self.reply.is_empty();
        self.context.tracked.set_idle(is_at_rest);
        if is_at_rest && !self.ended_by_shutdown && self.context.tracked.must_close_when_idle() {
            return self.on_timeout(TcpTimer::Stopping);
        }
        if self.is_quiet {
            self.outbox.release();
            self.reply.release();
        }
        self.wait_knows_shutdown = self.context.gate.phase.is_closed();
        let (deadline, timer) = self.deadline();
        let woken = poll_fn(|cx| self.poll_wait(cx, deadline, timer, closing.as_mut())).await;
        match (woken, &self.flight) {
            (TcpWakeup::Ready, _) | (TcpWakeup::HigherToken | TcpWakeup::NotOwner, None) => Ok(()),
            (TcpWakeup::HigherToken, Some(flight)) => self.cut(flight.cut()),
            (TcpWakeup::NotOwner, Some(_)) => self.cut(FlightCut::NotOwner),
            (TcpWakeup::TimedOut(timer), _) => self.on_timeout(timer),
        }
    }

    fn poll_wait(
        &mut self,
        cx: &mut Context<'_>,
        deadline: Instant,
        timer: TcpTimer,
        closing: Pin<&mut Notified<'_>>,
    ) -> Poll<TcpWakeup> {
        if let Some(watch) = &mut self.watch
            && watch.poll_shut(cx).is_ready()
        {
            return Poll::Ready(TcpWakeup::HigherToken);
        }
        if self.flight.is_some()
            && let Some(expiry) = &mut self.expiry_waiter
            && expiry.poll_expired(cx).is_ready()
        {
            return Poll::Ready(TcpWakeup::NotOwner);
        }
        let mut ready = self.open.is_some_and(|open| open.poll_outdated(cx).is_ready());
        if let Some(client) = &self.client {
            ready |= self.wants_client() && client.poll_read_ready(cx).is_ready();
            ready |= !self.reply.is_empty() && client.poll_write_ready(cx).is_ready();
        }
        let stream = self.conn.stream();
        ready |= !self.outbox.is_empty() && stream.poll_write_ready(cx).is_ready();
        ready |= self.wants_backend() && stream.poll_read_ready(cx).is_ready();
        // A shutdown ends this wait, so that the next wait gets the shutdown's deadline.
        ready |= !self.wait_knows_shutdown && closing.poll(cx).is_ready();
        if ready {
            return Poll::Ready(TcpWakeup::Ready);
        }
        self.alarm.poll(cx, deadline).map(|()| TcpWakeup::TimedOut(timer))
    }

    /// The first deadline.
    fn deadline(&self) -> (Instant, TcpTimer) {
        let mut first = (Instant::now() + NO_DEADLINE_WAIT, TcpTimer::Never);
        let mut sooner = |at: Instant, timer| {
            if at < first.0 {
                first = (at, timer);
            }
        };
        if let ToBackendState::Ended(at) = self.to_backend
            && (self.client.is_none() || self.ended_by_shutdown)
        {
            // While the listener closes, the backend's time begins again with each byte that it sends.
            let since = if self.ended_by_shutdown {
                at.max(self.moved_at)
            } else {
                at
            };
            sooner(since + self.context.gate.settle_after(), TcpTimer::BackendClose);
        }
        if !self.is_quiet {
            sooner(self.moved_at + QUIET, TcpTimer::Quiet);
        }
        if let Some(idle_timeout) = self.context.gate.settings.keys.limits.idle_timeout {
            let at = self.backend_reader.deadline(self.moved_at + idle_timeout);
            sooner(self.client_reader.deadline(at), TcpTimer::Idle);
        }
        if let (Some(since), false) = (self.context.gate.phase.closed_at(), self.ended_by_shutdown) {
            sooner(
                since + self.context.gate.session_grace_period(),
                TcpTimer::Stopping,
            );
            if self.outbox.is_empty() && self.reply.is_empty() {
                sooner(self.moved_at.max(since) + QUIET, TcpTimer::Stopping);
            }
        }
        first
    }

    /// Whether one side may still be reading, although nothing could be moved.
    fn still_reads(&mut self) -> bool {
        let client = self.client.as_ref().and_then(NetStream::tcp_info);
        let backend = self.conn.stream().tcp_info();
        self.context
            .gate
            .settings
            .keys
            .limits
            .idle_timeout
            .is_some_and(|timeout| {
                self.client_reader.client_still_reads(client, timeout)
                    || self.backend_reader.store_still_reads(backend, timeout)
            })
    }

    fn on_timeout(&mut self, timer: TcpTimer) -> Result<(), TcpRelayError> {
        match timer {
            TcpTimer::Never => Ok(()),
            TcpTimer::Quiet => {
                self.is_quiet = true;
                Ok(())
            }
            TcpTimer::BackendClose => {
                let why = "the store did not close its side within settle_after".into();
                Err(TcpRelayError::Broken(Reason::UpstreamTimeout, why))
            }
            TcpTimer::Idle if self.still_reads() => Ok(()),
            TcpTimer::Idle if self.client.is_some() => {
                CutReason::Idle.log(&self.context.gate.listener.name, self.context.origin.client());
                self.moved_at = Instant::now();
                self.drop_client();
                Ok(())
            }
            TcpTimer::Idle => {
                let why = "neither side sent data within idle_timeout".into();
                Err(TcpRelayError::Broken(Reason::UpstreamTimeout, why))
            }
            // As if the client had ended its side: it still gets what the backend sends.
            TcpTimer::Stopping => {
                self.ended_by_shutdown = true;
                if self.to_backend == ToBackendState::Open {
                    self.to_backend = ToBackendState::Ending;
                }
                Ok(())
            }
        }
    }
}
