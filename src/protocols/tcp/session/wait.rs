//! Waits until bytes can be moved, a fence shuts, or a deadline is over.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::sync::futures::Notified;

use super::{Session, Stop, Up};
use crate::base::Reason;
use crate::marks::keeper::{Cut, Work};
use crate::net::Stream;
use crate::observe::CutReason;

/// What ended a wait.
enum Woken {
    /// Bytes can be moved, or a stop has begun.
    Ready,
    /// A fence of the flight has shut.
    Shut,
    /// This instance is no longer the owner.
    Disowned,
    Late(Late),
}

/// Which deadline is over.
#[derive(Clone, Copy)]
enum Late {
    /// There was none.
    Never,
    /// Nothing has moved for [`QUIET`].
    Quiet,
    /// The backend did not close its side within `settle_after`.
    Silent,
    /// Nothing has moved for `idle_timeout`.
    Idle,
    /// The listener closes, and the session has had its time.
    Stopping,
}

/// A session that is quiet for so long gives its buffers back. If the listener closes, it is ended.
const QUIET: Duration = Duration::from_secs(1);
/// For waits without a deadline.
const FAR: Duration = Duration::from_secs(3600);

impl Session<'_, '_> {
    /// Waits, because no bytes can be moved now.
    pub(super) async fn wait(&mut self, mut closing: Pin<&mut Notified<'_>>) -> Result<(), Stop> {
        if let Some(flight) = &mut self.flight {
            flight.count_as(if self.resting {
                Work::IdleWrite
            } else {
                Work::SessionWrite
            });
            if self.lapse.is_none() {
                self.lapse = flight.lapse_waiter();
            }
            let committed = flight.is_committed();
            let watches = self.watch.is_some() && self.watched_as == committed;
            if !watches && flight.is_fenced_write() && !self.was_cut {
                (self.watch, self.watched_as) = (Some(flight.watch()), committed);
            }
        }
        let is_at_rest = self.resting && self.outbox.is_empty() && self.reply.is_empty();
        self.subject.tracked.set_at_rest(is_at_rest);
        if is_at_rest && !self.stopped && self.subject.tracked.must_close_at_rest() {
            return self.late(Late::Stopping);
        }
        if self.resting {
            self.outbox.rest();
            self.reply.rest();
        }
        self.stopping = self.subject.gate.phase.is_closed();
        let (deadline, late) = self.deadline();
        let woken = poll_fn(|cx| self.poll_wait(cx, deadline, late, closing.as_mut())).await;
        match (woken, &self.flight) {
            (Woken::Ready, _) | (Woken::Shut | Woken::Disowned, None) => Ok(()),
            (Woken::Shut, Some(flight)) => self.cut(flight.cut()),
            (Woken::Disowned, Some(_)) => self.cut(Cut::NotOwner),
            (Woken::Late(late), _) => self.late(late),
        }
    }

    fn poll_wait(
        &mut self,
        cx: &mut Context<'_>,
        deadline: Instant,
        late: Late,
        closing: Pin<&mut Notified<'_>>,
    ) -> Poll<Woken> {
        if let Some(watch) = &mut self.watch
            && watch.poll_shut(cx).is_ready()
        {
            return Poll::Ready(Woken::Shut);
        }
        if self.flight.is_some()
            && let Some(lapse) = &mut self.lapse
            && lapse.poll_lapsed(cx).is_ready()
        {
            return Poll::Ready(Woken::Disowned);
        }
        let mut ready = self.open.is_some_and(|open| open.poll_outdated(cx).is_ready());
        if let Some(client) = &self.client {
            ready |= self.wants_client() && client.poll_read_ready(cx).is_ready();
            ready |= !self.reply.is_empty() && client.poll_write_ready(cx).is_ready();
        }
        let stream = self.conn.stream();
        ready |= !self.outbox.is_empty() && stream.poll_write_ready(cx).is_ready();
        ready |= self.wants_backend() && stream.poll_read_ready(cx).is_ready();
        // The next wait then has another deadline.
        ready |= !self.stopping && closing.poll(cx).is_ready();
        if ready {
            return Poll::Ready(Woken::Ready);
        }
        self.alarm.poll(cx, deadline).map(|()| Woken::Late(late))
    }

    /// The first deadline.
    fn deadline(&self) -> (Instant, Late) {
        let mut first = (Instant::now() + FAR, Late::Never);
        let mut sooner = |at: Instant, late| {
            if at < first.0 {
                first = (at, late);
            }
        };
        if let Up::Ended(at) = self.up
            && (self.client.is_none() || self.stopped)
        {
            // While the listener closes, the backend's time begins again with each byte that it sends.
            let since = if self.stopped { at.max(self.moved_at) } else { at };
            sooner(since + self.subject.gate.settle_after(), Late::Silent);
        }
        if !self.resting {
            sooner(self.moved_at + QUIET, Late::Quiet);
        }
        if let Some(idle_timeout) = self.subject.gate.settings.keys.limits.idle_timeout {
            let at = self.backend_reader.deadline(self.moved_at + idle_timeout);
            sooner(self.client_reader.deadline(at), Late::Idle);
        }
        if let (Some(since), false) = (self.subject.gate.phase.closed_at(), self.stopped) {
            sooner(since + self.subject.gate.session_patience(), Late::Stopping);
            if self.outbox.is_empty() && self.reply.is_empty() {
                sooner(self.moved_at.max(since) + QUIET, Late::Stopping);
            }
        }
        first
    }

    /// Whether one side may still be reading, although nothing could be moved.
    fn still_reads(&mut self) -> bool {
        let client = self.client.as_ref().and_then(Stream::tcp_info);
        let backend = self.conn.stream().tcp_info();
        self.subject
            .gate
            .settings
            .keys
            .limits
            .idle_timeout
            .is_some_and(|timeout| {
                self.client_reader.client_reads(client, timeout)
                    || self.backend_reader.store_reads(backend, timeout)
            })
    }

    fn late(&mut self, late: Late) -> Result<(), Stop> {
        match late {
            Late::Never => Ok(()),
            Late::Quiet => {
                self.resting = true;
                Ok(())
            }
            Late::Silent => {
                let why = "the store did not close its side within settle_after".into();
                Err(Stop::Broken(Reason::UpstreamTimeout, why))
            }
            Late::Idle if self.still_reads() => Ok(()),
            Late::Idle if self.client.is_some() => {
                CutReason::Idle.log(&self.subject.gate.listener.name, self.subject.who.client());
                self.moved_at = Instant::now();
                self.drop_client();
                Ok(())
            }
            Late::Idle => {
                let why = "neither side sent data within idle_timeout".into();
                Err(Stop::Broken(Reason::UpstreamTimeout, why))
            }
            // As if the client had ended its side: it still gets what the backend sends.
            Late::Stopping => {
                self.stopped = true;
                if self.up == Up::Open {
                    self.up = Up::Ending;
                }
                Ok(())
            }
        }
    }
}
