//! Decides about a request that the lock-free fast path could not admit. The request *arrives* at the *fences* (the
//! in-memory state) of all its resources at once. It is admitted, is refused, or has to wait and arrive again.
//!
//! 1. The gate *joins* each resource: it records in the ledger (its durable storage) that it uses the resource.
//! 2. A resource without a *mark* (a stored highest token) is checked against its *floor*, the lowest valid token.
//! 3. A lock service confirms new tokens, if the configuration asks for that.
//! 4. The tokens are compared, and a higher token starts a *raise* of the mark.
//!
//! The code is pure. Its caller, the *shell*, holds the locks of the fences and carries out the effects.

use smallvec::SmallVec;

use super::ResourceTransition;
use super::effect::{JoinRequest, ResourceEffect, ResourceNotification};
use super::event::ResourceContext;
use crate::base::Moment;
use crate::decide::fence::{
    self, ArrivalDecision, Claim, ClaimComparison, FenceEffects, FenceStep, LockedFence,
};
use crate::decide::membership::JoinPurpose;

/// What the state machine knows of a request. The shell keeps it from one arrival to the next.
#[derive(Clone, Copy, Hash, Debug)]
pub(crate) struct ArrivingRequest {
    /// False if too many requests wait already.
    pub(crate) may_wait: bool,
    is_operator: bool,
    /// When the request first had to wait for a join.
    came_at: Option<Moment>,
}

impl ArrivingRequest {
    pub(crate) const fn new(is_operator: bool) -> ArrivingRequest {
        ArrivingRequest {
            may_wait: true,
            is_operator,
            came_at: None,
        }
    }

    pub(crate) fn has_waited_for_join(&self) -> bool {
        self.came_at.is_some()
    }
}

/// One resource that a request needs.
pub(crate) struct ArrivalPart<'a, O, C> {
    pub(crate) transition: ResourceTransition<'a, O, C>,
    /// What the request presents for the resource. Its field `proposed_token` is not set yet.
    pub(crate) purpose: JoinPurpose,
    /// A lock service has to confirm the token before it can count as a new holder's.
    pub(crate) is_unconfirmed: bool,
}

/// The result of [`arrive`]. Each index in it is the position of an [`ArrivalPart`].
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum ArrivalOutcome {
    /// The request was compared with the marks or the floors of its resources.
    Compared(ArrivalDecision),
    /// The gate has not joined a resource. The request waits for the join, or a cached mark or a failed join refuses it.
    Unjoined(ArrivalDecision),
    /// Ask the lock services about these parts, and arrive again. Nothing has changed.
    Unconfirmed(Vec<usize>),
}

impl ArrivalOutcome {
    /// Whether the shell has to register the request at each of its fences, so that it arrives again.
    pub(crate) fn has_to_wait(&self) -> bool {
        use ArrivalOutcome::{Compared, Unjoined};
        matches!(
            self,
            Compared(ArrivalDecision::Waits { .. }) | Unjoined(ArrivalDecision::Waits { .. })
        )
    }

    /// Whether each token of the request is the highest one of its resource now.
    pub(crate) fn has_accepted_tokens(&self) -> bool {
        matches!(
            self,
            ArrivalOutcome::Compared(
                ArrivalDecision::Admitted | ArrivalDecision::Waits { .. } | ArrivalDecision::Unstored
            )
        )
    }
}

/// Handles the first or a later arrival of a request. `origin` says who has sent the token of a part.
///
/// Afterwards the shell has to carry out [`ArrivalPart::into_effects`] for each part.
pub(crate) fn arrive<O: Clone, C: ResourceContext>(
    parts: &mut [ArrivalPart<'_, O, C>],
    request: &mut ArrivingRequest,
    origin: impl Fn(usize) -> O,
    now: Moment,
) -> ArrivalOutcome {
    for part in &mut *parts {
        part.transition.machine.format.get_or_insert(part.purpose.format);
    }
    if needs_join(parts) {
        return ArrivalOutcome::Unjoined(join_first(parts, request, origin, now));
    }
    let mut indexed = parts.iter().enumerate();
    if let Some(refusal) = indexed.find_map(|(index, part)| part.floor_refusal(index)) {
        return ArrivalOutcome::Compared(refusal);
    }
    let unconfirmed = parts_to_confirm(parts);
    match (unconfirmed.is_empty(), request.may_wait) {
        (true, may_wait) => ArrivalOutcome::Compared(compare_and_raise(parts, may_wait, origin, now)),
        (false, true) => ArrivalOutcome::Unconfirmed(unconfirmed),
        (false, false) => ArrivalOutcome::Compared(ArrivalDecision::Overloaded),
    }
}

/// Whether a resource must be joined first. A gate that doesn't share its ledger knows all marks, and its raises also
/// record the use of the resource. So such a gate joins only for a request that it would admit without a raise.
fn needs_join<O: Clone, C: ResourceContext>(parts: &[ArrivalPart<'_, O, C>]) -> bool {
    let Some(unjoined) = parts.iter().find(|part| part.transition.is_unjoined()) else {
        return false;
    };
    unjoined.transition.context.is_shared() || parts.iter().all(ArrivalPart::fits_the_mark)
}

/// Joins the unjoined resources, unless a cached mark refuses the request.
fn join_first<O: Clone, C: ResourceContext>(
    parts: &mut [ArrivalPart<'_, O, C>],
    request: &mut ArrivingRequest,
    origin: impl Fn(usize) -> O,
    now: Moment,
) -> ArrivalDecision {
    let has_waited = request.has_waited_for_join();
    let came_at = *request.came_at.get_or_insert(now);
    for (index, part) in parts.iter_mut().enumerate() {
        let cached_mark = part.transition.machine.cached_mark;
        if let Some(refusal) = cached_mark.and_then(|mark| mark.refusal(&part.purpose, index, came_at)) {
            part.transition.notify(ResourceNotification::Refused);
            return refusal;
        }
    }
    // A request with several resources must raise all of them or none, and separate joins can't promise that.
    let may_propose = request.may_wait && matches!(parts, [only] if !only.is_unconfirmed);
    let mut arrival = ArrivalDecision::Waits { raised: false };
    for (index, part) in parts.iter_mut().enumerate() {
        let transition = &mut part.transition;
        if has_waited && transition.is_unjoined() && transition.machine.has_join_failed() {
            // The ledger could not store the usage record.
            arrival = ArrivalDecision::Unstored;
        } else if transition.can_start_join() {
            let proposal = may_propose
                .then(|| transition.proposed_token_of(&part.purpose, now))
                .flatten();
            transition.start_join(JoinRequest {
                purpose: JoinPurpose {
                    proposed_token: proposal,
                    ..part.purpose
                },
                is_operator: request.is_operator,
                proposed_by: proposal.map(|_| origin(index)),
            });
        }
    }
    arrival
}

/// The parts whose token would count as a new holder's, and still needs a confirmation. The list is empty for a
/// request that is refused anyway.
fn parts_to_confirm<O, C>(parts: &[ArrivalPart<'_, O, C>]) -> Vec<usize> {
    let mut unconfirmed = Vec::new();
    if !parts.iter().any(|part| part.is_unconfirmed) {
        return unconfirmed;
    }
    for (index, part) in parts.iter().enumerate() {
        let JoinPurpose { claim, max_step, .. } = part.purpose;
        let core = &part.transition.machine.core;
        let is_new_holder = match core.compare(claim) {
            ClaimComparison::Stale { .. } | ClaimComparison::Missing => return Vec::new(),
            ClaimComparison::Raise if core.exceeds_max_step(claim, max_step).is_some() => return Vec::new(),
            ClaimComparison::Raise => true,
            ClaimComparison::Equal | ClaimComparison::Pending => part.transition.fast_path.is_vacant(),
        };
        if is_new_holder && part.has_token() && part.is_unconfirmed {
            unconfirmed.push(index);
        }
    }
    unconfirmed
}

/// Compares the request with its fences, and raises them if needed. Each fence must know its mark.
fn compare_and_raise<O: Clone, C: ResourceContext>(
    parts: &mut [ArrivalPart<'_, O, C>],
    may_wait: bool,
    origin: impl Fn(usize) -> O,
    now: Moment,
) -> ArrivalDecision {
    let mut not_before: SmallVec<Moment, 2> = SmallVec::new();
    let mut fences: SmallVec<LockedFence<'_>, 1> = SmallVec::new();
    for part in &mut *parts {
        not_before.push(part.transition.context.not_before(None, now));
        fences.push(part.as_locked_fence());
    }
    let mut arrival = fence::arrive(&mut fences, may_wait, now, |index| not_before[index]);
    let effects: SmallVec<FenceEffects, 1> = fences.iter().map(|fence| fence.effects).collect();
    drop(fences);
    if arrival == ArrivalDecision::Admitted && parts.iter().any(ArrivalPart::waits_for_old_writes) {
        arrival = match may_wait {
            true => ArrivalDecision::Waits { raised: false },
            false => ArrivalDecision::Overloaded,
        };
    }
    match arrival {
        ArrivalDecision::Admitted | ArrivalDecision::Waits { .. } | ArrivalDecision::Unstored => {
            for (index, part) in parts.iter_mut().enumerate().filter(|(_, part)| part.has_token()) {
                part.transition
                    .accept_token(effects[index], || origin(index), now);
            }
        }
        ArrivalDecision::Stale { index, .. }
        | ArrivalDecision::Missing { index }
        | ArrivalDecision::StepTooLarge { index, .. } => {
            parts[index].transition.notify(ResourceNotification::Refused);
        }
        ArrivalDecision::Overloaded => {}
    }
    arrival
}

impl<O, C> ArrivalPart<'_, O, C> {
    pub(crate) fn into_effects(self) -> Vec<ResourceEffect<O>> {
        self.transition.effects
    }

    fn has_token(&self) -> bool {
        matches!(self.purpose.claim, Claim::Token(_))
    }

    fn as_locked_fence(&mut self) -> LockedFence<'_> {
        LockedFence {
            core: &mut self.transition.machine.core,
            fast_path: self.transition.fast_path,
            claim: self.purpose.claim,
            max_step: self.purpose.max_step,
            effects: FenceEffects::default(),
        }
    }
}

impl<O: Clone, C: ResourceContext> ArrivalPart<'_, O, C> {
    fn fits_the_mark(&self) -> bool {
        let comparison = self.transition.machine.core.compare(self.purpose.claim);
        comparison == ClaimComparison::Equal && self.floor_refusal(0).is_none()
    }

    fn floor_refusal(&self, index: usize) -> Option<ArrivalDecision> {
        self.transition.floor_refusal(&self.purpose, index)
    }

    /// Whether the request has to wait although its token is the mark.
    fn waits_for_old_writes(&self) -> bool {
        matches!(self.purpose.claim, Claim::Token(token) if self.transition.context.waits_for_old_writes(token))
    }
}

impl<O: Clone, C: ResourceContext> ResourceTransition<'_, O, C> {
    /// Why the floor refuses the request, if the resource has seen no token. A floor refuses what the forgotten mark
    /// would have refused. It admits nothing: even an equal token needs a raise.
    pub(super) fn floor_refusal(&self, purpose: &JoinPurpose, index: usize) -> Option<ArrivalDecision> {
        if self.machine.core.highest().is_some() {
            return None;
        }
        purpose.refusal(index, self.context.floor(purpose.format)?)
    }

    /// Records that a request has the highest token. If it has raised the fence, `effects` are those of the raise.
    pub(super) fn accept_token(&mut self, effects: FenceEffects, origin: impl Fn() -> O, now: Moment) {
        // On an arrival, `wake` is set only if the fast path was shut, which means that a raise has begun.
        let has_raised = effects.wake;
        if has_raised {
            let origin = origin();
            self.machine.draining_since.get_or_insert(now);
            self.machine.raised_by = Some(origin.clone());
            self.notify(ResourceNotification::RaiseBegun(origin));
        }
        if self.fast_path.is_vacant() {
            self.record_known_holder(origin());
        }
        self.push_effects(effects);
    }

    /// Records that the highest token has a known holder now. So far it had none: the fence was *vacant*.
    fn record_known_holder(&mut self, origin: O) {
        let machine = &mut *self.machine;
        self.fast_path.set_vacant(false);
        machine.raised_by = Some(origin.clone());
        let step = machine.core.step();
        if matches!(step, FenceStep::Committing(persist) if Some(persist.token) == machine.core.highest()) {
            machine.persisting_origin = Some(origin.clone());
        }
        let mark = machine.core.mark().filter(|_| step == FenceStep::Open);
        self.notify(ResourceNotification::Occupied { mark, origin });
    }
}
