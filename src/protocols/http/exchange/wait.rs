//! The waits and timeouts of an HTTP exchange, which relays one request and its response. When no bytes can be moved,
//! the exchange sleeps until a socket is ready, the client leaves, a higher token arrives, this gate stops being the
//! owner (the instance that may admit writes), or the nearest timeout expires.
//!
//! The request's *flight* is its permit to reach the backend. A higher token *cuts* (stops) the flight before its
//! commit point, which is just before the last byte is sent. After that point, the newer lock holder waits for the
//! response.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::super::gate_response::HttpRefusal;
use super::super::side::ClientSide;
use super::{ExchangeError, HttpExchange, ResponseState, WaitingHolder};
use crate::base::Reason;
use crate::marks::keeper::FlightCut;
use crate::observe::CutReason;
use crate::wire::http1::HttpVersion;

/// The gate sends its own `100 Continue` if the backend has sent none after this time. Some clients never send their
/// body without that response.
const CONTINUE_AFTER: Duration = Duration::from_secs(1);
/// How long a request's headers wait for the next piece of a small body, so that both are sent together.
const SMALL_BODY_WAIT_MAX: Duration = Duration::from_millis(100);
/// The longest pause in a response to an incomplete write. The backend may be waiting for the rest of the write,
/// which never comes.
const EARLY_RESPONSE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// While a newer holder waits for the end of a response, the client must read this many bytes in each `READ_RATE_WINDOW`.
/// Otherwise it is dropped, and the rest of the response is read without it.
const READ_RATE_WINDOW_BYTES: usize = 64 * 1024;
const READ_RATE_WINDOW: Duration = Duration::from_millis(200);
/// Even a fast client can't delay a newer holder for longer than this.
const HOLDER_DELAY_MAX: Duration = Duration::from_secs(5);
/// How often the gate checks whether the client of a read has left, while the backend is silent. A half-closed client
/// looks as if it has left. So such a client gets its response only if the backend never pauses for this long.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// What ended a wait.
enum ExchangeWakeup {
    /// Something can be moved.
    Ready,
    ClientGone,
    HigherToken,
    NotOwner,
    TimedOut,
}

/// What a deadline is for. If two deadlines are equal, the variant that is listed first wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum ExchangeTimer {
    /// The client must go on with its body.
    Upload,
    /// The request's head stops waiting for a small body, and is sent alone.
    SmallBodyWait,
    /// The backend must take the request, and begin its response.
    Head,
    /// The backend must go on with its response.
    Body,
    /// The client must read its response.
    Reading,
    /// The backend should send its `100 Continue`.
    Continue,
    /// The client must have read enough for the newer holder that waits.
    MinReadRate,
    /// The client of a read must still be there.
    ReadClientCheck,
    /// The gate checks whether the client of a fenced write is still there.
    WriteClientCheck,
}

impl<'k, S: ClientSide> HttpExchange<'_, 'k, S> {
    /// Waits until bytes can be moved, a higher token arrives, or a timeout expires.
    pub(super) async fn wait(&mut self) -> Result<(), ExchangeError<'k>> {
        self.watch_flight();
        let (deadline, limit) = self.deadline();
        // With HTTP/2, the rest of a response can be sent during the wait. That must end the wait too.
        let has_to_push = !self.side.is_empty();
        if has_to_push && !self.wants_response() {
            self.client_stalled_at.get_or_insert(self.response_moved_at);
        }
        match poll_fn(|cx| self.poll_wait(cx, deadline, has_to_push)).await {
            ExchangeWakeup::Ready => Ok(()),
            ExchangeWakeup::HigherToken => self.on_higher_token(),
            ExchangeWakeup::NotOwner => Err(self.not_owner()),
            ExchangeWakeup::TimedOut => self.timed_out(limit),
            // Before its commit point, a write ends with its client.
            ExchangeWakeup::ClientGone if !self.side.is_whole() && !self.stop_sending => {
                Err(ExchangeError::Reset)
            }
            ExchangeWakeup::ClientGone => self.drop_client(),
        }
    }

    /// Registers to be woken by a higher token. Only an exchange that has to wait pays for this. The wakeup matters in
    /// two phases: before the commit point, to cut the flight at once, and during the response's body, when a newer
    /// holder waits for its end.
    fn watch_flight(&mut self) {
        let Some(flight) = &self.flight else { return };
        if self.expiry_waiter.is_none() {
            self.expiry_waiter = flight.expiry_waiter();
        }
        let matters = !self.is_sent || matches!(self.response, ResponseState::Body { .. });
        if self.watch.is_none() && flight.is_fenced_write() && matters && self.waiting_holder.is_none() {
            self.watch = Some(match self.needs_graceful_cut() {
                true => flight.watch().for_early_commit(),
                false => flight.watch(),
            });
        }
    }

    fn poll_wait(
        &mut self,
        cx: &mut Context<'_>,
        deadline: Instant,
        has_to_push: bool,
    ) -> Poll<ExchangeWakeup> {
        if let Some(watch) = &mut self.watch
            && watch.poll_shut(cx).is_ready()
        {
            return Poll::Ready(ExchangeWakeup::HigherToken);
        }
        if self.flight.is_some()
            && let Some(expiry) = &mut self.expiry_waiter
            && expiry.poll_expired(cx).is_ready()
        {
            return Poll::Ready(ExchangeWakeup::NotOwner);
        }
        let mut ready = self.wants_request() && self.side.poll_pull(cx).is_ready();
        if !self.client_gone {
            ready |= has_to_push && self.side.poll_push(cx).is_ready();
            if !ready && self.side.poll_gone(cx).is_ready() {
                return Poll::Ready(ExchangeWakeup::ClientGone);
            }
        }
        if let Some(conn) = &self.conn {
            let sends = !self.stop_sending && self.has_unsent();
            ready |= sends && conn.stream().poll_write_ready(cx).is_ready();
            ready |= self.wants_response() && conn.stream().poll_read_ready(cx).is_ready();
        }
        if ready {
            return Poll::Ready(ExchangeWakeup::Ready);
        }
        self.alarm.poll(cx, deadline).map(|()| ExchangeWakeup::TimedOut)
    }

    /// The next time limit.
    fn deadline(&self) -> (Instant, ExchangeTimer) {
        let keys = &self.gate.settings.keys;
        let idle_timeout = keys.limits.idle_timeout;
        let response_timeout = keys.upstream.response_timeout;
        let reading = || {
            (
                self.client_reader.deadline(self.response_moved_at + idle_timeout),
                ExchangeTimer::Reading,
            )
        };
        let awaits_body = !self.is_sent && !self.stop_sending && !self.has_unsent();
        let mut next = match (&self.response, self.waiting_holder) {
            (ResponseState::Head { .. }, _) if awaits_body => {
                (self.request_moved_at + idle_timeout, ExchangeTimer::Upload)
            }
            (ResponseState::Head { .. }, _) => (
                self.backend_reader
                    .deadline(self.request_moved_at + response_timeout),
                ExchangeTimer::Head,
            ),
            (ResponseState::Body { .. }, Some(raise)) => {
                (raise.since + response_timeout, ExchangeTimer::Body)
            }
            (ResponseState::Body { .. }, None) if self.wants_response() => {
                (self.response_moved_at + response_timeout, ExchangeTimer::Body)
            }
            // The client is late, not the backend, so this timeout doesn't lose the response.
            _ => reading(),
        };
        if self.head_awaits_small_body && !self.side.is_whole() {
            next = next.min((
                self.request_moved_at + SMALL_BODY_WAIT_MAX,
                ExchangeTimer::SmallBodyWait,
            ));
        }
        if self.is_write_truncated() && next.1 == ExchangeTimer::Body && self.wants_response() {
            next = next.min((
                self.response_moved_at + EARLY_RESPONSE_PAUSE_MAX,
                ExchangeTimer::Body,
            ));
        }
        if self.client_awaits_continue && self.request.facts.version == HttpVersion::V11 {
            // The backend can't send a 100 while the gate holds the head back.
            let timeout = if self.holds_head() {
                Duration::ZERO
            } else {
                CONTINUE_AFTER
            };
            next = next.min((self.request_moved_at + timeout, ExchangeTimer::Continue));
        }
        if !self.side.is_empty() {
            next = next.min(reading());
            if let (Some(raise), ResponseState::Body { .. }) = (self.waiting_holder, &self.response) {
                next = next.min((raise.window_began + READ_RATE_WINDOW, ExchangeTimer::MinReadRate));
            }
        } else if !self.awaits_response_without_client() {
            let since = self.response_moved_at.max(self.client_seen_at);
            next = next.min((since + CLIENT_CHECK_INTERVAL, ExchangeTimer::ReadClientCheck));
        }
        if self.may_be_abandoned() {
            next = next.min((
                self.client_seen_at + CLIENT_CHECK_INTERVAL,
                ExchangeTimer::WriteClientCheck,
            ));
        }
        next
    }

    /// A higher token has arrived. Before the commit point, this cuts the flight. After that point, the new holder
    /// waits for the end of the response.
    fn on_higher_token(&mut self) -> Result<(), ExchangeError<'k>> {
        self.watch = None;
        if let Some(flight) = &self.flight
            && (!flight.is_committed() || self.needs_graceful_cut())
        {
            return Err(match flight.may_send() {
                false => self.not_owner(),
                // A flight with a current token is cut only at the end of a shutdown.
                true if flight.is_current() => self.cut(FlightCut::NotOwner),
                true => self.cut(flight.cut()),
            });
        }
        let now = Instant::now();
        self.waiting_holder = Some(WaitingHolder {
            since: now,
            window_began: now,
            taken_before: self.bytes_delivered,
        });
        Ok(())
    }

    /// This instance is no longer the owner. The backend's connection is reset, whatever it carries.
    pub(super) fn not_owner(&mut self) -> ExchangeError<'k> {
        match &self.flight {
            Some(flight) if !flight.is_committed() && flight.is_fenced_write() => {
                self.cut(FlightCut::NotOwner)
            }
            _ => self.lose_response("this gate stopped being the owner before the answer came"),
        }
    }

    fn timed_out(&mut self, limit: ExchangeTimer) -> Result<(), ExchangeError<'k>> {
        match limit {
            ExchangeTimer::Upload => {
                let detail = "the body stopped for longer than limits.idle_timeout; raise that key for uploads that pause";
                Err(self.abort_request(HttpRefusal::bad_request(408, detail)))
            }
            ExchangeTimer::SmallBodyWait => {
                self.head_awaits_small_body = false;
                Ok(())
            }
            ExchangeTimer::Head if self.backend_still_reads() => Ok(()),
            ExchangeTimer::Head | ExchangeTimer::Body => {
                if self.is_sent {
                    self.record_duration(self.request_moved_at.elapsed());
                }
                let detail = "the store's answer did not come within response_timeout";
                Err(self.lose(HttpRefusal::new(Reason::UpstreamTimeout, detail)))
            }
            ExchangeTimer::Continue => {
                self.client_awaits_continue = false;
                self.side.send_continue();
                Ok(())
            }
            ExchangeTimer::ReadClientCheck if self.side.has_ended() => Err(ExchangeError::Reset),
            ExchangeTimer::ReadClientCheck => {
                self.client_seen_at = Instant::now();
                Ok(())
            }
            ExchangeTimer::WriteClientCheck => {
                self.report_if_abandoned();
                Ok(())
            }
            ExchangeTimer::MinReadRate if self.begin_next_window() => Ok(()),
            ExchangeTimer::MinReadRate => self.cut_client(CutReason::DelaysHolder),
            ExchangeTimer::Reading if self.client_still_reads() => Ok(()),
            ExchangeTimer::Reading => self.cut_client(CutReason::NotReading),
        }
    }

    fn backend_still_reads(&mut self) -> bool {
        let info = self.conn.as_ref().and_then(|conn| conn.stream().tcp_info());
        let timeout = self.gate.settings.keys.upstream.response_timeout;
        self.backend_reader.store_still_reads(info, timeout)
    }

    fn client_still_reads(&mut self) -> bool {
        let timeout = self.gate.settings.keys.limits.idle_timeout;
        self.side
            .still_reads(&mut self.client_reader, self.response_moved_at, timeout)
    }

    fn cut_client(&mut self, reason: CutReason) -> Result<(), ExchangeError<'k>> {
        self.cut_reason = Some(reason);
        self.drop_client()
    }

    /// Begins the next window if the client has read enough in the last one. False if it hasn't, or if the
    /// newer holder has waited for too long.
    fn begin_next_window(&mut self) -> bool {
        let Some(raise) = &mut self.waiting_holder else {
            return false;
        };
        let reads_enough = self.bytes_delivered - raise.taken_before >= READ_RATE_WINDOW_BYTES;
        raise.window_began = Instant::now();
        raise.taken_before = self.bytes_delivered;
        reads_enough && raise.since.elapsed() < HOLDER_DELAY_MAX
    }
}
