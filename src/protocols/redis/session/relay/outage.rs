//! With `disconnects_in_outages`, a client sees an outage as a lost connection. Libraries connect again after that,
//! but workers exit at an error reply. Libraries also repeat each command that has no reply, so the client first gets
//! the replies to all commands that the server has run.

use std::time::Duration;

use super::Relay;
use crate::base::Reason;
use crate::clients::redis::OUTAGE_PUSH;
use crate::decide::rules::verdict::Claims;
use crate::gate::Phase;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::session::End;

impl Relay<'_> {
    /// Counts and logs a refusal, and gives the error for the client. `None` in an outage: then the connection ends
    /// after the earlier replies, and the caller must send neither this command nor a later one.
    pub fn error_for(&mut self, error: &ErrorReply) -> Option<Vec<u8>> {
        let line = self.env.refuse(error, &self.profile);
        if !self.env.disconnects_in_outages() || self.profile.reads_refusals() || !self.is_outage(error) {
            return Some(line);
        }
        self.outage = Some(line);
        self.is_ending = true;
        None
    }

    fn is_outage(&self, error: &ErrorReply) -> bool {
        match error.refusal.reason {
            Reason::UpstreamUnreachable => !error.is_misconfigured,
            Reason::NotOwner | Reason::StoreUnavailable => true,
            Reason::Draining => self.env.gate.phase.is_closed() || self.recovers(error),
            // The client must learn that its command may still run.
            Reason::UpstreamFailed | Reason::UpstreamTimeout => false,
            Reason::StaleToken
            | Reason::MissingToken
            | Reason::MalformedToken
            | Reason::StepTooLarge
            | Reason::UnknownToken
            | Reason::WrongLock
            | Reason::UnmatchedWrite
            | Reason::NotAllowed
            | Reason::Overloaded
            | Reason::BadRequest
            | Reason::AmbiguousPath
            | Reason::MethodOverride
            | Reason::UpgradeRefused => false,
        }
    }

    /// Whether the command has waited for what a crash has left behind, or for another gate.
    fn recovers(&self, error: &ErrorReply) -> bool {
        let keeper = self.env.keeper;
        let resource = error.refusal.resource.as_deref();
        resource.is_some_and(|name| !keeper.hold_left().is_zero() || keeper.awaited(name).is_some())
    }

    /// The session waits for its client. If a transaction is open, a stop waits for its end.
    #[inline]
    pub fn rest(&mut self) {
        self.env.rest();
        if self
            .profile
            .transaction
            .as_ref()
            .is_some_and(|open| open.tracked.is_none())
        {
            self.track_transaction();
        }
    }

    #[cold]
    fn track_transaction(&mut self) {
        let gate = self.env.gate;
        let tracked = gate.phase.sessions.track(&gate.listener);
        tracked.describe(self.env.peer.ip, self.profile.stated().into(), &Claims::default());
        if let Some(open) = &mut self.profile.transaction {
            open.tracked = Some(tracked);
        }
    }

    /// Whether a stop lets no further command begin. A pipeline gets a moment to finish, because some libraries repeat
    /// all of it if one reply is missing.
    pub fn is_stopped(&self) -> bool {
        let closed_at = self.env.gate.phase.closed_at();
        self.env.disconnects_in_outages() && closed_at.is_some_and(|at| at.elapsed() >= Phase::MOMENT)
    }

    /// Whether all that waits for the client is a stream of messages, which has no end.
    pub(super) fn only_listens(&self) -> bool {
        let state = &self.server.state;
        self.pending.is_empty() && (state.subscriptions.is_any() || state.is_monitor || state.is_replica)
    }

    /// How long the end of the connection waits for a client that reads nothing.
    pub(super) fn delivery_patience(&self) -> Duration {
        match self.only_listens() {
            true => Phase::MOMENT,
            false => self.env.gate.settings.keys.upstream.response_timeout,
        }
    }

    /// Tells the cause to a client that has asked for it, if none of its unanswered commands has reached the server.
    pub(super) fn push_outage(&mut self, end: End) {
        let is_complete = end == End::Order && self.pending.is_empty() && self.server.is_between_replies();
        if let Some(line) = &self.outage
            && is_complete
            && self.profile.wants_outages
        {
            self.client.reply(&[OUTAGE_PUSH.as_bytes(), line].concat());
        }
    }
}
