//! Inspects the commands of a MySQL client before they go to the server. It finds those that set a *reserved name*
//! (a name from which the gate reads tokens or resources), as a user variable or as a query attribute.
//!
//! A long command is read in pieces. Its last piece is read before the server gets it, so the gate can still stop
//! it.

use memchr::memchr;

use super::conversation::{COM_STMT_EXECUTE, COM_STMT_PREPARE};
use super::lexer::MysqlLexer;
use super::scanner::MysqlScanner;
use super::{
    COM_QUERY, HEADER, LoginPacket, MysqlConversation, PACKET_TOO_SHORT, PAYLOAD_MAX, PayloadReader, header,
};
use crate::wire::MalformedError;
use crate::wire::conversation::{ServerActivity, SqlConversation};
use crate::wire::sql::{ClientEncoding, ReservedNames, contains};

/// Scans the commands of one session for reserved names.
#[derive(Clone, Debug, Default)]
pub struct MysqlStatements {
    /// The session uses query attributes: named values that precede the text of a query.
    has_attributes: bool,
    encoding_of_login: ClientEncoding,
    scanner: MysqlScanner,
    /// While a long text is being read: how many bytes of its present packet are still to come, and whether another
    /// packet follows.
    rest: Option<(usize, bool)>,
}

/// What a piece of a command does.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum MysqlScanResult {
    /// It sets no reserved name.
    Nothing,
    /// It sets the user variable with this name.
    Variable(Vec<u8>),
    /// It has a query attribute with this name.
    Attribute(Vec<u8>),
}

impl MysqlStatements {
    /// For the session that this login begins.
    #[must_use]
    pub fn new(login: &LoginPacket) -> Self {
        let mut statements = Self {
            has_attributes: login.has_query_attributes(),
            encoding_of_login: login.encoding(),
            ..Self::default()
        };
        statements.scanner.syntax().encoding = login.encoding();
        statements
    }

    /// Reads the piece that [`SqlConversation::peek`] has found, before the conversation records it. `None` if more of the
    /// command has to arrive first. Once a reserved name is found, the rest of the command is not read.
    ///
    /// # Errors
    /// The gate can't find the end of the query attributes.
    pub fn read(
        &mut self,
        piece: &[u8],
        conversation: &MysqlConversation,
        names: &ReservedNames,
    ) -> Result<Option<MysqlScanResult>, MalformedError> {
        if conversation.is_sending() || conversation.activity() != ServerActivity::Idle {
            return Ok(Some(self.read_rest(piece, names)));
        }
        self.read_start(piece, conversation, names)
    }

    /// Like [`MysqlStatements::read`], for a piece that begins a command.
    #[inline]
    pub(super) fn read_start(
        &mut self,
        piece: &[u8],
        conversation: &MysqlConversation,
        names: &ReservedNames,
    ) -> Result<Option<MysqlScanResult>, MalformedError> {
        let (len, _) = header(piece).expect("peek has read this header");
        let mut rest = PayloadReader(&piece[HEADER..]);
        let left = HEADER + len - piece.len();
        let command = rest.take(1)?[0];
        self.rest = None;
        match self.attributes(command, &mut rest, names) {
            Ok(None) => {}
            Ok(Some(name)) => return Ok(Some(MysqlScanResult::Attribute(name.to_vec()))),
            Err(PACKET_TOO_SHORT) if left > 0 && piece.len() < ATTRIBUTES_MAX => return Ok(None),
            Err(PACKET_TOO_SHORT) if left > 0 => {
                return Err(MalformedError("the query attributes are longer than 1 MiB"));
            }
            Err(malformed) => return Err(malformed),
        }
        if command == COM_RESET_CONNECTION {
            self.scanner.syntax().encoding = self.encoding_of_login;
            *self.scanner.has_ansi_quotes() = false;
        }
        let is_whole = left == 0 && len < PAYLOAD_MAX;
        if !matches!(command, COM_QUERY | COM_STMT_PREPARE) || is_whole && !needs_scan(rest.0) {
            return Ok(Some(MysqlScanResult::Nothing));
        }
        self.scanner.restart();
        self.scanner.syntax().has_escapes = conversation.has_escapes();
        *self.scanner.has_ansi_quotes() |= conversation.has_ansi_quotes();
        Ok(Some(self.read_text(rest.0, (left, len == PAYLOAD_MAX), names)))
    }

    /// A lexer that reads the next command as the server will.
    pub(super) fn lexer(&mut self, conversation: &MysqlConversation) -> MysqlLexer {
        let mut lexer = MysqlLexer::default();
        lexer.syntax.encoding = self.scanner.syntax().encoding;
        lexer.syntax.has_escapes = conversation.has_escapes();
        lexer.has_ansi_quotes = *self.scanner.has_ansi_quotes() || conversation.has_ansi_quotes();
        lexer
    }

    /// The SQL in the whole payload of a command that has no reserved name among its attributes.
    pub(crate) fn text<'a>(
        &self,
        payload: &'a [u8],
        names: &ReservedNames,
    ) -> Result<&'a [u8], MalformedError> {
        let mut rest = PayloadReader(&payload[1..]);
        self.attributes(payload[0], &mut rest, names)?;
        Ok(rest.0)
    }

    /// The first reserved name that a whole text sets.
    pub(super) fn find(&mut self, sql: &[u8], names: &ReservedNames) -> Option<Vec<u8>> {
        self.scanner.restart();
        self.scanner
            .read(sql, names)
            .or_else(|| self.scanner.finish(names))
    }

    fn read_rest(&mut self, piece: &[u8], names: &ReservedNames) -> MysqlScanResult {
        match (self.rest.take(), header(piece)) {
            (Some((0, _)), Some((len, _))) => {
                let left = HEADER + len - piece.len();
                self.read_text(&piece[HEADER..], (left, len == PAYLOAD_MAX), names)
            }
            (Some((left, continues)), _) => self.read_text(piece, (left - piece.len(), continues), names),
            (None, _) => MysqlScanResult::Nothing,
        }
    }

    fn read_text(&mut self, text: &[u8], rest: (usize, bool), names: &ReservedNames) -> MysqlScanResult {
        let mut found = self.scanner.read(text, names);
        match rest {
            _ if found.is_some() => {}
            (0, false) => found = self.scanner.finish(names),
            _ => self.rest = Some(rest),
        }
        found.map_or(MysqlScanResult::Nothing, MysqlScanResult::Variable)
    }

    /// Reads the query attributes, and returns the first reserved name among them. If there is none, `rest` is left
    /// at the text of a query.
    fn attributes<'a>(
        &self,
        command: u8,
        rest: &mut PayloadReader<'a>,
        names: &ReservedNames,
    ) -> Result<Option<&'a [u8]>, MalformedError> {
        let count = match command {
            _ if !self.has_attributes => 0,
            COM_QUERY => (rest.varint()?, rest.varint()?).0,
            // The statement's parameters are in the same list as the attributes, without names. The count has
            // arrived, because `SqlConversation::peek` waits for the first 21 bytes of a payload.
            COM_STMT_EXECUTE if rest.take(9).is_ok() && !rest.0.is_empty() => rest.varint()?,
            _ => 0,
        };
        if count == 0 {
            return Ok(None);
        }
        let nulls = rest.take(usize::try_from(count.div_ceil(8)).map_err(|_| PACKET_TOO_SHORT)?)?;
        if rest.number(1)? == 0 {
            return Ok(None);
        }
        let mut types = PayloadReader(rest.0);
        for _ in 0..count {
            let _type = rest.take(2)?;
            let name = rest.length_encoded_string()?;
            if names.has(name) {
                return Ok(Some(name));
            }
        }
        for index in (0..count as usize).take_while(|_| command == COM_QUERY) {
            let kind = types.take(2)?[0];
            let _name = types.length_encoded_string()?;
            if nulls[index / 8] >> (index % 8) & 1 == 0 {
                take_value(rest, kind)?;
            }
        }
        Ok(None)
    }
}

/// A quick test whether a text needs the scanner. It is false for most statements.
fn needs_scan(sql: &[u8]) -> bool {
    let may_set_syntax = || contains(sql, b"names") || contains(sql, b"char") || contains(sql, b"sql_mode");
    memchr(b'@', sql).is_some() || contains(sql, b"set") && may_set_syntax()
}

/// Takes a value in MySQL's binary protocol. `kind` is its type code, such as 3 for `MYSQL_TYPE_LONG`.
pub(super) fn take_value<'a>(rest: &mut PayloadReader<'a>, kind: u8) -> Result<&'a [u8], MalformedError> {
    match kind {
        6 => rest.take(0),
        1 => rest.take(1),
        2 | 13 => rest.take(2),
        3 | 4 | 9 => rest.take(4),
        5 | 8 => rest.take(8),
        _ => rest.length_encoded_string(),
    }
}

pub(crate) const COM_RESET_CONNECTION: u8 = 0x1F;
const ATTRIBUTES_MAX: usize = 1024 * 1024;

#[cfg(test)]
mod tests;
