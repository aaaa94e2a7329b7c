//! How a request gets a [`Flight`] if its tokens are not open: it raises, joins and waits at its fences.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::MappedMutexGuard;
use smallvec::SmallVec;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Sleep, sleep};

use super::active::{self, ActiveFence, WaiterId, WaiterKind};
use super::ask::{Ask, Refused};
use super::confirmation::Confirmation;
use super::effects::Deferred;
use super::fence_ref::FenceRef;
use super::flight::Flight;
use super::ownership::LapseWaiter;
use super::raises::{Access, OfferFlag, Source};
use super::transition::KeeperContext;
use super::{Fence, Keeper};
use crate::decide::fence::{Arrival, Claim, Step};
use crate::decide::resource::{
    self, ArrivalOutcome, ArrivalPart, ArrivingRequest, ResourceEffect, Transition,
};
use crate::observe::Warnings;
use crate::observe::events::Actor;
use crate::observe::statement::{Stated, Statement};

/// An admitted request.
#[derive(Debug)]
pub struct Admitted<'k> {
    /// The right to send the request.
    pub flight: Flight<'k>,
    /// Whether the request was the first with its token.
    pub raised: bool,
}

/// A raise or a join that a request has started.
#[derive(Debug)]
pub(crate) struct Begun {
    is_raise: bool,
    offer_flag: Option<OfferFlag>,
}

impl Begun {
    /// Whether the request's token is known by now to be the first of its kind.
    pub(crate) fn has_raised(&self) -> bool {
        self.is_raise || self.offer_flag.as_ref().is_some_and(OfferFlag::is_set)
    }

    /// Whether [`Begun::has_raised`] is true, or can become so.
    pub(crate) fn may_raise(&self) -> bool {
        self.is_raise || self.offer_flag.is_some()
    }
}

/// Limits how many requests of one listener wait.
#[derive(Debug)]
pub struct WaitLimit(Semaphore);

impl WaitLimit {
    /// Room for `waiting_max` requests.
    #[must_use]
    pub fn new(waiting_max: usize) -> WaitLimit {
        WaitLimit(Semaphore::new(waiting_max.min(Semaphore::MAX_PERMITS)))
    }

    /// How many more requests may wait at this moment.
    pub(crate) fn free(&self) -> usize {
        self.0.available_permits()
    }
}

impl Keeper {
    /// The slow path: compares, raises, and waits. Drop the admission to give up; the raise goes on. `by` is
    /// the origin of the request.
    #[must_use]
    pub fn admit<'k, 'a>(
        self: &'k Arc<Self>,
        asks: &'a [Ask<'a>],
        wait_limit: &'a WaitLimit,
        write: bool,
        by: Actor,
    ) -> Admission<'k, 'a> {
        let mut waits: SmallVec<[Wait<'k>; 1]> = asks
            .iter()
            .enumerate()
            .map(|(index, ask)| Wait {
                fence: self.fences.table.get_or_bare(self.fences.key(ask.name)),
                index,
                access: Access::of(write || by == Actor::Operator, false),
                waiter: None,
            })
            .collect();
        waits.sort_by_key(|wait| wait.fence.key()); // all requests take the fences' locks in this order
        Admission {
            keeper: self,
            lapse: self.ownership.lapse_waiter(),
            asks,
            waits,
            wait_limit,
            permit: None,
            pause: None,
            confirmation: Confirmation::new(self.issuers.get().filter(|_| by != Actor::Operator), asks),
            request: ArrivingRequest::new(by == Actor::Operator),
            offer_flag: None,
            raised: false,
            write,
            by,
            statement: None,
            warnings: None,
        }
    }

    /// How far the change of this resource's mark is, if requests wait for it.
    pub(crate) fn step_with_waiters(&self, resource: &str) -> Option<Step> {
        let fence = self.fences.get(resource)?;
        let slot = fence.active();
        let active = slot.as_ref()?;
        (active.count(WaiterKind::Waiting) > 0).then(|| active.core().step())
    }
}

/// A request that waits for its flight; see [`Keeper::admit`].
#[derive(Debug)]
pub struct Admission<'k, 'a> {
    keeper: &'k Arc<Keeper>,
    /// Wakes the request when ownership lapses, if it can.
    lapse: Option<LapseWaiter>,
    asks: &'a [Ask<'a>],
    waits: SmallVec<[Wait<'k>; 1]>,
    wait_limit: &'a WaitLimit,
    /// This request's place in `wait_limit`.
    permit: Option<SemaphorePermit<'a>>,
    /// See [`pause_after`].
    pause: Option<Pin<Box<Sleep>>>,
    confirmation: Confirmation,
    request: ArrivingRequest,
    offer_flag: Option<OfferFlag>,
    raised: bool,
    write: bool,
    by: Actor,
    statement: Option<Arc<Statement>>,
    warnings: Option<&'a Warnings>,
}

#[derive(Debug)]
struct Wait<'k> {
    fence: Fence<'k>,
    /// The ask of this fence.
    index: usize,
    access: Access,
    waiter: Option<WaiterId>,
}

impl<'a> Admission<'_, 'a> {
    /// Says where a warning about the request's tokens goes.
    pub(crate) fn warning_to(mut self, warnings: &'a Warnings) -> Self {
        self.warnings = Some(warnings);
        self
    }
}

impl<'k> Admission<'k, '_> {
    /// Adds what a raise remembers of the request: the client's statement, and for each ask what the request
    /// does with its resource.
    pub(crate) fn described(mut self, stated: &Stated, access: impl Fn(usize) -> Access) -> Self {
        self.statement = stated.decoded();
        for wait in &mut self.waits {
            wait.access = access(wait.index);
        }
        self
    }

    /// Arrives at the fences, for the first time or again.
    ///
    /// Pending means that the waker is registered with each of them, or with a pause.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Admitted<'k>, Refused>> {
        if self.is_lapsed(cx) {
            return Poll::Ready(Err(Refused::NotOwner));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
        }
        self.permit = self
            .permit
            .take()
            .or_else(|| self.wait_limit.0.try_acquire().ok());
        self.request.may_wait = self.permit.is_some();
        let arrival = loop {
            ready!(self.confirmation.poll(cx))?;
            let (outcome, deferred) = self.arrive(cx.waker());
            self.carry_out(deferred);
            match outcome {
                ArrivalOutcome::Compared(arrival) | ArrivalOutcome::Away(arrival) => break arrival,
                ArrivalOutcome::Unconfirmed(parts) => {
                    let needed = parts.into_iter().map(|part| self.waits[part].index);
                    self.confirmation.ask(self.asks, needed);
                }
            }
        };
        if let Some(refused) = Refused::of(arrival, |part| self.waits[part].index) {
            return Poll::Ready(Err(refused));
        }
        let Arrival::Waits { raised } = arrival else {
            return Poll::Ready(Ok(self.admitted()));
        };
        self.raised |= raised;
        self.pause = pause_after(self.waits.len());
        Poll::Pending
    }

    /// Arrives at all fences under their locks. Returns what is left to do for each fence.
    fn arrive(&mut self, waker: &Waker) -> (ArrivalOutcome, SmallVec<[Deferred; 1]>) {
        let keeper = self.keeper;
        let mut locked: SmallVec<[_; 1]> = SmallVec::new();
        let mut accesses: SmallVec<[_; 8]> = SmallVec::new();
        for wait in &mut self.waits {
            wait.fence.door.touch();
            let mut slot = wait.fence.active();
            let ask = &self.asks[wait.index];
            accesses.push((ask, wait.access));
            active::open(&mut slot, &wait.fence).set_name(ask.name);
            locked.push(LockedWait {
                slot,
                fence: &wait.fence,
                ask,
                access: wait.access,
                is_unconfirmed: self.confirmation.is_unasked(wait.index),
                waiter: &mut wait.waiter,
            });
        }
        let statement = self.statement.as_ref();
        let origin = |part: usize| {
            let (ask, access) = accesses[part];
            let Claim::Token(token) = ask.claim else {
                unreachable!("the machine asks only for the origin of a token")
            };
            let raiser = keeper.raises.raiser(statement, access);
            keeper.raises.source(token, ask.format, self.by, raiser)
        };
        let mut parts: SmallVec<[_; 1]> = locked.iter_mut().map(|wait| wait.as_part(keeper)).collect();
        let outcome = resource::arrive(&mut parts, &mut self.request, origin, keeper.clock.now());
        let effects: SmallVec<[_; 1]> = parts.into_iter().map(ArrivalPart::into_effects).collect();
        let mut deferred = SmallVec::new();
        for (wait, effects) in locked.iter_mut().zip(effects) {
            deferred.push(wait.finish(keeper, effects, &outcome, waker));
        }
        (outcome, deferred)
    }

    fn carry_out(&mut self, deferred: SmallVec<[Deferred; 1]>) {
        for (wait, mut deferred) in self.waits.iter().zip(deferred) {
            if deferred.has_raised {
                self.check_order(&self.asks[wait.index]);
            }
            if deferred.has_offer {
                deferred.offer_flag = Some(self.offer_flag.get_or_insert_default().clone());
            }
            self.keeper.carry_out(&wait.fence, deferred);
        }
    }

    /// The request has raised the mark of this ask.
    fn check_order(&self, ask: &Ask<'_>) {
        if let (Some(warnings), Actor::Client(client), Claim::Token(token)) =
            (self.warnings, self.by, ask.claim)
            && let Some(earlier) = self.keeper.token_order.note_raise(ask)
        {
            let [token, earlier] = [token, earlier].map(|token| ask.format.show(token));
            warnings.unordered_token(
                format!("{} with token {token}, after token {earlier}", ask.name),
                client,
            );
        }
    }

    fn admitted(&mut self) -> Admitted<'k> {
        if let [ask] = self.asks
            && !self.raised
            && self.has_join_raised()
        {
            self.check_order(ask);
        }
        self.leave();
        self.waits.sort_by_key(|wait| wait.index);
        let fence_refs = self
            .waits
            .drain(..)
            .inspect(|wait| self.keeper.fences.brief.note_admission(&wait.fence))
            .map(|wait| FenceRef::new(wait.fence, self.asks[wait.index].claim))
            .collect();
        Admitted {
            flight: Flight::new(self.keeper, fence_refs, self.write),
            raised: self.raised || self.has_join_raised(),
        }
    }

    fn is_lapsed(&mut self, cx: &mut Context<'_>) -> bool {
        !self.keeper.is_owner()
            || self
                .lapse
                .as_mut()
                .is_some_and(|lapse| lapse.poll_lapsed(cx).is_ready())
    }

    /// What the request has started, which goes on without it.
    pub(crate) fn begun(&self) -> Option<Begun> {
        (self.raised || self.request.has_waited_for_join()).then(|| Begun {
            is_raise: self.raised,
            offer_flag: self.offer_flag.clone(),
        })
    }

    fn has_join_raised(&self) -> bool {
        self.offer_flag.as_ref().is_some_and(OfferFlag::is_set)
    }

    /// The ask for which the request waits for a lock service, if it does.
    #[must_use]
    pub fn waits_for_confirmation(&self) -> Option<usize> {
        self.confirmation.waits_for()
    }

    /// Whether the request waits for the ledger, and not for older flights.
    #[must_use]
    pub fn waits_for_the_store(&self) -> bool {
        self.waits.iter().any(|wait| {
            let step = wait.fence.active().as_ref().map(|active| active.core().step());
            let name = self.asks[wait.index].name;
            match step {
                Some(Step::Committing(_)) => self.keeper.doubts.waits_for_gates(name).is_none(),
                Some(Step::Unstored { .. }) => true,
                Some(Step::Open) => wait.fence.door.is_away(),
                Some(Step::Draining) | None => false,
            }
        })
    }

    /// Frees the place in `wait_limit` and the places in the fences' lists of waiters.
    fn leave(&mut self) {
        self.permit = None;
        for wait in &mut self.waits {
            if let Some(id) = wait.waiter.take() {
                active::forget(&wait.fence, id);
            }
        }
    }
}

impl Drop for Admission<'_, '_> {
    fn drop(&mut self) {
        self.leave();
    }
}

/// A [`Wait`] whose fence is locked, and has its active state.
struct LockedWait<'w, 'k> {
    slot: MappedMutexGuard<'w, Option<Box<ActiveFence>>>,
    fence: &'w Fence<'k>,
    ask: &'w Ask<'w>,
    access: Access,
    is_unconfirmed: bool,
    waiter: &'w mut Option<WaiterId>,
}

impl LockedWait<'_, '_> {
    fn as_part<'p>(&'p mut self, keeper: &'p Keeper) -> ArrivalPart<'p, Source, KeeperContext<'p>> {
        let machine = &mut active::open(&mut self.slot, self.fence).machine;
        let context = KeeperContext::new(keeper, self.fence, Some(self.ask.name));
        ArrivalPart {
            transition: Transition::new(machine, &self.fence.door, context),
            purpose: self.ask.purpose(),
            is_unconfirmed: self.is_unconfirmed,
        }
    }

    /// Does what needs the lock after an arrival.
    fn finish(
        &mut self,
        keeper: &Keeper,
        effects: Vec<ResourceEffect<Source>>,
        outcome: &ArrivalOutcome,
        waker: &Waker,
    ) -> Deferred {
        let active = active::open(&mut self.slot, self.fence);
        // Before this request registers itself, since it need not wake itself.
        let deferred = keeper.defer(self.fence, active, effects);
        let is_holder = outcome.has_accepted_tokens() && !self.ask.is_bare();
        if deferred.has_raised || deferred.has_occupied || is_holder && self.access != Access::Read {
            self.fence.set_only_read(self.access == Access::Read);
        }
        if outcome.has_to_wait() {
            active.register(self.waiter, WaiterKind::Waiting, waker);
        }
        active::rest(&mut self.slot);
        deferred
    }
}

/// The least time until a request with many fences arrives again. Each fence wakes the request, and each
/// arrival locks all fences. Without a pause, that would keep the core and the ledger's thread busy for
/// seconds (`.ci/bad-days 60 many_fences`).
fn pause_after(fences: usize) -> Option<Pin<Box<Sleep>>> {
    const FEW: usize = 64;
    const MICROS_PER_FENCE: u64 = 3;
    (fences > FEW).then(|| Box::pin(sleep(Duration::from_micros(MICROS_PER_FENCE * fences as u64))))
}
