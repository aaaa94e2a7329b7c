//! Registers a Redis session with the parts of the gate that wait for it. A graceful shutdown waits for open transactions,
//! and with `stop_waits_for_sessions` for lock holders. A reload waits for writes that were let through without a fence.

use super::RedisShell;
use crate::decide::rules::redis::PresentedToken;
use crate::decide::rules::verdict::RequestClaims;
use crate::gate::upstream::demand::DemandWatch;
use crate::gate::{HeldToken, TrackedSession};
use crate::protocols::redis::session::machine::CommandResource;

#[derive(Default)]
pub(super) struct ShutdownTracking {
    /// Makes a shutdown wait for this lock holder. It is set only with `stop_waits_for_sessions`.
    holder: Option<TrackedSession>,
    /// Makes a shutdown wait for the open transaction. A transaction that arrives whole never has this.
    transaction: Option<TrackedSession>,
    /// Wakes the session when a new holder needs a slot among `max_connections`.
    pub(crate) demand: Option<DemandWatch>,
}

impl RedisShell<'_> {
    /// Updates the registrations. Call it after the machine has taken commands or replies.
    #[inline]
    pub(super) fn track(&mut self) {
        let machine = &self.machine;
        let blocking = machine.pending.blocking();
        self.open
            .set_loose(blocking.is_some_and(|reply| reply.exposure.lacks_token));
        if !machine
            .profile
            .transaction
            .as_ref()
            .is_some_and(|open| open.is_tracked)
        {
            self.tracking.transaction = None;
        }
        if self.env.gate.settings.keys.limits.stop_waits_for_sessions || self.tracking.holder.is_some() {
            self.track_holder();
        }
    }

    fn track_holder(&mut self) {
        let gate = self.env.gate;
        let profile = &self.machine.profile;
        // A transaction's token ends with it.
        if profile.identity.is_of_transaction() {
            return;
        }
        let used = self.machine.used.latest(&profile.identity).last();
        let held = used
            .and_then(CommandResource::held_token)
            .or_else(|| self.first_token());
        let Some(held) = held.filter(|_| gate.settings.keys.limits.stop_waits_for_sessions) else {
            self.tracking.holder = None;
            return;
        };
        let tracked = &mut self.tracking.holder;
        let tracked = tracked.get_or_insert_with(|| gate.phase.sessions.track_holder(&gate.listener));
        if !tracked.has_token(held) {
            tracked.describe_holder(self.env.peer.ip, &profile.stated(), held);
        }
    }

    /// The token that the connection presents for the first fence in the rules. That fence's token has the index 0.
    fn first_token(&self) -> Option<HeldToken<'static>> {
        let PresentedToken::Token(token, _) = self.machine.profile.identity.presents(0) else {
            return None;
        };
        let mut fences = self.env.rules().rules.iter().flat_map(|rule| &rule.fences);
        Some(HeldToken {
            resource: None,
            token,
            format: fences.next()?.format,
        })
    }

    /// Call it before the session waits for its client. If a transaction is open, a shutdown waits for its end.
    #[inline]
    pub(super) fn rest(&mut self) {
        if let Some(open) = &mut self.machine.profile.transaction
            && !std::mem::replace(&mut open.is_tracked, true)
        {
            self.track_transaction();
        }
    }

    #[cold]
    fn track_transaction(&mut self) {
        let gate = self.env.gate;
        let tracked = gate.phase.sessions.track(&gate.listener);
        tracked.describe(
            self.env.peer.ip,
            self.machine.profile.stated().into(),
            &RequestClaims::default(),
        );
        self.tracking.transaction = Some(tracked);
    }
}
