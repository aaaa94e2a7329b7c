//! Model checks of `store.active: all`: up to three gates share two resources.
//!
//! The model has no copy of the protocol. `keeper.rs` and `requests.rs` drive the real machine of `src/decide/resource`,
//! `shell.rs` drives the real `Membership` of `src/decide/membership`, and `store.rs` carries out the planned
//! operations. `alone.rs` has the ledger of a single gate. Gates crash, are paused, or are retired although they run.
//! Responses of the backend and of the store get lost, and transactions and news come late.
//! `checks.rs` has the rules. Each mistake in `mutants.rs` must break one of them.
//!
//! All states of small worlds are explored, and random walks go through large ones. `FENCEGATE_LONG=1` does more of
//! both, and `FENCEGATE_SEED` chooses other walks.
//!
//! `contributing/testing.md` lists what the model only imitates, and what it leaves out.

mod alone;
mod checks;
mod found;
mod keeper;
mod lost;
mod mutants;
mod outside;
mod refusals;
mod requests;
mod retiring;
mod search;
mod shell;
mod steps;
mod store;
mod trace;
mod world;
mod worlds;

use std::time::Instant;

use checks::Rule;
use mutants::Mutant;
use search::{Coverage, Random, Violation};
use world::World;

fn is_long_run() -> bool {
    std::env::var_os("FENCEGATE_LONG").is_some_and(|value| value == "1")
}

fn explore(worlds: Vec<(&str, World)>) {
    let mut failed = Vec::new();
    for (name, world) in worlds {
        let start = Instant::now();
        match world.explore(None) {
            Ok(Coverage {
                states,
                steps,
                admitted,
            }) => {
                println!("{name}: {states} states, {steps} steps, {:.1?}", start.elapsed());
                // Gates that refuse everything would keep all other rules.
                let count = admitted.count_ones() as usize;
                let refused = world
                    .requests
                    .iter()
                    .filter(|request| world.never_admits(request));
                assert_eq!(
                    count + refused.count(),
                    world.requests.len(),
                    "{name}: a request never gets through"
                );
            }
            Err(Violation { rule, way }) => {
                failed.push(format!("{name} breaks {rule:?}:\n{}", world.trace(&way)))
            }
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn the_rules_hold_in_all_states_of_small_worlds() {
    explore(worlds::small());
}

#[test]
fn the_rules_hold_in_all_states_of_large_worlds() {
    if is_long_run() {
        explore(worlds::large());
    }
}

#[test]
fn the_rules_hold_on_random_walks_with_three_gates_and_two_resources() {
    let first: u64 = std::env::var("FENCEGATE_SEED").map_or(0, |seed| seed.parse().expect("a number"));
    let walks = if is_long_run() { 50_000 } else { 1500 };
    let (start, mut coverage) = (Instant::now(), Coverage::default());
    for seed in first..first + walks {
        if let Err(Violation { rule, way }) = walk(seed, None, &mut coverage) {
            let trace = random_world(seed).0.trace(&way);
            panic!("FENCEGATE_SEED={seed} breaks {rule:?}:\n{trace}");
        }
    }
    println!("{walks} walks, {} steps, {:.1?}", coverage.steps, start.elapsed());
}

/// Walks through the world of this seed.
fn walk(seed: u64, mutant: Option<Mutant>, coverage: &mut Coverage) -> Result<(), Violation> {
    let (world, random) = random_world(seed);
    World { mutant, ..world }.walk(random, coverage)
}

/// With the random numbers for its walk.
fn random_world(seed: u64) -> (World, Random) {
    let mut random = Random(seed << 32);
    (worlds::random(&mut random), random)
}

// ---- the mistakes that the search must find

/// Fails unless each mutant breaks its rule in this world.
fn must_find(world: &World, mutants: &[(Mutant, Rule)]) {
    let mut missed = Vec::new();
    for &(mutant, rule) in mutants {
        let world = World {
            mutant: Some(mutant),
            ..world.clone()
        };
        match world.explore(Some(rule)) {
            Ok(_) => missed.push((mutant, rule)),
            Err(Violation { way, .. }) => println!("{mutant:?} breaks {rule:?}: {way:?}"),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn random_walks_find_mistakes_that_need_a_rare_order() {
    for mutant in [
        Mutant::NoTurnKey,
        Mutant::LeavesInDoubt,
        Mutant::DropsARestingMembership,
        Mutant::TrustsAKill,
    ] {
        let seed = (0..20_000).find(|seed| walk(*seed, Some(mutant), &mut Coverage::default()).is_err());
        println!(
            "{mutant:?}: seed {}",
            seed.unwrap_or_else(|| panic!("no walk finds {mutant:?}"))
        );
    }
}

#[test]
fn a_transaction_that_tests_too_little_is_found() {
    must_find(
        &worlds::three_holders(),
        &[
            (Mutant::NoTestOfOthers, Rule::Promise),
            (Mutant::NoTestOfTheMark, Rule::MarksRise),
            (Mutant::NoTestOfAProposedToken, Rule::MarksRise),
        ],
    );
    must_find(
        &worlds::with_confirmation(worlds::three_holders()),
        &[(Mutant::NoTestOfThePendingChange, Rule::MarksRise)],
    );
    must_find(
        &worlds::lift(),
        &[(Mutant::LiftTrustsItsView, Rule::AdmitsTheMark)],
    );
}

#[test]
fn a_gate_that_sends_without_a_use_is_found() {
    must_find(
        &worlds::three_holders(),
        &[
            (Mutant::LeavesBeforeTheDrain, Rule::Promise),
            (Mutant::OpensWithoutAUse, Rule::Promise),
        ],
    );
    must_find(&worlds::first_token(), &[(Mutant::LeavesInDoubt, Rule::Promise)]);
}

#[test]
fn a_wrong_handling_of_a_transaction_without_a_response_is_found() {
    must_find(
        &worlds::late_transactions(),
        &[
            (Mutant::NoTurnKey, Rule::Promise),
            (Mutant::SeesAfterARefusal, Rule::NothingIsLeft),
            (Mutant::NoFail, Rule::NothingIsLeft),
        ],
    );
}

#[test]
fn a_wait_that_is_too_short_is_found() {
    must_find(
        &worlds::retirement(true),
        &[
            (Mutant::UseHasALease, Rule::Promise),
            (Mutant::NoWaitAfterRetiring, Rule::Promise),
            (Mutant::WaitsOnlyForWrites, Rule::Promise),
            (Mutant::SendsWithoutValidity, Rule::Promise),
        ],
    );
    must_find(&worlds::held(), &[(Mutant::IgnoresTheHold, Rule::Hold)]);
}

#[test]
fn a_use_for_a_refusal_and_a_join_without_an_end_are_found() {
    must_find(
        &worlds::refusals(false),
        &[
            (Mutant::JoinsForAnyRequest, Rule::NoUseToRefuse),
            (Mutant::RefusesOnlyWithAUsageRecord, Rule::Finishes),
        ],
    );
    must_find(
        &worlds::impatient_holder(),
        &[(Mutant::DropsItsOwnPendingChange, Rule::NothingIsLeft)],
    );
}

#[test]
fn a_false_proof_is_found() {
    must_find(
        &worlds::proof(),
        &[
            (Mutant::TimeOverridesProof, Rule::Promise),
            (Mutant::TrustsAKill, Rule::Promise),
            (Mutant::RecordsWhileRetired, Rule::Promise),
            (Mutant::ProofBeforeRetiring, Rule::Promise),
        ],
    );
}

#[test]
fn a_living_session_that_is_forgotten_is_found() {
    must_find(
        &worlds::long_statement(),
        &[
            (Mutant::ReportsSettledWithAnOrphan, Rule::Promise),
            (Mutant::PublishesOnce, Rule::Promise),
            (Mutant::NoTestOfLostSessions, Rule::Promise),
            (Mutant::OnlyAProbeResultHolds, Rule::Promise),
        ],
    );
}

#[test]
fn a_reset_that_happens_twice_or_not_at_all_is_found() {
    must_find(
        &worlds::reset_and_raise(),
        &[
            (Mutant::NoAudit, Rule::ResetOnce),
            (Mutant::DropsARestingMembership, Rule::ResetOnce),
        ],
    );
    must_find(
        &worlds::two_resets(),
        &[
            (Mutant::ReadsWithoutTheTurnKey, Rule::ResetOnce),
            (Mutant::KeepsTheResetOfARetiredGate, Rule::Finishes),
            (Mutant::ClearingUpLeavesResets, Rule::NothingIsLeft),
        ],
    );
}

#[test]
fn a_reset_that_undoes_a_later_change_is_found() {
    for world in [
        worlds::two_resets(),
        worlds::reset_to_the_mark(),
        worlds::reset_and_raise(),
    ] {
        must_find(&world, &[(Mutant::ResetsAnyMark, Rule::ResetAsOrdered)]);
    }
}

#[test]
fn a_forgotten_mark_that_lets_a_lower_token_in_is_found() {
    must_find(
        &worlds::forgetting(),
        &[
            (Mutant::NoTestOfTheFloors, Rule::MarksRise),
            (Mutant::ForgetsWithoutFloor, Rule::MarksRise),
            (Mutant::ForgetsInUse, Rule::AdmitsTheMark),
            (Mutant::IgnoresTheFloor, Rule::Finishes),
        ],
    );
    let marked = World {
        marks: vec![Some(1)],
        ..worlds::forgetting()
    };
    must_find(&marked, &[(Mutant::ForgetsALaterMark, Rule::MarksRise)]);
}

#[test]
fn a_raise_that_never_ends_and_a_key_that_stays_are_found() {
    must_find(
        &worlds::early_leaves(),
        &[(Mutant::LeavesWithoutReading, Rule::Finishes)],
    );
    must_find(
        &worlds::retirement(false),
        &[
            (Mutant::NoPendingChange, Rule::Finishes),
            (Mutant::IgnoresNews, Rule::Finishes),
            (Mutant::NoClear, Rule::Finishes),
            (Mutant::NoClearingUp, Rule::NothingIsLeft),
        ],
    );
    must_find(
        &worlds::abandoned_change(),
        &[(Mutant::AbandonedChangesStay, Rule::NothingIsLeft)],
    );
}

#[test]
fn a_request_or_a_raise_that_nothing_wakes_is_found() {
    must_find(
        &worlds::with_confirmation(worlds::three_holders()),
        &[
            (Mutant::NoWakeUpAfterAJoin, Rule::Finishes),
            (Mutant::NoWakeUpAfterAChange, Rule::Finishes),
        ],
    );
    must_find(&worlds::late_transactions(), &[(Mutant::NoTimer, Rule::Finishes)]);
    must_find(&worlds::first_token(), &[(Mutant::NoTimer, Rule::Finishes)]);
    must_find(
        &worlds::another_kind(),
        &[(Mutant::StaysAfterAConflict, Rule::Finishes)],
    );
}

#[test]
fn a_refusal_that_is_too_old_and_a_raise_that_is_not_allowed_are_found() {
    must_find(
        &worlds::refusal_and_reset(),
        &[(Mutant::KeepsACachedMark, Rule::RefusalsAreFresh)],
    );
    must_find(
        &worlds::bounded_steps(),
        &[
            (Mutant::KeepsACachedMark, Rule::RefusalsAreFresh),
            (Mutant::IgnoresMaxStep, Rule::RefusedRaisesNothing),
        ],
    );
    must_find(
        &worlds::with_confirmation(worlds::three_holders()),
        &[(Mutant::SkipsConfirmation, Rule::ConfirmedFirst)],
    );
}

#[test]
fn a_single_gate_that_forgets_its_use_or_the_run_before_is_found() {
    must_find(
        &worlds::single_gate(),
        &[
            (Mutant::JoinOvertakesALeave, Rule::UseIsRecorded),
            (Mutant::LeavesInDoubt, Rule::UseIsRecorded),
        ],
    );
    must_find(
        &worlds::single_gate_after_a_crash(),
        &[(Mutant::IgnoresTheHold, Rule::Hold)],
    );
}
