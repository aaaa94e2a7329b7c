//! The transitions of a resource's state machine during a *change* of its mark (its highest stored token). A change is
//! a *raise* to a higher token, or an operator's reset.
//!
//! A change shuts the fence, so that no request passes. It waits for older writes (the *drain*), goes to the *ledger*
//! (a file or etcd) to become durable, and ends with the ledger's response. If all gates are active, a change can also
//! begin at another gate. This gate then finds it as a *pending change* in the shared ledger, and drains for it too.

use std::time::Duration;

use super::effect::{FinishedRaise, ResourceEffect, ResourceNotification};
use super::event::{ChangeReply, LedgerResponse, ResourceContext};
use super::{OwnReset, ResourceTransition};
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::fence::{Claim, ClaimComparison, FenceEffects, FenceStep, PersistRequest};
use crate::decide::membership::{JoinResult, MarkLevel, PendingChange, RequestedChange};

// ---- a change begins; `arrival.rs` has the raise by a request

impl<O: Clone, C: ResourceContext> ResourceTransition<'_, O, C> {
    pub(super) fn reset(&mut self, token: Token, format: TokenFormat, now: Moment) {
        self.machine.format = Some(format);
        // A raise that is already on its way to the ledger takes effect before the reset.
        let from = match self.machine.core.step() {
            FenceStep::Committing(raise) => Some(raise.token),
            FenceStep::Open | FenceStep::Draining | FenceStep::Unstored { .. } => self.machine.core.mark(),
        };
        self.machine.own_reset = Some(OwnReset { from });
        self.machine.draining_since.get_or_insert(now);
        self.fast_path.set_vacant(false);
        let not_before = self.context.not_before(None, now);
        let effects = self.machine.core.reset(self.fast_path, token, now, not_before);
        self.push_effects(effects);
    }

    /// Raises the mark above the token of a holder that has lost its lock. No known holder has the new mark.
    pub(super) fn shut_out(&mut self, token: Token, format: TokenFormat, origin: O, now: Moment) {
        self.machine.format.get_or_insert(format);
        self.machine.raised_by = Some(origin);
        self.machine.draining_since.get_or_insert(now);
        self.fast_path.set_vacant(true);
        let not_before = self.context.not_before(None, now);
        let effects = self.machine.core.raise(self.fast_path, token, now, not_before);
        self.push_effects(effects);
    }

    /// Handles another gate's pending change. If this gate has not *joined* the resource (recorded its use in the
    /// ledger), it has nothing to drain, and its next join finds the change.
    pub(super) fn on_pending_change(&mut self, pending_change: PendingChange, now: Moment) {
        if !self.is_unjoined() {
            let (PendingChange::Raise(level) | PendingChange::Reset(level, _)) = pending_change;
            self.machine.format.get_or_insert(level.format);
            let effects = self.follow(pending_change, now);
            self.push_effects(effects);
        }
    }

    /// Shuts the fence for a pending change of the shared ledger. The ledger is notified when the fence has drained.
    pub(super) fn follow(&mut self, pending_change: PendingChange, now: Moment) -> FenceEffects {
        let not_before = self.context.not_before(None, now);
        let core = &mut self.machine.core;
        let (level, effects) = match pending_change {
            PendingChange::Raise(level)
                if core.compare(Claim::Token(level.token)) == ClaimComparison::Raise =>
            {
                (level, core.raise(self.fast_path, level.token, now, not_before))
            }
            PendingChange::Reset(level, _) if !core.is_resetting() => {
                (level, core.reset(self.fast_path, level.token, now, not_before))
            }
            PendingChange::Raise(_) | PendingChange::Reset(..) => return FenceEffects::default(),
        };
        self.fast_path.set_vacant(level.is_vacant);
        self.machine.draining_since.get_or_insert(now);
        self.machine.raised_by = None;
        self.notify(ResourceNotification::RaisedElsewhere);
        effects
    }
}

// ---- a change waits, and goes to the ledger

impl<O: Clone, C: ResourceContext> ResourceTransition<'_, O, C> {
    pub(super) fn advance(&mut self, now: Moment) {
        let not_before = self.pending_change_not_before(now);
        let effects = self.machine.core.advance(self.fast_path, now, not_before);
        self.push_effects(effects);
    }

    pub(super) fn add_doubt(&mut self, until: Moment, now: Moment) {
        let not_before = self.pending_change_not_before(now);
        let effects = self.machine.core.doubt(self.fast_path, until, now, not_before);
        self.push_effects(effects);
    }

    pub(super) fn remove_doubt(&mut self, until: Moment, now: Moment) {
        let not_before = self.pending_change_not_before(now);
        let effects = self.machine.core.prove(self.fast_path, until, now, not_before);
        self.push_effects(effects);
    }

    /// The earliest moment at which the change that is under way may go to the ledger.
    fn pending_change_not_before(&self, now: Moment) -> Moment {
        let core = &self.machine.core;
        if core.step() == FenceStep::Open {
            return Moment::default();
        }
        let token = core.highest().filter(|_| !core.is_resetting());
        self.context.not_before(token, now)
    }

    /// Turns the effects of the fence's core into those of the machine.
    pub(super) fn push_effects(&mut self, effects: FenceEffects) {
        if effects.wake {
            self.effects.push(ResourceEffect::WakeAll);
        }
        if let Some(at) = effects.timer {
            self.effects.push(ResourceEffect::SetTimer(at));
        }
        if let Some(persist) = effects.persist {
            self.persist(persist);
        } else if effects.wake {
            self.announce();
        }
    }

    fn persist(&mut self, persist: PersistRequest) {
        self.machine.persisting_origin.clone_from(&self.machine.raised_by);
        let level = self.level(persist.token);
        let own = match persist.reset {
            true => self
                .machine
                .own_reset
                .map(|OwnReset { from }| RequestedChange::Reset { from, to: level }),
            false => self
                .machine
                .raised_by
                .is_some()
                .then_some(RequestedChange::Raise(level)),
        };
        self.effects.push(ResourceEffect::Persist(own));
    }

    /// Tells the other gates of this gate's raise early. They can then drain while this gate still waits for its own
    /// writes, or for the ledger.
    fn announce(&mut self) {
        let core = &self.machine.core;
        let waits = matches!(core.step(), FenceStep::Draining | FenceStep::Committing(_));
        let is_own_raise = self.machine.raised_by.is_some() && !core.is_resetting();
        if waits
            && is_own_raise
            && self.context.is_shared()
            && let Some(token) = core.highest()
        {
            self.effects.push(ResourceEffect::Announce(self.level(token)));
        }
    }

    fn level(&self, token: Token) -> MarkLevel {
        MarkLevel {
            token,
            format: self.machine.format(),
            is_vacant: self.fast_path.is_vacant(),
        }
    }
}

// ---- the ledger answers

impl<O: Clone, C: ResourceContext> ResourceTransition<'_, O, C> {
    pub(super) fn durable(&mut self, response: LedgerResponse<ChangeReply>, now: Moment) {
        let FenceStep::Committing(persist) = self.machine.core.step() else {
            unreachable!("the ledger answers once for each time it was asked")
        };
        let not_before = self.pending_change_not_before(now);
        let effects = match response {
            LedgerResponse::Failed => self.machine.core.durable(self.fast_path, false, now, not_before),
            LedgerResponse::Done => self.conclude(persist, &self.implied_reply(persist), now, not_before),
            LedgerResponse::Shared(reply) => self.conclude(persist, &reply, now, not_before),
        };
        self.push_effects(effects);
    }

    /// The reply that a single gate's ledger implies: it has stored the mark as requested, and recorded the gate's use.
    fn implied_reply(&self, persist: PersistRequest) -> ChangeReply {
        let mark = MarkLevel {
            is_vacant: false,
            ..self.level(persist.token)
        };
        ChangeReply {
            join_result: JoinResult {
                is_joined: true,
                mark: Some(mark),
                pending: None,
            },
            has_dropped_reset: false,
        }
    }

    fn conclude(
        &mut self,
        persist: PersistRequest,
        reply: &ChangeReply,
        now: Moment,
        not_before: Moment,
    ) -> FenceEffects {
        let join_result = &reply.join_result;
        let before = self.machine.core.mark();
        let mark = join_result.mark.map(|mark| mark.token);
        let raised_by = self.machine.persisting_origin.take().filter(|_| !persist.reset);
        self.apply_join_result(join_result, raised_by.is_some());
        let core = &mut self.machine.core;
        let effects = core.conclude(self.fast_path, mark, join_result.is_joined, now, not_before);
        if let Some(origin) = raised_by.filter(|_| mark >= Some(persist.token)) {
            let since = self.machine.draining_since;
            self.notify(ResourceNotification::RaiseDone(FinishedRaise {
                token: persist.token,
                before,
                highest: self.machine.core.highest(),
                drained: since.map_or(Duration::ZERO, |since| now.since(since)),
                origin,
            }));
        }
        if self.machine.core.step() == FenceStep::Open
            && let Some(since) = self.machine.draining_since.take()
        {
            self.notify(ResourceNotification::Drained(now.since(since)));
        }
        if persist.reset && self.machine.own_reset.take().is_some() {
            self.effects.push(match reply.has_dropped_reset {
                true => ResourceEffect::ResetDropped(persist.token),
                false => ResourceEffect::ResetDone(persist.token),
            });
        }
        effects
    }

    /// Applies the parts of the ledger's response that the core doesn't handle. Call this before the fast path opens,
    /// because requests read its flags without a lock. `has_new_holder` says that the holder of a new mark is at this gate.
    pub(super) fn apply_join_result(&mut self, join_result: &JoinResult, has_new_holder: bool) {
        self.machine.cached_mark = None;
        self.machine.is_joined_without_mark = join_result.is_joined && join_result.mark.is_none();
        if join_result.mark.is_some_and(|mark| mark.is_vacant) && self.machine.raised_by.is_none() {
            self.fast_path.set_vacant(true);
        }
        if self.context.is_shared() {
            let is_eager_release =
                has_new_holder && self.context.prefers_eager_release(self.machine.format());
            self.fast_path.set_eager_release(is_eager_release);
            self.effects
                .push(ResourceEffect::PlanRelease { is_eager_release });
        }
    }
}
