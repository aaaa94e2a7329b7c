//! Reports the commands of a session after its login.

use super::LOGIN;
use crate::hold::verdict::{Effect, Event, Request};
use crate::hold::via::session::Session;
use crate::hold::via::sql::{self, Prepared, statement};
use crate::wire::mysql::{
    Awaited, COM_CHANGE_USER, COM_INIT_DB, COM_QUERY, COM_QUIT, COM_RESET_CONNECTION, COM_STMT_BULK_EXECUTE,
    COM_STMT_EXECUTE, COM_STMT_PREPARE,
};

/// What the reader of an answer has to know about its command.
#[derive(Clone, Copy)]
pub(super) struct Note {
    pub(super) kind: Kind,
    pub(super) awaited: Awaited,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Rollback,
    /// With the effect of its statement.
    Prepare(Effect),
    Login,
    Other,
}

impl Note {
    pub(super) fn new(kind: Kind, command: &[u8]) -> Note {
        Note {
            kind,
            awaited: Awaited::after(command),
        }
    }
}

/// Takes the start of a command.
pub(super) fn report(command: &[u8], is_whole: bool, prepared: &mut Prepared, session: &Session<'_, Note>) {
    let effect_of = |sql| match session.port.is_strict {
        true => sql::effect(sql, is_whole),
        false => Effect::None,
    };
    let other = |effect| Request::new("a command".into(), false).with(effect, None);
    let (request, kind) = match *command {
        [COM_QUIT, ..] => return session.report(Event::Goodbye),
        _ if command.is_empty() || Awaited::after(command).is_nothing() => return,
        // Two bytes can say that a query has no attributes.
        [COM_QUERY, 0, 1, ref sql @ ..] | [COM_QUERY, ref sql @ ..] => {
            let verb = statement(sql);
            let kind = if verb == "ROLLBACK" {
                Kind::Rollback
            } else {
                Kind::Other
            };
            (Request::new(verb, true).with(effect_of(sql), None), kind)
        }
        [COM_STMT_PREPARE, ref sql @ ..] => {
            let effect = effect_of(sql);
            let own = prepared.prepare(&LAST_PREPARED, effect);
            (
                Request::new(statement(sql), true).with(own, None),
                Kind::Prepare(effect),
            )
        }
        [code @ (COM_STMT_EXECUTE | COM_STMT_BULK_EXECUTE), ref rest @ ..] => {
            let (number, values) = rest.split_at(rest.len().min(4));
            let request = Request::new("a prepared statement".into(), code == COM_STMT_EXECUTE);
            (request.with(prepared.run(number, values), None), Kind::Other)
        }
        [COM_CHANGE_USER, ..] => (Request::prelude(LOGIN), Kind::Login),
        [COM_RESET_CONNECTION, ..] => (other(Effect::None), Kind::Rollback),
        [COM_INIT_DB, ..] => (other(Effect::Prelude), Kind::Other),
        _ => (other(Effect::Read), Kind::Other),
    };
    session.expect(request, Note::new(kind, command));
}

/// In MariaDB, this number names the statement that was prepared last.
const LAST_PREPARED: [u8; 4] = [0xFF; 4];
