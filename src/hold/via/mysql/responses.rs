//! Follows the MySQL responses that a gate sends to the job (the user's command that `hold` runs). It reports how each
//! command has ended: committed, inside a transaction, failed or refused. `hold` decides the job's exit code from
//! these reports.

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
    /// The response to the oldest command has begun.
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

    /// Processes the start of a packet. Returns true if the caller has to inspect the packet: it is the OK of a
    /// `COM_CHANGE_USER`, or looks like a refusal of the gate. If it is no refusal after all, pass it to
    /// [`MysqlResponseTracker::follow`].
    pub(super) fn needs_inspection(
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

    /// Processes the start of a packet that is not a refusal of the gate.
    pub(super) fn follow(
        &mut self,
        start: &[u8],
        prepared: &Mutex<PreparedStatementMap>,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) {
        let meta = session.with_oldest_meta(|meta| (meta.kind, meta.expected_response, meta.prepares.take()));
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
            RequestOutcome::StoreError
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

/// Skips the packets of the authentication, up to its OK or error. A login rolls the open transaction back, even
/// if it fails.
fn follow_login(start: &[u8], session: &RelaySession<'_, MysqlCommandMeta>) {
    if matches!(start.get(HEADER), Some(&(OK | ERR))) {
        session.report(ConnectionEvent::RolledBack);
        session.finish(RequestOutcome::Done);
    }
}

/// Reports a refusal of the gate, which ends the session. If no command is waiting, it counts for an unnamed write.
pub(super) fn report_refusal(refusal: GateRefusal, session: &RelaySession<'_, MysqlCommandMeta>) {
    if session.is_idle() {
        session.begin_request(
            JobRequest::new("a statement".into(), true),
            MysqlCommandMeta::new(MysqlCommandKind::Other, &[]),
        );
    }
    session.finish(RequestOutcome::Refused(session.port.refused(refusal, true)));
}
