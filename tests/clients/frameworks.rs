//! Runs `tests/frameworks`: many spellings of an id, in front of real services.

use std::process::Command;

use crate::harness::backends::{python, run};
use crate::harness::skips::assert_passed_or_skipped;
use crate::harness::{gate, pages};

#[test]
fn the_gate_fences_the_order_that_python_node_php_and_ruby_write() {
    run_table(&[]);
}

#[test]
#[ignore = "needs Go"]
fn the_gate_fences_the_order_that_go_writes() {
    run_table(&["go"]);
}

fn run_table(services: &[&str]) {
    let mut table = Command::new(python());
    table
        .arg("-B")
        .arg(pages::at("tests/frameworks/run.py"))
        .args(services)
        .env("FENCEGATE_BIN", gate::program())
        .env("FRAMEWORKS_PROGRAMS", env!("CARGO_TARGET_TMPDIR"));
    let printed = run(&mut table);
    assert_passed_or_skipped(&printed);
}
