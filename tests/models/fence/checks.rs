//! The properties that must hold: the promise, the rules of contributing/design.md by their names, and that
//! nothing waits for ever.
//!
//! If a step breaks a rule, [`State::broken`] records it. Rules about a state are checked on the state
//! itself.

use fencegate::internals::base::Token;
use fencegate::internals::decide::fence::{Claim, ClaimComparison, FenceCore, FenceStep};
use stateright::{Model, Property};

use super::world::{End, Fence, Phase, State, World};

/// The promise: after a request with a token was forwarded, no older write takes effect.
pub const PROMISE: &str = "the promise";
/// No request with a token below the mark is forwarded.
pub const F1: &str = "F1";
/// Only a reset lowers a mark.
pub const F2: &str = "F2";
/// No request is admitted while an older flight is unsettled.
pub const F3: &str = "F3";
/// When the ledger has a mark, all flights with lower tokens have settled.
pub const F4: &str = "F4";
/// A request is refused as too old only if it is too old.
pub const S1: &str = "S1: no refusal without a cause";
/// The token of a forwarded request is in the ledger, so a restart finds it.
pub const S2: &str = "S2: durable first";
/// After a token was seen, no lower token is forwarded.
pub const S3: &str = "S3: lower tokens are refused at once";
/// No request raises a fence by more than its `max_step`.
pub const MAX_STEP: &str = "max_step";
/// A refused request raises nothing (S7, S12).
pub const RAISES_NOTHING: &str = "a refused request raises nothing";
/// The fast path and the core give the same responses, and a core at rest can be made from its fast path alone.
pub const FAST_PATH_AND_CORE: &str = "the fast path and the core agree";
/// The fence doesn't ask the ledger again for a change that is already durable. Otherwise a raise would never
/// end.
pub const ASKS_ONCE: &str = "a durable change is not written again";
/// For each raise that waits, there is a timer, a flight or a ledger write whose end continues it.
pub const RAISES_CONTINUE: &str = "every waiting raise continues";
/// A request that waits is woken when its fences open.
pub const WAITERS_WAKE: &str = "every waiting request wakes";
/// When no action is left, every request and every reset has ended, and every fence is open.
pub const ALL_ENDS: &str = "everything comes to an end";

/// The rules about steps. Their indexes are the bits of [`State::broken`].
pub const STEP_RULES: [&str; 9] = [PROMISE, F1, F2, F3, S1, S3, RAISES_NOTHING, ASKS_ONCE, MAX_STEP];

impl State {
    /// Records that a step has broken this rule.
    pub fn note_broken(&mut self, rule: &'static str) {
        self.broken |= bit(rule);
    }

    fn never_broke(&self, rule: &'static str) -> bool {
        self.broken & bit(rule) == 0
    }
}

fn bit(rule: &'static str) -> u16 {
    let at = STEP_RULES
        .iter()
        .position(|r| *r == rule)
        .expect("a rule about steps");
    1 << at
}

/// All properties of a world. In some run, each request must get through: a fence that refuses everything
/// would be useless.
pub fn properties(world: &World) -> Vec<Property<World>> {
    let mut all = vec![
        Property::always(PROMISE, |_, s: &State| s.never_broke(PROMISE)),
        Property::always(F1, |_, s: &State| s.never_broke(F1)),
        Property::always(F2, |_, s: &State| s.never_broke(F2)),
        Property::always(F3, |_, s: &State| s.never_broke(F3)),
        Property::always(F4, |_, s: &State| older_have_settled(s)),
        Property::always(S1, |_, s: &State| s.never_broke(S1)),
        Property::always(S2, |_, s: &State| {
            s.fences.iter().all(|f| f.ledger >= f.newest_forwarded)
        }),
        Property::always(S3, |_, s: &State| s.never_broke(S3)),
        Property::always(RAISES_NOTHING, |_, s: &State| s.never_broke(RAISES_NOTHING)),
        Property::always(MAX_STEP, |_, s: &State| s.never_broke(MAX_STEP)),
        Property::always(ASKS_ONCE, |_, s: &State| s.never_broke(ASKS_ONCE)),
        Property::always(FAST_PATH_AND_CORE, |_, s: &State| {
            s.fences.iter().all(fast_path_matches_core)
        }),
        Property::always(RAISES_CONTINUE, |_, s: &State| {
            (0..s.fences.len()).all(|at| raise_will_continue(s, at))
        }),
        Property::always(WAITERS_WAKE, waiters_wake),
        Property::always(ALL_ENDS, all_ends),
    ];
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
    state.flights[at].phase == Phase::Ended(End::Forwarded)
}

fn older_have_settled(state: &State) -> bool {
    state.fences.iter().enumerate().all(|(at, fence)| {
        let sent = state.flights.iter().filter_map(|f| f.sent.as_ref());
        sent.filter_map(|s| s.ranks[at]).all(|rank| rank >= fence.ledger)
    })
}

fn fast_path_matches_core(fence: &Fence) -> bool {
    let tokens = (0..5).map(|t| Claim::Token(Token(t)));
    let without = [true, false].map(|until_fenced| Claim::Without { until_fenced });
    tokens.chain(without).all(|claim| {
        fence.fast_path.admits(claim, None) == (fence.core.compare(claim) == ClaimComparison::Equal)
    }) && (!fence.core.is_at_rest() || fence.core == FenceCore::at_rest(&fence.fast_path))
}

fn raise_will_continue(state: &State, at: usize) -> bool {
    let fence = &state.fences[at];
    match fence.core.step() {
        FenceStep::Open => true,
        FenceStep::Committing { .. } => fence.persisting.is_some(),
        FenceStep::Draining | FenceStep::Unstored { .. } => {
            let mut flights = state.flights.iter();
            !fence.timers.is_empty()
                || flights.any(|f| f.phase == Phase::Committed && f.counted & (1 << at) != 0)
        }
    }
}

fn waiters_wake(world: &World, state: &State) -> bool {
    let mut both = world.requests.iter().zip(&state.flights);
    !both.any(|(request, flight)| {
        let mut fences = state.fences.iter().zip(&request.claims);
        flight.phase == Phase::Waiting { woken: false }
            && fences.all(|(f, claim)| claim.is_none() || f.core.step() == FenceStep::Open)
    })
}

fn all_ends(world: &World, state: &State) -> bool {
    let ended = state.flights.iter().all(|f| matches!(f.phase, Phase::Ended(_)));
    let rests = |f: &Fence| f.core.step() == FenceStep::Open && f.resetting.is_none();
    let open = state.fences.iter().all(rests);
    if (ended && open) || state.broken != 0 {
        return true;
    }
    let mut actions = Vec::new();
    world.actions(state, &mut actions);
    !actions.is_empty()
}
