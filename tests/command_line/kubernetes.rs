//! The quick part of `.ci/kubernetes`: the Helm chart under the real controllers.

use std::process::Command;

use crate::harness::backends::{python, run};
use crate::harness::{gate, pages, skip};

/// The exit code if a program is missing, or the machine allows no namespaces.
const SKIPPED: i32 = 77;

#[test]
fn the_chart_s_gates_are_updated_without_a_lost_mark() {
    let printed = run(Command::new(python())
        .arg("-B")
        .arg(pages::at("tests/kubernetes/run.py"))
        .args((!gate::is_long_run()).then_some("--quick"))
        .env("FENCEGATE_BIN", gate::program()));
    if printed.code == Some(SKIPPED) {
        return skip(printed.out.trim());
    }
    assert_eq!(printed.code, Some(0), "{}{}", printed.out, printed.err);
}
