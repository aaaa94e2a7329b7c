//! The codec for PostgreSQL's frontend/backend protocol, versions 3.0 to 3.2. This file has the message framing and the
//! gate's error messages. `startup.rs` reads the first packet of a connection, which has another form.

mod command;
mod conversation;
mod lexer;
mod messages;
mod pipeline;
mod scanner;
mod startup;
mod statements;
mod steps;

pub(crate) use self::command::{BoundValues, FrontendMessage};
pub use self::conversation::PostgresConversation;
pub(crate) use self::messages::PostgresMessages;
pub(crate) use self::pipeline::PostgresPipeline;
pub use self::scanner::AssignedValue;
pub(crate) use self::scanner::{AssignmentKind, SettingAssignment};
pub use self::startup::{FirstPacket, StartupMessage};
pub(crate) use self::startup::{SSL_REQUEST, first_packet_len};
pub(crate) use self::statements::MessageEffect;
pub use self::statements::PostgresStatements;
pub(super) use self::steps::lexer;
pub(crate) use self::steps::parse_harmless;
use super::MalformedError;
use crate::base::Reason;

/// The size of a message's header, which has its type and its length.
pub(crate) const HEADER: usize = 5;

/// The type of the message at the start of `bytes`, and its length with the header. `None` if the header has
/// not come whole.
///
/// # Errors
/// No message can have this length.
#[inline]
pub(crate) fn header(bytes: &[u8]) -> Result<Option<(u8, usize)>, MalformedError> {
    let Some(&[kind, len @ ..]) = bytes.first_chunk::<HEADER>() else {
        return Ok(None);
    };
    match usize::try_from(i32::from_be_bytes(len)) {
        Ok(len @ 4..) => Ok(Some((kind, len + 1))),
        _ => Err(MalformedError("a message has an impossible length")),
    }
}

/// A message of this type.
#[must_use]
pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Whether a message of the server is a changed setting or a notification.
pub(crate) fn is_async_message(response: &[u8]) -> bool {
    matches!(response[0], b'S' | b'A')
}

/// The error with which the gate ends a session.
#[must_use]
pub(crate) fn fatal(reason: Reason, text: &str) -> Vec<u8> {
    error_of("FATAL", reason, text)
}

/// The error with which the gate refuses a transaction.
pub(crate) fn error(reason: Reason, text: &str) -> Vec<u8> {
    error_of("ERROR", reason, text)
}

fn error_of(severity: &str, reason: Reason, text: &str) -> Vec<u8> {
    let code = sqlstate(reason);
    let text = text.replace('\0', " ");
    message(
        b'E',
        format!("S{severity}\0V{severity}\0C{code}\0M{text}\0\0").as_bytes(),
    )
}

fn sqlstate(reason: Reason) -> &'static str {
    match reason {
        Reason::StaleToken
        | Reason::MissingToken
        | Reason::MalformedToken
        | Reason::StepTooLarge
        | Reason::UnmatchedWrite
        | Reason::UnknownToken
        | Reason::WrongLock
        | Reason::NotAllowed => "ZF001",
        // cannot_connect_now: a client that knows several hosts tries the next one.
        Reason::Draining
        | Reason::StoreUnavailable
        | Reason::NotOwner
        | Reason::Overloaded
        | Reason::UpstreamUnreachable => "57P03",
        // transaction_resolution_unknown
        Reason::UpstreamFailed | Reason::UpstreamTimeout => "08007",
        // protocol_violation
        Reason::BadRequest | Reason::AmbiguousPath | Reason::MethodOverride | Reason::UpgradeRefused => {
            "08P01"
        }
    }
}
