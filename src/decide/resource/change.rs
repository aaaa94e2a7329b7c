//! A change of the mark: it begins, waits for older writes, goes to the ledger, and ends with the ledger's answer.

use std::time::Duration;

use super::effect::{FinishedRaise, Notification, ResourceEffect};
use super::event::{ChangeReply, LedgerAnswer, ResourceContext};
use super::{OwnReset, Transition};
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::crew::{Level, OwnChange, Standing, Want};
use crate::decide::fence::{Claim, Comparison, Effects, Persist, Step};

// ---- a change begins; `arrival.rs` has the raise by a request

impl<O: Clone, C: ResourceContext> Transition<'_, O, C> {
    pub(super) fn reset(&mut self, token: Token, format: TokenFormat, now: Moment) {
        self.machine.format = Some(format);
        // A raise that the ledger has already comes first.
        let from = match self.machine.core.step() {
            Step::Committing(raise) => Some(raise.token),
            Step::Open | Step::Draining | Step::Unstored { .. } => self.machine.core.mark(),
        };
        self.machine.own_reset = Some(OwnReset { from });
        self.machine.draining_since.get_or_insert(now);
        self.door.set_vacant(false);
        let hold = self.context.hold(None, now);
        let effects = self.machine.core.reset(self.door, token, now, hold);
        self.pass_on(effects);
    }

    pub(super) fn shut_out(&mut self, token: Token, format: TokenFormat, origin: O, now: Moment) {
        self.machine.format.get_or_insert(format);
        self.machine.raised_by = Some(origin);
        self.machine.draining_since.get_or_insert(now);
        self.door.set_vacant(true);
        let hold = self.context.hold(None, now);
        let effects = self.machine.core.raise(self.door, token, now, hold);
        self.pass_on(effects);
    }

    /// A gate that is away has nothing to drain. Its next join finds the want.
    pub(super) fn wanted(&mut self, want: Want, now: Moment) {
        if !self.is_away() {
            let (Want::Raise(level) | Want::Reset(level, _)) = want;
            self.machine.format.get_or_insert(level.format);
            let effects = self.follow(want, now);
            self.pass_on(effects);
        }
    }

    /// Shuts the fence for a change that the shared ledger has. The ledger hears of it when the fence has drained.
    pub(super) fn follow(&mut self, want: Want, now: Moment) -> Effects {
        let hold = self.context.hold(None, now);
        let core = &mut self.machine.core;
        let (level, effects) = match want {
            Want::Raise(level) if core.compare(Claim::Token(level.token)) == Comparison::Raise => {
                (level, core.raise(self.door, level.token, now, hold))
            }
            Want::Reset(level, _) if !core.is_resetting() => {
                (level, core.reset(self.door, level.token, now, hold))
            }
            Want::Raise(_) | Want::Reset(..) => return Effects::default(),
        };
        self.door.set_vacant(level.is_vacant);
        self.machine.draining_since.get_or_insert(now);
        self.machine.raised_by = None;
        self.notify(Notification::RaisedElsewhere);
        effects
    }
}

// ---- a change waits, and goes to the ledger

impl<O: Clone, C: ResourceContext> Transition<'_, O, C> {
    pub(super) fn advance(&mut self, now: Moment) {
        let hold = self.hold_of_pending_change(now);
        let effects = self.machine.core.advance(self.door, now, hold);
        self.pass_on(effects);
    }

    pub(super) fn add_doubt(&mut self, until: Moment, now: Moment) {
        let hold = self.hold_of_pending_change(now);
        let effects = self.machine.core.doubt(self.door, until, now, hold);
        self.pass_on(effects);
    }

    pub(super) fn remove_doubt(&mut self, until: Moment, now: Moment) {
        let hold = self.hold_of_pending_change(now);
        let effects = self.machine.core.prove(self.door, until, now, hold);
        self.pass_on(effects);
    }

    fn hold_of_pending_change(&self, now: Moment) -> Moment {
        let core = &self.machine.core;
        if core.step() == Step::Open {
            return Moment::default();
        }
        let token = core.highest().filter(|_| !core.is_resetting());
        self.context.hold(token, now)
    }

    /// Turns the effects of the fence's core into those of the machine.
    pub(super) fn pass_on(&mut self, effects: Effects) {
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

    fn persist(&mut self, persist: Persist) {
        self.machine.storing_for.clone_from(&self.machine.raised_by);
        let level = self.level(persist.token);
        let own = match persist.reset {
            true => self
                .machine
                .own_reset
                .map(|OwnReset { from }| OwnChange::Reset { from, to: level }),
            false => self
                .machine
                .raised_by
                .is_some()
                .then_some(OwnChange::Raise(level)),
        };
        self.effects.push(ResourceEffect::Persist(own));
    }

    /// The other gates can drain while this one still waits for its own writes, or for the ledger.
    fn announce(&mut self) {
        let core = &self.machine.core;
        let waits = matches!(core.step(), Step::Draining | Step::Committing(_));
        let is_own_raise = self.machine.raised_by.is_some() && !core.is_resetting();
        if waits
            && is_own_raise
            && self.context.is_shared()
            && let Some(token) = core.highest()
        {
            self.effects.push(ResourceEffect::Announce(self.level(token)));
        }
    }

    fn level(&self, token: Token) -> Level {
        Level {
            token,
            format: self.machine.format(),
            is_vacant: self.door.is_vacant(),
        }
    }
}

// ---- the ledger answers

impl<O: Clone, C: ResourceContext> Transition<'_, O, C> {
    pub(super) fn durable(&mut self, answer: LedgerAnswer<ChangeReply>, now: Moment) {
        let Step::Committing(persist) = self.machine.core.step() else {
            unreachable!("the ledger answers once for each time it was asked")
        };
        let hold = self.hold_of_pending_change(now);
        let effects = match answer {
            LedgerAnswer::Failed => self.machine.core.durable(self.door, false, now, hold),
            LedgerAnswer::Done => self.conclude(persist, &self.reply_to(persist), now, hold),
            LedgerAnswer::Shared(reply) => self.conclude(persist, &reply, now, hold),
        };
        self.pass_on(effects);
    }

    /// The ledger of a single gate stores what it gets, and records the use with it.
    fn reply_to(&self, persist: Persist) -> ChangeReply {
        let mark = Level {
            is_vacant: false,
            ..self.level(persist.token)
        };
        ChangeReply {
            standing: Standing {
                is_joined: true,
                mark: Some(mark),
                want: None,
            },
            has_dropped_reset: false,
        }
    }

    fn conclude(&mut self, persist: Persist, reply: &ChangeReply, now: Moment, hold: Moment) -> Effects {
        let standing = &reply.standing;
        let before = self.machine.core.mark();
        let mark = standing.mark.map(|mark| mark.token);
        let raised_by = self.machine.storing_for.take().filter(|_| !persist.reset);
        self.take_standing(standing, raised_by.is_some());
        let core = &mut self.machine.core;
        let effects = core.conclude(self.door, mark, standing.is_joined, now, hold);
        if let Some(origin) = raised_by.filter(|_| mark >= Some(persist.token)) {
            let since = self.machine.draining_since;
            self.notify(Notification::RaiseDone(FinishedRaise {
                token: persist.token,
                before,
                highest: self.machine.core.highest(),
                drained: since.map_or(Duration::ZERO, |since| now.since(since)),
                origin,
            }));
        }
        if self.machine.core.step() == Step::Open
            && let Some(since) = self.machine.draining_since.take()
        {
            self.notify(Notification::Drained(now.since(since)));
        }
        if persist.reset && self.machine.own_reset.take().is_some() {
            self.effects.push(match reply.has_dropped_reset {
                true => ResourceEffect::ResetDropped(persist.token),
                false => ResourceEffect::ResetDone(persist.token),
            });
        }
        effects
    }

    /// Takes from the ledger's answer what the core doesn't know of. This comes before the door opens, because requests
    /// read the door's flags without a lock. `has_new_holder` says that the holder of a new mark is at this gate.
    pub(super) fn take_standing(&mut self, standing: &Standing, has_new_holder: bool) {
        self.machine.cached_mark = None;
        self.machine.is_joined_without_mark = standing.is_joined && standing.mark.is_none();
        if standing.mark.is_some_and(|mark| mark.is_vacant) && self.machine.raised_by.is_none() {
            self.door.set_vacant(true);
        }
        if self.context.is_shared() {
            let is_brief = has_new_holder && self.context.prefers_brief_use(self.machine.format());
            self.door.set_brief(is_brief);
            self.effects.push(ResourceEffect::PlanStay { is_brief });
        }
    }
}
