//! An exchange relays one admitted HTTP request to the backend, and its response to the client. One task drives both
//! sockets: [`HttpExchange::run`] moves bytes in both directions, and waits when nothing can be moved.
//!
//! The request holds a flight, its permit to reach the backend. A new lock holder can cut (stop) a write until its
//! commit point, just before the last byte is sent. After that point, the holder waits for the response. When the
//! exchange ends, the flight is settled (the response has arrived), cut, or in doubt (the response is lost, so the
//! write may still take effect). Dropping a flight is always safe.
//!
//! - `request.rs` sends the request, and `tail.rs` holds back its last bytes. `response.rs` passes the response on.
//! - `wait.rs` has the timeouts. `cut_write.rs` waits for the backend after a cut.
//! - `early_success.rs` checks a 2xx that comes before the end of a write. `malformed.rs` repairs a response.
//! - `abandoned.rs` reports a write whose client has left. `tunnel.rs` relays an upgraded connection.

mod abandoned;
mod cut_write;
mod early_success;
mod malformed;
mod request;
mod response;
mod tail;
mod tunnel;
mod wait;

use std::time::{Duration, Instant};

pub(crate) use self::cut_write::CutWrite;
pub(crate) use self::request::open_request;
use super::body_end::BodyEnd;
use super::credentials::{S3ErrorMask, SignedChunks};
use super::gate_response::HttpRefusal;
use super::log_info::RequestLogInfo;
use super::redirect::RequestOrigin;
use super::request::RequestFacts;
use super::side::{AfterRequest, ClientSide};
use super::spliced::SplicedPiece;
use super::{HttpCore, HttpGate};
use crate::base::{ByteBuf, Reason};
use crate::decide::rules::{HttpRule, RuleScratch};
use crate::gate::admission::{Refusal, resource_claims_of};
use crate::gate::upstream::{ReservePriority, UpstreamConn};
use crate::marks::keeper::{AbandonedWriteGuard, ExpiryWaiter, Flight, FlightCut, FlightWatch, LostResponse};
use crate::net::{DeadlineTimer, SlowReader};
use crate::observe::CutReason;
use crate::wire::http1::BodyReader;

/// The result of an exchange whose client has received its response.
#[derive(Debug)]
pub(crate) struct CompletedExchange {
    /// What the client's connection does next.
    pub(crate) next: AfterRequest,
    /// The backend's connection, if only this client may use it from now on.
    pub(crate) dedicated_conn: Option<UpstreamConn>,
}

/// Why the client has not got the backend's response.
#[derive(Debug)]
pub(crate) enum ExchangeError<'k> {
    /// The client has left or doesn't read, or its response was cut short. Its connection must be reset.
    Reset,
    /// Nothing has gone to the client yet. It gets this response of the gate's own.
    Refused(HttpRefusal),
    /// An idle connection turned out to be closed before it took a byte. The request can be sent on another
    /// one. The flight is not committed.
    Unsent(Flight<'k>),
    /// An idle connection turned out to be closed, and the request got no response. It is a read, so it can be retried.
    Unanswered(Flight<'k>),
}

/// The facts about a finished exchange that may have to be logged.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExchangeSummary {
    /// Why the gate has closed the client's connection without sending it an error.
    pub(super) cut_reason: Option<CutReason>,
    /// How long the backend had a fenced write.
    pub(super) write_took: Duration,
    /// The status of a redirect that an enforcing rule would have kept from the client.
    pub(super) observed_redirect: Option<u16>,
}

/// What an exchange needs to know about its request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestInfo<'a> {
    /// The facts of its head.
    pub(crate) facts: RequestFacts,
    /// Decides whether its backend connection is reserved for lock holders afterwards.
    pub(crate) priority: ReservePriority,
    /// The resources and tokens that the rules have found in the request.
    pub(crate) names: &'a RuleScratch,
    /// The rule that matches the request.
    pub(crate) rule: Option<&'a HttpRule>,
    /// The gate's address as the client has named it. It is set only for a write, or if the listener has
    /// `upstream.host`.
    pub(crate) origin: &'a RequestOrigin,
    /// Its method and its path, for the log.
    pub(super) log_info: &'a RequestLogInfo,
}

/// A request in flight.
pub(crate) struct HttpExchange<'a, 'k, S> {
    gate: &'a HttpGate,
    core: &'a HttpCore,
    side: &'a mut S,
    alarm: &'a mut DeadlineTimer,
    /// Bytes for the backend.
    outbox: &'a mut ByteBuf,
    /// Stands between the client and the outbox, if the body has to be rewritten.
    chunks: Option<&'a mut SignedChunks>,
    /// The part of the body that is sent after the outbox. It waits in a kernel pipe, for splice(2).
    spliced: SplicedPiece,
    request: RequestInfo<'a>,
    /// The backend's connection. `None` once it is dropped or back in the pool. It is declared before `flight`, so that
    /// dropping the exchange resets the connection first. Only then does the write's time in doubt begin to count.
    conn: Option<UpstreamConn>,
    /// The request's flight. `None` once it is settled or lost.
    flight: Option<Flight<'k>>,
    response: ResponseState,
    /// Hides the gate's credentials in the response's body.
    mask: Option<Box<S3ErrorMask>>,
    /// Wakes this task when a higher token arrives for one of the request's resources.
    watch: Option<FlightWatch<'k>>,
    /// Wakes this task when this instance is no longer the owner, the instance that may admit writes.
    expiry_waiter: Option<ExpiryWaiter>,
    /// The backend writes while the body arrives, so a newer holder doesn't cut the write once it has begun.
    commits_at_first_byte: bool,
    /// Where the request ends for the backend.
    end: BodyEnd,
    /// The write is *exposed*: the backend may have enough to apply it before the request's end. See `tail.rs`.
    is_exposed: bool,
    /// The backend has taken the whole request.
    is_sent: bool,
    /// The backend has responded before it had the whole request, but it lacked only framing bytes.
    backend_has_data: bool,
    /// The request's headers wait a moment, to be sent together with a small body: see
    /// [`request::waits_for_small_body`].
    head_awaits_small_body: bool,
    /// No more of the request is sent, because the backend has already responded or accepts no more bytes.
    stop_sending: bool,
    /// The backend's socket has been full at least once.
    was_blocked: bool,
    /// The client waits for a `100 Continue`, and has not got one.
    client_awaits_continue: bool,
    /// The client gets nothing more of the backend's response, because it has left or gets a `replacement`.
    client_gone: bool,
    /// The gate's own response, which the client gets once the backend's response has come.
    replacement: Option<Box<HttpRefusal>>,
    keep_client: bool,
    /// A head of the response had to be repaired, so the backend's connection takes no other request.
    was_repaired: bool,
    /// A newer holder waits for the end of this response.
    waiting_holder: Option<WaitingHolder>,
    /// How many bytes of the response the client has taken.
    bytes_delivered: usize,
    /// When the client or the backend's socket last moved a part of the request.
    request_moved_at: Instant,
    /// When the backend or the client's socket last moved a part of the response.
    response_moved_at: Instant,
    /// When the gate last saw that the client was still there.
    client_seen_at: Instant,
    /// Shows operators that this write goes on without its client.
    abandoned: Option<Box<AbandonedWriteGuard>>,
    /// These two extend the timeouts while the backend still reads the request, or the client still reads the response.
    backend_reader: SlowReader,
    client_reader: SlowReader,
    /// Why the gate has closed the client's connection without sending it an error.
    cut_reason: Option<CutReason>,
    /// When the response first had to wait for a slow client. Time after this point is not counted as the backend's.
    client_stalled_at: Option<Instant>,
    /// How long the backend had a fenced write, until its response or `response_timeout`. Otherwise zero.
    write_took: Duration,
    observed_redirect: Option<u16>,
}

/// A newer lock holder that waits for the end of this response. Meanwhile the gate measures in short time windows how
/// fast the client reads, and drops a client that is too slow.
#[derive(Clone, Copy, Debug)]
struct WaitingHolder {
    since: Instant,
    window_began: Instant,
    /// What the client had taken when the window began.
    taken_before: usize,
}

/// How far the response has come.
#[derive(Debug)]
enum ResponseState {
    /// Its head is still to come. The first `searched` bytes in the inbox don't hold its end.
    Head { searched: usize },
    /// Its head is a 2xx that came before the end of the write. It stays in the inbox until `early_success.rs` has
    /// checked it.
    EarlySuccess,
    /// Its body is coming.
    Body {
        reader: BodyReader,
        /// The backend's connection can take another request afterwards.
        reusable: bool,
        /// The backend has authenticated the connection as a whole.
        has_connection_auth: bool,
        /// The status is one of `in_doubt_statuses`.
        has_in_doubt_status: bool,
    },
    /// The backend speaks another protocol from now on.
    Switched,
    /// All of it has come.
    Done,
}

/// The result of one attempt to move bytes. `Ok(true)` means that some were moved.
type TransferResult<'k> = Result<bool, ExchangeError<'k>>;

/// After this many iterations without a wait, the task yields to other tasks.
const BUSY_TURNS_MAX: u32 = 16;

impl<'a, 'k, S: ClientSide> HttpExchange<'a, 'k, S> {
    /// Prepares an exchange. The outbox holds what has come of the request.
    #[must_use]
    #[expect(clippy::too_many_arguments, reason = "they are borrowed from several owners")]
    pub(crate) fn new(
        gate: &'a HttpGate,
        core: &'a HttpCore,
        side: &'a mut S,
        alarm: &'a mut DeadlineTimer,
        outbox: &'a mut ByteBuf,
        chunks: Option<&'a mut SignedChunks>,
        request: RequestInfo<'a>,
        flight: Flight<'k>,
        conn: UpstreamConn,
    ) -> Self {
        let facts = request.facts;
        let now = Instant::now();
        let commits_at_first_byte = facts.write && (facts.is_partial || gate.commits_at_first_byte());
        HttpExchange {
            end: match commits_at_first_byte {
                true => BodyEnd::Unknown,
                false => tail::add_head_length(facts.body_end, outbox.filled()),
            },
            is_exposed: false,
            backend_has_data: false,
            head_awaits_small_body: !side.is_whole() && request::waits_for_small_body(&facts),
            gate,
            core,
            client_awaits_continue: facts.expect_continue && !side.is_whole(),
            side,
            alarm,
            outbox,
            chunks,
            spliced: SplicedPiece::default(),
            request,
            flight: Some(flight),
            conn: Some(conn),
            response: ResponseState::Head { searched: 0 },
            mask: None,
            watch: None,
            expiry_waiter: None,
            commits_at_first_byte,
            is_sent: false,
            stop_sending: false,
            was_blocked: false,
            client_gone: false,
            replacement: None,
            keep_client: facts.keep_alive,
            was_repaired: false,
            waiting_holder: None,
            bytes_delivered: 0,
            request_moved_at: now,
            response_moved_at: now,
            client_seen_at: now,
            abandoned: None,
            backend_reader: SlowReader::default(),
            client_reader: SlowReader::default(),
            cut_reason: None,
            client_stalled_at: None,
            write_took: Duration::ZERO,
            observed_redirect: None,
        }
    }

    /// Runs the exchange to its end.
    ///
    /// # Errors
    /// The client has not got the backend's response.
    pub(crate) async fn run(&mut self) -> Result<CompletedExchange, ExchangeError<'k>> {
        let mut busy_turns = 0;
        loop {
            let request_moved = !self.is_sent && (self.pull_request()? | self.push_request()?);
            let response_moved = self.pull_response()? | self.push_response()?;
            match self.response {
                ResponseState::Switched => return Box::pin(self.tunnel()).await,
                ResponseState::EarlySuccess => Box::pin(self.check_early_success()).await?,
                ResponseState::Done if self.side.is_empty() || self.client_gone => return self.complete(),
                _ => {}
            }
            if (self.is_sent || !request_moved) && !response_moved {
                busy_turns = 0;
                self.wait().await?;
                continue;
            }
            busy_turns += 1;
            if busy_turns % BUSY_TURNS_MAX == 0 {
                // A fast stream never waits, so nothing else would let other tasks run or notice a newer
                // holder.
                tokio::task::yield_now().await;
                self.cut_if_stale()?;
            }
        }
    }

    /// After [`HttpExchange::run`]: the write, if it was cut and has not settled.
    #[inline]
    pub(crate) fn cut_write(&mut self) -> Option<Box<CutWrite<'k>>> {
        if !self.needs_graceful_cut() {
            return None;
        }
        let conn = self.conn.take()?;
        let flight = self.flight.take()?;
        Some(Box::new(CutWrite { conn, flight }))
    }

    /// After [`HttpExchange::run`]: the facts that may have to be logged.
    pub(super) fn summary(&self) -> ExchangeSummary {
        ExchangeSummary {
            cut_reason: self.cut_reason,
            write_took: self.write_took,
            observed_redirect: self.observed_redirect,
        }
    }

    /// Whether the write has passed its commit point early, but the gate can still stop sending it. Stopping it then
    /// leaves a [`CutWrite`].
    #[inline]
    fn needs_graceful_cut(&self) -> bool {
        self.is_exposed
            && !(self.is_sent || self.stop_sending || self.commits_at_first_byte)
            && self.flight.as_ref().is_some_and(Flight::is_committed)
    }

    /// Whether the gate awaits the response even after the client has left.
    fn awaits_response_without_client(&self) -> bool {
        self.request.facts.write && !self.request.names.claims.is_exempt()
    }

    /// Whether the backend has only a part of a write, and the gate will not send the rest.
    fn is_write_truncated(&self) -> bool {
        self.stop_sending && self.request.facts.write && !self.backend_has_data
    }

    fn cut_if_stale(&mut self) -> Result<(), ExchangeError<'k>> {
        let Some(flight) = self.flight.as_ref().filter(|flight| flight.is_fenced_write()) else {
            return Ok(());
        };
        if self.is_sent || self.stop_sending && flight.is_committed() {
            Ok(())
        } else if !flight.may_send() {
            Err(self.not_owner())
        } else if flight.is_current() || flight.is_committed() && self.commits_at_first_byte {
            Ok(())
        } else {
            Err(self.cut(flight.cut()))
        }
    }

    fn complete(&mut self) -> Result<CompletedExchange, ExchangeError<'k>> {
        if let Some(rejection) = self.replacement.take() {
            return Err(ExchangeError::Refused(*rejection));
        }
        if self.client_gone {
            return Err(ExchangeError::Reset);
        }
        let next = match (self.stop_sending, self.keep_client) {
            (true, _) => AfterRequest::Linger,
            (false, true) => AfterRequest::Request,
            (false, false) => AfterRequest::Close,
        };
        let dedicated_conn = self.conn.take();
        Ok(CompletedExchange { next, dedicated_conn })
    }

    /// The backend's response is lost, and the client gets `rejection` if nothing has gone to it. A committed
    /// flight is in doubt from now on, and the backend's connection is reset.
    fn lose(&mut self, mut rejection: HttpRefusal) -> ExchangeError<'k> {
        rejection.in_doubt = self.request.facts.write && (self.is_sent || self.is_exposed);
        self.watch = None;
        self.conn = None;
        self.lose_flight(rejection.refusal.reason.as_str());
        let is_silent = matches!(self.response, ResponseState::Head { .. }) && self.side.is_empty();
        if is_silent && !self.client_gone || self.replacement.is_some() {
            return ExchangeError::Refused(rejection);
        }
        self.gate.upstream_failures().count(rejection.refusal.reason);
        if !self.client_gone {
            self.cut_reason = Some(match rejection.refusal.reason {
                Reason::UpstreamTimeout if self.is_write_truncated() => CutReason::EarlyResponsePaused,
                Reason::UpstreamTimeout => CutReason::ResponsePaused,
                Reason::BadRequest => CutReason::RequestBroke,
                _ => CutReason::ResponseBroke,
            });
        }
        ExchangeError::Reset
    }

    fn lose_flight(&mut self, reason: &'static str) {
        self.abandoned = None;
        if let Some(flight) = self.flight.take() {
            lose(flight, reason, self.gate, self.request.names, self.request.rule);
        }
    }

    /// Fails the request, because the client's body is malformed or has stalled.
    fn abort_request(&mut self, rejection: HttpRefusal) -> ExchangeError<'k> {
        match self.needs_graceful_cut() {
            true => self.refuse(rejection),
            false => self.lose(rejection),
        }
    }

    /// Fails the request, because its flight was cut and may send nothing more.
    fn cut(&mut self, cut: FlightCut) -> ExchangeError<'k> {
        let keeper = self.gate.current_keeper.get();
        self.refuse(Refusal::cut(cut, &resource_claims_of(&self.request.names.claims), &keeper).into())
    }

    /// Fails the request. Unless the write is exposed, the backend's connection is reset, so that no more bytes leave.
    fn refuse(&mut self, mut rejection: HttpRefusal) -> ExchangeError<'k> {
        self.watch = None;
        if self.is_exposed {
            rejection = rejection.with_doubt();
        }
        if !self.needs_graceful_cut() {
            self.conn = None;
            self.flight = None;
        }
        match self.client_gone {
            true => ExchangeError::Reset,
            false => ExchangeError::Refused(rejection),
        }
    }
}

/// Records that the response to this flight is lost. A write that has passed its commit point is then in doubt.
pub(crate) fn lose(
    flight: Flight<'_>,
    reason: &'static str,
    gate: &HttpGate,
    names: &RuleScratch,
    rule: Option<&HttpRule>,
) {
    flight.settles_after(gate.settle_after()).lose(&LostResponse {
        reason,
        listener: &gate.listener.name,
        rule: rule.map(|rule| &*rule.name),
        resource: &|index| {
            names
                .claims
                .get(index)
                .map(|claim| (claim.resource, claim.format))
        },
    });
}
