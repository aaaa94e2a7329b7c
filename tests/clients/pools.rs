//! Runs the suites for services with a pool: `tests/libraries`, and `tests/pools` with its recipes, banks, drivers and
//! queues.

use std::process::Command;

use crate::harness::backends::{python, run};
use crate::harness::skips::assert_passed_or_skipped;
use crate::harness::{gate, pages};

#[test]
fn services_keep_their_pools_and_lose_no_update_when_workers_pause() {
    run_suite("tests/pools/run.py", &[]);
}

#[test]
fn a_worker_of_celery_survives_restarts_of_redis_and_the_gate() {
    run_suite("tests/pools/run.py", &["celery-restarts"]);
}

#[test]
fn a_worker_of_rq_survives_restarts_of_redis_and_the_gate() {
    run_suite("tests/pools/run.py", &["rq-restarts"]);
}

#[test]
fn celery_rq_and_gunicorn_finish_their_tasks_after_a_signal_to_hold() {
    run_suite("tests/pools/run.py", &["stops"]);
}

#[test]
fn java_library_passes_its_lints_and_tests_as_a_jar() {
    run_suite("tests/libraries/java.py", &[]);
}

#[test]
fn python_library_passes_its_tests_as_a_wheel() {
    run_suite("tests/libraries/python.py", &[]);
}

#[test]
#[ignore = "needs Go and Maven, and installs further drivers"]
fn further_drivers_need_no_list_of_their_own_queries() {
    run_suite("tests/pools/run.py", &["drivers", "go"]);
}

fn run_suite(script: &str, names: &[&str]) {
    let mut suite = Command::new(python());
    suite
        .arg("-B")
        .arg(pages::at(script))
        .args(names)
        .env("CLUSTERS_PROGRAMS", env!("CARGO_TARGET_TMPDIR"))
        .env("FENCEGATE_BIN", gate::program())
        .env("POOLS_PROGRAMS", env!("CARGO_TARGET_TMPDIR"));
    let printed = run(&mut suite);
    assert_passed_or_skipped(&printed);
}
