//! Lets MySQL clients pipeline commands. The gate normally forwards a command only after the previous one is
//! answered. This file finds the commands that may go earlier, as a *batch*.
//!
//! The server runs all commands that it has received, even after a `KILL QUERY`. So a batch has only *plain*
//! commands: single statements inside an open transaction that neither commit nor ask for a file. The gate can
//! still roll them back.

use std::collections::BTreeMap;

use super::commands::COM_STMT_BULK_EXECUTE;
use super::conversation::{COM_STMT_CLOSE, COM_STMT_EXECUTE, COM_STMT_PREPARE, COM_STMT_SEND_LONG_DATA};
use super::statements::COM_RESET_CONNECTION;
use super::steps::is_plain_work;
use super::{COM_QUERY, HEADER, MysqlConversation, MysqlScanResult, MysqlStatements, header};
use crate::wire::conversation::{ClientInput, SqlConversation};
use crate::wire::sql::ReservedNames;

/// What one session needs for its batches.
#[derive(Debug, Default)]
pub(crate) struct MysqlBatches {
    /// The client has pipelined a command at least once. Until then, its queries are not parsed for batches.
    client_pipelines: bool,
    /// All unanswered commands are plain, so another command may join them.
    is_open: bool,
    /// Whether each prepared statement is plain. The server limits how many there are.
    prepared: BTreeMap<u32, bool>,
    /// Whether the statement that the last command prepares is plain.
    preparing: Option<bool>,
    /// The id of the statement that was prepared last.
    last_prepared_id: u32,
}

impl MysqlBatches {
    /// Whether the gate has to wait for the rest of the command that begins with `piece`. Other commands can join this
    /// one in a batch only if the gate has seen the whole command.
    #[inline]
    pub(crate) fn needs_more(&self, piece: &[u8], conversation: &MysqlConversation) -> bool {
        self.client_pipelines
            && conversation.in_transaction()
            && batchable_len(piece).is_some_and(|len| piece.len() < len)
    }

    /// Records that the command which begins with `piece` goes to an idle server.
    #[inline]
    pub(crate) fn record_sent(
        &mut self,
        piece: &[u8],
        statements: &mut MysqlStatements,
        conversation: &MysqlConversation,
        names: &ReservedNames,
    ) {
        if let Some(is_plain) = self.preparing.take() {
            self.confirm(is_plain, conversation);
        }
        let is_plain = |statements: &mut _| has_plain_text(piece, statements, conversation, names);
        match piece[HEADER] {
            COM_STMT_PREPARE => self.preparing = Some(is_plain(statements)),
            COM_STMT_CLOSE => _ = self.statement_id(piece).map(|id| self.prepared.remove(&id)),
            COM_RESET_CONNECTION => self.prepared.clear(),
            _ => {}
        }
        self.is_open = self.client_pipelines
            && conversation.in_transaction()
            && self.is_plain(piece, statements, conversation, names);
    }

    /// Ends the batch, so that the next command has to wait for all responses.
    pub(crate) fn close(&mut self) {
        self.is_open = false;
    }

    /// Decides about a command that the client has sent before the previous response ([`ClientInput::Early`]). If the
    /// command may join the batch, it is returned as one piece, to be forwarded at once.
    pub(crate) fn next(
        &mut self,
        bytes: &[u8],
        statements: &mut MysqlStatements,
        conversation: &MysqlConversation,
        names: &ReservedNames,
    ) -> ClientInput {
        self.client_pipelines = true;
        let is_command = header(bytes).is_some_and(|(len, sequence)| len > 0 && sequence == 0);
        let Some(len) =
            batchable_len(bytes).filter(|_| is_command && self.is_open && conversation.can_extend_batch())
        else {
            return ClientInput::Early;
        };
        let Some(command) = bytes.get(..len) else {
            return ClientInput::Incomplete;
        };
        // A command that can't join is read again when the server has answered the batch.
        self.is_open = self.is_plain(command, statements, conversation, names)
            && matches!(
                statements.read_start(command, conversation, names),
                Ok(Some(MysqlScanResult::Nothing))
            );
        match self.is_open {
            true => ClientInput::Piece(len),
            false => ClientInput::Early,
        }
    }

    fn is_plain(
        &self,
        piece: &[u8],
        statements: &mut MysqlStatements,
        conversation: &MysqlConversation,
        names: &ReservedNames,
    ) -> bool {
        let is_prepared = || self.statement_id(piece).and_then(|id| self.prepared.get(&id)) == Some(&true);
        match piece[HEADER..] {
            [COM_QUERY, ..] => has_plain_text(piece, statements, conversation, names),
            // With a cursor flag, the response may be a cursor instead of an ordinary result.
            [COM_STMT_EXECUTE, _, _, _, _, flags, ..] => flags & CURSOR_FLAGS == 0 && is_prepared(),
            [COM_STMT_BULK_EXECUTE, ..] => is_prepared(),
            // This sends a value for the next execution. The server responds only if the packet is too short.
            [COM_STMT_SEND_LONG_DATA, _, _, _, _, _, _, ..] => true,
            _ => false,
        }
    }

    /// Records the statement that the last command has prepared. If the gate has refused that command, `conversation`
    /// still reports the id of an earlier statement. That statement's entry must not be overwritten.
    #[cold]
    fn confirm(&mut self, is_plain: bool, conversation: &MysqlConversation) {
        self.last_prepared_id = conversation.prepared().map_or(0, |(id, _)| id);
        if self.last_prepared_id != 0 {
            self.prepared.entry(self.last_prepared_id).or_insert(is_plain);
        }
    }

    /// The id of the statement that a command names. For MariaDB, -1 means the latest one.
    fn statement_id(&self, piece: &[u8]) -> Option<u32> {
        let id = u32::from_le_bytes(*piece.get(HEADER + 1..)?.first_chunk()?);
        Some(if id == u32::MAX { self.last_prepared_id } else { id })
    }
}

fn has_plain_text(
    piece: &[u8],
    statements: &mut MysqlStatements,
    conversation: &MysqlConversation,
    names: &ReservedNames,
) -> bool {
    let sql = statements.text(&piece[HEADER..], names);
    batchable_len(piece) == Some(piece.len())
        && sql.is_ok_and(|sql| is_plain_work(sql, statements.lexer(conversation)))
}

/// The length of the command at the start of `bytes`, if it is short enough for a batch.
fn batchable_len(bytes: &[u8]) -> Option<usize> {
    Some(HEADER + header(bytes)?.0).filter(|len| *len <= COMMAND_MAX)
}

const COMMAND_MAX: usize = 128 * 1024;
const CURSOR_FLAGS: u8 = 0x07;
