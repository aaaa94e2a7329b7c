//! The quick part of `.ci/kubernetes`: the Helm chart under the real controllers.

use std::process::Command;

use crate::harness::backends::{python_with, run};
use crate::harness::locks::Kubernetes;
use crate::harness::skips::assert_passed_or_skipped;
use crate::harness::{gate, pages};

#[test]
fn the_chart_s_gates_are_updated_without_a_lost_mark() {
    let programs = ["helm", "kubectl", "kube-apiserver"];
    if programs.iter().any(|name| Kubernetes::program(name).is_none()) {
        return;
    }
    let printed = run(Command::new(python_with(&["yaml"]))
        .arg("-B")
        .arg(pages::at("tests/kubernetes/run.py"))
        .args((!gate::is_long_run()).then_some("--quick"))
        // For the other tests here, it names an older release than for these.
        .env_remove("FENCEGATE_OLD")
        .env("FENCEGATE_BIN", gate::program()));
    assert_passed_or_skipped(&printed);
}
