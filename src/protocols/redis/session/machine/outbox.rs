//! The buffer of Redis commands that wait to be sent to the server.
//!
//! A command can be taken back until its first byte is sent, for example when its token has become stale. So each command
//! is identified by its range of offsets in the stream of all bytes for the server.
//!
//! After [`CommandOutbox::end_requests`] no request can be queued. If the server has got only a part of a command,
//! it would take the next bytes for the rest of it.

use std::ops::Range;
use std::time::Instant;

use crate::base::ByteBuf;

#[derive(Debug, Default)]
pub(crate) struct CommandOutbox {
    pub(crate) bytes: ByteBuf,
    /// The requests behind `bytes`, which may not be sent yet. `transaction.rs` decides when they go.
    held: Option<HeldTransaction>,
    /// The number of bytes that the socket has taken.
    sent: u64,
    /// The socket has also taken a part of a TLS record, which can't be changed any more.
    has_partial_tls_record: bool,
    /// No request can be queued any more.
    has_ended: bool,
    /// Nothing is sent, because the next request has to be admitted again.
    pub(crate) is_paused: bool,
    /// Since when the socket has taken none of the bytes that wait.
    pub(crate) stalled_since: Option<Instant>,
}

#[derive(Debug, Default)]
struct HeldTransaction {
    bytes: ByteBuf,
    /// The length of the `MULTI` at the front of `bytes`. It is 0 once the `MULTI` was released.
    multi_len: usize,
}

/// How many bytes may wait for a server that takes nothing.
const BYTES_MAX: usize = 128 * 1024;

impl CommandOutbox {
    /// Adds a request. Returns its range of offsets.
    #[inline]
    pub(crate) fn queue(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Range<u64> {
        let begins = self.end();
        match &mut self.held {
            _ if self.has_ended => {}
            Some(held) => write(held.bytes.end()),
            None => write(self.writer()),
        }
        begins..self.end()
    }

    #[inline]
    fn writer(&mut self) -> &mut Vec<u8> {
        self.bytes.take_spare();
        self.bytes.end()
    }

    /// Adds the first `len` bytes of `input`, and takes them from there.
    #[inline]
    pub(crate) fn queue_from(&mut self, input: &mut ByteBuf, len: usize) {
        if len == input.len() && self.bytes.is_empty() && !self.has_ended && !self.is_holding() {
            std::mem::swap(&mut self.bytes, input);
        } else {
            self.queue(|out| out.extend_from_slice(&input.filled()[..len]));
            input.consume(len);
        }
        input.release_unless_grown();
    }

    /// Puts a request in front of all waiting ones, which must be wholly unsent. Returns its range of offsets.
    pub(crate) fn put_first(&mut self, request: &[u8]) -> Range<u64> {
        let all = [request, self.bytes.filled()].concat();
        self.bytes.clear();
        self.writer().extend_from_slice(&all);
        self.sent..self.sent + request.len() as u64
    }

    /// Removes the request at the front, or the part of it that has come.
    pub(crate) fn take_back(&mut self, range: Range<u64>) {
        debug_assert_eq!(range.start, self.sent, "it stands at the front");
        let len = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        self.bytes.consume(len.min(self.bytes.len()));
        if self.bytes.is_empty() {
            self.stalled_since = None;
        }
    }

    /// The requests that wait are sent, and no more can be queued. Replies are still read, and then the
    /// connection is reset.
    pub(crate) fn end_requests(&mut self) {
        self.has_ended = true;
    }

    /// Like [`CommandOutbox::end_requests`], but the requests that wait are discarded.
    pub(crate) fn drop_requests(&mut self) {
        self.end_requests();
        self.bytes.clear();
        self.held = None;
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether no bytes wait, apart from those of a held transaction.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether bytes may be sent now.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        !self.bytes.is_empty() && !self.is_paused
    }

    /// The offset behind the last request.
    #[inline]
    pub(crate) fn end(&self) -> u64 {
        self.sent + self.unsent_len() as u64
    }

    /// How many more bytes may wait.
    #[inline]
    pub(crate) fn room(&self) -> usize {
        BYTES_MAX.saturating_sub(self.unsent_len())
    }

    #[inline]
    fn unsent_len(&self) -> usize {
        self.bytes.len() + self.held.as_ref().map_or(0, |held| held.bytes.len())
    }

    // ---- the socket

    #[inline]
    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }

    /// Sets the first offset of a new connection, on which the shell has already sent `sent` bytes of its own.
    pub(crate) fn begin_at(&mut self, sent: u64) {
        debug_assert_eq!(self.end(), 0, "no request is queued without a connection");
        self.sent = sent;
    }

    #[inline]
    /// Records a write to the socket, which has taken `sent` bytes in all. `has_moved`: this write was not blocked.
    pub(crate) fn record_write(
        &mut self,
        sent: u64,
        has_partial_tls_record: bool,
        has_moved: bool,
        now: Instant,
    ) {
        self.sent = sent;
        self.has_partial_tls_record = has_partial_tls_record;
        self.stalled_since = match self.stalled_since {
            _ if self.bytes.is_empty() => None,
            Some(since) if !has_moved => Some(since),
            _ => Some(now),
        };
        self.bytes.release_unless_grown();
    }

    /// Ends a pause.
    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
        self.stalled_since = None;
    }

    /// Whether the server has got a part of the request that begins here, or will get it.
    pub(crate) fn has_sent_part_of(&self, begins: u64) -> bool {
        begins < self.sent || self.has_partial_tls_record
    }

    // ---- a transaction that is held back

    /// Adds a `MULTI`, and holds it and all later requests back. Returns its range of offsets.
    pub(crate) fn hold(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Range<u64> {
        debug_assert!(!self.is_holding(), "only one transaction is held");
        let begins = self.end();
        let mut held = HeldTransaction::default();
        held.bytes.take_spare();
        write(held.bytes.end());
        held.multi_len = held.bytes.len();
        self.held = (!self.has_ended).then_some(held);
        begins..self.end()
    }

    #[inline]
    pub(crate) fn is_holding(&self) -> bool {
        self.held.is_some()
    }

    /// Whether the held requests follow the `MULTI` that ends at this offset.
    pub(crate) fn holds_behind(&self, ends: u64) -> bool {
        let follows =
            |held: &HeldTransaction| held.multi_len == 0 && ends + held.bytes.len() as u64 == self.end();
        self.held.as_ref().is_some_and(follows)
    }

    /// Lets only the `MULTI` go.
    #[inline]
    pub(crate) fn release_multi(&mut self) {
        if let Some(mut held) = self.held.take_if(|held| held.multi_len > 0) {
            let len = std::mem::take(&mut held.multi_len);
            self.writer().extend_from_slice(&held.bytes.filled()[..len]);
            held.bytes.consume(len);
            self.held = Some(held);
        }
    }

    /// Lets all requests go.
    pub(crate) fn release(&mut self) {
        if let Some(mut held) = self.held.take() {
            if !held.bytes.is_empty() {
                self.writer().extend_from_slice(held.bytes.filled());
            }
            held.bytes.clear();
            held.bytes.release();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::CommandOutbox;

    #[test]
    fn nothing_can_be_queued_behind_a_command_that_was_cut_in_the_middle() {
        let mut outbox = CommandOutbox::default();
        assert_eq!(outbox.queue(|out| out.extend(b"half of a comm")), 0..14);
        outbox.drop_requests();
        assert_eq!(outbox.queue(|out| out.extend(b"and the next one")), 0..0);
        assert!(outbox.is_empty());
    }

    #[test]
    fn what_waits_still_goes_after_the_last_request() {
        let mut outbox = CommandOutbox::default();
        outbox.queue(|out| out.extend(b"one"));
        outbox.end_requests();
        outbox.queue(|out| out.extend(b"two"));
        assert_eq!(outbox.end(), 3);
    }
}
