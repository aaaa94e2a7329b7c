//! The response half of an HTTP exchange: reads the backend's response, and passes it to the client.
//!
//! A write is *settled* (known to be over) only when its whole response has arrived, and a new lock holder waits for
//! that. So the gate reads the response to a write to its end, even if the client has left. The write's *flight* is its
//! permit to reach the backend. A flight has *committed* once the backend may have enough bytes to apply the write.

use std::io;
use std::time::{Duration, Instant};

use super::super::credentials::S3ErrorMask;
use super::super::side::ClientSide;
use super::super::spliced::UnreadBody;
use super::malformed::ResponseHeadError;
use super::{ExchangeError, HttpExchange, ResponseState, TransferResult};
use crate::base::Reason;
use crate::decide::rules::RuleMode;
use crate::gate::upstream::UpstreamConn;
use crate::marks::keeper::Flight;
use crate::protocols::http::gate_response::HttpRefusal;
use crate::protocols::http::redirect;
use crate::wire::http1::{BodyPiece, BodyReader, HeaderStorage, ResponseHead, find_head_end, parse_response};

/// The largest head of a response.
pub(super) const RESPONSE_HEAD_MAX: usize = 256 * 1024;

impl<'k, S: ClientSide> HttpExchange<'_, 'k, S> {
    pub(super) fn wants_response(&self) -> bool {
        self.conn.is_some()
            && match self.response {
                ResponseState::Head { .. } => true,
                ResponseState::Body { .. } => self.client_gone || self.side.has_room(),
                ResponseState::EarlySuccess | ResponseState::Switched | ResponseState::Done => false,
            }
    }

    pub(super) fn pull_response(&mut self) -> TransferResult<'k> {
        if !self.wants_response() {
            return Ok(false);
        }
        let Some(conn) = &mut self.conn else {
            return Ok(false);
        };
        let spliced = match &mut self.response {
            ResponseState::Body { reader: body, .. }
                if !self.client_gone && conn.inbox.is_empty() && self.mask.is_none() =>
            {
                self.side.splice(UnreadBody {
                    stream: conn.stream(),
                    body,
                })
            }
            _ => None,
        };
        let read = spliced.unwrap_or_else(|| match &mut self.response {
            // A body with a length needs no parsing, so it is read directly into the client's buffer.
            ResponseState::Body { reader, .. }
                if !self.client_gone
                    && conn.inbox.is_empty()
                    && self.mask.is_none()
                    && let Some(left @ 1..) = reader.remaining()
                    && let Some(reply) = self.side.direct_buffer() =>
            {
                // A client that reads slowly should hold one buffer, not two.
                conn.inbox.release();
                let before = reply.len();
                let read = conn.read_into(reply, usize::try_from(left).unwrap_or(usize::MAX));
                if let Ok(1..) = read {
                    let _all_payload = reader.next(&reply.filled()[before..]);
                }
                read
            }
            _ => {
                conn.inbox.take_spare_up_to(self.side.buffer_max());
                let read = conn.read();
                if read.is_err() && matches!(self.response, ResponseState::Head { .. }) {
                    // Don't keep a buffer during the wait. It would have left the CPU cache by the time it is needed.
                    conn.inbox.release();
                }
                read
            }
        });
        match read {
            Ok(0) => self.on_backend_eof(),
            Ok(_) => {
                self.response_moved_at = Instant::now();
                self.read_response()
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(self.retry_or_lose_response(format!("the store's connection broke: {error}"))),
        }
    }

    /// Parses and passes on all response bytes that wait in the inbox of the backend's connection.
    pub(super) fn read_response(&mut self) -> TransferResult<'k> {
        while let Some(conn) = &mut self.conn {
            match &mut self.response {
                ResponseState::Head { searched } => {
                    let end = find_head_end(conn.inbox.filled(), *searched);
                    // The limit is on the head's size, however many reads it came in.
                    if end.unwrap_or(conn.inbox.len()) > RESPONSE_HEAD_MAX {
                        return Err(self.lose_response("the head of the store's answer is too large"));
                    }
                    let Some(end) = end else {
                        *searched = conn.inbox.len();
                        break;
                    };
                    // Moved out, so that the head can be read while `self` changes.
                    let mut inbox = std::mem::take(&mut conn.inbox);
                    let head = &inbox.filled()[..end];
                    if let Err(bad) = self.take_head(head) {
                        self.repair_head(head, bad)?;
                    }
                    if !matches!(self.response, ResponseState::EarlySuccess) {
                        inbox.consume(end);
                    }
                    if let Some(conn) = &mut self.conn {
                        conn.inbox = inbox;
                    }
                }
                ResponseState::Body { reader, .. } => match reader.next(conn.inbox.filled()) {
                    Ok(BodyPiece::Data { skip, len }) => {
                        if !self.client_gone {
                            let piece = &conn.inbox.filled()[skip..skip + len];
                            match &mut self.mask {
                                Some(mask) => self.side.put(&mask.apply(piece)),
                                None => self.side.put(piece),
                            }
                        }
                        conn.inbox.consume(skip + len);
                    }
                    Ok(BodyPiece::NeedMore { skip }) => {
                        conn.inbox.consume(skip);
                        break;
                    }
                    Ok(BodyPiece::End { consumed, trailers }) => {
                        if !self.client_gone {
                            let trailers = reader.repaired_trailers(&conn.inbox.filled()[trailers]);
                            match self.gate.settings.credentials() {
                                Some(_) => self.side.finish(&without_cookies(&trailers)),
                                None => self.side.finish(&trailers),
                            }
                        }
                        conn.inbox.consume(consumed);
                        self.settle();
                    }
                    Err(error) => return Err(self.lose_malformed_body(error)),
                },
                ResponseState::EarlySuccess | ResponseState::Switched | ResponseState::Done => break,
            }
        }
        Ok(true)
    }

    /// Passes an interim response on, or begins the final response.
    pub(super) fn take_head(&mut self, head: &[u8]) -> Result<(), ResponseHeadError> {
        let facts = self.request.facts;
        let site = self.gate.settings.site();
        let renamed =
            site.and_then(|site| site.rewrite_response_head(head, self.request.origin, &self.gate.listener));
        let head = renamed.as_deref().unwrap_or(head);
        let mut storage = HeaderStorage::new();
        let method = if facts.head_only { "HEAD" } else { "GET" };
        let mut head = parse_response(head, method, &mut storage)?;
        if let Some(credentials) = self.gate.settings.credentials() {
            // A client could use the cookie of the gate's session to reach the backend directly.
            head.drop_fields("set-cookie");
            self.mask = credentials.current().mask(head.status);
        } else if self
            .gate
            .settings
            .referer_for(facts.write, self.request.rule)
            .is_some()
        {
            self.mask = S3ErrorMask::for_status(head.status);
        }
        head.fencing = facts.fencing.filter(|_| !head.is_interim());
        head.access = facts.access.filter(|_| !head.is_interim());
        self.response = if head.is_interim() {
            // Interim responses are dropped while the client doesn't read. Otherwise they would pile up here.
            let is_wanted = self.side.has_room()
                && (head.status != 100 || std::mem::take(&mut self.client_awaits_continue));
            if is_wanted && !self.client_gone {
                self.side.send_interim_response(&head);
            }
            ResponseState::Head { searched: 0 }
        } else if self.is_early_success(head.status) {
            ResponseState::EarlySuccess
        } else if head.status != 101 {
            self.begin_response(&head)
        } else if facts.upgrade && self.is_sent {
            self.side.begin(&head, true);
            ResponseState::Switched
        } else {
            return Err(ResponseHeadError::UnaskedSwitch);
        };
        Ok(())
    }

    fn begin_response(&mut self, head: &ResponseHead<'_, '_>) -> ResponseState {
        self.client_awaits_continue = false;
        if !self.is_sent {
            self.on_early_response();
        }
        self.keep_client &= !self.gate.phase.is_draining();
        // With 501, a healthy store says that it lacks a feature.
        if head.status >= 500 && head.status != 501 {
            self.gate.upstream_failures().count_server_error();
        }
        let in_doubt_statuses = &self.gate.settings.keys.upstream.in_doubt_statuses;
        let doubtful = in_doubt_statuses.contains(&head.status);
        if self.withhold_redirect(head, doubtful) && self.flight.is_none() {
            // The write was stopped before it could commit, so no lock holder waits for the rest of the response.
            self.conn = None;
            return ResponseState::Done;
        }
        if !self.client_gone {
            self.keep_client = self.side.begin(head, self.keep_client);
        }
        // A connection is kept for one client only if the backend says that it authenticates connections. If
        // only the client says so, the connection is closed. Otherwise any client could occupy connections
        // for as long as it likes.
        let bound = self.conn.as_ref().is_some_and(UpstreamConn::is_own) || head.connection_auth;
        ResponseState::Body {
            reader: BodyReader::lenient(head.framing, RESPONSE_HEAD_MAX),
            reusable: head.keep_alive && self.is_sent && (bound || !self.request.facts.connection_auth),
            has_connection_auth: bound,
            has_in_doubt_status: doubtful,
        }
    }

    /// Withholds a redirect that would lead a write past the gate. Its body is still read, because only the whole
    /// response settles the write (S4 in `contributing/design.md`).
    fn withhold_redirect(&mut self, head: &ResponseHead<'_, '_>, doubtful: bool) -> bool {
        let about = &self.request;
        let mode = self
            .gate
            .settings
            .redirect_check_mode(about.facts.write, about.rule);
        if mode.is_none() || !about.origin.is_bypassed_by(head, &self.gate.listener) {
            return false;
        }
        if mode == Some(RuleMode::Observe) {
            self.observed_redirect = Some(head.status);
            return false;
        }
        let is_sent = self.is_sent || self.flight.as_ref().is_some_and(Flight::is_committed);
        self.replacement = Some(Box::new(redirect::refusal(head.status, is_sent, doubtful)));
        self.client_gone = true;
        true
    }

    /// The response came before the whole request was sent. Nothing more is sent, and a flight that has not
    /// committed is dropped.
    fn on_early_response(&mut self) {
        self.stop_sending = true;
        self.keep_client = false;
        self.release_outbox();
        self.watch = None;
        self.flight.take_if(|flight| !flight.is_committed());
    }

    /// The whole response has arrived. Settles the flight, and keeps the backend's connection if it can be reused.
    fn settle(&mut self) {
        let response = std::mem::replace(&mut self.response, ResponseState::Done);
        let ResponseState::Body {
            reader,
            reusable,
            has_connection_auth: bound,
            has_in_doubt_status: doubtful,
        } = response
        else {
            return;
        };
        let now = self.response_moved_at;
        if self.is_sent {
            let took = now.saturating_duration_since(self.request_moved_at);
            self.gate.metrics.upstream_seconds.observe(took);
            self.record_duration(took);
        }
        self.watch = None;
        if doubtful {
            // A proxy in front of the backend may have sent this status while the backend still works on the write
            // (S6 in `contributing/design.md`). The reset comes first, because the kernel could still send the write's end.
            self.conn
                .take_if(|_| self.flight.as_ref().is_some_and(Flight::is_committed));
            self.lose_flight("in-doubt-status");
        } else if let Some(flight) = self.flight.take() {
            flight.settle();
        }
        let conn = self.conn.take();
        let reusable = reusable && !self.was_repaired && !reader.had_defect();
        let Some(mut conn) = conn.filter(|conn| reusable && conn.inbox.is_empty()) else {
            return;
        };
        conn.inbox.release();
        if bound {
            conn.bind();
            conn.set_idle(now);
            self.conn = Some(conn);
        } else {
            self.core.pool.put_for(self.request.priority, conn, now);
        }
    }

    /// Records how long the backend has had the whole request.
    #[inline]
    pub(super) fn record_duration(&mut self, took: Duration) {
        let of_store = || {
            self.client_stalled_at
                .map_or(took, |at| at.saturating_duration_since(self.request_moved_at))
        };
        if self.flight.as_ref().is_some_and(Flight::is_fenced_write) {
            self.write_took = of_store();
        } else if self.request.facts.write && !self.request.names.claims.is_exempt() {
            self.gate.traffic.record_write_time(of_store());
        }
    }

    fn on_backend_eof(&mut self) -> TransferResult<'k> {
        if let ResponseState::Body { reader, .. } = &mut self.response
            && reader.finish().is_ok()
        {
            self.response_moved_at = Instant::now();
            return self.read_response();
        }
        Err(self.retry_or_lose_response("the store closed the connection before its answer was complete"))
    }

    /// The backend's connection has ended before the end of the response. If it was a reused connection that has sent
    /// no byte of the response, a read is retried.
    fn retry_or_lose_response(&mut self, detail: impl Into<String>) -> ExchangeError<'k> {
        let is_repeatable =
            matches!(self.response, ResponseState::Head { .. }) && self.request.facts.is_repeatable();
        let is_silent = |conn: &mut UpstreamConn| is_repeatable && conn.is_reused() && conn.inbox.is_empty();
        if self.conn.take_if(is_silent).is_some()
            && let Some(flight) = self.flight.take()
        {
            return ExchangeError::Unanswered(flight);
        }
        self.lose_response(detail)
    }

    pub(super) fn lose_response(&mut self, detail: impl Into<String>) -> ExchangeError<'k> {
        self.lose(HttpRefusal::new(Reason::UpstreamFailed, detail))
    }

    pub(super) fn push_response(&mut self) -> TransferResult<'k> {
        if self.client_gone || self.side.is_empty() {
            return Ok(false);
        }
        match self.side.push() {
            // Nothing is left to wait for, so the clock isn't needed.
            Ok(_) if matches!(self.response, ResponseState::Done) && self.side.is_empty() => {}
            Ok(taken) => {
                self.bytes_delivered += taken;
                self.response_moved_at = Instant::now();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(_) => self.drop_client()?,
        }
        Ok(true)
    }

    /// Gives up a client that has left or doesn't read. The response to a write that was sent is still awaited, because
    /// it settles the write (S8 in `contributing/design.md`).
    pub(super) fn drop_client(&mut self) -> Result<(), ExchangeError<'k>> {
        self.client_gone = true;
        self.side.discard_response();
        let is_committed = self.flight.as_ref().is_some_and(Flight::is_committed);
        if is_committed || self.awaits_response_without_client() && self.is_sent {
            Ok(())
        } else {
            Err(ExchangeError::Reset)
        }
    }
}

fn without_cookies(trailers: &[u8]) -> Vec<u8> {
    let lines = trailers.split_inclusive(|byte| *byte == b'\n');
    let others = lines.filter(|line| !line.to_ascii_lowercase().starts_with(b"set-cookie:"));
    others.flatten().copied().collect()
}
