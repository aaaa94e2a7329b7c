//! The end of a gate: how it is retired, and how time or proof settles its writes.

use std::time::Duration;

use fencegate::internals::base::Moment;
use fencegate::internals::decide::owner::LeaseValidity;

use super::mutants::Mutant;
use super::world::{Flight, Gate, Phase, RequestWait, Session, State, World};

const TICK: Duration = Duration::from_secs(1);
/// One tick of `owner_ttl`, and one of `settle_after`.
pub const WAIT: u8 = 2;

impl World {
    /// Whether others may clear the gate's usage records.
    pub fn is_settled(&self, gate: &Gate) -> bool {
        let wait = match self.mutant {
            Some(Mutant::NoWaitAfterRetiring) => 0,
            Some(Mutant::WaitsOnlyForWrites) => 1,
            _ => WAIT,
        };
        let by_time = !self.needs_proof || self.breaks(Mutant::TimeOverridesProof);
        (gate.retired_for).is_some_and(|ticks| gate.has_proof || by_time && ticks >= wait)
    }

    /// Deletes the gate's turn key. The gate may still run, and may just have renewed its validity.
    pub fn retire(&self, state: &mut State, gate: usize) {
        let own = &mut state.gates[gate];
        (own.retired_for, own.has_old_turn, own.is_unsure) = (Some(0), false, false);
        own.late.clear();
        if self.breaks(Mutant::UseHasALease) {
            self.clear_up(state, gate);
        }
    }

    /// The gate crashes, or its validity ends. Its connections break.
    pub fn stop(&self, state: &mut State, gate: usize) {
        let own = std::mem::take(&mut state.gates[gate]);
        state.gates[gate] = Gate {
            late: own.late,
            retired_for: own.retired_for,
            session: own.session,
            has_proof: own.has_proof,
            ..Gate::default()
        };
        for flight in self.flights_of(&mut state.flights, gate) {
            let may_land = flight.may_land != [None; 2];
            flight.wait = RequestWait::NONE;
            flight.phase = if may_land { Phase::InDoubt } else { Phase::Ended };
        }
        let orders = state.orders.iter_mut().zip(&self.resets);
        for (order, _) in orders.filter(|(_, reset)| reset.gate == gate) {
            order.phase = Phase::Ended;
        }
    }

    pub fn tick(&self, state: &mut State) {
        state.store.is_held = false;
        if !self.needs_proof {
            let in_doubt = state
                .flights
                .iter_mut()
                .filter(|flight| flight.phase == Phase::InDoubt);
            in_doubt.for_each(|flight| *flight = Flight::ENDED);
        }
        for gate in 0..self.gates {
            for resource in 0..state.gates[gate].places.len() {
                self.end_waits(state, gate, resource);
            }
            let Some(ticks) = &mut state.gates[gate].retired_for else {
                continue;
            };
            *ticks = WAIT.min(*ticks + 1);
            let now = Moment(0).plus(TICK * u32::from(*ticks));
            if !LeaseValidity::granted(Moment(0), TICK).holds(now)
                && !self.breaks(Mutant::SendsWithoutValidity)
            {
                self.stop(state, gate);
            }
        }
    }

    /// Whether another gate has a reason to probe for this gate's sessions.
    pub fn may_probe(&self, gate: &Gate) -> bool {
        let is_retired = gate.retired_for.is_some() || self.breaks(Mutant::ProofBeforeRetiring);
        self.needs_proof && is_retired && !gate.has_proof
    }

    /// Another gate kills the recorded session, or sees that it is gone.
    pub fn probe(&self, gate: &mut Gate) {
        gate.has_proof = gate.session == Session::None || self.breaks(Mutant::TrustsAKill);
        if gate.session == Session::Open {
            gate.session = Session::Killed;
        }
    }

    /// The backend ends a session that was killed.
    pub fn end_session(&self, state: &mut State, gate: usize) {
        let own = &mut state.gates[gate];
        own.session = Session::None;
        for flight in self.flights_of(&mut state.flights, gate) {
            flight.may_land = [None; 2];
            if !own.is_up() {
                *flight = Flight::ENDED;
            }
        }
    }

    fn flights_of<'a>(&self, flights: &'a mut [Flight], gate: usize) -> impl Iterator<Item = &'a mut Flight> {
        let flights = flights.iter_mut().zip(&self.requests);
        flights.filter_map(move |(flight, request)| (request.gate == gate).then_some(flight))
    }
}
