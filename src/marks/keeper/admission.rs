//! The slow path of admission: how a request gets its [`Flight`], the right to be sent, if the fast path can't admit
//! it.
//!
//! That happens when its token is higher than the mark (the resource's highest token so far), so that it has to *raise*
//! the mark. It also happens while a raise is under way, and when the gate has yet to *join* the resource: to record in
//! the ledger, the durable storage of the marks, that it uses the resource.
//!
//! [`PendingAdmission::poll`] locks the fences (the state in memory) of all the request's resources, and runs their
//! state machines. That is one *arrival*. A request that has to wait arrives again each time one of its fences changes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::MappedMutexGuard;
use smallvec::SmallVec;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Sleep, sleep};

use super::active::{self, ActiveFence, WaiterId, WaiterKind};
use super::claim::{AdmissionError, FenceClaim};
use super::confirmation::TokenConfirmation;
use super::effects::DeferredEffects;
use super::fence_ref::FenceRef;
use super::flight::Flight;
use super::ownership::ExpiryWaiter;
use super::raises::{ProposalFlag, ResourceAccess, TokenOrigin};
use super::transition::KeeperContext;
use super::{Fence, Keeper};
use crate::decide::fence::{ArrivalDecision, Claim, FenceStep};
use crate::decide::resource::{
    self, ArrivalOutcome, ArrivalPart, ArrivingRequest, ResourceEffect, ResourceTransition,
};
use crate::observe::ListenerWarnings;
use crate::observe::events::RaiseSource;
use crate::observe::statement::{ClientStatement, RawStatement};

/// An admitted request.
#[derive(Debug)]
pub struct AdmittedFlight<'k> {
    /// The right to send the request.
    pub flight: Flight<'k>,
    /// Whether the request was the first with its token.
    pub raised: bool,
}

/// A raise or a join that a request has started.
#[derive(Debug)]
pub(crate) struct StartedRaise {
    is_raise: bool,
    /// A join can carry the request's token. This flag is set if the token has raised the mark that way.
    proposal_flag: Option<ProposalFlag>,
}

impl StartedRaise {
    /// Whether the request's token is known by now to have raised a mark.
    pub(crate) fn has_raised(&self) -> bool {
        self.is_raise || self.proposal_flag.as_ref().is_some_and(ProposalFlag::is_set)
    }

    /// Whether [`StartedRaise::has_raised`] is true, or can become so.
    pub(crate) fn may_raise(&self) -> bool {
        self.is_raise || self.proposal_flag.is_some()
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
    /// The slow path: compares the tokens with the marks, raises the marks if needed, and waits. Drop the result to
    /// give up; a raise that has begun goes on. `by` says who has sent the request.
    #[must_use]
    pub fn admit<'k, 'a>(
        self: &'k Arc<Self>,
        claims: &'a [FenceClaim<'a>],
        wait_limit: &'a WaitLimit,
        write: bool,
        by: RaiseSource,
    ) -> PendingAdmission<'k, 'a> {
        let mut waits: SmallVec<FenceWait<'k>, 1> = claims
            .iter()
            .enumerate()
            .map(|(index, fence_claim)| FenceWait {
                fence: self.fences.table.get_or_insert(self.fences.key(fence_claim.name)),
                index,
                access: ResourceAccess::of(write || by == RaiseSource::Operator, false),
                waiter: None,
            })
            .collect();
        waits.sort_by_key(|wait| wait.fence.key()); // all requests take the fences' locks in this order
        PendingAdmission {
            keeper: self,
            expiry: self.ownership.expiry_waiter(),
            claims,
            waits,
            wait_limit,
            permit: None,
            pause: None,
            confirmation: TokenConfirmation::new(
                self.issuers.get().filter(|_| by != RaiseSource::Operator),
                claims,
            ),
            request: ArrivingRequest::new(by == RaiseSource::Operator),
            proposal_flag: None,
            raised: false,
            write,
            by,
            statement: None,
            warnings: None,
        }
    }

    /// The step that the change of this resource's mark has reached, if requests wait for that change.
    pub(crate) fn step_with_waiters(&self, resource: &str) -> Option<FenceStep> {
        let fence = self.fences.get(resource)?;
        let slot = fence.active();
        let active = slot.as_ref()?;
        (active.count(WaiterKind::Waiting) > 0).then(|| active.core().step())
    }
}

/// A request that waits for its flight; see [`Keeper::admit`].
#[derive(Debug)]
pub struct PendingAdmission<'k, 'a> {
    keeper: &'k Arc<Keeper>,
    /// Wakes the request when this instance's ownership expires. `None` if it can't expire.
    expiry: Option<ExpiryWaiter>,
    claims: &'a [FenceClaim<'a>],
    /// One entry for each claim (a resource with its token), in the order in which the fences are locked.
    waits: SmallVec<FenceWait<'k>, 1>,
    wait_limit: &'a WaitLimit,
    /// This request's permit from `wait_limit`.
    permit: Option<SemaphorePermit<'a>>,
    /// See [`pause_after`].
    pause: Option<Pin<Box<Sleep>>>,
    confirmation: TokenConfirmation,
    request: ArrivingRequest,
    /// See [`StartedRaise::proposal_flag`].
    proposal_flag: Option<ProposalFlag>,
    /// Whether this request has begun a raise.
    raised: bool,
    write: bool,
    by: RaiseSource,
    /// What the client says about itself. A raise remembers it for operators.
    statement: Option<Arc<ClientStatement>>,
    warnings: Option<&'a ListenerWarnings>,
}

#[derive(Debug)]
struct FenceWait<'k> {
    fence: Fence<'k>,
    /// The position of this fence's claim in `claims`.
    index: usize,
    access: ResourceAccess,
    waiter: Option<WaiterId>,
}

impl<'a> PendingAdmission<'_, 'a> {
    /// Sets where a warning about the request's tokens goes.
    pub(crate) fn with_warnings(mut self, warnings: &'a ListenerWarnings) -> Self {
        self.warnings = Some(warnings);
        self
    }
}

impl<'k> PendingAdmission<'k, '_> {
    /// Describes the request, for the record of a raise. `stated` is what the client says about itself. `access` says
    /// for each claim whether the request reads or writes its resource.
    pub(crate) fn with_description(
        mut self,
        stated: &RawStatement,
        access: impl Fn(usize) -> ResourceAccess,
    ) -> Self {
        self.statement = stated.decoded();
        for wait in &mut self.waits {
            wait.access = access(wait.index);
        }
        self
    }

    /// Arrives at the fences, for the first time or again.
    ///
    /// `Pending` means that the waker is registered with each fence, or with a pause.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<AdmittedFlight<'k>, AdmissionError>> {
        if self.is_expired(cx) {
            return Poll::Ready(Err(AdmissionError::NotOwner));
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
                ArrivalOutcome::Compared(arrival) | ArrivalOutcome::Unjoined(arrival) => break arrival,
                ArrivalOutcome::Unconfirmed(parts) => {
                    let needed = parts.into_iter().map(|part| self.waits[part].index);
                    self.confirmation.query(self.claims, needed);
                }
            }
        };
        if let Some(refused) = AdmissionError::of(arrival, |part| self.waits[part].index) {
            return Poll::Ready(Err(refused));
        }
        let ArrivalDecision::Waits { raised } = arrival else {
            return Poll::Ready(Ok(self.finish_admission()));
        };
        self.raised |= raised;
        self.pause = pause_after(self.waits.len());
        Poll::Pending
    }

    /// Arrives at all fences under their locks. Also returns, for each fence, the effects to run after unlocking.
    fn arrive(&mut self, waker: &Waker) -> (ArrivalOutcome, SmallVec<DeferredEffects, 1>) {
        let keeper = self.keeper;
        let mut locked: SmallVec<_, 1> = SmallVec::new();
        let mut accesses: SmallVec<_, 8> = SmallVec::new();
        for wait in &mut self.waits {
            wait.fence.fast_path.touch();
            let mut slot = wait.fence.active();
            let fence_claim = &self.claims[wait.index];
            accesses.push((fence_claim, wait.access));
            active::get_or_create(&mut slot, &wait.fence).set_name(fence_claim.name);
            locked.push(LockedFenceWait {
                slot,
                fence: &wait.fence,
                fence_claim,
                access: wait.access,
                is_unconfirmed: self.confirmation.needs_query(wait.index),
                waiter: &mut wait.waiter,
            });
        }
        let statement = self.statement.as_ref();
        let origin = |part: usize| {
            let (fence_claim, access) = accesses[part];
            let Claim::Token(token) = fence_claim.claim else {
                unreachable!("the machine asks only for the origin of a token")
            };
            let raiser = keeper.raises.raiser(statement, access);
            keeper.raises.origin(token, fence_claim.format, self.by, raiser)
        };
        let mut parts: SmallVec<_, 1> = locked.iter_mut().map(|wait| wait.as_part(keeper)).collect();
        let outcome = resource::arrive(&mut parts, &mut self.request, origin, keeper.clock.now());
        let effects: SmallVec<_, 1> = parts.into_iter().map(ArrivalPart::into_effects).collect();
        let mut deferred = SmallVec::new();
        for (wait, effects) in locked.iter_mut().zip(effects) {
            deferred.push(wait.finish(keeper, effects, &outcome, waker));
        }
        (outcome, deferred)
    }

    fn carry_out(&mut self, deferred: SmallVec<DeferredEffects, 1>) {
        for (wait, mut deferred) in self.waits.iter().zip(deferred) {
            if deferred.has_raised {
                self.warn_if_unordered(&self.claims[wait.index]);
            }
            if deferred.has_proposal {
                deferred.proposal_flag = Some(self.proposal_flag.get_or_insert_default().clone());
            }
            self.keeper.carry_out(&wait.fence, deferred);
        }
    }

    /// Warns if the token that has just raised a mark is suspiciously low; see [`super::token_order`].
    fn warn_if_unordered(&self, fence_claim: &FenceClaim<'_>) {
        if let (Some(warnings), RaiseSource::Client(client), Claim::Token(token)) =
            (self.warnings, self.by, fence_claim.claim)
            && let Some(earlier) = self.keeper.token_order.record_raise(fence_claim)
        {
            let [token, earlier] = [token, earlier].map(|token| fence_claim.format.show(token));
            warnings.warn_of_unordered_token(
                format!("{} with token {token}, after token {earlier}", fence_claim.name),
                client,
            );
        }
    }

    fn finish_admission(&mut self) -> AdmittedFlight<'k> {
        if let [fence_claim] = self.claims
            && !self.raised
            && self.has_join_raised()
        {
            self.warn_if_unordered(fence_claim);
        }
        self.unregister();
        self.waits.sort_by_key(|wait| wait.index);
        let fence_refs = self
            .waits
            .drain(..)
            .inspect(|wait| self.keeper.fences.eager_releases.record_admission(&wait.fence))
            .map(|wait| FenceRef::new(wait.fence, self.claims[wait.index].claim))
            .collect();
        AdmittedFlight {
            flight: Flight::new(self.keeper, fence_refs, self.write),
            raised: self.raised || self.has_join_raised(),
        }
    }

    fn is_expired(&mut self, cx: &mut Context<'_>) -> bool {
        !self.keeper.is_owner()
            || self
                .expiry
                .as_mut()
                .is_some_and(|expiry| expiry.poll_expired(cx).is_ready())
    }

    /// The raise or join that the request has started, if any. It goes on even if the request gives up.
    pub(crate) fn started_raise(&self) -> Option<StartedRaise> {
        (self.raised || self.request.has_waited_for_join()).then(|| StartedRaise {
            is_raise: self.raised,
            proposal_flag: self.proposal_flag.clone(),
        })
    }

    fn has_join_raised(&self) -> bool {
        self.proposal_flag.as_ref().is_some_and(ProposalFlag::is_set)
    }

    /// The position of the claim whose token a lock service has yet to confirm, if the request waits for that.
    #[must_use]
    pub(crate) fn waits_for_confirmation(&self) -> Option<usize> {
        self.confirmation.waits_for()
    }

    /// Whether the request waits for the ledger, and not for older flights.
    #[must_use]
    pub(crate) fn waits_for_ledger(&self) -> bool {
        self.waits.iter().any(|wait| {
            let step = wait.fence.active().as_ref().map(|active| active.core().step());
            let name = self.claims[wait.index].name;
            match step {
                Some(FenceStep::Committing(_)) => self.keeper.doubts.waits_for_gates(name).is_none(),
                Some(FenceStep::Unstored { .. }) => true,
                Some(FenceStep::Open) => wait.fence.fast_path.is_unjoined(),
                Some(FenceStep::Draining) | None => false,
            }
        })
    }

    /// Returns the permit to `wait_limit`, and removes the request from the fences' lists of waiters.
    fn unregister(&mut self) {
        self.permit = None;
        for wait in &mut self.waits {
            if let Some(id) = wait.waiter.take() {
                active::remove_waiter(&wait.fence, id);
            }
        }
    }
}

impl Drop for PendingAdmission<'_, '_> {
    fn drop(&mut self) {
        self.unregister();
    }
}

/// A [`FenceWait`] whose fence is locked, and has its active state.
struct LockedFenceWait<'w, 'k> {
    slot: MappedMutexGuard<'w, Option<Box<ActiveFence>>>,
    fence: &'w Fence<'k>,
    fence_claim: &'w FenceClaim<'w>,
    access: ResourceAccess,
    is_unconfirmed: bool,
    waiter: &'w mut Option<WaiterId>,
}

impl LockedFenceWait<'_, '_> {
    fn as_part<'p>(&'p mut self, keeper: &'p Keeper) -> ArrivalPart<'p, TokenOrigin, KeeperContext<'p>> {
        let machine = &mut active::get_or_create(&mut self.slot, self.fence).machine;
        let context = KeeperContext::new(keeper, self.fence, Some(self.fence_claim.name));
        ArrivalPart {
            transition: ResourceTransition::new(machine, &self.fence.fast_path, context),
            purpose: self.fence_claim.purpose(),
            is_unconfirmed: self.is_unconfirmed,
        }
    }

    /// Does the work after an arrival that needs the fence's lock.
    fn finish(
        &mut self,
        keeper: &Keeper,
        effects: Vec<ResourceEffect<TokenOrigin>>,
        outcome: &ArrivalOutcome,
        waker: &Waker,
    ) -> DeferredEffects {
        let active = active::get_or_create(&mut self.slot, self.fence);
        // This comes before the request registers itself, so that it doesn't wake itself.
        let deferred = keeper.defer(self.fence, active, effects);
        let is_holder = outcome.has_accepted_tokens() && !self.fence_claim.has_no_token();
        if deferred.has_raised
            || deferred.has_first_holder
            || is_holder && self.access != ResourceAccess::Read
        {
            self.fence.set_only_read(self.access == ResourceAccess::Read);
        }
        if outcome.has_to_wait() {
            active.register(self.waiter, WaiterKind::Waiting, waker);
        }
        active::drop_if_idle(&mut self.slot);
        deferred
    }
}

/// The pause between two arrivals of a request with many fences. Each fence wakes the request, and each arrival locks
/// all fences. Without a pause, that would keep the CPU core and the ledger's thread busy for seconds (to see it, run
/// `.ci/bad-days 60 many_fences`).
fn pause_after(fences: usize) -> Option<Pin<Box<Sleep>>> {
    const FEW: usize = 64;
    const MICROS_PER_FENCE: u64 = 3;
    (fences > FEW).then(|| Box::pin(sleep(Duration::from_micros(MICROS_PER_FENCE * fences as u64))))
}
