//! Records a Redis connection's identity (`run_id` and client id) before its first fenced write. The record goes to the
//! ledger, the gate's durable storage. After a lost reply or a crash, a gate can then kill that connection at the server,
//! so that new lock holders need not wait for `settle_after`.
//!
//! The gate queries the identity on the connection itself, and hides the replies from the client. A query would be queued
//! in a transaction, and would use up `ASKING` and `CLIENT CACHING`, so it is sent before these. For a holder, it is sent
//! before the first command: later its reply could be stuck behind replies that the client doesn't read yet.
//!
//! To save time, a first `MULTI` is sent together with the queries. And if the first write brings a higher token, that
//! token and the record are stored at the same time.

use super::RedisShell;
use super::identify::SessionIdState;
use crate::base::Reason;
use crate::decide::proof;
use crate::decide::rules::{RuleList, RuleMode};
use crate::gate::admission::Refusal;
use crate::marks::keeper::{PendingSessionRecord, RecordedSession};
use crate::observe::paced;
use crate::protocols::redis::proof::identity::RedisSessionId;
use crate::protocols::redis::session::machine::{
    AdmissionRequest, CommandResource, NotSent, RecordStage, RedisSessionEnd, ServerAuthState, claims_of,
    error_reply,
};

/// What is known and recorded of the connection to the server.
#[derive(Default)]
pub(super) struct RecordProgress {
    /// A fenced write may be sent without another check of the record.
    is_done: bool,
    /// The last command, such as `ASKING`, applies to the next one. So no query may come between them.
    is_prefixed: bool,
    /// There has been a chance to ask.
    has_tried: bool,
    id_state: SessionIdState,
    /// The record that [`RedisShell::begin_record`] has started to store.
    begun: Option<Box<PendingSessionRecord>>,
    recorded: Option<Box<(proof::StoreSession, RecordedSession)>>,
}

impl RecordProgress {
    #[inline]
    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    pub(super) fn is_asking(&self) -> bool {
        matches!(self.id_state, SessionIdState::Asked(_))
    }

    /// The connection's identity, or why it is unknown.
    pub(super) fn identity(&self) -> Result<&RedisSessionId, &'static str> {
        match &self.id_state {
            SessionIdState::Identity(identity) => Ok(identity),
            SessionIdState::Unavailable(why) => Err(why),
            SessionIdState::NotYet | SessionIdState::Asked(_) => Err("the server is busy; try again"),
        }
    }

    pub(super) fn into_recorded(self) -> Option<RecordedSession> {
        self.recorded.map(|recorded| recorded.1)
    }
}

impl RedisShell<'_> {
    /// The connection goes on under new settings, which may have another name for its upstream.
    pub(super) fn recheck_record_after_reload(&mut self) {
        self.record.is_done = !self.env.gate.settings.keys.upstream.proof;
        self.sync_record_stage();
    }

    /// Tells the machine how far the record is.
    pub(super) fn sync_record_stage(&mut self) {
        self.machine.server.record = match self.record.id_state {
            _ if self.record.is_done => RecordStage::Done,
            SessionIdState::NotYet if !self.record.has_tried => RecordStage::NotAsked,
            SessionIdState::NotYet if self.has_enforcing_rule() => RecordStage::Postponed,
            SessionIdState::Asked(_) => RecordStage::Asking,
            SessionIdState::NotYet | SessionIdState::Identity(_) | SessionIdState::Unavailable(_) => {
                RecordStage::Answered
            }
        };
    }

    /// Starts to store the first record while a write waits for admission, if the identity queries have finished.
    pub(super) fn begin_record(&mut self) {
        let RecordProgress {
            id_state,
            begun,
            recorded,
            ..
        } = &self.record;
        if matches!(
            id_state,
            SessionIdState::Identity(_) | SessionIdState::Unavailable(_)
        ) && begun.is_none()
            && recorded.is_none()
        {
            self.record.begun = Some(Box::new(
                self.env
                    .keeper
                    .begin_record(self.session(), self.env.settle_after()),
            ));
        }
    }

    /// Records the connection for this write. The wait for the ledger is limited by the write's timeout.
    pub(super) async fn write_record(&mut self, request: &AdmissionRequest) -> Result<(), NotSent> {
        self.identify().await?;
        match self.record.id_state {
            // The server would refuse the write, and a client without the password must cause no record.
            SessionIdState::NotYet if self.machine.server.auth == ServerAuthState::Required => {
                return self.machine.check_auth();
            }
            SessionIdState::Unavailable(why) => {
                self.warn_once("the store doesn't say who a connection is", why)
            }
            SessionIdState::NotYet | SessionIdState::Asked(_) | SessionIdState::Identity(_) => {}
        }
        let session = self.session();
        if self
            .record
            .recorded
            .as_ref()
            .is_none_or(|known| known.0 != session)
        {
            let recording =
                self.env
                    .keeper
                    .record(session.clone(), self.env.settle_after(), self.record.begun.take());
            let recorded = match self
                .while_relaying(tokio::time::timeout(request.timeout, recording))
                .await?
            {
                Ok(Ok(recorded)) => recorded,
                Ok(Err(error)) => {
                    return Err(self.record_failure_refusal(&request.resources, &error.to_string()));
                }
                Err(_elapsed) => {
                    return Err(self.record_failure_refusal(&request.resources, "the store doesn't answer"));
                }
            };
            // It is the same connection, so the new record covers its earlier writes too.
            if let Some(earlier) = self.record.recorded.replace(Box::new((session, recorded))) {
                earlier.1.ended();
            }
        }
        self.record.is_done = !matches!(self.record.id_state, SessionIdState::NotYet);
        Ok(())
    }

    fn session(&self) -> proof::StoreSession {
        proof::StoreSession {
            upstream: self.env.gate.listener.upstream.to_string().into(),
            identity: self.record.identity().ok().map(|identity| identity.text().into()),
        }
    }

    fn record_failure_refusal(&self, resources: &[CommandResource], error: &str) -> NotSent {
        let listener = self.env.listener();
        paced!(
            warn,
            listener,
            error,
            "a connection can't be recorded, so its write is refused"
        );
        let detail = "the store can't record this connection now; try again";
        let refusal = match self.env.keeper.is_owner() {
            true => Refusal::new(Reason::StoreUnavailable, detail).about(&claims_of(resources), 0),
            false => Refusal::not_owner(self.env.keeper),
        };
        error_reply(refusal, resources).into()
    }

    // ---- when to query the connection's identity

    /// Whether the client has presented a token, and its connection's identity has to be queried before any next command.
    pub(super) fn is_unidentified_holder(&self) -> bool {
        !self.record.is_done && !self.record.has_tried && self.machine.profile.is_holder
    }

    /// Sends the queries without a wait, if that is needed and possible now. Then [`RedisShell::await_identity`] has to follow.
    pub(super) fn identify_early(&mut self) {
        if self.may_ask()
            && let Some(rights) = self.control_and_capabilities().1.expected_rights()
        {
            self.record.id_state = self.send_queries(rights);
            self.record.has_tried = true;
        }
    }

    /// Waits for the replies, if queries are on their way.
    pub(super) async fn await_identity(&mut self) -> Result<(), RedisSessionEnd> {
        if let SessionIdState::Asked(rights) = self.record.id_state {
            self.record.id_state = Box::pin(self.finish_identifying(rights)).await?;
        }
        Ok(())
    }

    /// Learns the connection's identity, if that is needed and possible now.
    pub(super) async fn identify(&mut self) -> Result<(), RedisSessionEnd> {
        let may_ask = self.may_ask();
        self.record.is_prefixed = false;
        self.record.has_tried = true;
        if may_ask {
            self.record.id_state = Box::pin(self.start_identifying()).await?;
        }
        self.await_identity().await
    }

    /// Like [`RedisShell::identify`], before a command such as `ASKING` that applies to the next one.
    pub(super) async fn identify_before_prefix(&mut self) -> Result<(), RedisSessionEnd> {
        self.identify().await?;
        self.record.is_prefixed = true;
        Ok(())
    }

    fn may_ask(&self) -> bool {
        let record = &self.record;
        let is_needed =
            !record.is_done && matches!(record.id_state, SessionIdState::NotYet) && self.has_enforcing_rule();
        is_needed
            && !record.is_prefixed
            && self.machine.profile.transaction.is_none()
            && !self.machine.server.is_monitor()
    }

    fn has_enforcing_rule(&self) -> bool {
        self.env
            .rules()
            .terms()
            .any(|rule| rule.mode == RuleMode::Enforce)
    }
}
