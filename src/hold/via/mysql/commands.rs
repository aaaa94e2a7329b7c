//! Reads the MySQL commands that the job (the user's command that `hold` runs) sends after its login. It reports each
//! as a request, so that `hold` can tell in the end whether the job's writes have reached the store. It also tracks
//! prepared statements. Under `--strict` it reports the text, values and files of each write, so that a repetition of
//! a failed write can be recognised.

use super::LOGIN;
use crate::hold::verdict::{ConnectionEvent, JobRequest, RequestEffect, StreamHasher};
use crate::hold::via::session::RelaySession;
use crate::hold::via::sql::{PreparedStatementMap, SqlWriteReporter, StatementInfo, VALUES_BYTES_MAX};
use crate::wire::intent::{SqlDialect, SqlText};
use crate::wire::mysql::{
    COM_CHANGE_USER, COM_INIT_DB, COM_QUERY, COM_QUIT, COM_RESET_CONNECTION, COM_STMT_BULK_EXECUTE,
    COM_STMT_EXECUTE, COM_STMT_PREPARE, COM_STMT_RESET, COM_STMT_SEND_LONG_DATA, LoginPacket, MysqlCommands,
    MysqlStatements, PAYLOAD_MAX, ResponseShape,
};
use crate::wire::sql::ReservedNames;

/// Parses a session's commands. Their format depends on the capabilities in the login.
#[derive(Default)]
pub(super) struct MysqlCommandTracker {
    queries: MysqlStatements,
    executions: MysqlCommands,
    parts: SqlWriteReporter,
    rest: MysqlPayloadRest,
}

/// A long command is reported as soon as its first bytes are there. This says what its remaining bytes contain.
#[derive(Default)]
enum MysqlPayloadRest {
    Statement,
    /// More text of the statement that is being prepared.
    Text,
    /// A value for the prepared statement with this number.
    LongData(Vec<u8>),
    /// The command is complete. If it is a write, further packets have a file for `LOAD DATA LOCAL`.
    #[default]
    File,
}

/// The facts about a command that are needed when its response comes.
pub(super) struct MysqlCommandMeta {
    pub(super) kind: MysqlCommandKind,
    pub(super) expected_response: ResponseShape,
    /// The statement that the command prepares. The response gives it a number.
    pub(super) prepares: Option<StatementInfo>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MysqlCommandKind {
    Rollback,
    Login,
    Other,
}

impl MysqlCommandMeta {
    pub(super) fn new(kind: MysqlCommandKind, command: &[u8]) -> MysqlCommandMeta {
        MysqlCommandMeta {
            kind,
            expected_response: ResponseShape::after(command),
            prepares: None,
        }
    }
}

impl MysqlCommandTracker {
    pub(super) fn new(login: &LoginPacket) -> MysqlCommandTracker {
        MysqlCommandTracker {
            queries: MysqlStatements::new(login),
            executions: MysqlCommands::new(login),
            ..MysqlCommandTracker::default()
        }
    }

    /// Reports a command. `command` is its payload, or only the start of that if `is_whole` is false.
    pub(super) fn report(
        &mut self,
        command: &[u8],
        is_whole: bool,
        prepared: &mut PreparedStatementMap,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) {
        let is_strict = session.port.is_strict;
        let mut meta = MysqlCommandMeta::new(MysqlCommandKind::Other, command);
        let other = |effect| JobRequest::new("a command".into(), false).with(effect, None);
        let mut write = None;
        self.parts.begin(None, session);
        self.rest = MysqlPayloadRest::Statement;
        let request = match command.first().copied() {
            Some(COM_QUIT) => return session.report(ConnectionEvent::Goodbye),
            None => return,
            Some(COM_STMT_SEND_LONG_DATA) => {
                let (number, value) = split_number(command);
                self.rest = MysqlPayloadRest::LongData(number.to_vec());
                return self.report_rest(value, prepared, session);
            }
            _ if meta.expected_response.has_no_response() => return,
            Some(COM_QUERY) => {
                let statement = StatementInfo::read(self.sql(command, is_whole), is_strict);
                if statement.begins_with("ROLLBACK") {
                    meta.kind = MysqlCommandKind::Rollback;
                }
                write = statement.write();
                statement.run()
            }
            Some(COM_STMT_PREPARE) => {
                self.rest = MysqlPayloadRest::Text;
                return prepare(self.sql(command, is_whole), meta, prepared, session);
            }
            Some(COM_STMT_EXECUTE | COM_STMT_BULK_EXECUTE) => {
                return self.execute(command, meta, prepared, session);
            }
            Some(COM_STMT_RESET) => {
                drop_long_data(split_number(command).0, prepared);
                other(RequestEffect::Read)
            }
            Some(COM_CHANGE_USER) => {
                meta.kind = MysqlCommandKind::Login;
                JobRequest::setup_request(LOGIN)
            }
            Some(COM_RESET_CONNECTION) => {
                meta.kind = MysqlCommandKind::Rollback;
                other(RequestEffect::None)
            }
            Some(COM_INIT_DB) => other(RequestEffect::SetupRequest),
            Some(_) => other(RequestEffect::Read),
        };
        session.begin_request(request, meta);
        self.parts.begin(write, session);
    }

    /// Reports a piece of a payload that is not the start of a command.
    pub(super) fn report_rest(
        &mut self,
        piece: &[u8],
        prepared: &mut PreparedStatementMap,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) {
        match &self.rest {
            _ if piece.is_empty() || !session.port.is_strict => {}
            MysqlPayloadRest::Statement | MysqlPayloadRest::File => self.parts.add(piece, session),
            MysqlPayloadRest::Text => {
                if let Some(statement) = prepared.get_mut(&LAST_PREPARED) {
                    statement.text.add(piece);
                    session.with_newest_meta(|meta| meta.prepares = Some(statement.clone()));
                }
            }
            MysqlPayloadRest::LongData(number) => {
                if let Some(statement) = prepared.get_mut(number) {
                    statement.long_data.add(piece);
                }
            }
        }
    }

    /// Records that a payload of this length has ended. A payload of the maximum length continues in the next packet.
    pub(super) fn end_packet(&mut self, len: usize, session: &RelaySession<'_, MysqlCommandMeta>) {
        if len == PAYLOAD_MAX {
            return;
        }
        match std::mem::take(&mut self.rest) {
            MysqlPayloadRest::Statement => self.parts.end_statement(session),
            MysqlPayloadRest::File if len == 0 => self.parts.end_file(session),
            MysqlPayloadRest::File | MysqlPayloadRest::Text | MysqlPayloadRest::LongData(_) => {}
        }
    }

    fn sql<'c>(&self, command: &'c [u8], is_whole: bool) -> SqlText<'c> {
        let text = self.queries.text(command, &ReservedNames::default());
        SqlText {
            dialect: SqlDialect::Mysql,
            text: text.unwrap_or_default(),
            is_whole: is_whole && text.is_ok(),
        }
    }

    fn execute(
        &mut self,
        command: &[u8],
        meta: MysqlCommandMeta,
        prepared: &mut PreparedStatementMap,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) {
        let is_single = command[0] == COM_STMT_EXECUTE;
        let (number, rest) = split_number(command);
        let statement = prepared.get(number).filter(|_| is_single);
        let values = statement.and_then(|statement| self.executions.values(command, statement.parameters));
        let values = values.unwrap_or([b"", rest]);
        let start: Vec<u8> = values
            .into_iter()
            .flatten()
            .copied()
            .take(VALUES_BYTES_MAX)
            .collect();
        let request = JobRequest {
            is_write: is_single,
            ..prepared.run(number, &start)
        };
        session.begin_request(request, meta);
        self.parts.begin(prepared.write(number, session), session);
        for piece in values {
            self.parts.add(piece, session);
        }
        drop_long_data(number, prepared);
    }
}

fn prepare(
    sql: SqlText<'_>,
    mut meta: MysqlCommandMeta,
    prepared: &mut PreparedStatementMap,
    session: &RelaySession<'_, MysqlCommandMeta>,
) {
    let is_strict = session.port.is_strict;
    let statement = meta.prepares.insert(StatementInfo::read(sql, is_strict));
    statement.parameters = if is_strict { sql.parameters() } else { 0 };
    prepared.keep(&LAST_PREPARED, statement.clone());
    let request = statement.prepare();
    let write = statement.write();
    session.begin_request(request, meta);
    if let Some(write) = write {
        write.report_prepared(session);
    }
}

/// Splits a command into the number of its prepared statement, and the bytes after that.
fn split_number(command: &[u8]) -> (&[u8], &[u8]) {
    command[1..]
        .split_at_checked(LAST_PREPARED.len())
        .unwrap_or_default()
}

fn drop_long_data(number: &[u8], prepared: &mut PreparedStatementMap) {
    if let Some(statement) = prepared.get_mut(number) {
        statement.long_data = StreamHasher::default();
    }
}

/// In MariaDB, this number names the statement that was prepared last.
const LAST_PREPARED: [u8; 4] = [0xFF; 4];
