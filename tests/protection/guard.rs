//! The guard, and `verify` and `init` for a service with a pool. `tests/guard/` and `service.py` have the steps.

use std::process::Command;

use super::on_several_hosts;
use crate::harness::backends::{python, run};
use crate::harness::locks::oracle_program;
use crate::harness::skips::assert_passed_or_skipped;
use crate::harness::{gate, pages};

#[test]
fn postgres_refuses_a_change_without_its_lock() {
    run_scenes("postgres");
}

#[test]
fn mariadb_refuses_a_change_without_its_lock() {
    run_scenes("mariadb");
}

#[test]
#[ignore = "repeats the scenes of MariaDB with a slower server"]
fn mysql_refuses_a_change_without_its_lock() {
    if oracle_program("mysqld").is_some() {
        run_scenes("mysql");
    }
}

#[test]
fn verify_tries_a_token_for_one_multi() {
    run_scenes("redis");
}

#[test]
fn the_printed_steps_protect_a_service() {
    on_several_hosts("service.py", "databases");
}

/// `verify` compares the code of installed triggers, so a change of it needs a way to accept the earlier code.
#[test]
fn the_guard_is_the_one_in_existing_migrations() {
    for server in ["postgresql", "mariadb"] {
        let printed = run(Command::new(gate::program()).args(["guard", server, "orders", "order/{id}"]));
        let migration = format!("examples/spring/src/main/resources/db/migration/{server}/V2__guard.sql");
        assert_eq!(printed.out, pages::page(&migration));
    }
}

fn run_scenes(store: &str) {
    let output = run(Command::new(python())
        .arg("-B")
        .arg(pages::at("tests/guard/run.py"))
        .arg(store)
        .env("FENCEGATE_BIN", gate::program())
        .env("POOLS_PROGRAMS", env!("CARGO_TARGET_TMPDIR")));
    assert_passed_or_skipped(&output);
}
