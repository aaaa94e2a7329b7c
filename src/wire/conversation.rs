//! The interface through which a gate follows a PostgreSQL or MySQL session after the login. The gate has to know where
//! each message ends, and whether the server is still working on one, because a new lock holder must wait for that
//! work. Messages are forwarded in *pieces*, so a large message needs no large buffer.

use super::MalformedError;
use crate::base::Reason;

/// Follows the messages of one session in both directions, after the login.
pub trait SqlConversation: Clone + Send + Sync {
    /// The message with which a client ends its session cleanly.
    const QUIT: &'static [u8];

    /// Classifies the client's next bytes, without changing any state.
    ///
    /// # Errors
    /// The client breaks the protocol.
    fn peek(&self, bytes: &[u8]) -> Result<ClientInput, MalformedError>;

    /// Records that a piece goes to the server. Its length comes from [`SqlConversation::peek`].
    fn send(&mut self, piece: &[u8]);

    /// Records the server's next piece, and returns its length. A piece belongs to one message. Zero means that more
    /// bytes have to arrive first.
    ///
    /// # Errors
    /// The session can't go on.
    fn receive(&mut self, bytes: &[u8]) -> Result<usize, MalformedError>;

    /// Consumes the response to a statement that the gate itself has sent before the client's message, and returns its
    /// length. Zero means that no such response is due, or that it is incomplete. Until it is consumed,
    /// [`SqlConversation::receive`] returns zero.
    ///
    /// # Errors
    /// The server has refused the statement.
    fn receive_own(&mut self, _bytes: &[u8]) -> Result<usize, MalformedError> {
        Ok(0)
    }

    /// Whether the server's next bytes begin an error message.
    fn is_error(&self, bytes: &[u8]) -> bool;

    /// What the server is doing with the complete messages that it has received.
    fn activity(&self) -> ServerActivity;

    /// Whether the server's last response said that a transaction is open.
    fn in_transaction(&self) -> bool;

    /// Whether it is certain that no part of the last statement is committed, if the client sends nothing more.
    fn is_aborted(&self) -> bool {
        false
    }

    /// Whether the client's last statements were sent ahead of the responses to earlier ones.
    fn has_batch(&self) -> bool {
        false
    }

    /// Whether only a part of the client's last message was sent.
    fn is_sending(&self) -> bool;

    /// Whether only a part of the server's last message was received.
    fn is_receiving(&self) -> bool;

    /// The message that makes the server send its buffered responses, if it may have any. It executes nothing.
    fn flush(&self) -> Option<&'static [u8]> {
        None
    }

    /// The message of [`SqlConversation::flush`], if it was not sent yet and only buffered responses are outstanding.
    fn due_flush(&self) -> Option<&'static [u8]> {
        None
    }

    /// Whether a statement may still take effect after its response, for example because an error has ended it in the
    /// middle of its work.
    fn is_interrupted(&self) -> bool;

    /// Sets or clears [`SqlConversation::is_interrupted`].
    fn set_interrupted(&mut self, is_interrupted: bool);

    /// An error message for the client. `None` if the client wouldn't read the message until it has sent more bytes.
    fn error(&self, reason: Reason, text: &str) -> Option<Vec<u8>>;
}

/// Whether an error with this SQLSTATE may have interrupted the server while it waited for another server. A cancel
/// request, a timeout or a broken connection can do that. The listed codes and classes can't, because they are about
/// the statement, its data or its transaction.
pub(super) fn may_have_interrupted(sqlstate: &[u8]) -> bool {
    let mut ordinary_codes =
        "0A 21 22 23 250 25P01 25P02 26 34 3B 3D 3F 40001 40P01 42 44 45 55P03 P0".split(' ');
    !ordinary_codes.any(|start| sqlstate.starts_with(start.as_bytes()))
}

/// What to do with the client's next bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientInput {
    /// This many bytes go to the server. They belong to one message.
    Piece(usize),
    /// This many bytes are a whole message that may change the session's token or resource.
    ForGate(usize),
    /// The client ends its session.
    Quit,
    /// More bytes have to come first.
    Incomplete,
    /// The client has sent a command early. It has to wait until the server has answered the previous one.
    Early,
}

/// What the server is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerActivity {
    /// Nothing can take effect.
    Idle,
    /// The server is working, and will say when it has finished.
    Working,
    /// The server may work, or wait for the client. If the client sends no more, only the end of the
    /// connection shows that the server has finished.
    Unfinished,
    /// The server has said that it ends the session. It has finished when it closes the connection.
    Closing,
}
