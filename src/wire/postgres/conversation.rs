//! Follows a PostgreSQL session, and counts the responses that the server still owes. While it owes one, a
//! statement may still take effect, so a client with a higher token has to wait.
//!
//! A *batch* is a Query, a FunctionCall, or messages of the extended protocol up to a Sync. The server
//! answers each batch with at least one message and then ReadyForQuery. A Sync alone is no batch, and a
//! ReadyForQuery alone ends none. So it doesn't matter which Syncs the server ignores during a COPY.
//!
//! The count may be too high, which only causes a wait. It must never be too low.

use memchr::memmem;

use super::{HEADER, fatal, header};
use crate::base::Reason;
use crate::wire::MalformedError;
use crate::wire::conversation::{ClientInput, ServerActivity, SqlConversation, may_have_interrupted};
use crate::wire::sql::{ClientEncoding, StringSyntax};

/// The state of one session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PostgresConversation {
    kind: PostgresSessionKind,
    /// The type of the client's last message, and how many of its bytes are still to be sent.
    sending: (u8, usize),
    /// How many bytes of the server's last message are still to come.
    receiving: usize,
    /// Batches that were sent whole and have no ReadyForQuery yet.
    unanswered_batches: u64,
    /// The server may answer several batches with one ReadyForQuery, so `unanswered_batches` may never reach zero.
    may_overcount: bool,
    /// A batch has begun, and its Sync was not sent yet.
    needs_sync: bool,
    /// The number of Executes in that open batch whose responses have not ended.
    unanswered_executes: u32,
    /// The last batch uses the extended protocol.
    is_extended: bool,
    /// The server has answered something since its last ReadyForQuery.
    has_answered: bool,
    /// An error was among these responses.
    has_failed: bool,
    /// The last batch with a response has committed or prepared a transaction. It may have begun another one since.
    has_committed: bool,
    /// See `SqlConversation::is_interrupted`.
    is_interrupted: bool,
    copy: CopyInState,
    /// The status in the last ReadyForQuery, if a transaction is open.
    transaction: Option<u8>,
    is_closing: bool,
    syntax: StringSyntax,
    errors: u64,
    parse_complete_count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum PostgresSessionKind {
    #[default]
    Usual,
    ReadOnly,
    Encrypted,
}

/// What the server waits for in a COPY from the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum CopyInState {
    #[default]
    Nothing,
    Data,
    Sync,
}

impl PostgresConversation {
    /// For a session that has to keep `default_transaction_read_only` on.
    #[must_use]
    pub fn read_only() -> Self {
        Self {
            kind: PostgresSessionKind::ReadOnly,
            ..Self::default()
        }
    }

    /// For a session that the gate can't read. It counts as working until the server has closed the connection.
    #[must_use]
    pub(crate) fn encrypted() -> Self {
        Self {
            kind: PostgresSessionKind::Encrypted,
            ..Self::default()
        }
    }

    /// The status for a ReadyForQuery.
    #[must_use]
    pub(crate) fn status(&self) -> u8 {
        self.transaction.unwrap_or(b'I')
    }

    /// Records the body of a ParameterStatus.
    pub(crate) fn record_status(&mut self, body: &[u8]) {
        let mut parts = body.split(|byte| *byte == 0);
        match (parts.next(), parts.next()) {
            (Some(b"standard_conforming_strings"), Some(value)) => self.syntax.has_escapes = value == b"off",
            (Some(b"client_encoding"), Some(name)) => self.syntax.encoding = ClientEncoding::named(name),
            _ => {}
        }
    }

    /// How the server reads strings, as far as it has announced that.
    pub(super) fn syntax(&self) -> StringSyntax {
        self.syntax
    }

    /// How many errors the server has sent.
    pub(super) fn errors(&self) -> u64 {
        self.errors
    }

    /// For how many Parse messages the server has reported success.
    pub(super) fn parse_complete_count(&self) -> u64 {
        self.parse_complete_count
    }

    /// Whether the server has sent an error since its last ReadyForQuery.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Whether the server ignores messages until the next Sync.
    pub(crate) fn is_skipping(&self) -> bool {
        self.has_failed && self.needs_sync && self.unanswered_batches == 0
    }

    /// Whether the last batch uses the extended protocol, so that only a Sync ends it.
    pub(crate) fn is_extended(&self) -> bool {
        self.is_extended
    }

    /// Whether the server waits for the data of a COPY.
    pub(crate) fn is_copying(&self) -> bool {
        self.copy == CopyInState::Data && !self.has_failed
    }

    /// Whether the gate has lost count of the ReadyForQuery messages that will come.
    pub(crate) fn has_lost_count(&self) -> bool {
        self.may_overcount
    }

    /// Whether a message of this type would begin a batch before the last one is answered.
    pub(crate) fn must_wait(&self, kind: u8) -> bool {
        // After an error, the server may have skipped a Query. It then waits for this Sync, which must not be delayed.
        let is_awaited = kind == b'S' && self.may_overcount && self.has_failed;
        self.unanswered_batches > 0 && self.copy == CopyInState::Nothing && !is_awaited
    }

    /// The number of unanswered whole batches, and of unanswered Executes after them. `None` if a wait for these
    /// responses might never end, because the server waits for the client, or may have skipped some messages.
    #[inline]
    pub(super) fn unanswered(&self) -> Option<(u64, u32)> {
        let is_known = !self.may_overcount && self.copy == CopyInState::Nothing && !self.is_skipping();
        is_known.then_some((self.unanswered_batches, self.unanswered_executes))
    }

    /// Records that the server has received a whole message of this type.
    fn record_sent_message(&mut self, kind: u8) {
        match kind {
            b'E' => self.unanswered_executes = self.unanswered_executes.saturating_add(1),
            b'S' | b'Q' | b'F' => self.unanswered_executes = 0,
            _ => {}
        }
        match (kind, self.copy) {
            (b'd' | b'H', _) => {}
            (b'c' | b'f', CopyInState::Data) if self.is_extended => self.copy = CopyInState::Sync,
            (b'c' | b'f', CopyInState::Data) => self.copy = CopyInState::Nothing,
            // The client has not waited for the COPY to begin.
            (b'c' | b'f', _) => self.may_overcount |= self.unanswered_batches > 0,
            (b'S', copy) => {
                self.unanswered_batches += u64::from(std::mem::take(&mut self.needs_sync));
                if copy == CopyInState::Sync {
                    self.copy = CopyInState::Nothing;
                }
            }
            (b'Q' | b'F', copy) => {
                // After an error in the extended protocol, the server also skips a Query or a FunctionCall.
                self.may_overcount |= self.needs_sync || copy != CopyInState::Nothing;
                self.unanswered_batches += 1;
                self.needs_sync = false;
                self.is_extended = false;
            }
            (_, copy) => {
                self.may_overcount |= copy != CopyInState::Nothing;
                self.needs_sync = true;
                self.is_extended = true;
            }
        }
    }

    /// Records the start of a server's message. `body` is empty unless the gate has to read this type of message.
    fn begin_response(&mut self, kind: u8, body: &[u8]) -> Result<(), MalformedError> {
        self.has_committed &= self.has_answered || matches!(kind, b'S' | b'N' | b'A' | b'Z');
        if self.unanswered_batches == 0 && matches!(kind, b'C' | b'I' | b's') {
            self.unanswered_executes = self.unanswered_executes.saturating_sub(1);
        }
        match (kind, body) {
            (b'Z', &[status]) => {
                self.transaction = (status != b'I').then_some(status);
                self.copy = CopyInState::Nothing;
                self.has_failed = false;
                self.unanswered_batches = self
                    .unanswered_batches
                    .saturating_sub(std::mem::take(&mut self.has_answered).into());
                self.may_overcount &= self.unanswered_batches > 0;
            }
            (b'Z', _) => return Err(MalformedError("the server sent a malformed ReadyForQuery")),
            (b'S', b"default_transaction_read_only\0off\0") if self.kind == PostgresSessionKind::ReadOnly => {
                return Err(MalformedError(
                    "a session without a token must keep default_transaction_read_only on",
                ));
            }
            // These may come at any time.
            (b'S', _) => self.record_status(body),
            (b'N' | b'A', _) => {}
            (b'G' | b'W', _) => (self.copy, self.has_answered) = (CopyInState::Data, true),
            (b'E', _) => {
                self.is_closing = ends_session(body);
                self.has_answered = true;
                self.errors += 1;
                self.has_failed = true;
                let sqlstate = body
                    .split(|byte| *byte == 0)
                    .find_map(|field| field.strip_prefix(b"C"));
                self.is_interrupted |= sqlstate.is_none_or(may_have_interrupted);
            }
            (b'C', b"COMMIT\0" | b"PREPARE TRANSACTION\0") => {
                (self.has_committed, self.has_answered) = (true, true)
            }
            (b'1', _) => {
                (self.parse_complete_count, self.has_answered) = (self.parse_complete_count + 1, true)
            }
            _ => self.has_answered = true,
        }
        Ok(())
    }
}

impl SqlConversation for PostgresConversation {
    const QUIT: &'static [u8] = b"X\0\0\0\x04";

    fn peek(&self, bytes: &[u8]) -> Result<ClientInput, MalformedError> {
        match (bytes.len(), self.sending.1) {
            (0, _) => return Ok(ClientInput::Incomplete),
            (len, _) if self.kind == PostgresSessionKind::Encrypted => return Ok(ClientInput::Piece(len)),
            (len, left @ 1..) => return Ok(ClientInput::Piece(len.min(left))),
            _ => {}
        }
        match header(bytes)? {
            None => Ok(ClientInput::Incomplete),
            Some((b'X', _)) => Ok(ClientInput::Quit),
            // With a body, these would get an error that belongs to no batch.
            Some((b'S' | b'H', HEADER)) => Ok(ClientInput::Piece(HEADER)),
            Some((b'Q' | b'F' | b'P' | b'B' | b'E' | b'D' | b'C' | b'd' | b'c' | b'f', len)) => {
                Ok(ClientInput::Piece(len.min(bytes.len())))
            }
            Some(_) => Err(MalformedError(
                "the client sent a message that PostgreSQL's protocol does not have",
            )),
        }
    }

    fn send(&mut self, piece: &[u8]) {
        if self.kind == PostgresSessionKind::Encrypted {
            return;
        }
        if self.sending.1 == 0 {
            self.sending = header(piece).ok().flatten().expect("peek has read this header");
        }
        self.sending.1 -= piece.len();
        if self.sending.1 == 0 {
            self.record_sent_message(self.sending.0);
        }
    }

    #[inline]
    fn receive(&mut self, bytes: &[u8]) -> Result<usize, MalformedError> {
        if self.kind == PostgresSessionKind::Encrypted {
            return Ok(bytes.len());
        }
        if self.receiving == 0 {
            let Some((kind, len)) = header(bytes)? else {
                return Ok(0);
            };
            let is_read = matches!(kind, b'Z' | b'S' | b'E' | b'C') && len <= INSPECTED_LEN_MAX;
            let Some(body) = bytes.get(HEADER..if is_read { len } else { HEADER }) else {
                return Ok(0);
            };
            self.begin_response(kind, body)?;
            self.receiving = len;
        }
        let len = self.receiving.min(bytes.len());
        self.receiving -= len;
        Ok(len)
    }

    fn is_error(&self, bytes: &[u8]) -> bool {
        !self.is_receiving() && bytes.first() == Some(&b'E')
    }

    fn activity(&self) -> ServerActivity {
        match self.unanswered_batches {
            _ if self.kind == PostgresSessionKind::Encrypted => ServerActivity::Unfinished,
            _ if self.is_closing => ServerActivity::Closing,
            0 if !self.needs_sync => ServerActivity::Idle,
            1.. if self.copy == CopyInState::Nothing && !self.may_overcount => ServerActivity::Working,
            _ => ServerActivity::Unfinished,
        }
    }

    #[inline]
    fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    fn set_interrupted(&mut self, is_interrupted: bool) {
        self.is_interrupted = is_interrupted;
    }

    fn in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    fn is_aborted(&self) -> bool {
        // A procedure can't commit inside a transaction block, and can't read a COPY from the client.
        match self.activity() {
            _ if self.has_committed => false,
            ServerActivity::Idle => self.status() == b'E',
            ServerActivity::Unfinished => self.copy == CopyInState::Data && !self.may_overcount,
            ServerActivity::Working | ServerActivity::Closing => false,
        }
    }

    fn is_sending(&self) -> bool {
        self.sending.1 > 0 || self.kind == PostgresSessionKind::Encrypted
    }

    fn is_receiving(&self) -> bool {
        self.receiving > 0 || self.kind == PostgresSessionKind::Encrypted
    }

    fn flush(&self) -> Option<&'static [u8]> {
        (self.is_extended && self.copy == CopyInState::Nothing).then_some(b"H\0\0\0\x04")
    }

    fn due_flush(&self) -> Option<&'static [u8]> {
        self.flush()
            .filter(|_| self.unanswered_batches == 0 && self.sending.0 != b'H')
    }

    fn error(&self, reason: Reason, text: &str) -> Option<Vec<u8>> {
        Some(fatal(reason, text))
    }
}

/// Whether an error says that the server's process ends: by an administrator's order, or after a timeout.
fn ends_session(error: &[u8]) -> bool {
    let has = |field: &[u8]| memmem::find(error, field).is_some();
    has(b"\0VFATAL\0") && (has(b"\0C57P") || has(b"\0C25P"))
}

/// The gate reads only those messages of the server that have up to this length.
const INSPECTED_LEN_MAX: usize = 1024;
