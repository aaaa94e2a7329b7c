//! The properties that must hold: the promise, the rules of contributing/design.md by their names, and that
//! nothing waits for ever.
//!
//! If a step breaks a rule, [`State::broken`] records it. Rules about a state are checked on the state
//! itself.

use fencegate::internals::decide::fence::FenceStep;
use stateright::{Model, Property};

use super::world::{End, Phase, State, Term, World};

/// The promise: after a request with a token was forwarded, no older write takes effect. Each state is
/// checked for older writes that may still take effect.
pub const PROMISE: &str = "the promise";
/// No request with a token below the mark is forwarded.
pub const F1: &str = "F1";
/// Only a reset lowers a mark, and a new owner starts with the marks in the store.
pub const F2: &str = "F2";
/// No request is admitted while an older flight is unsettled.
pub const F3: &str = "F3";
/// When the store has a mark, all flights with lower tokens have settled.
pub const F4: &str = "F4";
/// Only the owner sends fenced requests. If its lease ends early, it may go on for the rest of that lease.
pub const F5: &str = "F5";
/// An owner never mistakes its own mark for the mark of another program. It would end its term without
/// need.
pub const OWN_MARKS_ARE_RECOGNISED: &str = "an owner recognises its own marks";
/// The token of a forwarded request is in the store.
pub const S2: &str = "S2: durable first";
/// Some time after the last fault, every request and every reset has ended.
pub const ALL_ENDS: &str = "everything comes to an end";
/// In some run, another instance than the first one forwards a request.
pub const ANOTHER_TAKES_OVER: &str = "another instance forwards a request";

/// The rules about steps. Their indexes are the bits of [`State::broken`].
const STEP_RULES: [&str; 5] = [F1, F2, F3, F5, OWN_MARKS_ARE_RECOGNISED];

impl State {
    /// Records that a step has broken this rule.
    pub fn note_broken(&mut self, rule: &'static str) {
        self.broken |= bit(rule);
    }

    fn never_broke(&self, rule: &'static str) -> bool {
        self.broken & bit(rule) == 0
    }

    fn no_sent_request_is_older_than(&self, rank: super::world::Rank) -> bool {
        let mut sent = self.flights.iter().filter_map(|flight| flight.sent);
        sent.all(|sent| sent.rank >= rank)
    }
}

fn bit(rule: &'static str) -> u16 {
    let at = STEP_RULES
        .iter()
        .position(|r| *r == rule)
        .expect("a rule about steps");
    1 << at
}

/// All properties of a world. In some run, each request must get through: instances that refuse everything
/// would be useless.
pub fn properties(world: &World) -> Vec<Property<World>> {
    let mut all = vec![
        Property::always(PROMISE, |_, s: &State| {
            s.no_sent_request_is_older_than(s.newest_forwarded)
        }),
        Property::always(F1, |_, s: &State| s.never_broke(F1)),
        Property::always(F2, |_, s: &State| s.never_broke(F2)),
        Property::always(F3, |_, s: &State| s.never_broke(F3)),
        Property::always(F4, |_, s: &State| s.no_sent_request_is_older_than(s.store.mark)),
        Property::always(F5, |_, s: &State| s.never_broke(F5)),
        Property::always(S2, |_, s: &State| s.store.mark >= s.newest_forwarded),
        Property::always(OWN_MARKS_ARE_RECOGNISED, |_, s: &State| {
            s.never_broke(OWN_MARKS_ARE_RECOGNISED)
        }),
        Property::always(ALL_ENDS, all_ends),
    ];
    if world.faults.ends_terms() {
        all.push(Property::sometimes(ANOTHER_TAKES_OVER, |_, s: &State| {
            let other = |phase| matches!(phase, Phase::Ended(End::Forwarded(by)) if by != 0);
            s.flights.iter().any(|flight| other(flight.phase))
        }));
    }
    for at in 0..world.requests.len() {
        all.push(match at {
            0 => Property::sometimes(GETS_THROUGH[0], |_, s| was_forwarded(s, 0)),
            1 => Property::sometimes(GETS_THROUGH[1], |_, s| was_forwarded(s, 1)),
            2 => Property::sometimes(GETS_THROUGH[2], |_, s| was_forwarded(s, 2)),
            3 => Property::sometimes(GETS_THROUGH[3], |_, s| was_forwarded(s, 3)),
            _ => unreachable!("a world has four requests at most"),
        });
    }
    all
}

/// The property that the request with this index can get through.
pub const GETS_THROUGH: [&str; 4] = [
    "request 0 gets through",
    "request 1 gets through",
    "request 2 gets through",
    "request 3 gets through",
];

fn was_forwarded(state: &State, at: usize) -> bool {
    matches!(state.flights[at].phase, Phase::Ended(End::Forwarded(_)))
}

fn all_ends(world: &World, state: &State) -> bool {
    if state.broken != 0 || world.is_done(state) {
        return true;
    }
    let mut actions = Vec::new();
    world.actions(state, &mut actions);
    state.now < world.end && !actions.is_empty()
}

impl World {
    /// Whether every request, every raise and every reset has ended, and no instance waits for a response.
    pub fn is_done(&self, state: &State) -> bool {
        let ended = |phase| matches!(phase, Phase::Ended(_));
        let rests = |term: &Term| !term.shutting_down && term.core.step() == FenceStep::Open;
        state.flights.iter().all(|flight| ended(flight.phase))
            && usize::from(state.faults_left.resets_begun) == self.resets.len()
            && state.network.iter().all(|transaction| transaction.given_up)
            && state.instances.iter().filter_map(|i| i.term()).all(rests)
    }
}
