//! A seeded simulation that tests the real state machine of a Redis session. Several clients work through one gate on a
//! model of Redis, and the steps of all parts run in a random order.
//!
//! | file | stands for |
//! | --- | --- |
//! | `client.rs` | a client with pipelines, transactions and blocking pops |
//! | `session.rs` | the shell |
//! | `fences.rs` | the keeper and its flights |
//! | `socket.rs` | the connection to the server, with or without TLS |
//! | `redis.rs` | the server |
//! | `world.rs` | the order of the steps, and the faults |
//! | `checker.rs` | the rules that must hold |
//!
//! `FENCEGATE_SEED` is the first seed, and `FENCEGATE_ROUNDS` the number of runs.

mod checker;
mod client;
mod fences;
mod redis;
mod session;
mod socket;
mod world;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::catch_unwind;

use self::checker::{RareEvent, Rule};
use self::world::World;

/// A deliberate mistake in the machine, which the simulation must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mistake {
    /// The commands behind an assumed `MULTI` are sent without flights of their own.
    TrustsMulti,
    /// A request is taken back although the socket has begun its TLS record.
    IgnoresSealedRecord,
    /// The error of `CLIENT UNBLOCK` counts as the end of a command.
    TrustsUnblock,
    /// The gate answers a command although an earlier one gets no reply.
    AnswersBehindMissingReply,
}

thread_local! {
    static MISTAKE: Cell<Option<Mistake>> = const { Cell::new(None) };
}

impl Mistake {
    pub(super) fn is_made(self) -> bool {
        MISTAKE.get() == Some(self)
    }
}

const RUNS: u64 = 600;

fn seeds() -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse().unwrap());
    let first = number("FENCEGATE_SEED").unwrap_or(0);
    first..first + number("FENCEGATE_ROUNDS").unwrap_or(RUNS)
}

#[test]
fn no_order_of_events_breaks_a_rule() {
    let mut scenes = BTreeSet::new();
    for seed in seeds() {
        let checker = World::run(seed);
        if let Some((rule, what)) = &checker.violation {
            panic!(
                "seed {seed} breaks {rule:?}: {what}\n{}",
                checker.history.join("\n")
            );
        }
        scenes.extend(checker.scenes);
    }
    if seeds() == (0..RUNS) {
        assert_eq!(scenes, RareEvent::ALL.into(), "the runs must reach each scene");
    }
}

/// The search begins at a seed that has found the mistake. It goes on if a change of the simulation has moved the seeds.
#[track_caller]
fn assert_found(mistake: Mistake, rule: Rule, first_seed: u64) {
    MISTAKE.set(Some(mistake));
    // A panic doesn't count, because a rule has to find the mistake.
    let violation = |seed| catch_unwind(|| World::run(seed).violation).ok().flatten();
    let breaks = |seed: &u64| violation(*seed).is_some_and(|(broken, _)| broken == rule);
    match (first_seed..first_seed + 50 * RUNS).find(breaks) {
        Some(seed) => println!("seed {seed} finds {mistake:?}"),
        None => panic!("no run has found {mistake:?} by {rule:?}"),
    }
}

#[test]
fn a_transaction_that_trusts_multi_sends_a_stale_write() {
    assert_found(Mistake::TrustsMulti, Rule::NothingStale, 2052);
}

#[test]
fn a_request_that_is_taken_out_of_its_tls_record_runs_although_it_is_refused() {
    assert_found(Mistake::IgnoresSealedRecord, Rule::RefusedHasNotRun, 179);
}

#[test]
fn a_pop_that_is_unblocked_without_a_probe_runs_although_it_is_refused() {
    assert_found(Mistake::TrustsUnblock, Rule::RefusedHasNotRun, 12);
}

/// A raise ends the connection in a TLS record, while a later command waits at its fence and is refused then.
#[test]
fn an_answer_behind_a_missing_reply_is_an_untrue_refusal() {
    assert_found(Mistake::AnswersBehindMissingReply, Rule::RefusalIsTrue, 411);
}
