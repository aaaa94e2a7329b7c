//! Reports how each command of a session has ended.

use parking_lot::Mutex;

use super::commands::{MysqlCommandKind, MysqlCommandMeta};
use super::refusal;
use crate::hold::verdict::{ConnectionEvent, JobRequest, RequestOutcome};
use crate::hold::via::session::RelaySession;
use crate::hold::via::sql::PreparedStatementMap;
use crate::report::GateRefusal;
use crate::wire::conversation::{ServerActivity, SqlConversation};
use crate::wire::mysql::{ERR, HEADER, MysqlConversation, OK};

/// Follows the gate's packets.
pub(super) struct MysqlResponseTracker {
    conversation: MysqlConversation,
    /// The answer to the oldest command has begun.
    has_begun: bool,
    /// A packet has broken the protocol, so no later command counts as answered.
    is_desynchronized: bool,
}

impl MysqlResponseTracker {
    pub(super) fn new(has_eof_packets: bool) -> MysqlResponseTracker {
        MysqlResponseTracker {
            conversation: MysqlConversation::new(has_eof_packets),
            has_begun: false,
            is_desynchronized: false,
        }
    }

    /// Takes the start of a packet. True if it ends a second login. Also true if it looks like an error of the gate: if
    /// it is none, give it to [`MysqlResponseTracker::follow`].
    pub(super) fn is_for_hold(
        &mut self,
        start: &[u8],
        prepared: &Mutex<PreparedStatementMap>,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) -> bool {
        if self.conversation.is_error(start) && refusal(&start[HEADER..]).is_some() {
            return true;
        }
        let is_login = session.with_oldest_meta(|meta| meta.kind) == Some(MysqlCommandKind::Login);
        self.follow(start, prepared, session);
        is_login && start.get(HEADER) == Some(&OK)
    }

    /// Takes the start of a packet that is no refusal.
    pub(super) fn follow(
        &mut self,
        start: &[u8],
        prepared: &Mutex<PreparedStatementMap>,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) {
        let meta = session.with_oldest_meta(|meta| (meta.kind, meta.awaited, meta.prepares.take()));
        let Some((kind, awaited, prepares)) = meta else {
            return self.receive(start);
        };
        if kind == MysqlCommandKind::Login {
            return follow_login(start, session);
        }
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first {
            self.conversation.await_response(awaited);
        }
        let is_error = self.conversation.is_error(start);
        self.receive(start);
        if self.is_desynchronized {
            return;
        }
        if let Some((statement, (number, _))) = prepares.zip(self.conversation.prepared()) {
            prepared.lock().keep(&number.to_le_bytes(), statement);
        }
        if self.conversation.activity() == ServerActivity::Idle {
            self.finish(kind, is_error, session);
        } else if is_first {
            session.report(ConnectionEvent::ResponseBegan);
        }
    }

    fn receive(&mut self, start: &[u8]) {
        self.is_desynchronized |= self.conversation.receive_packet(start).is_err();
    }

    fn finish(
        &mut self,
        kind: MysqlCommandKind,
        is_error: bool,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) {
        self.has_begun = false;
        let outcome = if is_error {
            RequestOutcome::Declined
        } else if self.conversation.in_transaction() {
            RequestOutcome::Uncommitted
        } else {
            RequestOutcome::Done
        };
        if kind == MysqlCommandKind::Rollback && matches!(outcome, RequestOutcome::Done) {
            session.report(ConnectionEvent::RolledBack);
        }
        session.finish(outcome);
    }
}

/// The check of a password has packets of its own. A login rolls the open transaction back, also if it fails.
fn follow_login(start: &[u8], session: &RelaySession<'_, MysqlCommandMeta>) {
    if matches!(start.get(HEADER), Some(&(OK | ERR))) {
        session.report(ConnectionEvent::RolledBack);
        session.finish(RequestOutcome::Done);
    }
}

/// The gate ends the session.
pub(super) fn report_refusal(refusal: GateRefusal, session: &RelaySession<'_, MysqlCommandMeta>) {
    if session.is_idle() {
        session.begin_request(
            JobRequest::new("a statement".into(), true),
            MysqlCommandMeta::new(MysqlCommandKind::Other, &[]),
        );
    }
    session.finish(RequestOutcome::Refused(session.port.refused(refusal, true)));
}
