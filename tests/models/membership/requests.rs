//! The life of a request: it arrives at the real machines of its resources, is sent, and settles.

use fencegate::internals::base::{Moment, TokenFormat};

use super::checks::Rule;
use super::keeper::{NEVER, NEXT_TICK};
use super::mutants::Mutant;
use super::world::{Flight, Phase, Rank, Request, RequestWait, Session, State, World};
use crate::decide::fence::{ArrivalDecision, Claim};
use crate::decide::membership::JoinPurpose;
use crate::decide::resource::{
    self, ArrivalOutcome, ArrivalPart, ResourceEffect, ResourceEvent, ResourceNotification,
    ResourceTransition,
};

impl World {
    /// A request arrives at its fences, for the first time or again.
    pub fn arrive(&self, state: &mut State, at: usize) {
        let request = self.requests[at];
        self.log_in(state, request.gate);
        let (outcome, effects) = self.ask_machines(state, at);
        let is_unconfirmed = request.needs_confirmation && !state.flights[at].wait.is_confirmed;
        for ((resource, _), effects) in request.claimed().zip(effects) {
            let raises = effects.iter().any(may_raise);
            state.require(Rule::ConfirmedFirst, !(raises && is_unconfirmed));
            self.carry_out(state, request.gate, resource, effects);
        }
        let flight = &mut state.flights[at];
        let has_waited = std::mem::replace(&mut flight.phase, Phase::Waiting) == Phase::Waiting;
        match outcome {
            _ if outcome.has_to_wait() => {
                flight.wait.is_woken = false;
                flight.wait.is_registered = request.claims.map(|claim| claim.is_some());
            }
            // The lock service says yes, and its response wakes the request.
            ArrivalOutcome::Unconfirmed(_) => {
                flight.wait.is_confirmed = true;
                flight.wait.is_woken = true;
            }
            ArrivalOutcome::Compared(ArrivalDecision::Admitted) => self.send(state, at),
            ArrivalOutcome::Compared(_) => *flight = Flight::ENDED,
            ArrivalOutcome::Unjoined(refusal) => {
                state.require(
                    Rule::RefusalsAreFresh,
                    has_waited || refusal != ArrivalDecision::Unstored,
                );
                self.check_cached_refusal(state, at, refusal);
                state.flights[at] = Flight::ENDED;
            }
        }
    }

    fn ask_machines(&self, state: &mut State, at: usize) -> (ArrivalOutcome, Vec<Vec<ResourceEffect<()>>>) {
        let request = self.requests[at];
        let context = self.context(state, request.gate);
        let now = state.now();
        let wait = &mut state.flights[at].wait;
        wait.request.may_wait = !request.finds_no_room;
        let is_unconfirmed =
            request.needs_confirmation && !wait.is_confirmed && !self.breaks(Mutant::SkipsConfirmation);
        let places = state.gates[request.gate].places.iter_mut().zip(request.claims);
        let parts = places.filter_map(|(place, claim)| {
            let mut purpose = self.purpose(&request, claim?);
            purpose.max_step.take_if(|_| self.breaks(Mutant::IgnoresMaxStep));
            Some(ArrivalPart {
                transition: ResourceTransition::new(
                    &mut place.fence.machine,
                    &place.fence.fast_path,
                    context,
                ),
                purpose,
                is_unconfirmed,
            })
        });
        let mut parts: Vec<_> = parts.collect();
        let outcome = resource::arrive(&mut parts, &mut wait.request, |_| (), now);
        (
            outcome,
            parts.into_iter().map(ArrivalPart::into_effects).collect(),
        )
    }

    pub fn purpose(&self, request: &Request, claim: Claim) -> JoinPurpose {
        JoinPurpose {
            claim,
            format: match self.gate_with_pairs == Some(request.gate) {
                true => TokenFormat::Pair,
                false => TokenFormat::Integer,
            },
            max_step: request.max_step,
            proposed_token: None,
        }
    }

    /// An admitted request goes to the backend.
    fn send(&self, state: &mut State, at: usize) {
        let request = self.requests[at];
        state.flights[at].phase = Phase::Ended;
        state.flights[at].wait = RequestWait::NONE;
        let own = &mut state.gates[request.gate];
        if request.is_write && self.needs_proof && own.session == Session::None {
            if own.retired_for.is_some() && !self.breaks(Mutant::RecordsWhileRetired) {
                return;
            }
            own.session = Session::Open;
        }
        // Proof covers only writes: the gate may pass a read with an old token until its validity ends.
        let may_be_old = own.has_proof && !request.is_write;
        state.admitted |= 1 << at;
        for (resource, claim) in request.claimed() {
            let stored = &mut state.store.resources[resource];
            // A write without a token must land before the next higher token is admitted.
            let mut rank = stored.admitted.max(stored.last);
            if let (Claim::Token(token), false) = (claim, may_be_old) {
                rank = Rank {
                    resets: stored.last.resets,
                    token: Some(token),
                };
                stored.admitted = stored.admitted.max(rank);
                let is_the_mark = stored.mark.is_some_and(|mark| mark.0.token == token);
                state.require(Rule::AdmitsTheMark, is_the_mark);
            }
            if request.is_write {
                assert!(state.fence(request.gate, resource).fast_path.commit(claim, None));
                state.flights[at].phase = Phase::Sent;
                state.flights[at].may_land[resource] = Some(rank);
            }
        }
    }

    /// The backend answers a write.
    pub fn settle(&self, state: &mut State, at: usize) {
        state.flights[at] = Flight::ENDED;
        let request = self.requests[at];
        for (resource, _) in request.claimed() {
            if state.fence(request.gate, resource).fast_path.settle() {
                self.handle(state, request.gate, resource, ResourceEvent::Advance);
            }
        }
    }

    /// The response to a write is lost.
    pub fn lose(&self, state: &mut State, at: usize) {
        state.flights[at].phase = Phase::InDoubt;
        let until = self.end_of_doubt();
        self.tell_fences(state, at, || ResourceEvent::ResponseLost { until });
    }

    /// The gate has proof that its own write in doubt has settled.
    pub fn prove(&self, state: &mut State, at: usize) {
        state.flights[at] = Flight::ENDED;
        let until = self.end_of_doubt();
        // Without a user, the doubt may be over, and one that ends at the same time is another write's.
        if !self.has_no_user {
            self.tell_fences(state, at, || ResourceEvent::DoubtProven { until });
        }
    }

    fn end_of_doubt(&self) -> Moment {
        match self.needs_proof && !self.has_no_user {
            true => NEVER,
            false => NEXT_TICK,
        }
    }

    fn tell_fences(&self, state: &mut State, at: usize, event: impl Fn() -> ResourceEvent<()>) {
        let request = self.requests[at];
        for (resource, _) in request.claimed() {
            self.handle(state, request.gate, resource, event());
        }
    }
}

fn may_raise(effect: &ResourceEffect<()>) -> bool {
    match effect {
        ResourceEffect::Join(request) => request.has_proposal(),
        ResourceEffect::Notify(ResourceNotification::RaiseBegun(())) => true,
        _ => false,
    }
}
