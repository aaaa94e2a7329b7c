//! Follows the commands of a session after its login, and finds the command of each answer.

use parking_lot::Mutex;

use super::results::{Ending, Position};
use super::{LOGIN, refusal};
use crate::hold::via::evidence::Outcome;
use crate::hold::via::failure::Failure;
use crate::hold::via::refusals::statement;
use crate::hold::via::relay::Session;
use crate::hold::via::request::{Effect, Request};
use crate::hold::via::sql::{self, Prepared};
use crate::report::Refusal;
use crate::wire::mysql::{COM_CHANGE_USER, COM_QUERY, ERR, HEADER, OK, PAYLOAD_MAX, header};

/// What the reader of an answer has to know about its command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Statement,
    Rollback,
    /// With the effect of its statement.
    Prepare(Effect),
    Login,
    Other,
}

/// Follows the gate's packets.
#[derive(Default)]
pub(super) struct Answers {
    /// The command that is being answered.
    command: Option<Request<Kind>>,
    /// `None` once the outcome of that command is known.
    position: Option<Position>,
    is_in_transaction: bool,
    /// The number of the next packet of the same answer, unless the last packet may have ended it.
    next: Option<u8>,
    /// The next packet continues a message, and can begin with any byte.
    continues: bool,
}

/// Notes the start of a command, unless it gets no answer.
pub(super) fn expect(command: &[u8], is_whole: bool, prepared: &mut Prepared, session: &Session<'_, Kind>) {
    let effect_of = |sql| match session.port.is_strict() {
        true => sql::effect(sql, is_whole),
        false => Effect::None,
    };
    let (request, effect) = match *command {
        [QUIT, ..] => {
            session.tally().has_left = true;
            return;
        }
        [] | [SEND_LONG_DATA | CLOSE, ..] => return,
        // Two bytes can say that a query has no attributes.
        [COM_QUERY, 0, 1, ref sql @ ..] | [COM_QUERY, ref sql @ ..] => {
            let verb = statement(sql);
            let kind = if verb == "ROLLBACK" {
                Kind::Rollback
            } else {
                Kind::Statement
            };
            (Request::new(verb, true, kind), effect_of(sql))
        }
        [PREPARE, ref sql @ ..] => {
            let effect = effect_of(sql);
            (
                Request::new(statement(sql), true, Kind::Prepare(effect)),
                prepared.prepare(&LAST_PREPARED, effect),
            )
        }
        [code @ (EXECUTE | BULK_EXECUTE), ref rest @ ..] => {
            let (number, values) = rest.split_at(rest.len().min(4));
            (
                Request::new("a prepared statement".into(), code == EXECUTE, Kind::Statement),
                prepared.run(number, values),
            )
        }
        [COM_CHANGE_USER, ..] => (Request::new(LOGIN.into(), false, Kind::Login), Effect::Prelude),
        [RESET_CONNECTION, ..] => (
            Request::new("a command".into(), false, Kind::Rollback),
            Effect::None,
        ),
        [INIT_DB, ..] => (
            Request::new("a command".into(), false, Kind::Other),
            Effect::Prelude,
        ),
        _ => (Request::new("a command".into(), false, Kind::Other), Effect::Read),
    };
    session.expect(Some(request.with(effect, None)));
}

impl Answers {
    /// Notes the start of a packet. True if it looks like an error of the gate, or ends a second login.
    pub(super) fn is_for_hold(
        &mut self,
        start: &[u8],
        prepared: &Mutex<Prepared>,
        session: &Session<'_, Kind>,
    ) -> bool {
        let (len, sequence) = header(start).expect("the header has come whole");
        let is_message = !std::mem::replace(&mut self.continues, len == PAYLOAD_MAX);
        if self.next != Some(sequence)
            && let Some(command) = session.answered()
        {
            if let (Kind::Prepare(effect), Some([OK, number @ ..])) =
                (command.note, start.get(HEADER..HEADER + 5))
            {
                prepared.lock().prepare(number, effect);
            }
            self.command = Some(command);
            self.position = Some(Position::Start);
        }
        let may_end = is_message && matches!(start.get(HEADER), Some(&(ERR | 0xFE)));
        self.next = Some(sequence.wrapping_add(1)).filter(|next| *next != 1 || !may_end);
        let is_refusal = is_message && refusal(&start[HEADER..]).is_some();
        if is_message && !is_refusal {
            self.follow(start, len, session);
        }
        let ends_login = start.get(HEADER) == Some(&OK)
            && self
                .command
                .take_if(|command| command.note == Kind::Login)
                .is_some();
        is_refusal || is_message && ends_login
    }

    /// The gate ends the session.
    pub(super) fn note_refusal(&mut self, refusal: &Refusal, session: &Session<'_, Kind>) {
        let what = self
            .command
            .as_ref()
            .map_or("a statement", |command| &command.what);
        session.port.refusals.note(Some(what), &refusal.cause_first());
        let failure = Failure::of(refusal);
        match self.take_unfinished() {
            Some(command) => session.tally().failed(command, &failure),
            None => session.tally().transaction_failed(&failure),
        }
    }

    /// The command whose answer has only begun.
    pub(super) fn take_unfinished(&mut self) -> Option<&Request<Kind>> {
        self.position.take().and(self.command.as_ref())
    }

    fn follow(&mut self, start: &[u8], len: usize, session: &Session<'_, Kind>) {
        let (Some(command), Some(position)) = (&self.command, &mut self.position) else {
            return;
        };
        // The client of a read may leave before the result's end.
        if command.effect == Effect::Read && *position == Position::Start {
            session.tally().answered(command, Outcome::Uncommitted);
        }
        let ending = match command.note {
            Kind::Statement | Kind::Rollback => position.advance(start, len),
            Kind::Login => Some(Ending::Success {
                is_in_transaction: false,
            }),
            Kind::Prepare(_) | Kind::Other => Some(Ending::Success {
                is_in_transaction: self.is_in_transaction,
            }),
        };
        if let Some(ending) = ending {
            self.finish(ending, session);
        }
    }

    pub(super) fn finish(&mut self, ending: Ending, session: &Session<'_, Kind>) {
        let outcome = match ending {
            Ending::Error => Outcome::Declined,
            Ending::Success { is_in_transaction } => {
                self.is_in_transaction = is_in_transaction;
                if is_in_transaction {
                    Outcome::Uncommitted
                } else {
                    Outcome::Done
                }
            }
        };
        let Some(command) = self.take_unfinished() else {
            return;
        };
        if outcome == Outcome::Done && matches!(command.note, Kind::Rollback | Kind::Login) {
            session.tally().rolled_back();
        }
        session.tally().answered(command, outcome);
    }
}

const QUIT: u8 = 0x01;
const INIT_DB: u8 = 0x02;
const PREPARE: u8 = 0x16;
const EXECUTE: u8 = 0x17;
const SEND_LONG_DATA: u8 = 0x18;
const CLOSE: u8 = 0x19;
const RESET_CONNECTION: u8 = 0x1F;
const BULK_EXECUTE: u8 = 0xFA;
/// In MariaDB, this number names the statement that was prepared last.
const LAST_PREPARED: [u8; 4] = [0xFF; 4];
