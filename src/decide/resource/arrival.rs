//! A request arrives at all its fences at once. It is admitted, refused, or has to wait and arrive again.

use smallvec::SmallVec;

use super::Transition;
use super::effect::{JoinRequest, Notification, ResourceEffect};
use super::event::ResourceContext;
use crate::base::Moment;
use crate::decide::crew::Purpose;
use crate::decide::fence::{self, Arrival, Claim, Comparison, Effects, Party, Step};

/// What the machine knows of a request. The shell keeps it from one arrival to the next.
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
    pub(crate) transition: Transition<'a, O, C>,
    /// What the request presents. It has no offer.
    pub(crate) purpose: Purpose,
    /// A lock service has to confirm the token before it can count as a new holder's.
    pub(crate) is_unconfirmed: bool,
}

/// The result of [`arrive`]. An index is that of a part.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum ArrivalOutcome {
    /// The request was compared with the marks or the floors of its resources.
    Compared(Arrival),
    /// A fence is away. The request waits for joins, or a cached mark or a failed join refuses it.
    Away(Arrival),
    /// Ask the lock services about these parts, and arrive again. Nothing has changed.
    Unconfirmed(Vec<usize>),
}

impl ArrivalOutcome {
    /// Whether the shell has to register the request at each of its fences, so that it arrives again.
    pub(crate) fn has_to_wait(&self) -> bool {
        use ArrivalOutcome::{Away, Compared};
        matches!(
            self,
            Compared(Arrival::Waits { .. }) | Away(Arrival::Waits { .. })
        )
    }

    /// Whether each token of the request is the highest one of its resource now.
    pub(crate) fn has_accepted_tokens(&self) -> bool {
        matches!(
            self,
            ArrivalOutcome::Compared(Arrival::Admitted | Arrival::Waits { .. } | Arrival::Unstored)
        )
    }
}

/// Takes a request, for the first time or again. `origin` gives the origin of a part's token.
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
        return ArrivalOutcome::Away(join_first(parts, request, origin, now));
    }
    let mut indexed = parts.iter().enumerate();
    if let Some(refusal) = indexed.find_map(|(index, part)| part.floor_refusal(index)) {
        return ArrivalOutcome::Compared(refusal);
    }
    let unconfirmed = parts_to_confirm(parts);
    match (unconfirmed.is_empty(), request.may_wait) {
        (true, may_wait) => ArrivalOutcome::Compared(compare_and_raise(parts, may_wait, origin, now)),
        (false, true) => ArrivalOutcome::Unconfirmed(unconfirmed),
        (false, false) => ArrivalOutcome::Compared(Arrival::Overloaded),
    }
}

/// A single gate knows all marks, and its raise records the use too. So it joins only for an admission.
fn needs_join<O: Clone, C: ResourceContext>(parts: &[ArrivalPart<'_, O, C>]) -> bool {
    let Some(away) = parts.iter().find(|part| part.transition.is_away()) else {
        return false;
    };
    away.transition.context.is_shared() || parts.iter().all(ArrivalPart::fits_the_mark)
}

/// Joins the resources that are away, unless a cached mark refuses the request.
fn join_first<O: Clone, C: ResourceContext>(
    parts: &mut [ArrivalPart<'_, O, C>],
    request: &mut ArrivingRequest,
    origin: impl Fn(usize) -> O,
    now: Moment,
) -> Arrival {
    let has_waited = request.has_waited_for_join();
    let came_at = *request.came_at.get_or_insert(now);
    for (index, part) in parts.iter_mut().enumerate() {
        let cached_mark = part.transition.machine.cached_mark;
        if let Some(refusal) = cached_mark.and_then(|mark| mark.refusal(&part.purpose, index, came_at)) {
            part.transition.notify(Notification::Refused);
            return refusal;
        }
    }
    // A request with several resources raises all of them or none, and one join can't promise that.
    let may_offer = request.may_wait && matches!(parts, [only] if !only.is_unconfirmed);
    let mut arrival = Arrival::Waits { raised: false };
    for (index, part) in parts.iter_mut().enumerate() {
        let transition = &mut part.transition;
        if has_waited && transition.is_away() && transition.machine.has_join_failed() {
            // The ledger could not store the use.
            arrival = Arrival::Unstored;
        } else if transition.can_start_join() {
            let offer = may_offer
                .then(|| transition.offer_of(&part.purpose, now))
                .flatten();
            transition.start_join(JoinRequest {
                purpose: Purpose {
                    offer,
                    ..part.purpose
                },
                is_operator: request.is_operator,
                offered_by: offer.map(|_| origin(index)),
            });
        }
    }
    arrival
}

/// The parts whose token would count as a new holder's without a confirmation. A request that is refused anyway has none.
fn parts_to_confirm<O, C>(parts: &[ArrivalPart<'_, O, C>]) -> Vec<usize> {
    let mut unconfirmed = Vec::new();
    if !parts.iter().any(|part| part.is_unconfirmed) {
        return unconfirmed;
    }
    for (index, part) in parts.iter().enumerate() {
        let Purpose { claim, max_step, .. } = part.purpose;
        let core = &part.transition.machine.core;
        let is_new_holder = match core.compare(claim) {
            Comparison::Stale { .. } | Comparison::Missing => return Vec::new(),
            Comparison::Raise if core.leaps(claim, max_step).is_some() => return Vec::new(),
            Comparison::Raise => true,
            Comparison::Equal | Comparison::Pending => part.transition.door.is_vacant(),
        };
        if is_new_holder && part.has_token() && part.is_unconfirmed {
            unconfirmed.push(index);
        }
    }
    unconfirmed
}

/// Lets the fences decide, all of which know their mark.
fn compare_and_raise<O: Clone, C: ResourceContext>(
    parts: &mut [ArrivalPart<'_, O, C>],
    may_wait: bool,
    origin: impl Fn(usize) -> O,
    now: Moment,
) -> Arrival {
    let mut holds: SmallVec<[Moment; 2]> = SmallVec::new();
    let mut parties: SmallVec<[Party<'_>; 1]> = SmallVec::new();
    for part in &mut *parts {
        holds.push(part.transition.context.hold(None, now));
        parties.push(part.as_party());
    }
    let mut arrival = fence::arrive_held(&mut parties, may_wait, now, |index| holds[index]);
    let effects: SmallVec<[Effects; 1]> = parties.iter().map(|party| party.effects).collect();
    drop(parties);
    if arrival == Arrival::Admitted && parts.iter().any(ArrivalPart::waits_for_old_writes) {
        arrival = match may_wait {
            true => Arrival::Waits { raised: false },
            false => Arrival::Overloaded,
        };
    }
    match arrival {
        Arrival::Admitted | Arrival::Waits { .. } | Arrival::Unstored => {
            for (index, part) in parts.iter_mut().enumerate().filter(|(_, part)| part.has_token()) {
                part.transition
                    .accept_token(effects[index], || origin(index), now);
            }
        }
        Arrival::Stale { index, .. } | Arrival::Missing { index } | Arrival::StepTooLarge { index, .. } => {
            parts[index].transition.notify(Notification::Refused);
        }
        Arrival::Overloaded => {}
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

    fn as_party(&mut self) -> Party<'_> {
        Party {
            core: &mut self.transition.machine.core,
            door: self.transition.door,
            claim: self.purpose.claim,
            max_step: self.purpose.max_step,
            effects: Effects::default(),
        }
    }
}

impl<O: Clone, C: ResourceContext> ArrivalPart<'_, O, C> {
    fn fits_the_mark(&self) -> bool {
        let comparison = self.transition.machine.core.compare(self.purpose.claim);
        comparison == Comparison::Equal && self.floor_refusal(0).is_none()
    }

    fn floor_refusal(&self, index: usize) -> Option<Arrival> {
        self.transition.floor_refusal(&self.purpose, index)
    }

    /// Whether the request has to wait although its token is the mark.
    fn waits_for_old_writes(&self) -> bool {
        matches!(self.purpose.claim, Claim::Token(token) if self.transition.context.waits_for_old_writes(token))
    }
}

impl<O: Clone, C: ResourceContext> Transition<'_, O, C> {
    /// A floor refuses what the forgotten mark would have refused. It admits nothing: even an equal token needs a raise.
    pub(super) fn floor_refusal(&self, purpose: &Purpose, index: usize) -> Option<Arrival> {
        if self.machine.core.highest().is_some() {
            return None;
        }
        purpose.refusal(index, self.context.floor(purpose.format)?)
    }

    /// A request has the highest token. `effects` are those of its raise, if it has brought that token.
    pub(super) fn accept_token(&mut self, effects: Effects, origin: impl Fn() -> O, now: Moment) {
        // An arrival wakes others only if it shuts the door.
        let has_raised = effects.wake;
        if has_raised {
            let origin = origin();
            self.machine.draining_since.get_or_insert(now);
            self.machine.raised_by = Some(origin.clone());
            self.notify(Notification::RaiseBegun(origin));
        }
        if self.door.is_vacant() {
            self.occupy(origin());
        }
        self.pass_on(effects);
    }

    fn occupy(&mut self, origin: O) {
        let machine = &mut *self.machine;
        self.door.set_vacant(false);
        machine.raised_by = Some(origin.clone());
        let step = machine.core.step();
        if matches!(step, Step::Committing(persist) if Some(persist.token) == machine.core.highest()) {
            machine.storing_for = Some(origin.clone());
        }
        let mark = machine.core.mark().filter(|_| step == Step::Open);
        self.notify(Notification::Occupied { mark, origin });
    }
}
