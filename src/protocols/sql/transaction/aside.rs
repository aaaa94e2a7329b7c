//! The gate's own words on the connections of a session: statements for the server whose answers the client doesn't
//! see, and answers for the client that the server didn't send.

use crate::base::Reason;
use crate::gate::upstream::Conn;
use crate::protocols::sql::link::{End, drop_own_answer, put_before, send_server};
use crate::wire::conversation::{Activity, Conversation, Upcoming};

/// The server's side of a session while nothing is relayed. When it is dropped, the relay gets the answers.
pub(crate) struct Aside<'a, C: Conversation> {
    server: &'a mut Conn,
    pub conversation: &'a mut C,
    /// What the client gets next. It ends where the conversation is.
    pub answers: Vec<u8>,
    answer_len: &'a mut usize,
}

impl<'a, C: Conversation> Aside<'a, C> {
    /// `answer_len` bytes at the front of the server's inbox are for the client.
    pub(super) fn new(server: &'a mut Conn, conversation: &'a mut C, answer_len: &'a mut usize) -> Self {
        let answers = server.inbox.filled()[..*answer_len].to_vec();
        server.inbox.consume(answers.len());
        Aside {
            server,
            conversation,
            answers,
            answer_len,
        }
    }

    /// Whether the server has answered everything.
    pub fn is_at_rest(&self) -> bool {
        self.conversation.activity() == Activity::Idle && !self.conversation.is_receiving()
    }

    /// Sends whole messages that change no data.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn send(&mut self, messages: &[u8]) -> Result<(), End> {
        let mut rest = messages;
        while let Upcoming::Piece(len) = self.conversation.peek(rest)? {
            self.conversation.send(&rest[..len]);
            rest = &rest[len..];
        }
        send_server(self.server, &messages[..messages.len() - rest.len()]).await
    }

    /// Adds the server's next message to the answers, and returns where it begins there. `None` for the rest of a
    /// message that had begun before. If the caller gives up the wait, no byte is lost.
    ///
    /// # Errors
    /// The connection broke, or there are too many answers.
    pub async fn next(&mut self) -> Result<Option<usize>, End> {
        let start = (!self.conversation.is_receiving()).then_some(self.answers.len());
        while self.answers.len() <= ANSWERS_MAX {
            if !self.take_piece()? {
                self.server.read_more().await.map_err(End::unreachable)?;
            } else if !self.conversation.is_receiving() {
                return Ok(start);
            }
        }
        Err(End::new(
            Reason::Overloaded,
            "the client has not read its answers",
        ))
    }

    /// Sends messages of the gate to a server at rest, and returns the answers. The client gets only those for
    /// which `is_async_message` is true.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn ask(
        &mut self,
        messages: &[u8],
        is_async_message: fn(&[u8]) -> bool,
    ) -> Result<Vec<Vec<u8>>, End> {
        self.send(messages).await?;
        let mut all = Vec::new();
        while !self.is_at_rest() {
            if let Some(start) = self
                .next()
                .await?
                .filter(|start| !is_async_message(&self.answers[*start..]))
            {
                all.push(self.answers.split_off(start));
            }
        }
        Ok(all)
    }

    fn take_piece(&mut self) -> Result<bool, End> {
        drop_own_answer(self.server, self.conversation)?;
        let bytes = self.server.inbox.filled();
        let len = self.conversation.receive(bytes)?;
        self.answers.extend_from_slice(&bytes[..len]);
        self.server.inbox.consume(len);
        Ok(len > 0)
    }
}

impl<C: Conversation> Drop for Aside<'_, C> {
    fn drop(&mut self) {
        // The socket would not wake the relay for what has been read already.
        while self.is_at_rest() && matches!(self.take_piece(), Ok(true)) {}
        *self.answer_len = self.answers.len();
        put_before(&mut self.server.inbox, &self.answers);
    }
}

/// So many bytes of answers wait for a client whose statement is cancelled. With more, its session ends.
const ANSWERS_MAX: usize = 8 * 1024 * 1024;
