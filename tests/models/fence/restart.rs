//! Stops and crashes of the gate, and the next start from the ledger (S10).

use fencegate::internals::base::Moment;

use super::mutants::Mutant;
use super::truth::{lose_connection, write_to_ledger};
use super::world::{End, Fence, Phase, Rank, State, World};

impl World {
    pub fn crash(&self, state: &mut State, written: u8) {
        state.faults_left.crashes -= 1;
        for (place, fence) in state.fences.iter_mut().enumerate() {
            if let (Some(persist), true) = (fence.persisting, written & 1 << place != 0) {
                write_to_ledger(fence, persist);
            }
        }
        self.restart(state, false);
    }

    pub fn stop(&self, state: &mut State) {
        state.faults_left.stops -= 1;
        for fence in &mut state.fences {
            if let Some(persist) = fence.persisting {
                write_to_ledger(fence, persist); // closing the ledger writes everything that is queued
            }
        }
        self.restart(state, true);
    }

    /// The process ends and loses all its connections. The next process starts from the ledger.
    pub fn restart(&self, state: &mut State, clean: bool) {
        for at in 0..state.flights.len() {
            lose_connection(state, at, self.settle_after(state.run));
            let flight = &mut state.flights[at];
            flight.counted = 0;
            if !matches!(flight.phase, Phase::New | Phase::Ended(_)) {
                flight.phase = Phase::Ended(End::Unavailable);
            }
            if let Some(deadline) = flight.sent.as_mut().and_then(|sent| sent.deadline.as_mut()) {
                deadline.0 -= state.now.0; // the clock of the next process starts at 0
            }
        }
        state.run += 1;
        state.now = Moment(0);
        let own = self.settle_after(state.run);
        let wait = match self.mutant {
            _ if clean => 0,
            Some(Mutant::NoHold) => 0,
            Some(Mutant::HoldOfThisConfigOnly) => own,
            _ => own.max(state.stored_settle_after),
        };
        state.hold = Moment(wait);
        let inherited = if self.breaks(Mutant::HoldIsNotInherited) {
            0
        } else {
            wait
        };
        state.stored_settle_after = own.max(inherited);
        for fence in &mut state.fences {
            let (ledger, newest_forwarded) = (fence.ledger, fence.newest_forwarded);
            let found = if self.breaks(Mutant::ForgetsMarks) {
                Rank::default()
            } else {
                ledger
            };
            *fence = Fence {
                ledger,
                newest_forwarded,
                ..Fence::restored(found)
            };
        }
    }
}
