//! Reports the commands of a session after its login.

use super::LOGIN;
use crate::hold::verdict::{Digest, Effect, Event, Request};
use crate::hold::via::session::Session;
use crate::hold::via::sql::{Prepared, Statement, VALUES_BYTES_MAX, WriteParts};
use crate::wire::intent::{Dialect, Sql};
use crate::wire::mysql::{
    Awaited, COM_CHANGE_USER, COM_INIT_DB, COM_QUERY, COM_QUIT, COM_RESET_CONNECTION, COM_STMT_BULK_EXECUTE,
    COM_STMT_EXECUTE, COM_STMT_PREPARE, COM_STMT_RESET, COM_STMT_SEND_LONG_DATA, LoginPacket, MysqlCommands,
    MysqlStatements, PAYLOAD_MAX,
};
use crate::wire::sql::Names;

/// Knows the form of a session's commands, which depends on its login.
#[derive(Default)]
pub(super) struct Commands {
    queries: MysqlStatements,
    executions: MysqlCommands,
    parts: WriteParts,
    rest: Rest,
}

/// What the bytes behind the start of the latest command are.
#[derive(Default)]
enum Rest {
    Statement,
    /// The text of the statement that it prepares.
    Text,
    /// A value for the prepared statement with this number.
    LongData(Vec<u8>),
    /// The command is whole. If it is a write, further packets have a file for `LOAD DATA LOCAL`.
    #[default]
    File,
}

/// What the reader of an answer has to know about its command.
pub(super) struct Note {
    pub(super) kind: Kind,
    pub(super) awaited: Awaited,
    /// The answer gives this statement a number.
    pub(super) prepares: Option<Statement>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Rollback,
    Login,
    Other,
}

impl Note {
    pub(super) fn new(kind: Kind, command: &[u8]) -> Note {
        Note {
            kind,
            awaited: Awaited::after(command),
            prepares: None,
        }
    }
}

impl Commands {
    pub(super) fn new(login: &LoginPacket) -> Commands {
        Commands {
            queries: MysqlStatements::new(login),
            executions: MysqlCommands::new(login),
            ..Commands::default()
        }
    }

    /// Takes the payload of a command, or its start.
    pub(super) fn report(
        &mut self,
        command: &[u8],
        is_whole: bool,
        prepared: &mut Prepared,
        session: &Session<'_, Note>,
    ) {
        let is_strict = session.port.is_strict;
        let mut note = Note::new(Kind::Other, command);
        let other = |effect| Request::new("a command".into(), false).with(effect, None);
        let mut write = None;
        self.parts.begin(None, session);
        self.rest = Rest::Statement;
        let request = match command.first().copied() {
            Some(COM_QUIT) => return session.report(Event::Goodbye),
            None => return,
            Some(COM_STMT_SEND_LONG_DATA) => {
                let (number, value) = split_number(command);
                self.rest = Rest::LongData(number.to_vec());
                return self.report_rest(value, prepared, session);
            }
            _ if note.awaited.is_nothing() => return,
            Some(COM_QUERY) => {
                let statement = Statement::read(self.sql(command, is_whole), is_strict);
                if statement.begins_with("ROLLBACK") {
                    note.kind = Kind::Rollback;
                }
                write = statement.write();
                statement.run()
            }
            Some(COM_STMT_PREPARE) => {
                self.rest = Rest::Text;
                return prepare(self.sql(command, is_whole), note, prepared, session);
            }
            Some(COM_STMT_EXECUTE | COM_STMT_BULK_EXECUTE) => {
                return self.execute(command, note, prepared, session);
            }
            Some(COM_STMT_RESET) => {
                drop_long_data(split_number(command).0, prepared);
                other(Effect::Read)
            }
            Some(COM_CHANGE_USER) => {
                note.kind = Kind::Login;
                Request::prelude(LOGIN)
            }
            Some(COM_RESET_CONNECTION) => {
                note.kind = Kind::Rollback;
                other(Effect::None)
            }
            Some(COM_INIT_DB) => other(Effect::Prelude),
            Some(_) => other(Effect::Read),
        };
        session.expect(request, note);
        self.parts.begin(write, session);
    }

    /// Takes a piece of a payload that is not the start of a command.
    pub(super) fn report_rest(&mut self, piece: &[u8], prepared: &mut Prepared, session: &Session<'_, Note>) {
        match &self.rest {
            _ if piece.is_empty() || !session.port.is_strict => {}
            Rest::Statement | Rest::File => self.parts.add(piece, session),
            Rest::Text => {
                if let Some(statement) = prepared.get_mut(&LAST_PREPARED) {
                    statement.text.add(piece);
                    session.last_note(|note| note.prepares = Some(statement.clone()));
                }
            }
            Rest::LongData(number) => {
                if let Some(statement) = prepared.get_mut(number) {
                    statement.long_data.add(piece);
                }
            }
        }
    }

    /// A payload of this length has ended.
    pub(super) fn end_packet(&mut self, len: usize, session: &Session<'_, Note>) {
        if len == PAYLOAD_MAX {
            return;
        }
        match std::mem::take(&mut self.rest) {
            Rest::Statement => self.parts.end_statement(session),
            Rest::File if len == 0 => self.parts.end_file(session),
            Rest::File | Rest::Text | Rest::LongData(_) => {}
        }
    }

    fn sql<'c>(&self, command: &'c [u8], is_whole: bool) -> Sql<'c> {
        let text = self.queries.text(command, &Names::default());
        Sql {
            dialect: Dialect::Mysql,
            text: text.unwrap_or_default(),
            is_whole: is_whole && text.is_ok(),
        }
    }

    fn execute(&mut self, command: &[u8], note: Note, prepared: &mut Prepared, session: &Session<'_, Note>) {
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
        let request = Request {
            is_write: is_single,
            ..prepared.run(number, &start)
        };
        session.expect(request, note);
        self.parts.begin(prepared.write(number, session), session);
        for piece in values {
            self.parts.add(piece, session);
        }
        drop_long_data(number, prepared);
    }
}

fn prepare(sql: Sql<'_>, mut note: Note, prepared: &mut Prepared, session: &Session<'_, Note>) {
    let is_strict = session.port.is_strict;
    let statement = note.prepares.insert(Statement::read(sql, is_strict));
    statement.parameters = if is_strict { sql.parameters() } else { 0 };
    prepared.keep(&LAST_PREPARED, statement.clone());
    let (request, write) = (statement.prepare(), statement.write());
    session.expect(request, note);
    if let Some(write) = write {
        write.report_prepared(session);
    }
}

/// The number of the prepared statement that a command names, and all behind it.
fn split_number(command: &[u8]) -> (&[u8], &[u8]) {
    command[1..]
        .split_at_checked(LAST_PREPARED.len())
        .unwrap_or_default()
}

fn drop_long_data(number: &[u8], prepared: &mut Prepared) {
    if let Some(statement) = prepared.get_mut(number) {
        statement.long_data = Digest::default();
    }
}

/// In MariaDB, this number names the statement that was prepared last.
const LAST_PREPARED: [u8; 4] = [0xFF; 4];
