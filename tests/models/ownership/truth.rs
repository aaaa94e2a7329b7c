//! The true state of the backend and of the store, and the rules that are judged by it. The shell can't see
//! it.

use super::checks::{F1, F2, F3, F5};
use super::mutants::Mutant;
use super::world::{Phase, Rank, Sent, State, World};

/// Judges a request that is forwarded. From now on, no older write may take effect.
pub fn judge_forwarded(world: &World, state: &mut State, request: usize, instance: usize) -> Rank {
    let rank = Rank {
        resets: state.store.mark.resets,
        token: world.requests[request].token,
    };
    if rank < state.store.mark {
        state.note_broken(F1);
    }
    let sent = state.flights.iter().filter_map(|flight| flight.sent);
    if sent.into_iter().any(|older| older.rank < rank) {
        state.note_broken(F3);
    }
    if !is_the_owner(state, instance) {
        state.note_broken(F5);
    }
    state.newest_forwarded = state.newest_forwarded.max(rank);
    rank
}

/// The request was sent completely. From now on it may take effect.
pub fn send(world: &World, state: &mut State, request: usize, instance: usize) {
    let rank = judge_forwarded(world, state, request, instance);
    let deadline = None;
    state.flights[request].sent = Some(Sent { rank, deadline });
}

/// After its connection was lost, a request may take effect within `settle_after`, or never (A4).
pub fn lose_connection(world: &World, state: &mut State, request: usize, instance: usize) {
    let deadline = state.now + world.settle[instance];
    if let Some(sent) = &mut state.flights[request].sent {
        sent.deadline.get_or_insert(deadline);
    }
}

/// A paused gate doesn't close its connections. For its requests, `settle_after` counts from the end of its
/// ownership (A4).
pub fn settle_requests_of_paused(world: &World, state: &mut State) {
    for request in 0..state.flights.len() {
        let Phase::Committed(instance) = state.flights[request].phase else {
            continue;
        };
        if state.instances[instance].paused && !is_the_owner(state, instance) {
            lose_connection(world, state, request, instance);
        }
    }
}

pub fn tick(world: &World, state: &mut State) {
    state.now += 1;
    let now = state.now;
    state.store.owner = state.store.owner.filter(|owner| owner.lease_end > now);
    state.store.ended_early.retain(|owner| owner.lease_end > now);
    for flight in &mut state.flights {
        let lasts = |sent: &Sent| sent.deadline.is_none_or(|deadline| deadline > now);
        flight.sent = flight.sent.filter(lasts);
    }
    if world.breaks(Mutant::ClockStopsWithTheProcess) {
        for instance in &mut state.instances {
            instance.ticks_paused += u8::from(instance.paused);
        }
    }
}

/// Whether this instance is the owner in the store, or would be if its lease had not ended early.
fn is_the_owner(state: &State, instance: usize) -> bool {
    let term = state.instances[instance].term();
    let mut owners = state.store.owner.iter().chain(&state.store.ended_early);
    term.is_some_and(|t| owners.any(|key| key.instance == instance && key.term == t.since))
}

/// Compares two states for F2: only a reset lowers a mark.
pub fn check_marks(last: &State, state: &mut State) {
    if state.store.mark < last.store.mark {
        state.note_broken(F2);
    }
}
