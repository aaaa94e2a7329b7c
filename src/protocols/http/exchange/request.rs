//! The request half of an HTTP exchange: reads the client's body into the outbox (the buffer of bytes for the backend),
//! and sends it.
//!
//! Bytes leave only through [`UpstreamConn::send`], `send_front` and [`UpstreamConn::send_spliced`]. These check the
//! request's flight (its permit to reach the backend), so a write can't be completed after a higher token has arrived.

use std::io;
use std::time::Instant;

use super::super::HttpGate;
use super::super::body_end::BodyEnd;
use super::super::credentials::SignedChunks;
use super::super::gate_response::HttpRefusal;
use super::super::request::RequestFacts;
use super::super::side::{ClientSide, PullOutcome};
use super::super::spliced::{SPLICED_MIN, SplicedPiece};
use super::tail::SendableBytes;
use super::{ExchangeError, HttpExchange, TransferResult};
use crate::base::ByteBuf;
use crate::gate::upstream::{SendOutcome, UpstreamConn};
use crate::wire::http1::BodyFraming;

/// Moves the first part of the body to the outbox, as [`ClientSide::open`] does. If the body has signed chunks,
/// `chunks` rewrites it on the way.
///
/// # Errors
/// The body is malformed.
pub(crate) fn open_request<S: ClientSide>(
    side: &mut S,
    chunks: Option<&mut SignedChunks>,
    facts: &RequestFacts,
    outbox: &mut ByteBuf,
    gate: &HttpGate,
) -> Result<(), HttpRefusal> {
    let Some(chunks) = chunks else {
        return side.open(facts, outbox, gate);
    };
    if let Some(name) = chunks.trailer() {
        gate.settings.check_trailer(name)?;
    }
    read_through_rewriter(chunks, side, outbox, |side, inbox| side.open(facts, inbox, gate))
}

/// Whether the request's headers should be sent together with its body. Many clients send the two separately. A backend
/// that doesn't need the body could answer in between, and the gate could not trust that success.
pub(super) fn waits_for_small_body(facts: &RequestFacts) -> bool {
    facts.body_end == BodyEnd::Unknown
        && !facts.expect_continue
        && matches!(facts.framing, BodyFraming::Length(len) if len <= SMALL_BODY_MAX)
}

/// The largest body that is sent together with its head. It is less than `SPLICED_MIN`, because a body can be spliced
/// only after its head was sent.
const SMALL_BODY_MAX: u64 = 8 * 1024;

/// Rewrites into the outbox what `read` gets from the client. If that was the end of the client's body, the end of the
/// new body is added too.
#[cold]
fn read_through_rewriter<S: ClientSide, T>(
    chunks: &mut SignedChunks,
    side: &mut S,
    outbox: &mut ByteBuf,
    read: impl FnOnce(&mut S, &mut ByteBuf) -> Result<T, HttpRefusal>,
) -> Result<T, HttpRefusal> {
    let result = chunks.relay(outbox, side.buffer_max(), |inbox| read(side, inbox))?;
    if side.is_whole() {
        chunks.finish(outbox)?;
    }
    Ok(result)
}

impl<'k, S: ClientSide> HttpExchange<'_, 'k, S> {
    pub(super) fn wants_request(&self) -> bool {
        !self.stop_sending
            && !self.side.is_whole()
            && (self.outbox.len() < self.side.buffer_max() || self.holds_head())
            && self.spliced.is_empty()
    }

    pub(super) fn has_unsent(&self) -> bool {
        (!self.outbox.is_empty() || !self.spliced.is_empty())
            && !self.holds_head()
            && self.sendable() != SendableBytes::Front(0)
    }

    /// Whether nothing may go to the backend before the client's body has ended.
    pub(super) fn holds_head(&self) -> bool {
        self.head_awaits_small_body && !self.side.is_whole()
            || self.chunks.as_deref().is_some_and(SignedChunks::holds_head)
    }

    /// Reads a piece of a large body without copying it. `None` if that isn't possible.
    fn splice_request(&mut self) -> Option<PullOutcome> {
        let conn = self.conn.as_ref()?;
        let ahead = self.side.unread()?.body.payload_ahead();
        let max = Some(self.splice_max(ahead)).filter(|max| *max >= SPLICED_MIN)?;
        let from = self.side.unread()?;
        // The head is sent first. Until then the request may be retried on another connection, with only its outbox.
        if conn.sent() == 0 {
            // If the head is blocked, the body is copied. Left in the socket, it would wake this task again and again.
            return (!self.was_blocked).then_some(PullOutcome::Blocked);
        }
        Some(
            match self.spliced.read(
                from,
                conn.stream(),
                self.outbox,
                self.request.facts.framing == BodyFraming::Chunked,
                max,
            )? {
                Ok(1..) => PullOutcome::Moved,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => PullOutcome::Blocked,
                Ok(0) | Err(_) => PullOutcome::Gone,
            },
        )
    }

    pub(super) fn pull_request(&mut self) -> TransferResult<'k> {
        match self.wants_request() {
            true => self.read_request(),
            false => Ok(false),
        }
    }

    pub(super) fn read_request(&mut self) -> TransferResult<'k> {
        self.decide_end();
        let gate = self.gate;
        let pulled = match &mut self.chunks {
            Some(chunks) => read_through_rewriter(chunks, self.side, self.outbox, |side, inbox| {
                side.pull(inbox, gate)
            }),
            None => match self.splice_request() {
                Some(pulled) => Ok(pulled),
                None => self.side.pull(self.outbox, gate),
            },
        };
        match pulled {
            Ok(PullOutcome::Moved) => {
                self.request_moved_at = Instant::now();
                self.client_awaits_continue = false;
                Ok(true)
            }
            Ok(PullOutcome::Blocked) => Ok(false),
            // The write is incomplete, so it simply ends when its client leaves.
            Ok(PullOutcome::Gone) => Err(ExchangeError::Reset),
            Err(rejection) => Err(self.abort_request(rejection)),
        }
    }

    pub(super) fn push_request(&mut self) -> TransferResult<'k> {
        self.decide_end();
        if self.stop_sending || !self.has_unsent() {
            return Ok(false);
        }
        if self.is_exposed {
            // The write has passed its commit point early (see `tail.rs`), so sending no longer checks its token.
            self.cut_if_stale()?;
        }
        let sendable = self.sendable();
        let exposes = sendable == SendableBytes::Exposing;
        let (Some(conn), Some(flight)) = (&mut self.conn, &mut self.flight) else {
            return Ok(false);
        };
        let is_last = self.side.is_whole() && (self.outbox.is_empty() || self.spliced.is_empty());
        let was_full = self.spliced.is_empty() && self.outbox.len() == self.outbox.capacity();
        let sent = match (self.spliced.pipe().filter(|_| self.outbox.is_empty()), sendable) {
            (Some(pipe), _) => conn.send_spliced(flight, pipe, is_last, exposes),
            (None, SendableBytes::Front(len)) => conn.send_front(flight, self.outbox, len),
            (None, _) => conn.send(flight, self.outbox, is_last, exposes),
        };
        if exposes
            && conn.sent() > 0
            && !matches!(
                (&sent, is_last),
                (SendOutcome::All, true) | (SendOutcome::Cut(_), _)
            )
        {
            self.expose();
        }
        self.spliced.finish(self.outbox);
        match sent {
            SendOutcome::All if is_last => {
                self.is_sent = true;
                self.watch = None;
                self.release_outbox();
            }
            SendOutcome::All if was_full => self.outbox.grow_for_a_stream(self.side.buffer_max()),
            SendOutcome::All | SendOutcome::Part => {}
            SendOutcome::Blocked => {
                self.was_blocked = true;
                return Ok(false);
            }
            SendOutcome::Cut(cut) => return Err(self.cut(cut)),
            SendOutcome::Broken(error) => return self.on_send_error(&error),
        }
        self.request_moved_at = Instant::now();
        Ok(true)
    }

    /// Stops sending, because the backend accepts no more of the request. If the backend has already responded, that
    /// response is still used.
    fn on_send_error(&mut self, error: &io::Error) -> TransferResult<'k> {
        let is_unsent = |conn: &mut UpstreamConn| conn.sent() == 0 && conn.is_reused();
        if self.conn.take_if(is_unsent).is_some()
            && let Some(flight) = self.flight.take()
        {
            return Err(ExchangeError::Unsent(flight));
        }
        tracing::debug!(%error, "the rest of the request can't be sent to the store");
        self.stop_sending = true;
        Ok(true)
    }

    /// Gives the outbox's memory back, because the response needs a buffer too, and a client should not hold
    /// two for long.
    pub(super) fn release_outbox(&mut self) {
        self.spliced = SplicedPiece::default();
        self.outbox.clear();
        self.outbox.release();
    }
}
