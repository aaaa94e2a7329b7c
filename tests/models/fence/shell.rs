//! The shell of the gate: how it calls the fence's functions for each request.
//!
//! Each [`Mutant`] changes one place of the correct shell. `truth.rs` judges the results.

use fencegate::internals::base::Token;
use fencegate::internals::decide::fence::{
    ArrivalDecision, Claim, FastPath, FenceCore, FenceEffects, FenceStep, LockedFence, PersistRequest, arrive,
};
use smallvec::SmallVec;

use super::checks::{ASKS_ONCE, RAISES_NOTHING};
use super::mutants::Mutant;
use super::truth::{later, lose_connection, write_to_ledger};
use super::world::{End, Phase, State, TICK, World};

impl World {
    pub fn arrive(&self, state: &mut State, at: usize, may_wait: bool) {
        if self.breaks(Mutant::RefusesEverything) {
            state.flights[at].phase = Phase::Ended(End::Refused);
            return;
        }
        let before: SmallVec<_, 2> = state.fences.iter().map(|f| f.core.highest()).collect();
        let arrival = if self.breaks(Mutant::ComparesOneAtATime) {
            self.arrive_one_at_a_time(state, at, may_wait)
        } else {
            let may_wait = may_wait || self.breaks(Mutant::OverloadRaises);
            self.arrive_at(state, at, &[0, 1], may_wait)
        };
        let raised = before
            .iter()
            .zip(&state.fences)
            .any(|(b, f)| *b != f.core.highest());
        let refused = matches!(
            arrival,
            ArrivalDecision::Stale { .. }
                | ArrivalDecision::Missing { .. }
                | ArrivalDecision::StepTooLarge { .. }
                | ArrivalDecision::Overloaded
        );
        if raised && (refused || !may_wait) {
            state.note_broken(RAISES_NOTHING);
        }
        self.judge_refusal(state, at, arrival);
        if !refused && may_wait {
            self.note_seen(state, at);
        }
        self.apply(state, at, if may_wait { arrival } else { turned_away(arrival) });
    }

    /// Calls the real [`arrive`] with the request's claims on these fences.
    pub fn arrive_at(
        &self,
        state: &mut State,
        at: usize,
        fences: &[usize],
        may_wait: bool,
    ) -> ArrivalDecision {
        let (now, hold) = (state.now, state.hold);
        let mut places: SmallVec<usize, 2> = SmallVec::new();
        let mut parties: SmallVec<LockedFence, 2> = SmallVec::new();
        for (place, fence) in state.fences.iter_mut().enumerate() {
            if let (Some(claim), true) = (self.requests[at].claims[place], fences.contains(&place)) {
                places.push(place);
                parties.push(LockedFence {
                    core: &mut fence.core,
                    fast_path: &fence.fast_path,
                    claim,
                    max_step: self.requests[at]
                        .max_step
                        .filter(|_| !self.breaks(Mutant::IgnoresMaxStep)),
                    effects: FenceEffects::default(),
                });
            }
        }
        if parties
            .iter()
            .all(|party| party.fast_path.admits(party.claim, None))
        {
            return ArrivalDecision::Admitted; // the gate's fast path
        }
        let arrival = arrive(&mut parties, may_wait, now, |_| hold);
        let effects: SmallVec<FenceEffects, 2> = parties.into_iter().map(|party| party.effects).collect();
        for (place, effects) in places.into_iter().zip(effects) {
            self.perform(state, place, effects);
        }
        arrival
    }

    pub fn arrive_one_at_a_time(&self, state: &mut State, at: usize, may_wait: bool) -> ArrivalDecision {
        let first = self.arrive_at(state, at, &[0], may_wait);
        if matches!(
            first,
            ArrivalDecision::Stale { .. } | ArrivalDecision::Missing { .. }
        ) {
            return first;
        }
        match self.arrive_at(state, at, &[1], may_wait) {
            ArrivalDecision::Admitted => first,
            second => second,
        }
    }

    pub fn apply(&self, state: &mut State, at: usize, arrival: ArrivalDecision) {
        let read = self.requests[at].read;
        state.flights[at].phase = match arrival {
            ArrivalDecision::Admitted => {
                self.judge_forwarded(state, at);
                if read {
                    Phase::Ended(End::Forwarded)
                } else {
                    Phase::Admitted
                }
            }
            ArrivalDecision::Waits { .. } if read && self.breaks(Mutant::ReadsDontDrain) => {
                self.judge_forwarded(state, at);
                Phase::Ended(End::Forwarded)
            }
            ArrivalDecision::Waits { .. } => Phase::Waiting { woken: false },
            ArrivalDecision::Stale { .. } if self.lets_lower_pass(state, at) => Phase::Admitted,
            ArrivalDecision::Stale { .. }
            | ArrivalDecision::Missing { .. }
            | ArrivalDecision::StepTooLarge { .. } => Phase::Ended(End::Refused),
            ArrivalDecision::Overloaded | ArrivalDecision::Unstored => Phase::Ended(End::Unavailable),
        };
    }

    pub fn lets_lower_pass(&self, state: &State, at: usize) -> bool {
        let fence = &state.fences[0];
        let mark = fence.fast_path.mark().map(Claim::Token);
        self.breaks(Mutant::AdmitsLowerWhileRaiseWaits)
            && fence.core.step() != FenceStep::Open
            && mark == self.requests[at].claims[0]
    }

    /// The commit point: the last check, directly before the system call that could send the last byte.
    pub fn commit(&self, state: &mut State, at: usize, taken: bool) {
        let mut counted = 0u8;
        let mut fits = true;
        for (place, fence) in state.fences.iter().enumerate() {
            let Some(claim) = self.requests[at].claims[place] else {
                continue;
            };
            if counted != 0 && self.breaks(Mutant::CommitsFirstFenceOnly) {
                continue;
            }
            if !fence.fast_path.commit(claim, None) {
                fits = false;
                break;
            }
            counted |= 1 << place;
        }
        if !fits && !self.commits_anyway(state, at) {
            state.flights[at].counted = if self.breaks(Mutant::LeaksFirstFence) {
                0
            } else {
                counted
            };
            state.flights[at].phase = Phase::Ended(End::Refused);
            self.judge_cut(state, at);
            self.settle(state, at); // undoes the count at the fences before the one that refused
            return;
        }
        state.flights[at].counted = counted;
        if taken {
            self.send(state, at);
        } else {
            self.undo_commit(state, at);
        }
    }

    pub fn commits_anyway(&self, state: &State, at: usize) -> bool {
        let without = matches!(self.requests[at].claims[0], Some(Claim::Without { .. }));
        self.breaks(Mutant::SkipsCommitPoint)
            || (self.breaks(Mutant::TokenlessNotCut) && without)
            || self.lets_lower_pass(state, at)
    }

    pub fn send(&self, state: &mut State, at: usize) {
        self.judge_forwarded(state, at);
        state.flights[at].sent = Some(self.message(state, at));
        state.flights[at].phase = Phase::Committed;
        let without = matches!(self.requests[at].claims[0], Some(Claim::Without { .. }));
        if self.breaks(Mutant::SettlesAtCommit) || (self.breaks(Mutant::TokenlessNotDrained) && without) {
            self.settle(state, at);
        }
    }

    pub fn undo_commit(&self, state: &mut State, at: usize) {
        if self.breaks(Mutant::CompleteWriteCountsAsShort) {
            state.flights[at].sent = Some(self.message(state, at));
            state.flights[at].phase = Phase::Ended(End::Refused);
            lose_connection(state, at, self.settle_after(state.run));
        }
        self.settle(state, at);
    }

    /// The flight has ended. Its fast paths no longer count it, and a raise that waited for it continues.
    pub fn settle(&self, state: &mut State, at: usize) {
        let counted = std::mem::take(&mut state.flights[at].counted);
        for place in 0..state.fences.len() {
            let (now, hold) = (state.now, state.hold);
            let fence = &mut state.fences[place];
            if counted & 1 << place != 0
                && fence.fast_path.settle()
                && !self.breaks(Mutant::LastFlightDoesNotAdvance)
            {
                let effects = fence.core.advance(&fence.fast_path, now, hold);
                self.perform(state, place, effects);
            }
        }
    }

    /// The response is lost. From now on the write is in doubt.
    pub fn lose_answer(&self, state: &mut State, at: usize) {
        let settle_after = self.settle_after(state.run);
        lose_connection(state, at, settle_after);
        state.flights[at].phase = Phase::Ended(End::Forwarded);
        let counted = std::mem::take(&mut state.flights[at].counted);
        let doubt = match self.mutant {
            Some(Mutant::DoubtEndsAtOnce) => 0,
            Some(Mutant::DoubtEndsEarly) => settle_after - TICK,
            _ => settle_after,
        };
        let (now, hold) = (state.now, state.hold);
        for place in 0..state.fences.len() {
            let fence = &mut state.fences[place];
            if counted & 1 << place != 0 {
                let effects = fence.core.doubt(&fence.fast_path, later(now, doubt), now, hold);
                self.perform(state, place, effects);
            }
        }
    }
}

pub fn turned_away(arrival: ArrivalDecision) -> ArrivalDecision {
    match arrival {
        ArrivalDecision::Waits { .. } => ArrivalDecision::Overloaded,
        other => other,
    }
}

// ---- the ledger, timers and the operator ----

impl World {
    pub fn stored(&self, state: &mut State, at: usize) {
        let (now, hold) = (state.now, state.hold);
        let fence = &mut state.fences[at];
        let persist = fence
            .persisting
            .take()
            .expect("this action exists only while the ledger works on a change");
        if !self.breaks(Mutant::ForwardsBeforeDurable) {
            write_to_ledger(fence, persist);
        }
        if persist.reset && fence.resetting == Some(persist.token) {
            fence.resetting = None;
        }
        let effects = fence.core.durable(&fence.fast_path, true, now, hold);
        if effects.persist == Some(persist) {
            state.note_broken(ASKS_ONCE);
        }
        self.perform(state, at, effects);
    }

    pub fn not_stored(&self, state: &mut State, at: usize, written: bool) {
        state.faults_left.store_failures -= 1;
        let (now, hold) = (state.now, state.hold);
        let fence = &mut state.fences[at];
        let persist = fence
            .persisting
            .take()
            .expect("this action exists only while the ledger works on a change");
        if written {
            write_to_ledger(fence, persist);
        }
        let stored = self.breaks(Mutant::TakesFailureForStored);
        let effects = fence.core.durable(&fence.fast_path, stored, now, hold);
        self.perform(state, at, effects);
    }

    pub fn timer(&self, state: &mut State, at: usize) {
        let (now, hold) = (state.now, state.hold);
        let fence = &mut state.fences[at];
        fence.timers.retain(|due| *due > now);
        let effects = fence.core.advance(&fence.fast_path, now, hold);
        self.perform(state, at, effects);
    }

    /// Carries out the effects of a transition.
    pub fn perform(&self, state: &mut State, at: usize, effects: FenceEffects) {
        let fence = &mut state.fences[at];
        if let Some(persist) = effects.persist {
            assert!(
                fence.persisting.is_none(),
                "a fence has at most one change at the ledger"
            );
            fence.persisting = Some(persist);
        }
        let timer = effects.timer.filter(|_| !self.breaks(Mutant::NoTimers));
        if let Some(timer) = timer
            && let Err(place) = fence.timers.binary_search(&timer)
        {
            fence.timers.insert(place, timer);
        }
        if effects.wake && !self.breaks(Mutant::NoWakeups) {
            for (flight, request) in state.flights.iter_mut().zip(&self.requests) {
                if let (Phase::Waiting { .. }, Some(_)) = (flight.phase, request.claims[at]) {
                    flight.phase = Phase::Waiting { woken: true };
                }
            }
        }
    }

    pub fn reset(&self, state: &mut State) {
        let (place, token) = self.resets[state.faults_left.resets];
        state.faults_left.resets += 1;
        let (now, hold) = (state.now, state.hold);
        if self.breaks(Mutant::ResetDoesNotDrain) {
            return reset_at_once(state, place, token);
        }
        let fence = &mut state.fences[place];
        fence.seen = Some(token);
        fence.resetting = Some(token);
        let effects = fence.core.reset(&fence.fast_path, token, now, hold);
        self.perform(state, place, effects);
    }
}

pub fn reset_at_once(state: &mut State, place: usize, token: Token) {
    for flight in &mut state.flights {
        flight.counted &= !(1 << place);
    }
    let fence = &mut state.fences[place];
    write_to_ledger(fence, PersistRequest { token, reset: true });
    fence.persisting = None;
    fence.seen = Some(token);
    fence.fast_path = FastPath::new(Some(token));
    fence.core = FenceCore::at_rest(&fence.fast_path);
}
