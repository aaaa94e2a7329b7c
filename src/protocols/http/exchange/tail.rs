//! Holds back the last bytes of an upload, so that the backend can't complete the write before the gate has compared
//! the token one last time. That comparison is the commit point (S5 in `contributing/design.md`).
//!
//! If [`BodyEnd`] knows which bytes complete the write, they stay in the outbox (the buffer for the backend) until the
//! client has sent the whole request. Otherwise any byte may be enough, and the write is *exposed*. It then passes its
//! commit point early, so that a new lock holder waits for it, but the gate can still stop sending the rest.

use super::super::body_end::BodyEnd;
use super::super::side::ClientSide;
use super::HttpExchange;
use crate::wire::http1::{BodyFraming, find_head_end};

/// The last byte of a chunk's payload, and the CRLF behind it.
const CHUNK_END: usize = 3;
/// An upper bound for a chunk's framing: its size line and its final CRLF.
const CHUNK_FRAMING_MAX: usize = 32;

/// What the next write to the backend may carry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SendableBytes {
    /// Everything. The backend needs the request's very last byte.
    All,
    /// Only this many bytes of the outbox. The others are held back.
    Front(usize),
    /// Everything, and any part of it may be enough for the backend.
    Exposing,
}

/// Adds the length of the request's head, which is in `outbox`, to a [`BodyEnd::NotBefore`]. The number can then be
/// compared with all bytes sent. Chunk framing counts as payload in that comparison, so the number is never too large.
pub(super) fn add_head_length(end: BodyEnd, outbox: &[u8]) -> BodyEnd {
    let BodyEnd::NotBefore(length) = end else {
        return end;
    };
    BodyEnd::NotBefore(length.saturating_add(find_head_end(outbox, 0).unwrap_or(0) as u64))
}

impl<S: ClientSide> HttpExchange<'_, '_, S> {
    #[inline]
    pub(super) fn sendable(&self) -> SendableBytes {
        let len = self.outbox.len();
        match self.end {
            BodyEnd::Unknown => SendableBytes::Exposing,
            BodyEnd::LastByte | BodyEnd::Undecided if !self.writes_chunks() => SendableBytes::All,
            // The body may turn out to be empty, and then the bytes so far could be enough for the backend.
            BodyEnd::Undecided => SendableBytes::Exposing,
            // `splice_max` has kept the bytes that could complete the write out of the pipe.
            BodyEnd::LastByte | BodyEnd::NotBefore(_) if !self.spliced.is_empty() => SendableBytes::All,
            BodyEnd::LastByte if self.side.is_whole() => SendableBytes::Exposing,
            BodyEnd::LastByte => SendableBytes::Front(len.saturating_sub(CHUNK_END)),
            BodyEnd::NotBefore(end) => match self.bytes_before(end) {
                0 if self.side.is_whole() || len >= self.side.buffer_max() => SendableBytes::Exposing,
                before if before < len => SendableBytes::Front(before),
                _ => SendableBytes::All,
            },
        }
    }

    /// How many bytes of the payload may be spliced. Bytes that are in the pipe can't be held back any more.
    pub(super) fn splice_max(&self, payload_ahead: usize) -> usize {
        match self.end {
            BodyEnd::Undecided => 0,
            BodyEnd::LastByte if self.writes_chunks() => payload_ahead.saturating_sub(1),
            BodyEnd::LastByte | BodyEnd::Unknown => payload_ahead,
            BodyEnd::NotBefore(end) => {
                let taken = self.outbox.len() + CHUNK_FRAMING_MAX;
                payload_ahead.min(self.bytes_before(end).saturating_sub(taken))
            }
        }
    }

    /// Looks at the first byte of the payload, before that byte is sent.
    #[inline]
    pub(super) fn decide_end(&mut self) {
        if self.end == BodyEnd::Undecided
            && let Some(byte) = self.side.first_byte()
            && !self.stop_sending
        {
            self.set_end_from_first_byte(byte);
        }
    }

    fn set_end_from_first_byte(&mut self, byte: u8) {
        self.end = BodyEnd::of_first_byte(byte);
        if self.end == BodyEnd::LastByte && std::mem::take(&mut self.is_exposed) {
            self.watch = None;
            if let (Some(conn), Some(flight)) = (&mut self.conn, &mut self.flight) {
                conn.uncommit(flight);
            }
        }
    }

    /// Marks the write as exposed: [`SendableBytes::Exposing`] bytes may have been sent, and the request is not complete.
    pub(super) fn expose(&mut self) {
        if !std::mem::replace(&mut self.is_exposed, true) {
            self.watch = None;
        }
        if self.end != BodyEnd::Undecided {
            self.end = BodyEnd::Unknown;
        }
    }

    fn writes_chunks(&self) -> bool {
        self.request.facts.write && self.request.facts.framing == BodyFraming::Chunked
    }

    /// How many more bytes can be sent while the backend's total stays below `end`.
    fn bytes_before(&self, end: u64) -> usize {
        let Some(conn) = &self.conn else { return 0 };
        let before = usize::try_from((end - 1).saturating_sub(conn.sent())).unwrap_or(usize::MAX);
        // After a partial write of a TLS record, `sent` counts too much. That record has to be completed as it is.
        before.max(conn.stream().sealed_len())
    }
}
