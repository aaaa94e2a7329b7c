//! The codec for the client/server protocol of MySQL and MariaDB, version 4.1 and newer, without compression. This file
//! has the packet framing, the gate's error packets, and a reader for the fields of a payload.

mod batch;
mod commands;
mod conversation;
mod handshake;
mod lexer;
mod report_query;
mod scanner;
mod statements;
mod steps;

pub(crate) use self::batch::MysqlBatches;
pub(crate) use self::commands::{COM_STMT_BULK_EXECUTE, COM_STMT_RESET, MysqlCommands};
pub use self::conversation::MysqlConversation;
pub(crate) use self::conversation::{
    COM_QUIT, COM_STMT_EXECUTE, COM_STMT_PREPARE, COM_STMT_SEND_LONG_DATA, ResponseShape,
};
pub(crate) use self::handshake::{
    ASKS_FOR_KEY, ASKS_FOR_PASSWORD, AUTH_SWITCH, MORE_DATA, SessionCapabilities, switched_nonce,
};
pub use self::handshake::{LoginPacket, MysqlGreeting};
pub(crate) use self::report_query::{REPORT_QUERY_START, rest_of_report_query};
pub(crate) use self::statements::COM_RESET_CONNECTION;
pub use self::statements::{MysqlScanResult, MysqlStatements};
pub(crate) use self::steps::parse_harmless;
pub(super) use self::steps::{NON_SESSION_TARGETS, lexer};
use super::MalformedError;

/// The size of a packet's header, which has the payload's length and the sequence number.
pub(crate) const HEADER: usize = 4;
/// A packet with a payload of this length is continued by the next packet.
pub const PAYLOAD_MAX: usize = 0xFF_FFFF;
/// The longest payload of a login. Servers take 64 KiB of connection attributes.
pub(crate) const LOGIN_MAX: usize = 128 * 1024;

/// The first byte of a response that reports success.
pub(crate) const OK: u8 = 0x00;
/// The first byte of an error.
pub(crate) const ERR: u8 = 0xFF;
/// The first byte of the packet that ends the rows of a result.
pub(crate) const EOF: u8 = 0xFE;
/// The command that does nothing.
pub(crate) const COM_PING: u8 = 0x0E;
/// The command that changes the default database.
pub(crate) const COM_INIT_DB: u8 = 0x02;
/// The command with a text of SQL.
pub(crate) const COM_QUERY: u8 = 0x03;
/// The command that logs in again.
pub(crate) const COM_CHANGE_USER: u8 = 0x11;

/// The length of the payload and the sequence number of the packet at the start of `bytes`.
#[inline]
#[must_use]
pub(crate) fn header(bytes: &[u8]) -> Option<(usize, u8)> {
    let &[low, middle, high, sequence] = bytes.first_chunk()?;
    Some((u32::from_le_bytes([low, middle, high, 0]) as usize, sequence))
}

/// A packet. Its payload is shorter than [`PAYLOAD_MAX`].
#[must_use]
pub fn packet(sequence: u8, payload: &[u8]) -> Vec<u8> {
    [&payload.len().to_le_bytes()[..3], &[sequence], payload].concat()
}

/// The gate's error: number 1644 with SQLSTATE 45000, as from a `SIGNAL`.
#[must_use]
pub(crate) fn error(sequence: u8, text: &str) -> Vec<u8> {
    // Clients have room for 512 bytes.
    long_error(sequence, &text[..text.floor_char_boundary(500)])
}

/// Like [`error`], with a longer text. It is for fencegate's own client, which has room for it.
pub(crate) fn long_error(sequence: u8, text: &str) -> Vec<u8> {
    let text = &text[..text.floor_char_boundary(60_000)];
    packet(
        sequence,
        &[&[ERR][..], &1644_u16.to_le_bytes(), b"#45000", text.as_bytes()].concat(),
    )
}

/// The first value in a row of a text result. `None` if it is null.
pub(crate) fn first_column(row: &[u8]) -> Option<&[u8]> {
    PayloadReader(row).length_encoded_string().ok()
}

/// The part of a payload that was not read yet.
struct PayloadReader<'a>(&'a [u8]);

impl<'a> PayloadReader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], MalformedError> {
        self.0.split_off(..len).ok_or(PACKET_TOO_SHORT)
    }

    /// A number of `len` bytes.
    fn number(&mut self, len: usize) -> Result<u64, MalformedError> {
        Ok(self
            .take(len)?
            .iter()
            .rfold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// A number whose first byte says how long it is.
    fn varint(&mut self) -> Result<u64, MalformedError> {
        match self.number(1)? {
            0xFC => self.number(2),
            0xFD => self.number(3),
            0xFE => self.number(8),
            0xFB | 0xFF => Err(MalformedError("a packet has a malformed number")),
            small => Ok(small),
        }
    }

    /// A text that has its length before it.
    fn length_encoded_string(&mut self) -> Result<&'a [u8], MalformedError> {
        let len = self.varint()?;
        self.take(usize::try_from(len).map_err(|_| PACKET_TOO_SHORT)?)
    }

    /// A text that ends with a zero byte.
    fn nul_terminated(&mut self) -> Result<&'a [u8], MalformedError> {
        let len = memchr::memchr(0, self.0).ok_or(PACKET_TOO_SHORT)?;
        Ok(&self.take(len + 1)?[..len])
    }
}

const PACKET_TOO_SHORT: MalformedError = MalformedError("a packet is too short for its fields");
