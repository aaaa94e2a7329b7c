//! The shell of an instance: how it calls the functions for fences and ownership for each request.
//!
//! Each [`Mutant`] changes one place of the correct shell. `truth.rs` judges the results.

use fencegate::internals::decide::fence::{ArrivalDecision, Claim, FenceEffects, LockedFence, arrive};

use super::mutants::Mutant;
use super::truth::{judge_forwarded, lose_connection, send};
use super::world::{End, Operation, Phase, State, Term, Transaction, World};

impl World {
    /// Whether this instance knows that it is the owner, and so may send fenced requests.
    pub fn knows_it_owns(&self, state: &State, instance: usize) -> bool {
        let now = self.clock(state, instance);
        let term = state.instances[instance].term();
        term.is_some_and(|term| term.validity.holds(now))
    }

    /// A request arrives, or is compared again after a wait.
    pub fn arrive(&self, state: &mut State, request: usize, instance: usize) {
        if !self.knows_it_owns(state, instance) && !self.reads_anyway(request) {
            state.flights[request].phase = Phase::Ended(End::Unavailable);
            return;
        }
        let arrival = self.compare(state, request, instance);
        state.flights[request].phase = match arrival {
            ArrivalDecision::Admitted if self.requests[request].read => {
                judge_forwarded(self, state, request, instance);
                Phase::Ended(End::Forwarded(instance))
            }
            ArrivalDecision::Admitted => Phase::Admitted(instance),
            ArrivalDecision::Waits { .. } => Phase::Waiting(instance),
            ArrivalDecision::Stale { .. } => Phase::Ended(End::Refused),
            ArrivalDecision::Unstored => Phase::Ended(End::Unavailable),
            ArrivalDecision::Missing { .. }
            | ArrivalDecision::StepTooLarge { .. }
            | ArrivalDecision::Overloaded => {
                unreachable!("each request here has a token, has no max_step, and may wait")
            }
        };
    }

    fn compare(&self, state: &mut State, request: usize, instance: usize) -> ArrivalDecision {
        let now = self.clock(state, instance);
        let claim = self.claim(request);
        let term = owned(state, instance);
        if term.fast_path.admits(claim, None) {
            return ArrivalDecision::Admitted; // the gate's fast path
        }
        let hold = term.hold;
        let mut parties = [LockedFence {
            core: &mut term.core,
            fast_path: &term.fast_path,
            claim,
            max_step: None,
            effects: FenceEffects::default(),
        }];
        let arrival = arrive(&mut parties, true, now, |_| hold);
        let effects = parties[0].effects;
        self.perform(state, instance, effects);
        arrival
    }

    pub fn claim(&self, request: usize) -> Claim {
        Claim::Token(self.requests[request].token)
    }

    pub fn reads_anyway(&self, request: usize) -> bool {
        self.requests[request].read && self.breaks(Mutant::ReadsWithoutOwnership)
    }

    /// The commit point: the token and the ownership are checked directly before the system call that could
    /// send the last byte. Check and system call are one step here. [`Mutant::PausedAfterTheCheck`] shows why
    /// this matters.
    pub fn commit(&self, state: &mut State, request: usize, instance: usize) {
        if !self.knows_it_owns(state, instance) && !self.breaks(Mutant::CommitsWithoutOwnership) {
            state.flights[request].phase = Phase::Ended(End::Unavailable);
            return;
        }
        let claim = self.claim(request);
        if !owned(state, instance).fast_path.commit(claim, None) {
            state.flights[request].phase = Phase::Ended(End::Refused);
        } else if self.breaks(Mutant::PausedAfterTheCheck) {
            state.flights[request].phase = Phase::PastCommitPoint(instance);
        } else {
            self.send_last_byte(state, request, instance);
        }
    }

    /// The last byte is sent.
    pub fn send_last_byte(&self, state: &mut State, request: usize, instance: usize) {
        send(self, state, request, instance);
        state.flights[request].phase = Phase::Committed(instance);
    }

    /// The backend has answered. Its work on the request is then done (A2).
    pub fn answer(&self, state: &mut State, request: usize, instance: usize) {
        state.flights[request].sent = None;
        state.flights[request].phase = Phase::Ended(End::Forwarded(instance));
        self.settle(state, instance);
    }

    fn settle(&self, state: &mut State, instance: usize) {
        let now = self.clock(state, instance);
        let term = owned(state, instance);
        if term.fast_path.settle() {
            let effects = term.core.advance(&term.fast_path, now, term.hold);
            self.perform(state, instance, effects);
        }
    }

    /// The connection breaks after the commit point. From now on the write is in doubt.
    pub fn lose_answer(&self, state: &mut State, request: usize, instance: usize) {
        lose_connection(self, state, request, instance);
        state.flights[request].phase = Phase::Ended(End::Forwarded(instance));
        let now = self.clock(state, instance);
        let until = now.plus(self.settle_after(instance));
        let term = owned(state, instance);
        let effects = term.core.doubt(&term.fast_path, until, now, term.hold);
        self.perform(state, instance, effects);
    }

    /// The ownership has expired, so this instance resets all connections.
    pub fn reset_connections(&self, state: &mut State, instance: usize) {
        for request in 0..state.flights.len() {
            match state.flights[request].phase {
                Phase::Committed(at) if at == instance => {
                    if self.breaks(Mutant::ExpiryLeavesNoDoubt) {
                        lose_connection(self, state, request, instance);
                        state.flights[request].phase = Phase::Ended(End::Forwarded(instance));
                        self.settle(state, instance);
                    } else {
                        self.lose_answer(state, request, instance);
                    }
                }
                phase if phase.at() == Some(instance) => {
                    state.flights[request].phase = Phase::Ended(End::Unavailable);
                }
                _ => {}
            }
        }
    }

    pub fn timer(&self, state: &mut State, instance: usize) {
        let now = self.clock(state, instance);
        let term = owned(state, instance);
        term.timers.retain(|due| *due > now);
        let effects = term.core.advance(&term.fast_path, now, term.hold);
        self.perform(state, instance, effects);
    }

    /// An operator starts the next reset at this instance.
    pub fn reset(&self, state: &mut State, instance: usize) {
        let token = self.resets[usize::from(state.faults_left.resets_begun)];
        state.faults_left.resets_begun += 1;
        let now = self.clock(state, instance);
        let term = owned(state, instance);
        let effects = term.core.reset(&term.fast_path, token, now, term.hold);
        self.perform(state, instance, effects);
    }

    /// Carries out the effects of a transition. Waiting requests check their fence by themselves here. The
    /// model of the fence checks that the gate wakes them.
    pub fn perform(&self, state: &mut State, instance: usize, effects: FenceEffects) {
        let term = owned(state, instance);
        if let Some(timer) = effects.timer
            && let Err(place) = term.timers.binary_search(&timer)
        {
            term.timers.insert(place, timer);
        }
        if let Some(persist) = effects.persist {
            assert!(
                term.persisting.is_none(),
                "a fence has at most one change at the ledger"
            );
            term.persisting = Some(persist);
            submit(state, instance);
        }
    }
}

/// The term as this instance sees it. The instance must believe that it is the owner.
pub fn owned(state: &mut State, instance: usize) -> &mut Term {
    match &mut state.instances[instance].role {
        super::world::Role::Owner(term) => term,
        super::world::Role::Standby | super::world::Role::Candidate(_) => {
            unreachable!("this action exists only for an owner")
        }
    }
}

/// Sends the fence's change to the store, with the mark's revision that this instance knows.
pub fn submit(state: &mut State, instance: usize) {
    let term = owned(state, instance);
    let operation = Operation::Raise {
        term: term.since,
        persist: term.persisting.expect("the fence has a change for the ledger"),
        known: term.known,
    };
    state.network.push(Transaction {
        instance,
        operation,
        outcome: None,
        given_up: false,
    });
}
