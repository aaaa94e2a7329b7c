//! What a gate has to know of a database session: where its messages end, and whether the server still works
//! on one. Messages pass in pieces, so a large one needs no large buffer.

use super::MalformedError;
use crate::base::Reason;
#[doc(hidden)]
pub use crate::released::names::wire::conversation::*;

/// Follows the messages of one session in both directions, after the login.
pub trait SqlConversation: Clone + Send + Sync {
    /// The message with which a client ends its session in order.
    const QUIT: &'static [u8];

    /// What to do with the client's next bytes. This changes nothing.
    ///
    /// # Errors
    /// The client breaks the protocol.
    fn peek(&self, bytes: &[u8]) -> Result<ClientInput, MalformedError>;

    /// Notes that a piece goes to the server. Its length comes from [`SqlConversation::peek`].
    fn send(&mut self, piece: &[u8]);

    /// Notes the server's next piece, and returns its length. A piece belongs to one message. Zero means that
    /// more bytes have to come first.
    ///
    /// # Errors
    /// The session can't go on.
    fn receive(&mut self, bytes: &[u8]) -> Result<usize, MalformedError>;

    /// Takes the answer to a statement that the gate has sent in front of the client's message, and returns its length.
    /// Zero means that none is due, or that it isn't whole. [`SqlConversation::receive`] takes nothing before it.
    ///
    /// # Errors
    /// The server has refused the statement.
    #[doc(hidden)]
    fn receive_own(&mut self, _bytes: &[u8]) -> Result<usize, MalformedError> {
        Ok(0)
    }

    /// Whether the server's next bytes begin an error message.
    fn is_error(&self, bytes: &[u8]) -> bool;

    /// What the server does with the messages that it has got whole.
    fn activity(&self) -> ServerActivity;

    /// Whether the server's last answer said that a transaction is open.
    fn in_transaction(&self) -> bool;

    /// Whether it is certain that no part of the last statement is committed, if the client sends nothing more.
    #[doc(hidden)]
    fn is_aborted(&self) -> bool {
        false
    }

    /// Whether the client's last statements were sent ahead of the answers to earlier ones.
    #[doc(hidden)]
    fn has_batch(&self) -> bool {
        false
    }

    /// Whether only a part of the client's last message was sent.
    fn is_sending(&self) -> bool;

    /// Whether only a part of the server's last message was received.
    fn is_receiving(&self) -> bool;

    /// If the server may be holding answers back: the message that asks for them. It executes nothing.
    fn flush(&self) -> Option<&'static [u8]> {
        None
    }

    /// That message, if only such answers are missing, and the server was not asked for them yet.
    #[doc(hidden)]
    fn due_flush(&self) -> Option<&'static [u8]> {
        None
    }

    /// Whether a statement has ended with an error that may have come in the middle of its work, or has another
    /// reason to outlive its answer.
    #[doc(hidden)]
    fn is_interrupted(&self) -> bool {
        false
    }

    /// Sets or clears that note.
    #[doc(hidden)]
    fn set_interrupted(&mut self, _is_interrupted: bool) {}

    /// An error message for the client. `None` if the client would read none before it has sent more.
    fn error(&self, reason: Reason, text: &str) -> Option<Vec<u8>>;
}

/// Whether an error with this SQLSTATE can come while the server waits for another server: after a request to cancel, a
/// timeout or a broken connection. The listed classes are about the statement, its data or its transaction.
pub(super) fn interrupts(sqlstate: &[u8]) -> bool {
    let mut verdicts = "0A 21 22 23 250 25P01 25P02 26 34 3B 3D 3F 40001 40P01 42 44 45 55P03 P0".split(' ');
    !verdicts.any(|start| sqlstate.starts_with(start.as_bytes()))
}

/// What to do with the client's next bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientInput {
    /// So many bytes are for the server. They belong to one message.
    Piece(usize),
    /// So many bytes are a whole message that may change the session's token or resource.
    ForGate(usize),
    /// The client ends its session.
    Quit,
    /// More bytes have to come first.
    Incomplete,
    /// The server has to answer first.
    Early,
}

/// What the server does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerActivity {
    /// Nothing can take effect.
    Idle,
    /// The server works, and will say when it has finished.
    Working,
    /// The server may work, or wait for the client. If the client sends no more, only the end of the
    /// connection shows that the server has finished.
    Unfinished,
    /// The server has said that it ends the session. It has finished when it closes the connection.
    Closing,
}
