//! A short run of `.ci/chaos`, and the tests of its checker.

use std::process::Command;

use crate::harness::backends::{python, run};
use crate::harness::skips::assert_passed_or_skipped;
use crate::harness::{gate, pages};

fn script(file: &str) -> Command {
    let mut script = Command::new(python());
    script.arg("-B").arg(pages::at(file));
    script
}

#[test]
fn three_active_gates_let_no_late_write_through_while_things_go_wrong() {
    let seed = std::env::var("FENCEGATE_SEED").unwrap_or_else(|_| "1".into());
    let printed = run(script("tests/chaos/run.py")
        .args(["10", "--no-old", "--seed", &seed])
        .env("FENCEGATE", gate::program()));
    assert_passed_or_skipped(&printed);
}

#[test]
fn the_checker_finds_each_kind_of_violation() {
    for file in ["tests/chaos/test_checker.py", "tests/chaos/test_answers.py"] {
        let printed = run(&mut script(file));
        assert_eq!(printed.code, Some(0), "{}{}", printed.out, printed.err);
    }
}
