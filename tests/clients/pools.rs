//! Runs the suite in `tests/pools`: the recipes of `docs/pools.md`, and a bank on each store.

use std::process::Command;

use crate::harness::backends::{python, run};
use crate::harness::{gate, pages, skip};

/// The suite's exit code if a program or a library is missing.
const SKIPPED: i32 = 77;

#[test]
fn services_keep_their_pools_and_lose_no_update_when_workers_pause() {
    let mut suite = Command::new(python());
    suite
        .arg("-B")
        .arg(pages::at("tests/pools/run.py"))
        .env("FENCEGATE_BIN", gate::program())
        .env("POOLS_PROGRAMS", env!("CARGO_TARGET_TMPDIR"));
    let printed = run(&mut suite);
    if printed.code == Some(SKIPPED) {
        return skip(printed.out.trim());
    }
    assert_eq!(printed.code, Some(0), "{}{}", printed.out, printed.err);
}
