//! Lets the gate talk on a database session's connections itself, while the relay is paused. It can send statements whose
//! responses the client doesn't see, such as a `ROLLBACK`. It can also give the client responses that the server didn't send,
//! such as the error for a refused transaction.

use crate::base::Reason;
use crate::gate::upstream::UpstreamConn;
use crate::protocols::sql::connections::{SqlSessionEnd, drop_own_response, prepend_bytes, send_server};
use crate::wire::conversation::{ClientInput, ServerActivity, SqlConversation};

/// The server's side of a session while nothing is relayed. When it is dropped, the relay gets the responses.
pub(crate) struct SideChannel<'a, C: SqlConversation> {
    server: &'a mut UpstreamConn,
    pub(crate) conversation: &'a mut C,
    /// The bytes that the client gets next. `conversation` has seen all of them.
    pub(crate) responses: Vec<u8>,
    response_len: &'a mut usize,
}

impl<'a, C: SqlConversation> SideChannel<'a, C> {
    /// `response_len` bytes at the front of the server's inbox are for the client.
    pub(super) fn new(
        server: &'a mut UpstreamConn,
        conversation: &'a mut C,
        response_len: &'a mut usize,
    ) -> Self {
        let responses = server.inbox.filled()[..*response_len].to_vec();
        server.inbox.consume(responses.len());
        SideChannel {
            server,
            conversation,
            responses,
            response_len,
        }
    }

    /// Whether the server has answered everything.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.conversation.activity() == ServerActivity::Idle && !self.conversation.is_receiving()
    }

    /// Sends whole messages that change no data.
    ///
    /// # Errors
    /// The connection broke.
    pub(crate) async fn send(&mut self, messages: &[u8]) -> Result<(), SqlSessionEnd> {
        let mut rest = messages;
        while let ClientInput::Piece(len) = self.conversation.peek(rest)? {
            self.conversation.send(&rest[..len]);
            rest = &rest[len..];
        }
        send_server(self.server, &messages[..messages.len() - rest.len()]).await
    }

    /// Adds the server's next message to the responses, and returns where it begins there. `None` for the rest of a
    /// message that had begun before. If the caller gives up the wait, no byte is lost.
    ///
    /// # Errors
    /// The connection broke, or there are too many responses.
    pub(crate) async fn next(&mut self) -> Result<Option<usize>, SqlSessionEnd> {
        let start = (!self.conversation.is_receiving()).then_some(self.responses.len());
        while self.responses.len() <= RESPONSES_MAX {
            if !self.take_piece()? {
                self.server
                    .read_more()
                    .await
                    .map_err(SqlSessionEnd::unreachable)?;
            } else if !self.conversation.is_receiving() {
                return Ok(start);
            }
        }
        Err(SqlSessionEnd::new(
            Reason::Overloaded,
            "the client has not read its answers",
        ))
    }

    /// Sends messages of the gate to a server at rest, and returns the responses. The client gets only those for
    /// which `is_async_message` is true.
    ///
    /// # Errors
    /// The connection broke.
    pub(crate) async fn query(
        &mut self,
        messages: &[u8],
        is_async_message: fn(&[u8]) -> bool,
    ) -> Result<Vec<Vec<u8>>, SqlSessionEnd> {
        self.send(messages).await?;
        let mut all = Vec::new();
        while !self.is_at_rest() {
            if let Some(start) = self
                .next()
                .await?
                .filter(|start| !is_async_message(&self.responses[*start..]))
            {
                all.push(self.responses.split_off(start));
            }
        }
        Ok(all)
    }

    fn take_piece(&mut self) -> Result<bool, SqlSessionEnd> {
        drop_own_response(self.server, self.conversation)?;
        let bytes = self.server.inbox.filled();
        let len = self.conversation.receive(bytes)?;
        self.responses.extend_from_slice(&bytes[..len]);
        self.server.inbox.consume(len);
        Ok(len > 0)
    }
}

impl<C: SqlConversation> Drop for SideChannel<'_, C> {
    fn drop(&mut self) {
        // Take the bytes that were read already, because the socket would not wake the relay for them.
        while self.is_at_rest() && matches!(self.take_piece(), Ok(true)) {}
        *self.response_len = self.responses.len();
        prepend_bytes(&mut self.server.inbox, &self.responses);
    }
}

/// The most bytes of responses that wait for a client whose statement is cancelled. With more, its session ends.
const RESPONSES_MAX: usize = 8 * 1024 * 1024;
