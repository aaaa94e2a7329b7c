//! Reports the commands of a session after its login.

use super::LOGIN;
use crate::hold::verdict::{Effect, Event, Request};
use crate::hold::via::session::Session;
use crate::hold::via::sql::{Prepared, Statement, VALUES_BYTES_MAX};
use crate::wire::intent::{Dialect, Sql};
use crate::wire::mysql::{
    Awaited, COM_CHANGE_USER, COM_INIT_DB, COM_QUERY, COM_QUIT, COM_RESET_CONNECTION, COM_STMT_BULK_EXECUTE,
    COM_STMT_EXECUTE, COM_STMT_PREPARE, LoginPacket, MysqlCommands, MysqlStatements,
};
use crate::wire::sql::Names;

/// Knows the form of a session's commands, which depends on its login.
#[derive(Default)]
pub(super) struct Commands {
    queries: MysqlStatements,
    executions: MysqlCommands,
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
        }
    }

    /// Takes the payload of a command, or its start.
    pub(super) fn report(
        &self,
        command: &[u8],
        is_whole: bool,
        prepared: &mut Prepared,
        session: &Session<'_, Note>,
    ) {
        let is_strict = session.port.is_strict;
        let mut note = Note::new(Kind::Other, command);
        let other = |effect| Request::new("a command".into(), false).with(effect, None);
        let request = match command.first().copied() {
            Some(COM_QUIT) => return session.report(Event::Goodbye),
            None => return,
            _ if note.awaited.is_nothing() => return,
            Some(COM_QUERY) => {
                let statement = Statement::read(self.sql(command, is_whole), is_strict);
                if statement.begins_with("ROLLBACK") {
                    note.kind = Kind::Rollback;
                }
                statement.run()
            }
            Some(COM_STMT_PREPARE) => {
                let sql = self.sql(command, is_whole);
                let statement = note.prepares.insert(Statement::read(sql, is_strict));
                statement.parameters = if is_strict { sql.parameters() } else { 0 };
                prepared.keep(&LAST_PREPARED, statement.clone());
                statement.prepare()
            }
            Some(COM_STMT_EXECUTE | COM_STMT_BULK_EXECUTE) => self.execution(command, prepared),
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
    }

    fn sql<'c>(&self, command: &'c [u8], is_whole: bool) -> Sql<'c> {
        let text = self.queries.text(command, &Names::default());
        Sql {
            dialect: Dialect::Mysql,
            text: text.unwrap_or_default(),
            is_whole: is_whole && text.is_ok(),
        }
    }

    fn execution(&self, command: &[u8], prepared: &Prepared) -> Request {
        let is_single = command[0] == COM_STMT_EXECUTE;
        let (number, rest) = command[1..]
            .split_at_checked(LAST_PREPARED.len())
            .unwrap_or_default();
        let statement = prepared.get(number).filter(|_| is_single);
        let values = statement.and_then(|statement| self.executions.values(command, statement.parameters));
        let values = values.unwrap_or([b"", rest]).into_iter().flatten();
        let start: Vec<u8> = values.copied().take(VALUES_BYTES_MAX).collect();
        Request {
            is_write: is_single,
            ..prepared.run(number, &start)
        }
    }
}

/// In MariaDB, this number names the statement that was prepared last.
const LAST_PREPARED: [u8; 4] = [0xFF; 4];
