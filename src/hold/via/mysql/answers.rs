//! Reports how each command of a session has ended.

use parking_lot::Mutex;

use super::commands::{Kind, Note};
use super::refusal;
use crate::hold::verdict::{Event, Outcome, Request};
use crate::hold::via::session::Session;
use crate::hold::via::sql::Prepared;
use crate::report::Refusal;
use crate::wire::conversation::{Activity, Conversation};
use crate::wire::mysql::{ERR, HEADER, MysqlConversation, OK};

/// Follows the gate's packets.
pub(super) struct Answers {
    conversation: MysqlConversation,
    /// The answer to the oldest command has begun.
    has_begun: bool,
    /// A packet has broken the protocol, so no later command counts as answered.
    is_lost: bool,
}

impl Answers {
    pub(super) fn new(has_eof_packets: bool) -> Answers {
        Answers {
            conversation: MysqlConversation::new(has_eof_packets),
            has_begun: false,
            is_lost: false,
        }
    }

    /// Takes the start of a packet. True if it ends a second login. Also true if it looks like an error of the gate: if
    /// it is none, give it to [`Answers::follow`].
    pub(super) fn is_for_hold(
        &mut self,
        start: &[u8],
        prepared: &Mutex<Prepared>,
        session: &Session<'_, Note>,
    ) -> bool {
        if self.conversation.is_error(start) && refusal(&start[HEADER..]).is_some() {
            return true;
        }
        let is_login = session.first_note(|note| note.kind) == Some(Kind::Login);
        self.follow(start, prepared, session);
        is_login && start.get(HEADER) == Some(&OK)
    }

    /// Takes the start of a packet that is no refusal.
    pub(super) fn follow(&mut self, start: &[u8], prepared: &Mutex<Prepared>, session: &Session<'_, Note>) {
        let note = session.first_note(|note| (note.kind, note.awaited, note.prepares.take()));
        let Some((kind, awaited, prepares)) = note else {
            return self.receive(start);
        };
        if kind == Kind::Login {
            return follow_login(start, session);
        }
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first {
            self.conversation.await_answer(awaited);
        }
        let is_error = self.conversation.is_error(start);
        self.receive(start);
        if self.is_lost {
            return;
        }
        if let Some((statement, (number, _))) = prepares.zip(self.conversation.prepared()) {
            prepared.lock().keep(&number.to_le_bytes(), statement);
        }
        if self.conversation.activity() == Activity::Idle {
            self.finish(kind, is_error, session);
        } else if is_first {
            session.report(Event::AnswerBegan);
        }
    }

    fn receive(&mut self, start: &[u8]) {
        self.is_lost |= self.conversation.receive_packet(start).is_err();
    }

    fn finish(&mut self, kind: Kind, is_error: bool, session: &Session<'_, Note>) {
        self.has_begun = false;
        let outcome = if is_error {
            Outcome::Declined
        } else if self.conversation.in_transaction() {
            Outcome::Uncommitted
        } else {
            Outcome::Done
        };
        if kind == Kind::Rollback && matches!(outcome, Outcome::Done) {
            session.report(Event::RolledBack);
        }
        session.finish(outcome);
    }
}

/// The check of a password has packets of its own. A login rolls the open transaction back, also if it fails.
fn follow_login(start: &[u8], session: &Session<'_, Note>) {
    if matches!(start.get(HEADER), Some(&(OK | ERR))) {
        session.report(Event::RolledBack);
        session.finish(Outcome::Done);
    }
}

/// The gate ends the session.
pub(super) fn report_refusal(refusal: Refusal, session: &Session<'_, Note>) {
    if session.is_idle() {
        session.expect(
            Request::new("a statement".into(), true),
            Note::new(Kind::Other, &[]),
        );
    }
    session.finish(Outcome::Refused(session.port.refused(refusal, true)));
}
