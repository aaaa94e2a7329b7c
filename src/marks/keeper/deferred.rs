//! What a transition of a fence asks for, and the way of a raise or a reset to the ledger and back.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Duration;

use super::active::{self, ActiveFence};
use super::raises::Source;
use super::{Fence, Keeper};
use crate::base::clock::wall_ms;
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::crew::{Level, Own, Standing};
use crate::decide::fence::{Core, Effects, Key, Persist, Step};
use crate::decide::proof::Wait;
use crate::marks::ledger::{Change, CrewReply, Mark, Presence, StoreError};
use crate::observe::events::{self, Actor};

/// What a transition asked for. It is collected under the fence's lock and done without it.
#[derive(Default)]
pub(super) struct Deferred {
    /// With the change, unless that is another gate's.
    persist: Option<(Persist, Arc<str>, Option<Change>)>,
    /// A higher token that can't go to the ledger yet.
    announce: Option<(Arc<str>, Token, TokenFormat)>,
    timer: Option<Moment>,
    wake: Vec<Waker>,
    /// The request, if it has brought a higher token.
    pub raised: Option<Source>,
    /// The mark of a vacant fence, if the request is the first one with this token.
    pub occupied: Option<(Token, Source)>,
}

impl ActiveFence {
    pub(super) fn defer(&mut self, effects: Effects) -> Deferred {
        if effects.persist.is_some() {
            self.storing_for.clone_from(&self.raised_by);
        }
        let waits =
            matches!(self.core.step(), Step::Draining | Step::Committing(_)) && effects.persist.is_none();
        let is_own_raise = effects.wake && self.raised_by.is_some() && !self.core.is_resetting();
        let announced = self.core.highest().filter(|_| waits && is_own_raise);
        Deferred {
            raised: None,
            occupied: None,
            persist: effects
                .persist
                .map(|persist| (persist, self.named(), self.change(persist))),
            announce: announced.map(|token| (self.named(), token, self.format)),
            timer: effects.timer,
            wake: if effects.wake {
                self.take_wakers()
            } else {
                Vec::new()
            },
        }
    }

    /// The name of a fence that is being raised or reset.
    pub(super) fn named(&self) -> Arc<str> {
        Arc::clone(
            self.name
                .as_ref()
                .expect("a fence gets its name before it is raised or reset"),
        )
    }

    fn change(&self, persist: Persist) -> Option<Change> {
        let name = self.named();
        let mark = Mark {
            token: persist.token,
            format: self.format,
            raised_at_ms: wall_ms(),
        };
        match (&self.reset, persist.reset) {
            (Some(reset), true) => Some(Change::Reset {
                name,
                mark,
                audit: reset.audit.clone(),
            }),
            (None, true) => None,
            (_, false) => self.raised_by.is_some().then_some(Change::Raise { name, mark }),
        }
    }
}

/// Counts the raises that the ledger has refused, and has not taken since.
#[derive(Default)]
pub(super) struct UnstoredRaises(AtomicUsize);

impl UnstoredRaises {
    pub(super) fn any(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }

    fn note(&self, name: &str, was_unstored: bool, answer: &Result<Standing, StoreError>) {
        match (was_unstored, answer) {
            (false, Err(error)) => {
                // Only for the first of several raises that fail together.
                // The end of a tenure has its own line in the log.
                if self.0.fetch_add(1, Ordering::AcqRel) == 0 && !matches!(error, StoreError::NotOwner) {
                    tracing::error!(resource = name, %error, "a mark could not be made durable: raises get 503 until the store can save it");
                }
            }
            (true, Ok(_)) => {
                if self.0.fetch_sub(1, Ordering::AcqRel) == 1 {
                    tracing::info!("the store can save marks again");
                }
            }
            (false, Ok(_)) | (true, Err(_)) => {}
        }
    }
}

impl Keeper {
    /// Lets a fence go on, if it can: its timer has ended, or the last flight that it waited for.
    pub(super) fn advance(self: &Arc<Self>, fence: &Fence<'_>) {
        self.transition(fence, |core, now, hold| core.advance(&fence.door, now, hold));
    }

    /// Calls `step` with the time and the hold, unless the fence is at rest.
    pub(super) fn transition(
        self: &Arc<Self>,
        fence: &Fence<'_>,
        step: impl FnOnce(&mut Core, Moment, Moment) -> Effects,
    ) {
        let mut slot = fence.active();
        let Some(active) = slot.as_deref_mut() else { return };
        // Before the hold, because another wait can begin at the moment at which this one ends.
        let now = self.clock.now();
        let hold = self.hold_of(fence, active);
        let effects = step(&mut active.core, now, hold);
        let deferred = active.defer(effects);
        active::rest(&mut slot);
        drop(slot);
        self.carry_out(fence, deferred);
    }

    /// The moment before which the change that is under way at this fence must not go to the ledger.
    pub(super) fn hold_of(&self, fence: &Fence<'_>, active: &ActiveFence) -> Moment {
        match active.core.step() {
            Step::Open => Moment::default(),
            Step::Draining | Step::Committing(_) | Step::Unstored { .. } => {
                let token = active.core.highest().filter(|_| !active.core.is_resetting());
                self.hold_for(fence, &active.named(), token)
            }
        }
    }

    /// The same for a change that may begin now. If a rename holds it, its token counts from the next look on.
    pub(super) fn hold_of_change(&self, fence: &Fence<'_>, name: &str) -> Moment {
        self.hold_for(fence, name, None)
    }

    fn hold_for(&self, fence: &Fence<'_>, name: &str, token: Option<Token>) -> Moment {
        if self.renames.holds(name, token) {
            return Moment::NEVER;
        }
        match self.doubts.wait_of_change(fence.key(), name) {
            Wait::Over | Wait::Unchecked => Moment::default(),
            Wait::Until(until) => self.clock.moment(until),
            Wait::Proof => Moment::NEVER,
        }
    }

    /// The ledger's answer to a persist.
    fn durable(self: &Arc<Self>, key: Key, persist: Persist, answer: &Result<Standing, StoreError>) {
        let fence = &self.fences.at(key).expect("a shut fence stays in the table");
        let now = self.clock.now();
        let mut slot = fence.active();
        let active = slot
            .as_deref_mut()
            .expect("a fence that commits keeps its active state");
        let was_unstored = std::mem::replace(&mut active.unstored, answer.is_err());
        let before = active.core.mark();
        let (name, format, hold) = (active.named(), active.format, self.hold_of(fence, active));
        let was_away = fence.door.is_away();
        let effects = match answer {
            Ok(standing) => {
                let mark = standing.mark.map(|mark| mark.token);
                active.note_standing(&fence.door, standing);
                self.choose_stay(
                    fence,
                    &name,
                    format,
                    !persist.reset && active.storing_for.is_some(),
                );
                active
                    .core
                    .conclude(&fence.door, mark, standing.is_joined, now, hold)
            }
            Err(_) => active.core.durable(&fence.door, false, now, hold),
        };
        let has_risen = answer.is_ok() && !persist.reset && active.core.mark() >= Some(persist.token);
        let is_own = active.storing_for.is_some();
        let source = active.storing_for.clone().unwrap_or(Actor::Operator.into());
        let raise = (has_risen && is_own).then(|| events::Raise {
            resource: &name,
            token: persist.token,
            before,
            highest: active.core.highest(),
            format,
            drained: active.since.map_or(Duration::ZERO, |since| now.since(since)),
            by: source.by,
        });
        if active.core.step() == Step::Open
            && let Some(since) = active.since.take()
        {
            self.metrics.drain_seconds.observe(now.since(since));
        }
        let reset = (persist.reset && answer.is_ok())
            .then(|| active.reset_is_durable())
            .flatten();
        let deferred = active.defer(effects);
        active::rest(&mut slot);
        drop(slot);
        if was_away && answer.is_ok() {
            self.in_use.add(key, &name);
        }
        if answer.is_ok() && (before.is_none() || persist.reset) {
            self.sweeper.note(&name, format);
        }
        if let Some(raise) = raise {
            self.metrics.raise_by(raise, &source.raiser);
        }
        if let Some(audit) = reset {
            fence.set_only_read(false);
            self.raises.tell_reset(&name, persist.token, format, &audit);
        }
        self.unstored.note(&name, was_unstored, answer);
        self.carry_out(fence, deferred);
    }

    /// Does what a transition asked for. The caller holds no lock.
    pub(super) fn carry_out(self: &Arc<Self>, fence: &Fence<'_>, deferred: Deferred) {
        for waker in deferred.wake {
            waker.wake();
        }
        // Only a finding or the end of a link ends a wait without a time.
        if let Some(at) = deferred.timer.filter(|at| *at != Moment::NEVER) {
            self.timer.at(at, fence.key());
        }
        if let Some((name, token, format)) = deferred.announce
            && let Presence::Shared(crew) = self.ledger.footprint().presence
        {
            crew.announce(name, level(fence, token, format));
        }
        if let Some((persist, name, change)) = deferred.persist {
            self.persist(fence, persist, name, change);
        }
    }

    fn persist(
        self: &Arc<Self>,
        fence: &Fence<'_>,
        persist: Persist,
        name: Arc<str>,
        change: Option<Change>,
    ) {
        let (keeper, key) = (Arc::clone(self), fence.key());
        let done = move |answer: Result<Standing, StoreError>| keeper.durable(key, persist, &answer);
        self.fences.let_deletions_pass();
        let own = change
            .as_ref()
            .map(|change| level(fence, persist.token, change.mark().format));
        if let Presence::Shared(crew) = self.ledger.footprint().presence {
            let audit = change.as_ref().and_then(Change::audit).cloned();
            let own = own.map(if persist.reset { Own::Reset } else { Own::Raise });
            let on_reply = move |answer: Result<CrewReply, _>| done(answer.map(|reply| reply.standing));
            self.doubts.share_sessions_of(key);
            return crew.conclude(name, own, audit, Box::new(on_reply));
        }
        let standing = Standing {
            is_joined: true,
            mark: own.map(|own| Level {
                is_vacant: false,
                ..own
            }),
            want: None,
        };
        let change = change.expect("only a shared ledger tells of other gates' changes");
        self.ledger
            .submit(change, Box::new(move |answer| done(answer.map(|()| standing))));
    }
}

fn level(fence: &Fence<'_>, token: Token, format: TokenFormat) -> Level {
    Level {
        token,
        format,
        is_vacant: fence.door.is_vacant(),
    }
}
