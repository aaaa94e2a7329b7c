//! What is decided about a command.

use std::borrow::Cow;

use super::End;
use super::pending::ReplyKind;
use super::resource::Resources;
use crate::marks::keeper::Flight;
use crate::protocols::redis::error_reply::ErrorReply;

pub(super) type Decided<'a> = Result<Decision<'a>, NotSent>;

/// What to do with a command.
pub(super) enum Decision<'a> {
    /// Send it to the server.
    Send(ReplyKind, Flight<'a>, Resources),
    /// Send this request in its place. It touches no data.
    Replace(ReplyKind, Vec<u8>),
    /// Give this answer.
    Answer(Vec<u8>),
    /// Nothing: it has no reply.
    Done,
    /// It is a blocking pop that waits on, and is decided again.
    Again,
}

/// Why a command is not sent, or not yet.
pub(super) enum NotSent {
    /// The gate refuses it.
    Refused(ErrorReply),
    /// The client gets an error, as the server would write it.
    Error(Cow<'static, str>),
    /// Its keys have not come yet.
    NeedsMore,
    /// Only a reply tells whether the client is authenticated, or the command would be too far ahead of the replies.
    AwaitsReplies,
    /// The whole session ends.
    End(End),
}

impl From<End> for NotSent {
    fn from(end: End) -> NotSent {
        NotSent::End(end)
    }
}

impl From<ErrorReply> for NotSent {
    fn from(error: ErrorReply) -> NotSent {
        NotSent::Refused(error)
    }
}
