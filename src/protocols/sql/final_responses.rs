//! Collects the server's last responses while the gate ends a PostgreSQL or MySQL session, and then delivers them to the
//! client, followed by the gate's error. So the client learns which of its last statements have succeeded.

use super::connections::SqlClientConn;
use super::effect::StatementOutcome;
use crate::base::Reason;
use crate::wire::conversation::{ClientInput, ServerActivity, SqlConversation};

/// The responses that the client gets before the gate's error.
pub(crate) struct FinalResponses<C> {
    bytes: Vec<u8>,
    /// The session as the client sees it after these bytes.
    client_view: C,
    /// Further responses are thrown away.
    pub(crate) is_full: bool,
    /// A statement may have succeeded whose response is not among these bytes.
    pub(crate) is_incomplete: bool,
    failure: Option<TrailingErrors<C>>,
}

/// Errors at the end of the responses. The gate has most likely caused them, so its own text replaces them.
struct TrailingErrors<C> {
    /// The length of the responses, and the client's view, before the first of these errors.
    len: usize,
    client_view: C,
    /// The last message was an error. The next one only says that the server is ready.
    awaits_ready: bool,
}

impl<C: SqlConversation> FinalResponses<C> {
    pub(crate) fn new(bytes: Vec<u8>, client_view: C) -> Self {
        FinalResponses {
            bytes,
            client_view,
            is_full: false,
            is_incomplete: false,
            failure: None,
        }
    }

    /// Notes that a message of the server begins. `after` is the session's state after its first piece.
    pub(crate) fn begin_message(&mut self, is_error: bool, after: &C) {
        match &mut self.failure {
            // The rest of a batch is rolled back with its failed statement.
            Some(failure) if after.has_batch() && after.in_transaction() => failure.awaits_ready = false,
            Some(failure) if is_error || failure.awaits_ready => failure.awaits_ready = is_error,
            // A later statement of a pipeline may have succeeded. The client has to learn that.
            Some(_) => self.failure = None,
            None => {
                self.failure = is_error.then(|| TrailingErrors {
                    len: self.bytes.len(),
                    client_view: self.client_view.clone(),
                    awaits_ready: true,
                });
            }
        }
    }

    /// Keeps a piece of a response for the client, if there is room.
    pub(crate) fn keep(&mut self, piece: &[u8], after: &C) {
        // A message that is partly kept gets more room, because the gate's error can only follow a whole message.
        let room = KEPT_MAX * if self.client_view.is_receiving() { 2 } else { 1 };
        self.is_full |= self.bytes.len() > room;
        self.is_incomplete |= self.is_full && self.failure.is_none();
        if !self.is_full {
            self.bytes.extend_from_slice(piece);
            self.client_view.clone_from(after);
        }
    }

    /// What the statements that get the gate's error may have written. Call it once the server has finished.
    /// `is_aborted` says that the server has undone all their work.
    pub(super) fn effect(&self, is_aborted: bool) -> StatementOutcome {
        let client_view = self
            .failure
            .as_ref()
            .map_or(&self.client_view, |failure| &failure.client_view);
        if self.is_incomplete {
            StatementOutcome::Unknown
        } else if is_aborted || client_view.activity() == ServerActivity::Idle {
            StatementOutcome::Nothing
        } else {
            StatementOutcome::Partial
        }
    }

    /// Sends the responses, and the error as soon as the client would read it. Without a `text`, there is no error.
    pub(crate) async fn deliver(
        mut self,
        mut client: SqlClientConn,
        reason: Reason,
        text: Option<&str>,
    ) -> Option<()> {
        if let Some(failure) = self.failure.take() {
            self.bytes.truncate(failure.len);
            self.client_view = failure.client_view;
        }
        client
            .stream
            .write_all(&std::mem::take(&mut self.bytes))
            .await
            .ok()?;
        let error = loop {
            let Some(text) = text else {
                break Vec::new();
            };
            if self.client_view.is_receiving() || self.client_view.activity() == ServerActivity::Closing {
                break Vec::new();
            }
            if let Some(error) = self.client_view.error(reason, text) {
                break error;
            }
            match self.client_view.peek(client.inbox.filled()).ok()? {
                ClientInput::Piece(len) | ClientInput::ForGate(len) => {
                    self.client_view.send(&client.inbox.filled()[..len]);
                    client.inbox.consume(len);
                }
                // An idle client has to notice that its server is gone, so that a pool can replace it.
                ClientInput::Incomplete if reason == Reason::UpstreamUnreachable => break Vec::new(),
                ClientInput::Incomplete => {
                    tokio::task::yield_now().await;
                    client
                        .stream
                        .read(&mut client.inbox)
                        .await
                        .ok()
                        .filter(|len| *len > 0)?;
                }
                ClientInput::Quit | ClientInput::Early => return None,
            }
        };
        client.stream.write_all(&error).await.ok()?;
        client.close(&[]).await;
        Some(())
    }
}

/// This many bytes of responses are kept for the client. The rest is thrown away.
const KEPT_MAX: usize = 192 * 1024;
