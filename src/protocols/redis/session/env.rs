//! What doesn't change during a session: its gate, its keeper, and who the client is.

use std::sync::Arc;
use std::time::Instant;

use super::client::Profile;
use super::decision::NotSent;
use crate::base::{Idle, Reason};
use crate::decide::rules::redis::{Act, Identity, RedisRules};
use crate::decide::rules::{Renaming, Rules, changes_locks};
use crate::gate::admission::{self, Applicant};
use crate::gate::{CurrentGate, GateOnCore, Protocol};
use crate::marks::keeper::Keeper;
use crate::observe::events::{self, Actor};
use crate::observe::statement::Stated;
use crate::protocols::redis::classify::Kind;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::{Core, Gate, Peer, Redis};

/// The environment of a session.
#[derive(Clone, Copy)]
pub(in crate::protocols::redis) struct Env<'a> {
    pub current_gate: &'a CurrentGate<Redis>,
    /// When a new configuration replaces this gate, another session goes on with the connection.
    pub serving: &'a GateOnCore<Redis>,
    /// That of `serving`.
    pub gate: &'a Gate,
    pub keeper: &'a Arc<Keeper>,
    pub peer: &'a Peer,
    pub idle: &'a Idle,
}

impl<'a> Env<'a> {
    pub fn rules(&self) -> &'a RedisRules {
        &self.gate.settings.rules
    }

    pub fn core(&self) -> &'a Core {
        &self.serving.core
    }

    pub fn listener(&self) -> &'a str {
        &self.gate.listener.name
    }

    #[inline]
    pub fn disconnects_in_outages(&self) -> bool {
        self.gate.listener.behaviour.disconnects_in_outages
    }

    /// Lets a stop end the task of this idle connection, unless the session has to deliver its last replies then.
    #[inline]
    pub fn rest(&self) {
        if !self.disconnects_in_outages() {
            self.idle.rest();
        }
    }

    /// Whether there is a new configuration for this connection.
    #[inline]
    pub fn is_replaced(&self) -> bool {
        self.serving.is_replaced() && Redis::follows(self.gate, &self.current_gate.get().gate)
    }

    /// Whether the latest rules could stop a write of this kind that the session's rules let pass.
    pub fn overrules(&self, without_token: bool, by_lock: bool) -> bool {
        let latest = self.current_gate.get();
        let (rules, own) = (&*latest.gate.settings.rules, self.rules());
        without_token && rules.is_stricter_than(own) || by_lock && changes_locks(rules, own)
    }

    /// Whether the latest rules give some resources other names than the session's rules.
    pub fn is_renamed(&self) -> bool {
        self.current_gate.get().gate.settings.rules.renaming(self.rules()) == Renaming::Renamed
    }

    /// A command of this client, as the rules see it.
    #[inline]
    pub fn act(&self, name: &'a str, kind: Kind, identity: &'a Identity) -> Act<'a> {
        Act {
            name,
            write: kind.write,
            undeclared: kind.undeclared,
            identity,
            from: self.peer.sender(),
        }
    }

    /// This client, as the admission sees it.
    pub fn applicant(&self, write: bool, stated: &'a Stated) -> Applicant<'a> {
        Applicant {
            wait_limit: &self.gate.wait_limit,
            write,
            by: Actor::Client(self.peer.ip),
            stated,
            warnings: &self.gate.decisions(None).warnings,
        }
    }

    /// Counts and logs a refusal. Gives the error that the client reads.
    pub fn refuse(&self, error: &ErrorReply, profile: &Profile) -> Vec<u8> {
        let decisions = self.gate.decisions(error.rule);
        decisions.count_refused(error.refusal.reason, false);
        self.tell(error, false, profile);
        error.line(error.rule.map(|rule| self.gate.rule_name(rule)))
    }

    /// Refuses a command that no rule decides about. A listener that only observes logs the refusal, and goes on.
    pub(super) fn object(&self, error: ErrorReply, profile: &Profile) -> Result<(), NotSent> {
        if !self.rules().former.only_observes {
            return Err(error.into());
        }
        self.gate
            .decisions(None)
            .count_refused(error.refusal.reason, true);
        self.tell(&error, true, profile);
        Ok(())
    }

    /// Logs a refusal. `observed`: the rule only observes, and the command goes on.
    pub fn tell(&self, error: &ErrorReply, observed: bool, profile: &Profile) {
        let Env { gate, keeper, .. } = *self;
        let event = events::Refusal {
            rule: error.rule.map(|rule| gate.rule_name(rule)),
            observed,
            command: error.command.as_deref(),
            subject: error.key.as_deref(),
            ..error.refusal.event(self.listener(), self.peer.ip, keeper)
        };
        let write = error.write || error.refusal.reason == Reason::UnmatchedWrite;
        gate.count_kind_of_refusal(self.subject_of(error), error.rule, write, &event);
        admission::report(&gate.metrics, keeper, &profile.stated(), error.write, event);
    }

    /// Until when a client that is idle from now on has to send a command.
    pub fn idle_deadline(&self) -> Option<Instant> {
        let idle_timeout = self.gate.settings.keys.limits.idle_timeout;
        idle_timeout.map(|timeout| Instant::now() + timeout)
    }
}
