//! Classifies the commands of a MySQL client, for rules with `scope: transaction`, under which a token counts for one
//! transaction. The gate then has to see where a transaction begins and ends, and which statement sets its token. So
//! each command is reduced to *steps* such as begin, commit, set a variable, or other work (see `wire/steps.rs`). The
//! steps of a prepared statement apply to each execution, so they are remembered.
//!
//! A `piece` is the part of a client's packet that has arrived and would be forwarded next.

use std::collections::HashMap;

use super::conversation::{COM_STMT_CLOSE, COM_STMT_EXECUTE, COM_STMT_PREPARE, COM_STMT_SEND_LONG_DATA};
use super::statements::{COM_RESET_CONNECTION, take_value};
use super::steps::{outline_of_work, recognise, without_markers};
use super::{
    COM_QUERY, HEADER, LoginPacket, MysqlConversation, MysqlScanResult, MysqlStatements, PAYLOAD_MAX,
    PayloadReader, header, packet,
};
use crate::wire::MalformedError;
use crate::wire::conversation::{ServerActivity, SqlConversation};
use crate::wire::outline::PreparedTexts;
use crate::wire::sql::ReservedNames;
use crate::wire::steps::{BUFFERED_MESSAGE_MAX, HarmlessStatements, MessageSteps, SqlOperand, SqlStep, bind};

/// What one session has prepared.
#[derive(Clone, Debug, Default)]
pub(crate) struct MysqlCommands {
    /// The session uses query attributes, which change the layout of `COM_STMT_EXECUTE`.
    has_attributes: bool,
    /// The prepared statements, by their ids. The server limits how many there are.
    prepared: HashMap<u32, MysqlPrepared>,
    /// The steps of the statement that the last command prepares.
    preparing: Option<Vec<SqlStep>>,
    /// The id of the statement that was prepared last.
    last_prepared_id: u32,
    /// The texts of prepared statements, for refusals. A text has an empty name until the server has given it an id.
    texts: PreparedTexts,
}

#[derive(Clone, Debug)]
struct MysqlPrepared {
    steps: Vec<SqlStep>,
    parameters: usize,
    /// The types of the parameters. A client sends them only if they have changed.
    types: Vec<u8>,
    /// The types came with an execution that the gate has refused, so the server has never seen them.
    server_lacks_types: bool,
    /// A value has come in a `COM_STMT_SEND_LONG_DATA`.
    has_long_data: bool,
}

/// The parts of a `COM_STMT_EXECUTE` with parameters.
struct ExecuteParameters<'a> {
    nulls: &'a [u8],
    /// The offset in the payload of the flag that says whether types follow.
    flag_at: usize,
    types: Option<&'a [u8]>,
    values: &'a [u8],
}

impl MysqlCommands {
    /// For the session that this login begins.
    pub(crate) fn new(login: &LoginPacket) -> Self {
        Self {
            has_attributes: login.has_query_attributes(),
            ..Self::default()
        }
    }

    /// Reads the piece that [`SqlConversation::peek`] has found. `None` if more of the command has to come first.
    /// Until [`MysqlCommands::record_sent`], the start of a command may be read again. `more` holds the statements
    /// that the configuration lists as harmless.
    ///
    /// # Errors
    /// The gate can't tell what the command sets.
    pub(crate) fn read(
        &mut self,
        statements: &mut MysqlStatements,
        piece: &[u8],
        conversation: &MysqlConversation,
        (names, more): (&ReservedNames, &HarmlessStatements),
    ) -> Result<Option<MessageSteps>, MalformedError> {
        let is_start = !conversation.is_sending() && conversation.activity() == ServerActivity::Idle;
        let len = header(piece).map_or(0, |(len, _)| HEADER + len);
        if is_start && piece.len() < len.min(BUFFERED_MESSAGE_MAX) {
            return Ok(None);
        }
        let lexer = statements.lexer(conversation);
        let found = match statements.read(piece, conversation, names)? {
            None => return Ok(None),
            Some(MysqlScanResult::Attribute(name)) => return Ok(Some(MessageSteps::SetsUnreadably(name))),
            Some(MysqlScanResult::Variable(name)) => Some(name),
            Some(MysqlScanResult::Nothing) => None,
        };
        if !is_start {
            return Ok(Some(
                found.map_or(MessageSteps::Nothing, MessageSteps::SetsUnreadably),
            ));
        }
        self.confirm(conversation);
        let payload = &piece[HEADER..];
        let steps = match payload[0] {
            COM_QUERY | COM_STMT_PREPARE if piece.len() == len => {
                let (steps, work) = recognise(statements.text(payload, names)?, lexer, more);
                if let Some(name) = found.and(work).and_then(|work| statements.find(work, names)) {
                    return Ok(Some(MessageSteps::SetsUnreadably(name)));
                }
                steps
            }
            _ if found.is_some() => return Ok(found.map(MessageSteps::SetsUnreadably)),
            COM_STMT_EXECUTE | COM_STMT_BULK_EXECUTE => self.execution_steps(payload),
            COM_RESET_CONNECTION => vec![SqlStep::Rollback],
            command if COMMANDS_WITHOUT_STATEMENT.contains(&command) => {
                return Ok(Some(MessageSteps::Nothing));
            }
            _ => vec![SqlStep::Work],
        };
        Ok(Some(match payload[0] {
            COM_STMT_PREPARE => MessageSteps::Prepares(steps),
            _ => MessageSteps::Runs(steps),
        }))
    }

    /// Records that the command which begins with `piece` goes to the server. `message` is what it does.
    pub(crate) fn record_sent(&mut self, piece: &[u8], message: &MessageSteps) {
        let payload = &piece[HEADER..];
        match (payload[0], self.statement_id(payload)) {
            (COM_RESET_CONNECTION, _) => self.prepared.clear(),
            (COM_STMT_PREPARE, _) => {
                if let MessageSteps::Prepares(steps) = message {
                    self.preparing = Some(steps.clone());
                    self.texts.keep(b"", &payload[1..]);
                }
            }
            (COM_STMT_CLOSE, Some(id)) => drop(self.prepared.remove(&id)),
            (COM_STMT_SEND_LONG_DATA | COM_STMT_RESET | COM_STMT_EXECUTE, _) => {
                self.record_execution(payload, true)
            }
            _ => {}
        }
    }

    /// Replaces the *markers* in the command that begins with `piece` by spaces. A marker is a few words that a client
    /// adds to the statement that sets its token, so that the statement fails if it bypasses the gate.
    pub(crate) fn remove_markers(
        statements: &mut MysqlStatements,
        piece: &mut [u8],
        conversation: &MysqlConversation,
        known: (&ReservedNames, &HarmlessStatements),
    ) {
        if header(piece).is_some_and(|(len, _)| HEADER + len == piece.len())
            && matches!(piece.get(HEADER), Some(&(COM_QUERY | COM_STMT_PREPARE)))
            && let Ok(sql) = statements.text(&piece[HEADER..], known.0)
            && let Some(plain) = without_markers(sql, statements.lexer(conversation), known)
        {
            let start = piece.len() - plain.len();
            piece[start..].copy_from_slice(&plain);
        }
    }

    /// The statement of the command that begins with `piece`, shortened for the text of a refusal. `None` if the
    /// statement is not known.
    pub(crate) fn outline(
        &self,
        statements: &mut MysqlStatements,
        piece: &[u8],
        conversation: &MysqlConversation,
        (names, more): (&ReservedNames, &HarmlessStatements),
    ) -> Option<String> {
        let payload = piece
            .get(HEADER..)
            .filter(|_| conversation.activity() == ServerActivity::Idle)?;
        let sql = match *payload.first()? {
            COM_QUERY | COM_STMT_PREPARE => statements.text(payload, names).ok()?,
            COM_STMT_EXECUTE | COM_STMT_BULK_EXECUTE => {
                self.texts.get(&self.statement_id(payload)?.to_le_bytes())?
            }
            _ => return None,
        };
        Some(outline_of_work(sql, statements.lexer(conversation), more))
    }

    /// Records that the gate itself answers the command which begins with `piece`. Returns a command that brings
    /// the server into the state that the client expects.
    pub(crate) fn record_refused(&mut self, piece: &[u8]) -> Option<Vec<u8>> {
        let payload = &piece[HEADER..];
        self.preparing = None;
        let id = self
            .statement_id(payload)
            .filter(|_| payload[0] == COM_STMT_EXECUTE)?;
        self.record_execution(payload, false);
        // The reset drops the values that have come in `COM_STMT_SEND_LONG_DATA`.
        Some([&[COM_STMT_RESET][..], &id.to_le_bytes()].concat())
    }

    /// If `piece` begins an execution whose parameter types the server never got, returns a copy of the piece with the
    /// types inserted.
    pub(crate) fn with_missing_types(&self, piece: &[u8]) -> Option<Vec<u8>> {
        let payload = &piece[HEADER..];
        let (len, _) = header(piece)?;
        let id = self
            .statement_id(payload)
            .filter(|_| payload[0] == COM_STMT_EXECUTE)?;
        let prepared = self
            .prepared
            .get(&id)
            .filter(|prepared| prepared.server_lacks_types)?;
        let execution = self
            .split_execution(payload, prepared.parameters)
            .filter(|execution| execution.types.is_none())?;
        let len = Some(len + prepared.types.len()).filter(|len| *len < PAYLOAD_MAX)?;
        let mut longer = packet(
            0,
            &[
                &payload[..execution.flag_at],
                &[1],
                &prepared.types,
                execution.values,
            ]
            .concat(),
        );
        longer[..3].copy_from_slice(&len.to_le_bytes()[..3]);
        Some(longer)
    }

    /// Records the id of the statement that the last command has prepared. The server must be idle.
    pub(crate) fn confirm(&mut self, conversation: &MysqlConversation) {
        let Some(steps) = self.preparing.take() else {
            return;
        };
        self.last_prepared_id = 0;
        if let Some((id, parameters)) = conversation.prepared() {
            let prepared = MysqlPrepared {
                steps,
                parameters: parameters.into(),
                types: Vec::new(),
                server_lacks_types: false,
                has_long_data: false,
            };
            // If the gate has refused the command, `id` belongs to an earlier statement, whose entry must stay.
            self.prepared.entry(id).or_insert_with(|| {
                self.texts.rename(b"", &id.to_le_bytes());
                prepared
            });
            self.last_prepared_id = id;
        }
    }

    /// Which parameters of a `COM_STMT_EXECUTE` are null, and the values of the others. This leaves out their types,
    /// which a client sends only once on each connection.
    pub(crate) fn values<'a>(&self, payload: &'a [u8], parameters: usize) -> Option<[&'a [u8]; 2]> {
        let execution = self.split_execution(payload, parameters)?;
        Some([execution.nulls, execution.values])
    }

    /// The id of the statement that a command names. For MariaDB, -1 means the latest one.
    fn statement_id(&self, payload: &[u8]) -> Option<u32> {
        let id = u32::from_le_bytes(*payload.get(1..)?.first_chunk()?);
        Some(if id == u32::MAX { self.last_prepared_id } else { id })
    }

    fn record_execution(&mut self, payload: &[u8], is_sent: bool) {
        let id = self.statement_id(payload).unwrap_or_default();
        let executed = self.prepared.get(&id).filter(|_| payload[0] == COM_STMT_EXECUTE);
        let types = executed.and_then(|prepared| self.split_execution(payload, prepared.parameters)?.types);
        if let Some(prepared) = self.prepared.get_mut(&id) {
            prepared.has_long_data = payload[0] == COM_STMT_SEND_LONG_DATA;
            if let Some(types) = types {
                types.clone_into(&mut prepared.types);
                prepared.server_lacks_types = !is_sent;
            }
        }
    }

    fn execution_steps(&self, payload: &[u8]) -> Vec<SqlStep> {
        let Some(prepared) = self.statement_id(payload).and_then(|id| self.prepared.get(&id)) else {
            return vec![SqlStep::Work];
        };
        let is_read =
            prepared.steps != [SqlStep::Work] && payload[0] == COM_STMT_EXECUTE && !prepared.has_long_data;
        let mut values = Vec::new();
        if is_read && let Some(execution) = self.split_execution(payload, prepared.parameters) {
            // The values that can't be read stay unknown.
            let _is_whole = self.read_values(&execution, prepared, &mut values);
        }
        bind(&prepared.steps, |index| {
            values.get(index).cloned().unwrap_or(SqlOperand::Unknown)
        })
    }

    fn split_execution<'a>(&self, payload: &'a [u8], parameters: usize) -> Option<ExecuteParameters<'a>> {
        let mut rest = PayloadReader(payload.get(10..).filter(|_| parameters > 0)?);
        let count = match self.has_attributes {
            true => usize::try_from(rest.varint().ok()?).ok()?,
            false => parameters,
        };
        let nulls = rest.take(count.div_ceil(8)).ok()?;
        let flag_at = payload.len() - rest.0.len();
        let has_types = rest.number(1).ok()? != 0;
        let types = rest.0;
        for _ in (0..count).take_while(|_| has_types) {
            self.take_type(&mut rest).ok()?;
        }
        Some(ExecuteParameters {
            nulls,
            flag_at,
            types: has_types.then(|| &types[..types.len() - rest.0.len()]),
            values: rest.0,
        })
    }

    /// Reads a parameter's type, and whether it is unsigned.
    fn take_type(&self, rest: &mut PayloadReader<'_>) -> Result<(u8, bool), MalformedError> {
        let kind = rest.take(2)?;
        if self.has_attributes {
            let _name = rest.length_encoded_string()?;
        }
        Ok((kind[0], kind[1] & 0x80 != 0))
    }

    fn read_values(
        &self,
        execution: &ExecuteParameters<'_>,
        prepared: &MysqlPrepared,
        all: &mut Vec<SqlOperand>,
    ) -> Result<(), MalformedError> {
        let mut types = PayloadReader(execution.types.unwrap_or(&prepared.types));
        let mut values = PayloadReader(execution.values);
        for index in 0..prepared.parameters.min(8 * execution.nulls.len()) {
            let (kind, is_unsigned) = self.take_type(&mut types)?;
            let is_null = execution.nulls[index / 8] >> (index % 8) & 1 == 1;
            let text = match is_null {
                true => None,
                false => as_text(kind, is_unsigned, take_value(&mut values, kind)?),
            };
            all.push(text.map_or(SqlOperand::Unknown, SqlOperand::Text));
        }
        Ok(())
    }
}

/// The text of a value in the binary form.
fn as_text(kind: u8, is_unsigned: bool, value: &[u8]) -> Option<Vec<u8>> {
    let number = match kind {
        // Decimal numbers, strings and blobs.
        0 | 15 | 246 | 249..=254 => return Some(value.to_vec()),
        1 | 2 | 3 | 8 | 9 if is_unsigned || value.last()? & 0x80 == 0 => {
            PayloadReader(value).number(value.len()).ok()?
        }
        // A double. JavaScript sends every number as one. From 2^53 on, it may have been rounded.
        5 => {
            let number = f64::from_le_bytes(value.try_into().ok()?);
            (number.fract() == 0.0 && (0.0..EXACT_DOUBLE_MAX).contains(&number)).then_some(number as u64)?
        }
        _ => return None,
    };
    Some(number.to_string().into_bytes())
}

const EXACT_DOUBLE_MAX: f64 = (1_u64 << 53) as f64;

pub(crate) const COM_STMT_RESET: u8 = 0x1A;
pub(crate) const COM_STMT_BULK_EXECUTE: u8 = 0xFA;
/// The commands that run no statement. The numbers are `COM_FIELD_LIST`, `COM_STATISTICS`, `COM_PING` and
/// `COM_SET_OPTION`.
const COMMANDS_WITHOUT_STATEMENT: [u8; 7] = [
    COM_STMT_SEND_LONG_DATA,
    COM_STMT_CLOSE,
    COM_STMT_RESET,
    0x04,
    0x09,
    0x0E,
    0x1B,
];
