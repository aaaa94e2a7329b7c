//! Model checks of the ownership: several instances share one store, and every state of small worlds is
//! explored. The model calls the real functions for ownership and fences in the same way as the gate does.
//!
//! The model has no copy of this code: `term.rs` calls [`fencegate::decide::owner`], `shell.rs` calls
//! [`fencegate::decide::fence`], and `truth.rs` judges both by the effects at the backend. Instances are paused,
//! crash, or lose their connection to the store. Their clocks run at different speeds. Leases end early.
//! Transactions execute late, without a response, or never. Each rule is broken once (`mutants.rs`), and the
//! checker must find a counterexample. `FENCEGATE_LONG=1` explores larger worlds.

mod checks;
mod mutants;
mod shell;
mod steps;
mod store;
mod term;
mod truth;
mod world;

use std::time::Instant;

use fencegate::internals::base::Token;
use stateright::{Checker, HasDiscoveries, Model};

use checks::{ALL_ENDS, F1, F2, F3, F4, F5, PROMISE, S2};
use mutants::Mutant;
use world::{Faults, World, read, write};

// ---- the worlds

/// Whether `FENCEGATE_LONG=1` is set. Then the worlds have more faults.
fn is_long_run() -> bool {
    std::env::var_os("FENCEGATE_LONG").is_some_and(|value| value == "1")
}

/// An owner is paused, or the responses to its renewals are late. Its clock is slow, and the clock of the next
/// owner is fast.
fn lost_owner() -> World {
    World {
        rates: [940, 1060, 1000],
        faults: Faults {
            pauses: if is_long_run() { 2 } else { 1 },
            late_renewals: 1,
            ..Faults::default()
        },
        faults_until: 5,
        ..World::without_faults(vec![write(1), write(2)])
    }
}

/// The store ends a lease early. The owner's clock is slow, and the clock of the next owner is fast.
fn lease_ends_early() -> World {
    World {
        rates: [940, 1060, 1000],
        faults: Faults {
            early_lease_ends: 1,
            pauses: 1,
            ..Faults::default()
        },
        faults_until: if is_long_run() { 3 } else { 2 },
        end: 24,
        ..World::without_faults(vec![write(1), write(2)])
    }
}

/// A lease ends early, and the next owner stops while the old one still goes on.
fn stop_within_the_overlap() -> World {
    World {
        faults: Faults {
            early_lease_ends: 1,
            shutdowns: 1,
            ..Faults::default()
        },
        faults_until: 2,
        end: 24,
        ..World::without_faults(vec![write(1), write(2)])
    }
}

/// An owner can no longer be sure of its lease, but the lease still exists. The owner continues.
fn expire_and_go_on() -> World {
    World {
        faults: Faults {
            pauses: 1,
            lease_extensions: 1,
            lost_connections: u8::from(is_long_run()),
            timeouts: u8::from(is_long_run()),
            ..Faults::default()
        },
        ..World::without_faults(vec![write(1), write(2)])
    }
}

/// Raises and a reset without a response from the store.
fn raises_without_responses() -> World {
    World {
        faults: Faults {
            timeouts: 2,
            crashes: u8::from(is_long_run()),
            ..Faults::default()
        },
        resets: vec![Token(1)],
        faults_until: 2,
        ..World::without_faults(vec![write(2), write(3)])
    }
}

/// Raises without a response, while the owner changes.
fn raises_across_owners() -> World {
    World {
        faults: Faults {
            timeouts: 1,
            crashes: 1,
            pauses: u8::from(is_long_run()),
            ..Faults::default()
        },
        faults_until: if is_long_run() { 4 } else { 3 },
        ..World::without_faults(vec![write(1), write(2), read(3)])
    }
}

/// A reset without a response, while the owner changes.
fn reset_across_owners() -> World {
    World {
        faults: Faults {
            timeouts: 1,
            crashes: 1,
            pauses: u8::from(is_long_run()),
            ..Faults::default()
        },
        resets: vec![Token(1)],
        faults_until: if is_long_run() { 4 } else { 3 },
        ..World::without_faults(vec![write(3), write(1)])
    }
}

/// Instances stop or crash, and start again. Some responses get lost, and each instance has another
/// `settle_after`.
fn ends() -> World {
    World {
        settle: [3, 1, 1],
        faults: Faults {
            shutdowns: 2,
            lost_connections: 1,
            crashes: u8::from(is_long_run()),
            ..Faults::default()
        },
        faults_until: 3,
        ..World::without_faults(vec![write(1), write(2)])
    }
}

/// An owner crashes during the wait after the crash of the owner before.
fn crashes() -> World {
    World {
        settle: [2, 1, 1],
        faults: Faults {
            crashes: 2,
            ..Faults::default()
        },
        faults_until: 5,
        ..World::without_faults(vec![write(1), write(2)])
    }
}

/// Three instances. Two of them may fail.
fn three_instances() -> World {
    World {
        instances: 3,
        faults: Faults {
            pauses: 1,
            shutdowns: u8::from(is_long_run()),
            crashes: u8::from(is_long_run()),
            ..Faults::default()
        },
        faults_until: if is_long_run() { 4 } else { 3 },
        ..World::without_faults(vec![write(1), write(2)])
    }
}

/// A standby tries to take over while there is an owner. Its transaction may execute later, when the owner is
/// gone.
fn asks_early() -> World {
    World {
        ignores_owner: true,
        faults: Faults {
            pauses: u8::from(is_long_run()),
            timeouts: 1,
            ..Faults::default()
        },
        faults_until: 3,
        ..World::without_faults(vec![write(1), write(2)])
    }
}

fn explore(name: &str, world: World) {
    let every_order = is_long_run();
    let world = World { every_order, ..world };
    let start = Instant::now();
    // A search by breadth finds the shortest counterexample, but needs too much memory for the large worlds.
    match is_long_run() {
        true => report(name, &world.checker().spawn_dfs().join(), start),
        false => report(name, &world.checker().spawn_bfs().join(), start),
    }
}

fn report(name: &str, checker: &impl Checker<World>, start: Instant) {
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
fn the_promise_holds_when_an_owner_is_stopped_or_cut_off() {
    explore("lost owner", lost_owner());
    explore("three instances", three_instances());
}

#[test]
fn the_promise_holds_when_a_lease_ends_early() {
    explore("lease ends early", lease_ends_early());
    explore("stop within the overlap", stop_within_the_overlap());
}

#[test]
fn an_owner_whose_lease_outlives_its_certainty_goes_on() {
    explore("expire and go on", expire_and_go_on());
}

#[test]
fn raises_without_a_response_are_neither_done_nor_forgotten() {
    explore("raises without answers", raises_without_responses());
    explore("raises across owners", raises_across_owners());
    explore("reset across owners", reset_across_owners());
}

#[test]
fn an_end_hands_over_at_once_only_if_all_is_settled() {
    explore("ends", ends());
    explore("crashes", crashes());
}

#[test]
fn who_asks_early_waits_from_the_response() {
    explore("asks early", asks_early());
}

// ---- the faults that the checker must find

/// Explores the world with this mutant. Fails if the checker finds no counterexample for one of `rules`.
fn must_find(mutant: Mutant, world: World, rules: &[&'static str]) {
    let world = World {
        mutant: Some(mutant),
        ..world
    };
    let start = Instant::now();
    let checker = world
        .checker()
        .finish_when(HasDiscoveries::AllOf(rules.iter().copied().collect()))
        .spawn_bfs()
        .join();
    let (states, took) = (checker.unique_state_count(), start.elapsed());
    println!("{mutant:?}: {states} states, {took:.1?}");
    for rule in rules {
        let way = checker.discovery(rule);
        let way = way.unwrap_or_else(|| panic!("{mutant:?} was not found: nothing breaks {rule:?}"));
        println!("  breaks {rule:?}: {:?}", way.into_actions());
    }
}

/// The same world, with faults only before this tick.
fn faults_until(world: World, faults_until: u8) -> World {
    World {
        faults_until,
        ..world
    }
}

#[test]
fn a_lease_that_is_trusted_for_too_long_is_found() {
    must_find(Mutant::ValidFromTheResponse, lost_owner(), &[PROMISE, F5]);
    let world = || faults_until(lost_owner(), 4);
    must_find(Mutant::NoMargin, world(), &[PROMISE, F5]);
    must_find(Mutant::ClockStopsWithTheProcess, world(), &[PROMISE, F1, F5]);
}

#[test]
fn an_early_end_of_a_lease_that_is_trusted_is_found() {
    must_find(Mutant::TrustsTheEndOfALease, lease_ends_early(), &[PROMISE, F1]);
    must_find(
        Mutant::OverlapIsNotInherited,
        stop_within_the_overlap(),
        &[PROMISE, F1],
    );
}

#[test]
fn bytes_that_leave_without_ownership_are_found() {
    let world = || faults_until(lost_owner(), 4);
    must_find(Mutant::CommitsWithoutOwnership, world(), &[PROMISE, F1, F5]);
    must_find(Mutant::ReadsWithoutOwnership, raises_across_owners(), &[F5]);
    must_find(Mutant::PausedAfterTheCheck, world(), &[PROMISE, F1, F5]);
}

#[test]
fn an_expiry_that_resets_nothing_or_forgets_it_is_found() {
    let world = faults_until(lost_owner(), 4);
    must_find(Mutant::ResetsOnlyWhenToldByStore, world, &[PROMISE, F3]);
    must_find(
        Mutant::ExpiryLeavesNoDoubt,
        expire_and_go_on(),
        &[PROMISE, F3, F4],
    );
}

#[test]
fn two_owners_are_found() {
    must_find(Mutant::TakesOverFromAnOwner, asks_early(), &[PROMISE, F5]);
    must_find(
        Mutant::TakesOverAnotherMarker,
        faults_until(ends(), 2),
        &[PROMISE, F3],
    );
    must_find(Mutant::TimedOutTakeOverIsWon, asks_early(), &[PROMISE, F5]);
}

#[test]
fn marks_that_are_read_too_early_or_not_at_all_are_found() {
    must_find(Mutant::MarksReadBefore, asks_early(), &[PROMISE, F1, F2]);
    let world = faults_until(lost_owner(), 4);
    must_find(Mutant::MarksNotRead, world, &[PROMISE, F1, F2]);
}

#[test]
fn a_wait_that_is_too_short_is_found() {
    must_find(Mutant::NoHold, faults_until(lost_owner(), 4), &[PROMISE, F3, F4]);
    must_find(Mutant::HoldCountsFromTheRequest, asks_early(), &[PROMISE, F3]);
    let world = || faults_until(ends(), 2);
    must_find(Mutant::HoldOfThisConfigOnly, world(), &[PROMISE, F3]);
    must_find(Mutant::HoldIsNotInherited, world(), &[PROMISE, F3]);
    must_find(Mutant::HoldIsOverTooEarly, world(), &[PROMISE, F3]);
}

#[test]
fn a_marker_that_is_clean_though_something_may_take_effect_is_found() {
    let world = || faults_until(ends(), 2);
    must_find(Mutant::MarkerStaysClean, world(), &[PROMISE, F3]);
    must_find(Mutant::CleanInFlight, world(), &[PROMISE, F3]);
    must_find(Mutant::CleanInDoubt, world(), &[PROMISE, F3]);
    must_find(Mutant::CleanWithinHold, world(), &[PROMISE, F3]);
    must_find(Mutant::UncleanEndWritesClean, world(), &[PROMISE, F3]);
}

#[test]
fn a_raise_that_compares_too_little_is_found() {
    must_find(Mutant::RaisesWithoutOwnerCompare, raises_across_owners(), &[F4]);
    must_find(
        Mutant::RaisesWithoutRevisionCompare,
        raises_without_responses(),
        &[F2],
    );
}

#[test]
fn a_raise_without_a_response_that_is_taken_for_anything_is_found() {
    must_find(Mutant::TimedOutIsDone, raises_across_owners(), &[PROMISE, S2]);
    must_find(Mutant::TimedOutIsForgotten, raises_across_owners(), &[F1]);
    must_find(Mutant::RefusedIsDone, raises_without_responses(), &[S2]);
    must_find(
        Mutant::RevisionNotUpdated,
        raises_without_responses(),
        &[ALL_ENDS],
    );
}

#[test]
fn an_owners_key_that_is_deleted_at_the_wrong_time_is_found() {
    let world = || World {
        settle: [1; 3],
        ..ends()
    };
    let mut one_end = faults_until(world(), 2);
    one_end.faults = Faults {
        shutdowns: 1,
        ..Faults::default()
    };
    must_find(Mutant::KeyDeletedBeforeDrain, one_end, &[PROMISE, F5]);
    must_find(Mutant::EndsAnothersTerm, world(), &[PROMISE, F5]);
}

#[test]
fn writes_that_never_flow_again_are_found() {
    must_find(Mutant::NeverTakesOver, faults_until(lost_owner(), 4), &[ALL_ENDS]);
    must_find(Mutant::NeverRegains, expire_and_go_on(), &[ALL_ENDS]);
}
