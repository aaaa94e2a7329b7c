//! Model checks of the fence: every state of small worlds is explored. The model calls the real functions of
//! [`fencegate::decide::fence`] in the same way as the gate does.
//!
//! The model has no copy of the fence's code: `shell.rs` calls [`fencegate::decide::fence`], and `truth.rs` judges it
//! by the effects at the backend. A model that finds no faults proves nothing. So each rule is broken once in
//! the shell (`mutants.rs`), and the checker must find a counterexample. `FENCEGATE_LONG=1` explores larger
//! worlds.

mod checks;
mod mutants;
mod restart;
mod shell;
mod steps;
mod truth;
mod world;

use std::collections::BTreeSet;
use std::time::Instant;

use fencegate::internals::base::Token;
use stateright::{Checker, HasDiscoveries, Model};

use checks::{
    ALL_ENDS, F1, F2, F3, F4, GETS_THROUGH, MAX_STEP, PROMISE, RAISES_CONTINUE, RAISES_NOTHING, S2, S3,
    WAITERS_WAKE,
};
use mutants::Mutant;
use steps::Action;
use world::{World, read, tokenless, with_max_step, write, write_both, write_second};

// ---- the worlds

/// Whether `FENCEGATE_LONG=1` is set. Then the worlds have more faults: about a million states instead of a
/// few hundred thousand.
fn is_long_run() -> bool {
    std::env::var_os("FENCEGATE_LONG").is_some_and(|value| value == "1")
}

/// A new holder, an old holder, a reader, a crash, and one ledger write with an unknown result.
fn handover() -> World {
    World {
        crashes: if is_long_run() { 2 } else { 1 },
        store_failures: if is_long_run() { 2 } else { 1 },
        ..World::without_faults(1, vec![write(1), read(2), write(2), write(3)])
    }
}

/// Several holders after each other. Responses get lost, and the socket is full once.
fn holders() -> World {
    World {
        crashes: u8::from(is_long_run()),
        short_writes: if is_long_run() { 2 } else { 1 },
        ..World::without_faults(1, vec![write(1), write(1), write(2), write(3)])
    }
}

/// Both kinds of writes without a token, and two holders.
fn without_tokens() -> World {
    World {
        crashes: 1,
        short_writes: u8::from(is_long_run()),
        ..World::without_faults(1, vec![tokenless(false), tokenless(true), write(1), write(2)])
    }
}

/// Requests for two fences. They are stale on one fence, on both or on none.
fn two_fences() -> World {
    World {
        crashes: u8::from(is_long_run()),
        short_writes: u8::from(is_long_run()),
        ..World::without_faults(
            2,
            vec![write_both(1, 1), write_both(2, 1), write_second(2), write(2)],
        )
    }
}

/// Two fences and a crash. After it, the ledger has one of the two new marks, both or none.
fn two_fences_in_a_crash() -> World {
    World {
        crashes: 1,
        store_failures: 1,
        ..World::without_faults(2, vec![write_both(1, 1), write_both(1, 2), write(2)])
    }
}

/// An operator lowers a mark while a client with a higher token is active.
fn reset() -> World {
    World {
        crashes: 1,
        store_failures: u8::from(is_long_run()),
        resets: vec![(0, Token(1))],
        ..World::without_faults(1, vec![write(3), write(1), write(2)])
    }
}

/// Holders with a `max_step`, while the mark rises, is reset, and is lost on its way to the ledger.
fn bounded_steps() -> World {
    World {
        crashes: 1,
        store_failures: u8::from(is_long_run()),
        resets: vec![(0, Token(1))],
        ..World::without_faults(
            1,
            vec![write(1), with_max_step(write(2), 1), with_max_step(write(4), 2)],
        )
    }
}

/// One of two fences would rise by more than `max_step`.
fn bounded_steps_on_two_fences() -> World {
    World::without_faults(
        2,
        vec![
            write_second(1),
            with_max_step(write_both(1, 3), 1),
            with_max_step(write_both(2, 2), 1),
        ],
    )
}

/// Two resets. The second begins while the first may still be on its way to the ledger.
fn two_resets() -> World {
    World {
        store_failures: 1,
        resets: vec![(0, Token(2)), (0, Token(1))],
        ..World::without_faults(1, vec![write(3), write(1)])
    }
}

/// `settle_after` is smaller after each restart. There are clean stops, and crashes during the wait after a
/// crash.
fn shrinking_settle_after() -> World {
    let mut requests = vec![write(1), write(2), read(3)];
    if is_long_run() {
        requests.push(write(1));
    }
    World {
        settle_ticks: [3, 1, 1],
        crashes: 2,
        stops: 1,
        ..World::without_faults(1, requests)
    }
}

/// Requests are turned away on arrival, and while they wait.
fn turned_away() -> World {
    World {
        overload: true,
        give_up: true,
        store_failures: 1,
        ..World::without_faults(1, vec![write(1), write(2), read(3)])
    }
}

fn explore(name: &str, world: World) {
    let start = Instant::now();
    let checker = world.checker().spawn_bfs().join();
    println!(
        "{name}: {} states, {} steps, depth {}, {:.1?}",
        checker.unique_state_count(),
        checker.state_count(),
        checker.max_depth(),
        start.elapsed()
    );
    checker.assert_properties();
}

#[test]
fn the_promise_holds_in_a_handover_with_a_crash_and_a_doubting_ledger() {
    explore("handover", handover());
}

#[test]
fn the_promise_holds_for_holders_whose_answers_are_lost() {
    explore("holders", holders());
}

#[test]
fn writes_without_a_token_are_drained_and_cut() {
    explore("without tokens", without_tokens());
}

#[test]
fn two_fences_are_raised_together_or_not_at_all() {
    explore("two fences", two_fences());
    explore("two fences in a crash", two_fences_in_a_crash());
}

#[test]
fn a_reset_drains_everything_whatever_its_token() {
    explore("reset", reset());
    explore("two resets", two_resets());
}

#[test]
fn nobody_raises_by_more_than_their_step() {
    explore("bounded steps", bounded_steps());
    explore("bounded steps on two fences", bounded_steps_on_two_fences());
}

#[test]
fn the_wait_after_a_crash_is_the_largest_that_is_owed() {
    explore("shrinking settle_after", shrinking_settle_after());
}

#[test]
fn who_is_turned_away_raises_nothing_and_stops_nobody() {
    explore("turned away", turned_away());
}

// ---- the faults that the checker must find

/// Explores the world with this mutant. Fails if the checker finds no counterexample for one of `rules`.
fn must_find(mutant: Mutant, world: World, rules: &[&'static str]) {
    let world = World {
        mutant: Some(mutant),
        ..world
    };
    for rule in rules {
        let steps = shortest(&world, rule);
        let steps = steps.unwrap_or_else(|| panic!("{mutant:?} was not found: nothing breaks {rule:?}"));
        println!("{mutant:?} breaks {rule:?} in {} steps: {steps:?}", steps.len());
    }
}

/// The shortest counterexample for `rule`, if there is one.
fn shortest(world: &World, rule: &'static str) -> Option<Vec<Action>> {
    let mut best = None;
    let mut depth_max = usize::MAX;
    loop {
        let checker = world
            .clone()
            .checker()
            .finish_when(HasDiscoveries::AllOf(BTreeSet::from([rule])))
            .target_max_depth(depth_max)
            .spawn_bfs()
            .join();
        let Some(path) = checker.discovery(rule) else {
            return best;
        };
        let steps = path.into_actions();
        // A path of n steps ends at depth n + 1. The next search stops before this depth.
        depth_max = steps.len() + 1;
        best = Some(steps);
    }
}

#[test]
fn a_mark_that_is_not_durable_first_is_found() {
    must_find(Mutant::ForwardsBeforeDurable, handover(), &[PROMISE, S2]);
    must_find(Mutant::TakesFailureForStored, handover(), &[PROMISE, S2]);
    must_find(Mutant::StoresBeforeDrain, handover(), &[PROMISE, F4]);
    must_find(Mutant::ForgetsMarks, handover(), &[PROMISE, F1, F2]);
}

#[test]
fn lower_tokens_admitted_while_a_raise_waits_are_found() {
    must_find(Mutant::AdmitsLowerWhileRaiseWaits, holders(), &[PROMISE, S3]);
}

#[test]
fn a_missing_drain_is_found() {
    must_find(Mutant::SettlesAtCommit, holders(), &[PROMISE, F3, F4]);
    must_find(Mutant::ReadsDontDrain, handover(), &[PROMISE, F3]);
    must_find(Mutant::ForgetsWhenClientLeaves, holders(), &[PROMISE, F3]);
    must_find(Mutant::ResetDoesNotDrain, reset(), &[PROMISE, F4]);
}

#[test]
fn a_wrong_commit_point_is_found() {
    must_find(Mutant::SkipsCommitPoint, holders(), &[PROMISE, F1]);
    must_find(Mutant::CompleteWriteCountsAsShort, holders(), &[PROMISE, F3]);
}

#[test]
fn a_doubt_that_is_too_short_is_found() {
    must_find(Mutant::DoubtEndsAtOnce, holders(), &[PROMISE, F3]);
    must_find(Mutant::DoubtEndsEarly, holders(), &[PROMISE, F3]);
}

#[test]
fn a_wait_after_a_crash_that_is_too_short_is_found() {
    must_find(Mutant::NoHold, shrinking_settle_after(), &[PROMISE, F3]);
    must_find(
        Mutant::HoldOfThisConfigOnly,
        shrinking_settle_after(),
        &[PROMISE, F3],
    );
    must_find(
        Mutant::HoldIsNotInherited,
        shrinking_settle_after(),
        &[PROMISE, F3],
    );
}

#[test]
fn a_marker_that_is_clean_too_early_is_found() {
    must_find(Mutant::CleanInFlight, shrinking_settle_after(), &[PROMISE, F3]);
    must_find(Mutant::CleanInDoubt, shrinking_settle_after(), &[PROMISE, F3]);
    must_find(Mutant::CleanWithinHold, shrinking_settle_after(), &[PROMISE, F3]);
}

#[test]
fn several_fences_taken_one_by_one_are_found() {
    must_find(Mutant::ComparesOneAtATime, two_fences(), &[RAISES_NOTHING]);
    must_find(Mutant::CommitsFirstFenceOnly, two_fences(), &[PROMISE, F1]);
    let raised_apart = World::without_faults(2, vec![write_both(1, 1), write_second(2), write(2)]);
    must_find(
        Mutant::LeaksFirstFence,
        raised_apart,
        &[RAISES_CONTINUE, ALL_ENDS],
    );
}

#[test]
fn a_step_that_is_not_bounded_is_found() {
    must_find(Mutant::IgnoresMaxStep, bounded_steps(), &[MAX_STEP]);
    must_find(Mutant::IgnoresMaxStep, bounded_steps_on_two_fences(), &[MAX_STEP]);
}

#[test]
fn a_request_that_is_turned_away_and_raises_is_found() {
    must_find(Mutant::OverloadRaises, turned_away(), &[RAISES_NOTHING]);
}

#[test]
fn writes_without_a_token_that_are_not_drained_or_not_cut_are_found() {
    must_find(Mutant::TokenlessNotDrained, without_tokens(), &[PROMISE, F3, F4]);
    must_find(Mutant::TokenlessNotCut, without_tokens(), &[PROMISE, F1]);
}

#[test]
fn a_raise_or_a_request_that_waits_for_ever_is_found() {
    must_find(
        Mutant::LastFlightDoesNotAdvance,
        holders(),
        &[RAISES_CONTINUE, ALL_ENDS],
    );
    must_find(Mutant::NoTimers, holders(), &[RAISES_CONTINUE, ALL_ENDS]);
    must_find(Mutant::NoWakeups, holders(), &[WAITERS_WAKE, ALL_ENDS]);
}

#[test]
fn a_fence_that_refuses_everything_does_not_pass() {
    let world = World {
        mutant: Some(Mutant::RefusesEverything),
        ..handover()
    };
    let checker = world.checker().spawn_bfs().join();
    assert!(
        checker.discovery(PROMISE).is_none(),
        "a fence that refuses everything is safe"
    );
    for way in GETS_THROUGH {
        assert!(checker.discovery(way).is_none(), "{way}");
    }
}
