//! Follows a MySQL session to find the end of each response. Until then, the command may still take effect.
//!
//! A command goes to the server only after the previous one is answered. So the server can never mistake it for a part
//! of a file that it has asked for (`LOAD DATA LOCAL`). Pipelined batches (`batch.rs`) are the exception.

use super::{
    COM_CHANGE_USER, COM_INIT_DB, EOF, ERR, HEADER, LOGIN_MAX, OK, PAYLOAD_MAX, PayloadReader, error, header,
};
use crate::base::Reason;
use crate::wire::MalformedError;
use crate::wire::conversation::{ClientInput, ServerActivity, SqlConversation, may_have_interrupted};

/// The state of one session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MysqlConversation {
    has_eof_packets: bool,
    expected: ExpectedPacket,
    /// The value that `expected` takes when the client's present message has been sent completely.
    after_sending: ExpectedPacket,
    sending: PacketProgress,
    receiving: PacketProgress,
    /// The sequence number of the next packet of a response.
    sequence: u8,
    /// The command may open a cursor. Its result then has columns, but no rows.
    wants_cursor: bool,
    in_transaction: bool,
    /// The last status flags. Some of them show parts of `sql_mode`.
    flags: u64,
    /// An error has come since these flags.
    has_failed: bool,
    /// See `SqlConversation::is_interrupted`.
    is_interrupted: bool,
    /// The next packet is the OK for a statement that the gate itself has sent.
    awaits_own_response: bool,
    /// The id and the number of parameters of the statement that the last `COM_STMT_PREPARE` has made.
    prepared: Option<(u32, u16)>,
    /// The number of pipelined commands that wait behind the present one. Each expects an ordinary result.
    queued: u16,
    /// The last command was sent before the previous one was answered.
    is_batch: bool,
}

/// The form of the response to a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseShape {
    first: ExpectedPacket,
    wants_cursor: bool,
}

/// The next message of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ExpectedPacket {
    #[default]
    Command,
    /// The client's file for `LOAD DATA LOCAL`, up to an empty packet.
    File,
    /// The first packet of a result.
    Result,
    /// This many column definitions.
    Columns(u64),
    ColumnsEnd,
    Rows,
    /// The first packet of the response to `COM_STMT_PREPARE`.
    Prepared,
    /// This many packets of any kind, and then the response ends.
    Packets(u64),
    /// Events for a replica. They may never end, and sending them changes nothing.
    Binlog,
}

/// How much of a message is still to be transferred.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct PacketProgress {
    /// The bytes of the present packet that are still to come.
    left: usize,
    /// The next packet belongs to the same message.
    continues: bool,
}

impl ResponseShape {
    /// `command` is the start of a payload.
    #[inline]
    pub(crate) fn after(command: &[u8]) -> ResponseShape {
        ResponseShape {
            first: match command.first().copied() {
                Some(COM_STMT_SEND_LONG_DATA | COM_STMT_CLOSE) => ExpectedPacket::Command,
                Some(COM_STMT_PREPARE) => ExpectedPacket::Prepared,
                Some(COM_FIELD_LIST | COM_STMT_FETCH) => ExpectedPacket::Rows,
                Some(COM_STATISTICS) => ExpectedPacket::Packets(1),
                Some(COM_BINLOG_DUMP | COM_BINLOG_DUMP_GTID) => ExpectedPacket::Binlog,
                _ => ExpectedPacket::Result,
            },
            wants_cursor: matches!(command, [COM_STMT_EXECUTE, _, _, _, _, flags, ..] if flags & 1 != 0),
        }
    }

    /// Whether the command gets no response.
    pub(crate) fn has_no_response(self) -> bool {
        self.first == ExpectedPacket::Command
    }
}

impl PacketProgress {
    fn of_packet(len: usize) -> PacketProgress {
        PacketProgress {
            left: HEADER + len,
            continues: len == PAYLOAD_MAX,
        }
    }

    fn is_partial(self) -> bool {
        self.left > 0 || self.continues
    }
}

impl MysqlConversation {
    /// For a session whose login has ended. See [`super::LoginPacket::has_eof_packets`].
    #[must_use]
    pub fn new(has_eof_packets: bool) -> Self {
        Self {
            has_eof_packets,
            ..Self::default()
        }
    }

    /// For a session whose client waits for the packet with this number, as the response to its login.
    #[must_use]
    pub(crate) fn logging_in(sequence: u8) -> Self {
        Self {
            expected: ExpectedPacket::Result,
            sequence,
            ..Self::default()
        }
    }

    /// Records the OK packet that ends a login.
    pub(crate) fn record_login(&mut self, ok: &[u8]) {
        self.flags = self.status(ok).unwrap_or_default();
    }

    /// Records that the gate sends its own statement before the client's next command. It must get a plain OK.
    pub(crate) fn record_injected_statement(&mut self) {
        self.awaits_own_response = true;
    }

    /// Whether a backslash in a string escapes the next byte.
    pub(super) fn has_escapes(&self) -> bool {
        self.flags & NO_BACKSLASH_ESCAPES == 0
    }

    /// Whether MariaDB has said that double quotes hold a name. MySQL doesn't say it.
    pub(super) fn has_ansi_quotes(&self) -> bool {
        self.flags & ANSI_QUOTES != 0
    }

    /// Whether each statement outside `BEGIN` commits at once.
    pub(crate) fn has_autocommit(&self) -> bool {
        self.flags & AUTOCOMMIT != 0
    }

    /// Whether an error has come since the server's last status.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// The number of the statement that the last `COM_STMT_PREPARE` has made, and how many parameters it has.
    pub(crate) fn prepared(&self) -> Option<(u32, u16)> {
        self.prepared
    }

    /// Whether another command may join the batch: the server is working inside a transaction, and the queue is not
    /// full. After an error this is false, because an error doesn't say whether it has ended the transaction.
    pub(super) fn can_extend_batch(&self) -> bool {
        self.is_responding() && self.in_transaction && !self.has_failed && self.queued < QUEUED_MAX
    }

    #[inline]
    fn is_responding(&self) -> bool {
        !matches!(self.expected, ExpectedPacket::Command | ExpectedPacket::File)
    }

    /// If the present response has ended, expects the response to the next command of the batch.
    fn advance_batch(&mut self) -> Result<(), MalformedError> {
        match self.expected {
            ExpectedPacket::File => {
                return Err(MalformedError(
                    "the server has asked for a file in the middle of a batch",
                ));
            }
            ExpectedPacket::Command => (self.expected, self.sequence) = (ExpectedPacket::Result, 1),
            _ => return Ok(()),
        }
        self.queued -= 1;
        Ok(())
    }

    /// Replaces [`SqlConversation::send`] for a caller that forwards commands early. The next packets answer this command.
    pub(crate) fn await_response(&mut self, shape: ResponseShape) {
        self.expected = self.record_command(shape);
    }

    /// Replaces [`SqlConversation::receive`] for a caller of `await_response`. Records a whole packet, given only its start.
    pub(crate) fn receive_packet(&mut self, start: &[u8]) -> Result<(), MalformedError> {
        // The server sends nothing until it has the whole file.
        if self.expected == ExpectedPacket::File {
            self.expected = ExpectedPacket::Result;
        }
        self.receive(start)?;
        self.receiving.left = 0;
        Ok(())
    }

    fn after_client(&mut self, start: &[u8]) -> ExpectedPacket {
        if self.expected == ExpectedPacket::File {
            return if start.is_empty() {
                ExpectedPacket::Result
            } else {
                ExpectedPacket::File
            };
        }
        self.record_command(ResponseShape::after(start))
    }

    fn record_command(&mut self, shape: ResponseShape) -> ExpectedPacket {
        self.wants_cursor = shape.wants_cursor;
        self.is_batch = false;
        if shape.first == ExpectedPacket::Prepared {
            self.prepared = None;
        }
        shape.first
    }

    /// What follows the server's message that has `len` bytes in its first packet, and begins with `start`.
    #[inline]
    fn after_server(&mut self, start: &[u8], len: usize) -> Result<ExpectedPacket, MalformedError> {
        Ok(match (self.expected, start.first().copied()) {
            (_, Some(ERR)) => {
                self.has_failed = true;
                // The error's number and a `#` stand before its SQLSTATE.
                self.is_interrupted |= start.get(4..).is_none_or(may_have_interrupted);
                ExpectedPacket::Command
            }
            // A row can begin with this byte too, but only if it fills its packet.
            (ExpectedPacket::Rows | ExpectedPacket::Binlog | ExpectedPacket::Result, Some(EOF))
                if len < PAYLOAD_MAX =>
            {
                self.after_result(start)?
            }
            (ExpectedPacket::Rows | ExpectedPacket::Binlog, _) => self.expected,
            (ExpectedPacket::Result, Some(OK)) => self.after_result(start)?,
            (ExpectedPacket::Result, Some(LOCAL_FILE)) => ExpectedPacket::File,
            (ExpectedPacket::Result, _) => ExpectedPacket::Columns(PayloadReader(start).varint()?),
            (ExpectedPacket::Columns(left @ 2..), _) => ExpectedPacket::Columns(left - 1),
            (ExpectedPacket::Columns(_), _) if self.has_eof_packets => ExpectedPacket::ColumnsEnd,
            (ExpectedPacket::Columns(_), _) => ExpectedPacket::Rows,
            // A stored procedure that uses a cursor also sets `CURSOR_EXISTS`, but then sends rows and more results.
            (ExpectedPacket::ColumnsEnd, Some(EOF)) => {
                match self.status(start)? & (CURSOR_EXISTS | MORE_RESULTS) {
                    CURSOR_EXISTS if self.wants_cursor => self.after_result(start)?,
                    _ => ExpectedPacket::Rows,
                }
            }
            (ExpectedPacket::Prepared, Some(OK)) => self.after_prepared(start)?,
            (ExpectedPacket::Packets(left @ 2..), _) => ExpectedPacket::Packets(left - 1),
            (ExpectedPacket::Packets(_), _) => ExpectedPacket::Command,
            (
                ExpectedPacket::Command
                | ExpectedPacket::File
                | ExpectedPacket::ColumnsEnd
                | ExpectedPacket::Prepared,
                _,
            ) => {
                return Err(MalformedError(
                    "the server sent a packet that fencegate did not expect",
                ));
            }
        })
    }

    fn after_result(&mut self, start: &[u8]) -> Result<ExpectedPacket, MalformedError> {
        let status = self.status(start)?;
        self.in_transaction = status & IN_TRANSACTION != 0;
        self.flags = status;
        self.has_failed = false;
        Ok(if status & MORE_RESULTS == 0 {
            ExpectedPacket::Command
        } else {
            ExpectedPacket::Result
        })
    }

    fn after_prepared(&mut self, start: &[u8]) -> Result<ExpectedPacket, MalformedError> {
        let mut rest = PayloadReader(start);
        let _ok = rest.take(1)?;
        let id = rest.number(4)?;
        let columns = rest.number(2)?;
        let parameters = rest.number(2)?;
        self.prepared = Some((id as u32, parameters as u16));
        let packets = |count: u64| count + u64::from(count > 0 && self.has_eof_packets);
        Ok(match packets(columns) + packets(parameters) {
            0 => ExpectedPacket::Command,
            count => ExpectedPacket::Packets(count),
        })
    }

    /// The status flags of an OK or an EOF packet.
    fn status(&self, start: &[u8]) -> Result<u64, MalformedError> {
        let mut rest = PayloadReader(start);
        if rest.take(1)? == [EOF] && (self.has_eof_packets || start.len() == 5) {
            let _warnings = rest.take(2)?;
        } else {
            let _rows_and_last_id = (rest.varint()?, rest.varint()?);
        }
        rest.number(2)
    }
}

impl SqlConversation for MysqlConversation {
    const QUIT: &'static [u8] = &[1, 0, 0, 0, COM_QUIT];

    fn peek(&self, bytes: &[u8]) -> Result<ClientInput, MalformedError> {
        if self.sending.left > 0 && !bytes.is_empty() {
            return Ok(ClientInput::Piece(self.sending.left.min(bytes.len())));
        }
        let Some((len, sequence, start)) = packet_start(bytes) else {
            return Ok(ClientInput::Incomplete);
        };
        let piece = ClientInput::Piece(bytes.len().min(HEADER + len));
        if self.sending.continues || self.expected == ExpectedPacket::File {
            return Ok(piece);
        }
        if self.expected != ExpectedPacket::Command || self.is_receiving() {
            return Ok(ClientInput::Early);
        }
        match start.first().copied() {
            _ if sequence != 0 => Err(MalformedError("the client's packets are out of order")),
            Some(COM_QUIT) => Ok(ClientInput::Quit),
            Some(COM_INIT_DB | COM_CHANGE_USER) if len > LOGIN_MAX => {
                Err(MalformedError("the command is too long"))
            }
            Some(COM_INIT_DB | COM_CHANGE_USER) if bytes.len() < HEADER + len => Ok(ClientInput::Incomplete),
            Some(COM_INIT_DB | COM_CHANGE_USER) => Ok(ClientInput::ForGate(HEADER + len)),
            // MySQL answers these only if they are too short. That error would be mistaken for the next response.
            Some(COM_STMT_CLOSE) if len < 5 => Err(super::PACKET_TOO_SHORT),
            Some(COM_STMT_SEND_LONG_DATA) if len < 7 => Err(super::PACKET_TOO_SHORT),
            None | Some(COM_CLONE | COM_MULTI) => {
                Err(MalformedError("fencegate does not support this command"))
            }
            Some(_) => Ok(piece),
        }
    }

    fn send(&mut self, piece: &[u8]) {
        if self.sending.left == 0 {
            let (len, sequence, start) = packet_start(piece).expect("peek has read this start");
            if !self.sending.continues {
                if self.is_responding() {
                    self.queued += u16::from(!ResponseShape::after(start).has_no_response());
                    self.is_batch = true;
                    return;
                }
                self.after_sending = self.after_client(start);
            }
            self.sending = PacketProgress::of_packet(len);
            self.sequence = sequence.wrapping_add(1);
        }
        self.sending.left -= piece.len();
        if !self.is_sending() {
            self.expected = self.after_sending;
        }
    }

    #[inline]
    fn receive(&mut self, bytes: &[u8]) -> Result<usize, MalformedError> {
        if self.receiving.left == 0 {
            let Some((len, sequence, start)) = packet_start(bytes).filter(|_| !self.awaits_own_response)
            else {
                return Ok(0);
            };
            if !self.receiving.continues {
                self.expected = self.after_server(start, len)?;
            }
            self.receiving = PacketProgress::of_packet(len);
            self.sequence = sequence.wrapping_add(1);
            if self.queued > 0 {
                self.advance_batch()?;
            }
        }
        let len = self.receiving.left.min(bytes.len());
        self.receiving.left -= len;
        Ok(len)
    }

    #[inline]
    fn receive_own(&mut self, bytes: &[u8]) -> Result<usize, MalformedError> {
        if !self.awaits_own_response {
            return Ok(0);
        }
        match packet_start(bytes).filter(|(len, ..)| HEADER + len <= bytes.len()) {
            None => Ok(0),
            Some((len, _, start @ [OK, ..])) => {
                self.after_result(start)?;
                self.awaits_own_response = false;
                Ok(HEADER + len)
            }
            Some(_) => Err(MalformedError("the server has refused to begin a transaction")),
        }
    }

    fn is_error(&self, bytes: &[u8]) -> bool {
        !self.is_receiving() && bytes.get(HEADER) == Some(&ERR)
    }

    fn activity(&self) -> ServerActivity {
        match self.expected {
            ExpectedPacket::Command if !self.is_receiving() && !self.awaits_own_response => {
                ServerActivity::Idle
            }
            ExpectedPacket::Binlog => ServerActivity::Idle,
            ExpectedPacket::File => ServerActivity::Unfinished,
            _ => ServerActivity::Working,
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
        self.in_transaction
    }

    fn has_batch(&self) -> bool {
        self.is_batch
    }

    fn is_sending(&self) -> bool {
        self.sending.is_partial()
    }

    fn is_receiving(&self) -> bool {
        self.receiving.is_partial()
    }

    fn error(&self, _: Reason, text: &str) -> Option<Vec<u8>> {
        let client_reads = !matches!(self.expected, ExpectedPacket::Command | ExpectedPacket::File);
        client_reads.then(|| error(self.sequence, text))
    }
}

/// The length of a packet's payload, its sequence number, and as much of the payload as the gate reads.
#[inline]
fn packet_start(bytes: &[u8]) -> Option<(usize, u8, &[u8])> {
    let (len, sequence) = header(bytes)?;
    Some((
        len,
        sequence,
        bytes.get(HEADER..HEADER + len.min(PAYLOAD_PREFIX_MAX))?,
    ))
}

/// How many bytes of a payload the gate reads. The status flags of an OK packet always lie within them.
const PAYLOAD_PREFIX_MAX: usize = 21;

/// The most commands in one round trip of a batch. A client with a higher token may have to wait for all of them.
const QUEUED_MAX: u16 = 1024;

const LOCAL_FILE: u8 = 0xFB;

const IN_TRANSACTION: u64 = 0x01;
const AUTOCOMMIT: u64 = 0x02;
const MORE_RESULTS: u64 = 0x08;
const CURSOR_EXISTS: u64 = 0x40;
const NO_BACKSLASH_ESCAPES: u64 = 0x200;
const ANSI_QUOTES: u64 = 0x8000;

pub(crate) const COM_QUIT: u8 = 0x01;
const COM_FIELD_LIST: u8 = 0x04;
const COM_STATISTICS: u8 = 0x09;
const COM_BINLOG_DUMP: u8 = 0x12;
pub(crate) const COM_STMT_PREPARE: u8 = 0x16;
pub(crate) const COM_STMT_EXECUTE: u8 = 0x17;
pub(crate) const COM_STMT_SEND_LONG_DATA: u8 = 0x18;
pub(super) const COM_STMT_CLOSE: u8 = 0x19;
const COM_STMT_FETCH: u8 = 0x1C;
const COM_BINLOG_DUMP_GTID: u8 = 0x1E;
const COM_CLONE: u8 = 0x20;
const COM_MULTI: u8 = 0xFE;
