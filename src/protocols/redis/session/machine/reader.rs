//! Splits the bytes from a Redis server into replies, and decides where each one goes. A reply to a client's command goes
//! to the client, and so does a pushed message. A reply to one of the gate's own commands is hidden from the client.

use super::exec_reply::ExecReplyEditor;
use super::pending::{PendingReply, ReplyKind};
use super::server::{ServerConnMode, ServerConnState};
use crate::base::ByteBuf;
use crate::protocols::redis::command::SubscriptionKind;
use crate::wire::resp::addresses::{AddressExtractor, AwaitedReply, ReplyPiece};
use crate::wire::resp::{ReplyParser, ReplySummary, RespError};

#[derive(Debug, Default)]
pub(super) struct ReplyReader {
    parser: ReplyParser,
    extractor: AddressExtractor,
    /// The recipient of the reply that is being read.
    recipient: Option<ReplyRecipient>,
    /// For the transaction whose replies come now.
    pub(crate) exec_editor: ExecReplyEditor,
    /// The replies to [`ReplyKind::OwnQuery`] that were not taken yet.
    pub(crate) query_replies: Vec<Vec<u8>>,
}

/// Where bytes from the server go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReplyRecipient {
    /// To the client. The bytes are a pushed message, and no reply to a command.
    Unasked,
    /// To the client.
    Client,
    /// Nowhere, because the gate itself has sent the command.
    Nobody,
}

/// The result of [`ReplyReader::next_reply`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ReplyProgress {
    /// Not enough has come.
    None,
    /// A piece of a reply.
    Part,
    /// A reply to the first pending command has come whole.
    Whole(ReplySummary),
    /// A message or a confirmation has come whole.
    Unasked(ReplySummary),
    /// Replication has begun: the server sends its writes, not replies. The first pending command counts as answered.
    Replication,
}

/// The error of `CLIENT UNBLOCK`.
pub(crate) const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

/// The gate keeps this much of a reply to its own query. A longer reply is truncated, and can't be parsed then.
const QUERY_REPLY_BYTES_MAX: usize = 64 * 1024;

impl ReplyReader {
    /// Takes the next piece of a reply from `inbox`, which is not empty. `first` is the first pending reply.
    ///
    /// # Errors
    /// The bytes are not RESP, or not a reply to anything. The connection can't be used any more.
    pub(crate) fn next_reply<F>(
        &mut self,
        inbox: &mut ByteBuf,
        server: &ServerConnState,
        first: Option<&PendingReply<F>>,
        give: &mut impl FnMut(ReplyPiece<'_>),
    ) -> Result<ReplyProgress, RespError> {
        let bytes = inbox.filled();
        if server.mode == ServerConnMode::Replica {
            give(ReplyPiece::Plain(bytes));
            inbox.clear();
            return Ok(ReplyProgress::Part);
        }
        let kind = first.map(|first| &first.kind);
        let recipient = match self.recipient {
            Some(recipient) => recipient,
            // Replication begins at once, with any reply that is not an error.
            None if bytes[0] != b'-' && matches!(kind, Some(ReplyKind::Sync)) => {
                return Ok(ReplyProgress::Replication);
            }
            None => match recipient(server, first, bytes)? {
                Some(recipient) => recipient,
                None => return Ok(ReplyProgress::None),
            },
        };
        let asked = kind.filter(|_| recipient != ReplyRecipient::Unasked);
        let awaited = asked.map_or(AwaitedReply::Other, ReplyKind::awaited);
        let elements = &mut self.exec_editor;
        let (taken, ended) = self
            .extractor
            .read(&mut self.parser, bytes, awaited, |piece| match kind {
                _ if recipient == ReplyRecipient::Nobody => {}
                Some(ReplyKind::Exec) => elements.pass_piece(piece, give),
                _ => give(piece),
            })?;
        if matches!(asked, Some(ReplyKind::OwnQuery)) {
            self.keep_query_reply(&bytes[..taken]);
        }
        inbox.consume(taken);
        self.recipient = (!ended).then_some(recipient);
        Ok(match (ended, recipient) {
            (false, _) => ReplyProgress::Part,
            (true, ReplyRecipient::Unasked) => ReplyProgress::Unasked(self.parser.frame().clone()),
            (true, ReplyRecipient::Client | ReplyRecipient::Nobody) => {
                ReplyProgress::Whole(self.parser.frame().clone())
            }
        })
    }

    fn keep_query_reply(&mut self, bytes: &[u8]) {
        if self.recipient.is_none() {
            self.query_replies.push(Vec::new());
        }
        let own_reply = self.query_replies.last_mut();
        if let Some(own_reply) = own_reply.filter(|own_reply| own_reply.len() < QUERY_REPLY_BYTES_MAX) {
            own_reply.extend_from_slice(bytes);
        }
    }

    /// Whether no reply has been read in part.
    #[inline]
    pub(crate) fn is_between_replies(&self) -> bool {
        self.recipient.is_none()
    }
}

/// The recipient of the reply that starts with these bytes. `None` if more bytes are needed to tell.
fn recipient<F>(
    server: &ServerConnState,
    first: Option<&PendingReply<F>>,
    bytes: &[u8],
) -> Result<Option<ReplyRecipient>, RespError> {
    if server.mode == ServerConnMode::Monitor {
        // A report about a command starts with a time.
        return Ok(match bytes {
            [_] => None,
            [b'+', b'0'..=b'9', ..] => Some(ReplyRecipient::Unasked),
            _ => Some(ReplyRecipient::Client),
        });
    }
    if bytes[0] == b'>' {
        return Ok(Some(ReplyRecipient::Unasked));
    }
    let listens = server.may_send_pushes() || first.is_some_and(|first| first.kind.is_subscription());
    if bytes[0] == b'*' && listens && !server.is_resp3 {
        match is_of_a_subscription(bytes) {
            Some(true) => return Ok(Some(ReplyRecipient::Unasked)),
            Some(false) => {}
            None => return Ok(None),
        }
    }
    let first = first.filter(|first| first.kind.is_from_server());
    let first = first.ok_or(RespError::Unasked)?;
    let is_error = matches!(bytes[0], b'-' | b'!');
    if is_error && let Some(blocked) = first.kind.blocked() {
        if blocked.unblocked_error().is_some() || bytes.starts_with(UNBLOCKED) {
            return Ok(Some(ReplyRecipient::Nobody));
        }
        if UNBLOCKED.starts_with(bytes) {
            return Ok(None);
        }
    }
    Ok(Some(match first.is_for_client(is_error) {
        true => ReplyRecipient::Client,
        false => ReplyRecipient::Nobody,
    }))
}

/// The first word of a message or a confirmation ends within so many bytes.
const PEEK_BYTES_MAX: usize = 64;

/// Whether an array is a message or a confirmation; `None` if its first word has not come.
fn is_of_a_subscription(bytes: &[u8]) -> Option<bool> {
    // The first three lines are enough, and they are short.
    let bytes = &bytes[..bytes.len().min(PEEK_BYTES_MAX)];
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let _array = lines.next()?;
    let text = lines.next();
    let word = lines.next();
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
        _ if bytes.len() == PEEK_BYTES_MAX => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::marks::keeper::Flight;
    use crate::protocols::redis::session::machine::pending::PendingReplies;

    #[test]
    fn a_subscriber_tells_messages_from_replies() {
        let mut pending = PendingReplies::<Flight<'_>>::default();
        pending.push(ReplyKind::Plain, 0..10);
        let mut state = ServerConnState::default();
        let message = &b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nb\r\n"[..];
        let of = |state: &ServerConnState, bytes: &[u8]| recipient(state, pending.first(), bytes).unwrap();
        assert_eq!(
            of(&state, message),
            Some(ReplyRecipient::Client),
            "nobody has subscribed"
        );
        state.record_confirmation(SubscriptionKind::Subscribe, 1);
        assert_eq!(of(&state, message), Some(ReplyRecipient::Unasked));
        assert_eq!(of(&state, &message[..12]), None);
        assert_eq!(of(&state, b"*0\r\n"), Some(ReplyRecipient::Client));
        assert_eq!(of(&state, b"*1\r\n$5\r\nother\r\n"), Some(ReplyRecipient::Client));
        assert_eq!(of(&state, b"+OK\r\n"), Some(ReplyRecipient::Client));
        state.is_resp3 = true;
        assert_eq!(of(&state, message), Some(ReplyRecipient::Client));
        assert_eq!(of(&state, b">"), Some(ReplyRecipient::Unasked));
    }

    #[test]
    fn a_reply_that_nobody_has_asked_for_is_an_error() {
        let recipient = recipient::<()>(&ServerConnState::default(), None, b"+OK\r\n");
        assert!(matches!(recipient, Err(RespError::Unasked)));
    }
}
