//! Property tests of the verdict, with random jobs that cause each kind of event. `world.rs` simulates the jobs, and
//! `model.rs` knows which writes have really reached the store.

mod model;
mod world;

use std::collections::BTreeSet;

use self::world::World;
use super::*;

#[test]
fn under_exact_success_is_shown_only_if_each_write_or_a_later_equal_one_has_reached_the_store() {
    let mut counts = [0; 4];
    for seed in 0..SEEDS {
        let mut world = World::run(seed, Strictness::Exact);
        let verdict = world.job.end(true).verdict();
        counts[match verdict {
            JobVerdict::Shown => usize::from(world.model.lost().next().is_some()),
            JobVerdict::Refuted(_) => 2,
            JobVerdict::Unknown(_) => 3,
        }] += 1;
        assert!(
            verdict != JobVerdict::Shown || world.model.is_complete(),
            "seed {seed}: {:?}",
            world.model
        );
    }
    assert!(counts.iter().all(|count| *count > SEEDS / 20), "{counts:?}");
}

#[test]
fn strict_alone_warns_exactly_where_only_exact_fails() {
    let mut warnings = 0;
    for seed in 0..SEEDS {
        let [strict, exact] =
            [Strictness::Strict, Strictness::Exact].map(|level| World::run(seed, level).job.end(true));
        if strict.verdict() == JobVerdict::Shown && strict.unrepeated().next().is_some() {
            warnings += 1;
            assert_ne!(exact.verdict(), JobVerdict::Shown, "seed {seed}");
        } else {
            assert_eq!(exact.verdict(), strict.verdict(), "seed {seed}");
        }
    }
    assert!(warnings > SEEDS / 20, "{warnings}");
}

#[test]
fn a_job_that_repeats_all_that_it_has_lost_succeeds_unless_its_token_was_refused() {
    for seed in 0..SEEDS {
        let mut world = World::run(seed, Strictness::Exact);
        world.repeat_all(false);
        let verdict = world.job.end(true).verdict();
        assert_eq!(
            verdict == JobVerdict::Shown,
            !world.model.was_stale,
            "seed {seed}: {verdict:?}"
        );
    }
}

#[test]
fn a_gate_that_answers_no_query_makes_no_success() {
    for seed in 0..SEEDS {
        let verdict = |responses| World::run(seed, Strictness::Strict).job.end(responses).verdict();
        assert!(
            verdict(false) != JobVerdict::Shown || verdict(true) == JobVerdict::Shown,
            "seed {seed}"
        );
    }
}

#[test]
fn the_jobs_make_each_kind_of_event_and_outcome() {
    let worlds = (0..SEEDS / 4).map(|seed| World::run(seed, Strictness::Exact));
    let events: Vec<ConnectionEvent> = worlds.flat_map(|world| world.job.events).collect();
    // A new kind doesn't compile until it is listed here, and then fails until a job makes it.
    macro_rules! assert_has_all {
        ($all:expr, $type:ident: $($kind:ident)*) => {
            let made: BTreeSet<_> = $all.map(|one| match one { $($type::$kind { .. } => stringify!($kind)),* }).collect();
            assert_eq!(made, BTreeSet::from([$(stringify!($kind)),*]));
        };
    }
    assert_has_all!(events.iter(), ConnectionEvent: Opened Delayed Command LogsIn Sent Extended ResponseBegan PathExists Exempt IsWrite IsRead Finished Unsent
        RolledBack Aborted Upgraded Plain BytesSent BytesReceived Probed Goodbye ClientEnded GateEnded Closed);
    let outcomes = events.iter().filter_map(|event| match event {
        ConnectionEvent::Finished(outcome) => Some(outcome),
        _ => None,
    });
    assert_has_all!(outcomes, RequestOutcome: Done Uncommitted StoreError Unavailable StoreRefusedLogin Intercepted WrongLogin Refused Failed);
}

const SEEDS: u64 = 300;
