//! Pipelining in a PostgreSQL or MySQL session: handles the messages that arrive before the server has answered the earlier
//! ones. They are sent at once only if the session could be killed after a lost connection (`proof/ahead.rs` decides that).
//! Otherwise a fenced session's messages wait for the earlier responses.

use super::SqlSession;
use crate::protocols::sql::DatabaseDialect;
use crate::protocols::sql::connections::prepend_bytes;
use crate::wire::conversation::{ClientInput, SqlConversation};

impl<D: DatabaseDialect> SqlSession<'_, D> {
    /// The length of an early message that may go under the present flight.
    pub(in crate::protocols::sql) fn pipelined_message_len(&mut self) -> Option<usize> {
        if !self.is_fenced() || self.holder.has_new_rules() || self.must_not_pipeline() {
            return None;
        }
        let upcoming = self.dialect.send_ahead(&self.holder, &self.link);
        self.wants_client = upcoming == ClientInput::Incomplete;
        match upcoming {
            ClientInput::Piece(len) => Some(len),
            ClientInput::ForGate(_) | ClientInput::Quit | ClientInput::Incomplete | ClientInput::Early => {
                None
            }
        }
    }

    /// Whether the client's next `len` bytes have to wait for responses, although their protocol would let them go.
    #[inline]
    pub(in crate::protocols::sql) fn holds_back(&self, len: usize) -> bool {
        let piece = &self.link.client.inbox.filled()[..len];
        self.dialect.commits_ahead(piece, &self.link.conversation) && self.must_not_pipeline()
    }

    /// Whether the client's next message is held back.
    pub(super) fn is_holding_back(&self) -> bool {
        let upcoming = self.link.conversation.peek(self.link.client.inbox.filled());
        matches!(upcoming, Ok(ClientInput::Piece(len)) if self.holds_back(len))
    }

    /// Asks the server for its pending responses, as the client could have. The server might otherwise keep them until
    /// it gets the message that is held back. False if there is no need.
    pub(in crate::protocols::sql) fn request_responses(&mut self) -> bool {
        let Some(flush) = self.link.conversation.due_flush() else {
            return false;
        };
        prepend_bytes(&mut self.link.client.inbox, flush);
        true
    }

    fn must_not_pipeline(&self) -> bool {
        self.has_fences() && !self.holder.may_send_ahead()
    }
}
