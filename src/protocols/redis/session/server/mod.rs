//! The server's side of a session: its connection, the requests that wait to be sent, and its replies as they
//! come.
//!
//! After [`Server::end_requests`] no request can be queued. If the server has got only a part of a command,
//! it would take the next bytes for the rest of it.

mod held;
mod subscriptions;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use self::held::Held;
use self::subscriptions::Subscriptions;
use super::pending::{PendingReply, ReplyKind};
use crate::base::Buf;
use crate::decide::rules::redis::Table;
use crate::gate::upstream::{Conn, QueuedRequest, Sent, Slot};
use crate::protocols::redis::User;
use crate::protocols::redis::command::SubscriptionKind;
use crate::wire::resp::addresses::{Awaited, Extractor, Piece};
use crate::wire::resp::{Frame, ProtocolError, Replies};

/// The connection to the server that belongs to one client.
#[derive(Debug, Default)]
pub struct Server {
    conn: Option<Conn>,
    /// The server's command table. It was read after this connection was opened.
    pub table: Option<Arc<Table>>,
    /// The server's `run_id`, once this connection has told it.
    pub run: Option<Arc<str>>,
    outbox: Buf,
    /// The requests behind those of the outbox, which may not be sent yet.
    held: Option<Held>,
    /// No request can be queued any more.
    has_ended: bool,
    /// Nothing is sent, because the next request has to be admitted again.
    pub is_paused: bool,
    parser: Replies,
    extractor: Extractor,
    /// The recipient of the reply that is being read.
    recipient: Option<Recipient>,
    pub state: ConnectionState,
    /// The replies to [`ReplyKind::Question`] that were not taken yet.
    pub answers: Vec<Vec<u8>>,
    /// When bytes of a reply came last, or a request was sent to a server that had nothing to do.
    pub heard_at: Option<Instant>,
    /// When the gate last went on reading replies, after it had waited for the client.
    pub resumed_at: Option<Instant>,
    /// The end of this connection at the server would prove that its writes have settled.
    pub is_provable: bool,
    /// The gate's own user may end this connection at the server.
    pub is_killable: bool,
    /// When the socket took bytes last, or a request was put into an empty outbox.
    pub taken_at: Option<Instant>,
    /// Until then, a write that has its reply may still take effect.
    pub runs_until: Option<Instant>,
    /// The count of the cases when the client's login has last brought a look at old sessions.
    pub demanded_at: u64,
    pub spare: Option<Spare>,
}

/// The connection has no place among `max_connections`: see `room.rs`.
#[derive(Clone, Copy, Debug)]
pub struct Spare {
    pub until: Instant,
    /// The client has had its try. The connection ends once all its commands are answered.
    pub is_refused: bool,
}

impl Spare {
    pub fn from_now(is_refused: bool) -> Spare {
        let until = Instant::now() + SPARE_TIME;
        Spare { until, is_refused }
    }
}

/// How long a client can keep a spare connection, apart from one wait for its raise and for a place.
const SPARE_TIME: Duration = Duration::from_secs(5);

/// The state of the connection at the server, as its replies have told it. It decides what the next bytes
/// mean.
#[derive(Debug, Default)]
pub struct ConnectionState {
    /// Whether the client has authenticated, or doesn't have to. `None`: this is not known yet.
    pub is_authenticated: Option<bool>,
    /// The client has chosen version 3 of the protocol.
    pub is_resp3: bool,
    pub subscriptions: Subscriptions,
    /// The server has accepted the last `MULTI` of the present user.
    pub takes_multi: bool,
    pub is_monitor: bool,
    /// The client is a replica: all bytes from the server are passed on unchanged.
    pub is_replica: bool,
    /// The connection's number at the server, with which a blocking command can be ended. `Some(None)`: it
    /// was asked for and has not come.
    pub client_id: Option<Option<i64>>,
    /// The blocking command has got [`UNBLOCKED`], and may run all the same: see `relay/blocking.rs`.
    pub unblocked: Option<Box<Frame>>,
    /// Where the last `ASKING` stands among all bytes for the server.
    pub asking_at: Option<u64>,
    /// The client's login, if the gate keeps it for proof.
    pub login: Option<Arc<User>>,
}

/// Where bytes from the server go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Recipient {
    /// To the client. They are no reply to a command.
    Unasked,
    /// To the client.
    Client,
    /// Nowhere, because the gate itself has sent the command.
    Nobody,
}

/// The result of [`Server::next_reply`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// Not enough has come.
    None,
    /// A piece of a reply.
    Part,
    /// A reply to the first pending command has come whole.
    Whole(Frame),
    /// A message or a confirmation has come whole.
    Unasked(Frame),
    /// From here on the server sends its writes, and no replies. So the first pending command has its answer.
    Replication,
}

/// The error of `CLIENT UNBLOCK`.
pub const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

/// How many bytes may wait for a server that takes nothing.
const OUTBOX_BYTES_MAX: usize = 128 * 1024;
/// The rest of a longer answer to the gate's question is dropped, so the answer can't be read.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

impl Server {
    // ---- the connection

    pub fn is_connected(&self) -> bool {
        self.conn.is_some()
    }

    /// Whether the connection is open, and no byte from it or for it waits.
    pub fn is_steady(&self) -> bool {
        self.plain_replies().is_some_and(<[u8]>::is_empty) && !self.has_requests()
    }

    pub fn is_spare(&self) -> bool {
        self.spare.is_some()
    }

    pub fn conn(&self) -> Option<&Conn> {
        self.conn.as_ref()
    }

    pub fn connect(&mut self, conn: Conn) {
        self.conn = Some(conn);
    }

    /// A spare connection gets a place among `max_connections`.
    pub fn count_in(&mut self, slot: Slot) {
        if let Some(conn) = &mut self.conn {
            slot.give_to(conn);
        }
    }

    /// The server has closed the connection.
    pub fn disconnect(&mut self) {
        self.conn = None;
        self.drop_requests();
    }

    /// Closes the connection. If requests or replies are under way, so that it is not `in_order`, it is
    /// reset.
    pub fn close(self, in_order: bool) {
        if let Some(conn) = self.conn.filter(|_| in_order && !self.has_ended) {
            conn.close();
        }
    }

    // ---- requests

    /// Adds a request. Returns its place among all bytes for the server.
    #[inline]
    pub fn queue(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Range<u64> {
        let begins = self.end();
        match &mut self.held {
            _ if self.has_ended => {}
            Some(held) => write(held.bytes.end()),
            None => write(self.outbox_end()),
        }
        begins..self.end()
    }

    #[inline]
    fn outbox_end(&mut self) -> &mut Vec<u8> {
        if self.outbox.is_empty() {
            self.taken_at = Some(Instant::now());
        }
        self.outbox.take_spare();
        self.outbox.end()
    }

    /// Puts a request in front of all that wait, of which the server has no byte. Returns its place.
    pub fn put_first(&mut self, request: &[u8]) -> Range<u64> {
        let all = [request, self.outbox.filled()].concat();
        self.outbox.clear();
        self.outbox_end().extend_from_slice(&all);
        self.sent()..self.sent() + request.len() as u64
    }

    /// Adds the first `len` bytes of `input`, and takes them from there.
    #[inline]
    pub fn queue_from(&mut self, input: &mut Buf, len: usize) {
        if len == input.len() && self.outbox.is_empty() && !self.has_ended && !self.is_holding() {
            self.taken_at = Some(Instant::now());
            std::mem::swap(&mut self.outbox, input);
        } else {
            self.queue(|out| out.extend_from_slice(&input.filled()[..len]));
            input.consume(len);
        }
        input.release_unless_grown();
    }

    /// The number of all bytes for the server, with those that wait.
    #[inline]
    pub fn end(&self) -> u64 {
        self.sent() + self.unsent_len() as u64
    }

    #[inline]
    fn unsent_len(&self) -> usize {
        self.outbox.len() + self.held.as_ref().map_or(0, |held| held.bytes.len())
    }

    /// The number of bytes that the socket has taken.
    #[inline]
    pub fn sent(&self) -> u64 {
        self.conn.as_ref().map_or(0, Conn::sent)
    }

    pub fn has_requests(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// How many more bytes may wait.
    #[inline]
    pub fn room(&self) -> usize {
        OUTBOX_BYTES_MAX.saturating_sub(self.unsent_len())
    }

    pub fn shrink(&mut self) {
        self.outbox.shrink();
    }

    /// Sends as much as the socket takes. `unsent` are the requests that were not sent whole. `None`: there
    /// is nothing to send.
    pub fn send<'r, 'k: 'r>(
        &mut self,
        unsent: impl Iterator<Item = &'r mut QueuedRequest<'k>>,
    ) -> Option<Sent> {
        let conn = self
            .conn
            .as_mut()
            .filter(|_| !self.outbox.is_empty() && !self.is_paused)?;
        let sent = conn.send_queued(unsent, &mut self.outbox);
        self.outbox.release_unless_grown();
        Some(sent)
    }

    /// Whether the server has got a part of the request that begins here, or will get it. With TLS a part may
    /// stand in a record that the socket has begun to take.
    pub fn has_part_of(&self, begins: u64) -> bool {
        begins < self.sent() || self.conn.as_ref().is_some_and(|conn| conn.stream().sealed() > 0)
    }

    /// Removes the request at the front of the outbox, or the part of it that has come.
    pub fn take_back(&mut self, len: u64) {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        self.outbox.consume(len.min(self.outbox.len()));
    }

    /// The requests that wait are sent, and no more can be queued. Replies are still read, and then the
    /// connection is reset.
    pub fn end_requests(&mut self) {
        self.has_ended = true;
    }

    /// The same, but the requests that wait are discarded.
    pub fn drop_requests(&mut self) {
        self.end_requests();
        self.outbox.clear();
        self.held = None;
    }

    // ---- replies

    /// Reads from the socket. Zero bytes: the server has ended its side.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them.
    pub fn read(&mut self) -> io::Result<usize> {
        let Some(conn) = &mut self.conn else {
            return Err(io::ErrorKind::WouldBlock.into());
        };
        conn.inbox.take_spare();
        let read = conn.read().inspect_err(|_| conn.inbox.release_unless_grown())?;
        self.heard_at = Some(Instant::now());
        Ok(read)
    }

    /// Takes the next piece of a reply. `first` is the first pending reply. `give` gets the bytes for the
    /// client.
    ///
    /// # Errors
    /// The bytes are not RESP, or not a reply to anything. The connection can't be used any more.
    pub(crate) fn next_reply(
        &mut self,
        first: Option<&PendingReply<'_>>,
        mut give: impl FnMut(Piece<'_>),
    ) -> Result<Reply, ProtocolError> {
        let Some(conn) = self.conn.as_mut().filter(|conn| !conn.inbox.is_empty()) else {
            return Ok(Reply::None);
        };
        let bytes = conn.inbox.filled();
        if self.state.is_replica {
            give(Piece::Plain(bytes));
            conn.inbox.clear();
            return Ok(Reply::Part);
        }
        let recipient = match self.recipient {
            Some(recipient) => recipient,
            // Replication begins at once, with any reply that is not an error.
            None if bytes[0] != b'-' && first.is_some_and(|first| matches!(first.kind, ReplyKind::Sync)) => {
                self.state.is_replica = true;
                return Ok(Reply::Replication);
            }
            None => match self.state.recipient(first, bytes)? {
                Some(recipient) => recipient,
                None => return Ok(Reply::None),
            },
        };
        let asked = first.filter(|_| recipient != Recipient::Unasked);
        let awaited = asked.map_or(Awaited::Other, |first| first.kind.awaited());
        let (taken, ended) = self.extractor.read(&mut self.parser, bytes, awaited, |piece| {
            if recipient != Recipient::Nobody {
                give(piece);
            }
        })?;
        if asked.is_some_and(|asked| matches!(asked.kind, ReplyKind::Question)) {
            if self.recipient.is_none() {
                self.answers.push(Vec::new());
            }
            let answer = self.answers.last_mut();
            if let Some(answer) = answer.filter(|answer| answer.len() < ANSWER_BYTES_MAX) {
                answer.extend_from_slice(&bytes[..taken]);
            }
        }
        conn.inbox.consume(taken);
        self.recipient = Some(recipient).filter(|_| !ended);
        Ok(match (ended, recipient) {
            (false, _) => Reply::Part,
            (true, Recipient::Unasked) => Reply::Unasked(self.parser.frame().clone()),
            (true, Recipient::Client | Recipient::Nobody) => Reply::Whole(self.parser.frame().clone()),
        })
    }

    /// The bytes that have come. `None` if they may be something else than replies to commands, or if a reply
    /// has been read in part.
    #[inline]
    pub fn plain_replies(&self) -> Option<&[u8]> {
        let plain = self.is_between_replies() && !self.state.is_monitor && !self.state.is_replica;
        let conn = self.conn.as_ref().filter(|_| plain)?;
        Some(conn.inbox.filled())
    }

    /// Takes replies from the front.
    pub fn consume(&mut self, len: usize) {
        if let Some(conn) = &mut self.conn {
            conn.inbox.consume(len);
            conn.inbox.release_unless_grown();
        }
    }

    /// Whether no reply has been read in part.
    pub fn is_between_replies(&self) -> bool {
        self.recipient.is_none() && self.parser.is_between()
    }

    /// Whether bytes have come that were not taken yet. The socket does not report these.
    pub fn has_replies(&self) -> bool {
        self.conn.as_ref().is_some_and(|conn| !conn.inbox.is_empty())
    }

    /// Whether the socket takes requests that wait, or, with `reads`, has something to read. If not, this
    /// task is woken once that changes.
    pub fn is_ready(&self, reads: bool, cx: &mut Context<'_>) -> bool {
        self.conn.as_ref().map(Conn::stream).is_some_and(|stream| {
            (!self.outbox.is_empty() && !self.is_paused && stream.poll_write_ready(cx).is_ready())
                || (reads && stream.poll_read_ready(cx).is_ready())
        })
    }
}

impl ConnectionState {
    /// `RESET`. The connection keeps its token.
    pub fn reset(&mut self) {
        *self = ConnectionState {
            client_id: self.client_id,
            ..ConnectionState::default()
        };
    }

    /// The recipient of the reply that starts with these bytes. `None` if more bytes are needed to tell.
    fn recipient(
        &self,
        first: Option<&PendingReply<'_>>,
        bytes: &[u8],
    ) -> Result<Option<Recipient>, ProtocolError> {
        if self.is_monitor {
            // A report about a command starts with a time.
            return Ok(match bytes {
                [_] => None,
                [b'+', b'0'..=b'9', ..] => Some(Recipient::Unasked),
                _ => Some(Recipient::Client),
            });
        }
        if bytes[0] == b'>' {
            return Ok(Some(Recipient::Unasked));
        }
        let listens = self.subscriptions.is_any() || first.is_some_and(|first| first.kind.is_subscription());
        if bytes[0] == b'*' && listens && !self.is_resp3 {
            match is_of_a_subscription(bytes) {
                Some(true) => return Ok(Some(Recipient::Unasked)),
                Some(false) => {}
                None => return Ok(None),
            }
        }
        let first = first.filter(|first| first.kind.is_the_servers());
        let is_error = matches!(bytes[0], b'-' | b'!');
        if is_error && first.is_some_and(|first| first.kind.is_blocking()) {
            if self.unblocked.is_some() || bytes.starts_with(UNBLOCKED) {
                return Ok(Some(Recipient::Nobody));
            }
            if UNBLOCKED.starts_with(bytes) {
                return Ok(None);
            }
        }
        Ok(Some(
            match first.ok_or(ProtocolError::Unasked)?.is_for_client(is_error) {
                true => Recipient::Client,
                false => Recipient::Nobody,
            },
        ))
    }
}

/// The first word of a message or a confirmation ends within so many bytes.
const LOOKED_AT_MAX: usize = 64;

/// Whether an array is a message or a confirmation; `None` if its first word has not come.
fn is_of_a_subscription(bytes: &[u8]) -> Option<bool> {
    // The first three lines are enough, and they are short.
    let bytes = &bytes[..bytes.len().min(LOOKED_AT_MAX)];
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let (_array, text, word) = (lines.next()?, lines.next(), lines.next());
    let whole = bytes.iter().filter(|byte| **byte == b'\n').count();
    if whole >= 2 && !text.is_some_and(|text| text.starts_with(b"$")) {
        return Some(false);
    }
    if whole >= 1 && bytes.starts_with(b"*0\r\n") || bytes.starts_with(b"*-1\r\n") {
        return Some(false);
    }
    match (whole, word) {
        (3.., Some(word)) => Some(word.strip_suffix(b"\r").is_some_and(|word| {
            matches!(word, b"message" | b"pmessage" | b"smessage") || SubscriptionKind::of(word).is_some()
        })),
        // The first word is longer than any of these.
        _ if bytes.len() == LOOKED_AT_MAX => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::marks::keeper::Flight;
    use crate::protocols::redis::command::SubscriptionKind;
    use crate::protocols::redis::session::pending::PendingReplies;

    #[test]
    fn nothing_can_be_queued_behind_a_command_that_was_cut_in_the_middle() {
        let mut server = Server::default();
        assert_eq!(server.queue(|out| out.extend(b"half of a comm")), 0..14);
        server.drop_requests();
        assert_eq!(server.queue(|out| out.extend(b"and the next one")), 0..0);
        assert!(!server.has_requests());
    }

    #[test]
    fn what_waits_still_goes_after_the_last_request() {
        let mut server = Server::default();
        server.queue(|out| out.extend(b"one"));
        server.end_requests();
        server.queue(|out| out.extend(b"two"));
        assert_eq!(server.end(), 3);
    }

    #[test]
    fn a_subscriber_tells_messages_from_replies() {
        let mut pending = PendingReplies::default();
        pending.push(ReplyKind::Plain, Flight::unfenced(), 0..10);
        let mut state = ConnectionState::default();
        let message = &b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nb\r\n"[..];
        let of = |state: &ConnectionState, bytes: &[u8]| state.recipient(pending.first(), bytes).unwrap();
        assert_eq!(
            of(&state, message),
            Some(Recipient::Client),
            "nobody has subscribed"
        );
        state.subscriptions.note(SubscriptionKind::Subscribe, 1);
        assert_eq!(of(&state, message), Some(Recipient::Unasked));
        assert_eq!(of(&state, &message[..12]), None);
        assert_eq!(of(&state, b"*0\r\n"), Some(Recipient::Client));
        assert_eq!(of(&state, b"*1\r\n$5\r\nother\r\n"), Some(Recipient::Client));
        assert_eq!(of(&state, b"+OK\r\n"), Some(Recipient::Client));
        state.is_resp3 = true;
        assert_eq!(of(&state, message), Some(Recipient::Client));
        assert_eq!(of(&state, b">"), Some(Recipient::Unasked));
    }

    #[test]
    fn a_reply_that_nobody_has_asked_for_is_an_error() {
        let recipient = ConnectionState::default().recipient(None, b"+OK\r\n");
        assert!(matches!(recipient, Err(ProtocolError::Unasked)));
    }
}
