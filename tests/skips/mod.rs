//! A missing program skips a test, and nothing else does. Each test here plays a scene in a second test program.

use std::fs;
use std::process::Command;

use crate::harness::backends::{ProgramOutput, installed, run};
use crate::harness::programs::{has_from_conda, with_clients};
use crate::harness::skip;
use crate::harness::skips::{assert_passed_in_child, assert_passed_or_skipped};

#[test]
fn a_missing_program_ends_the_test_and_is_named() {
    for (scene, reason) in MISSING {
        assert_skipped(&play(scene, Machine::Bare), reason);
    }
}

#[test]
fn a_missing_program_is_a_failure_after_the_setup() {
    for (scene, reason) in MISSING {
        assert_failed(&play(scene, Machine::SetUp), reason);
    }
}

#[test]
fn a_part_from_conda_must_be_there_only_after_a_setup_with_micromamba() {
    let reason = "absent/bin/absent is missing";
    assert_skipped(&play("conda", Machine::Bare), reason);
    assert_skipped(&play("conda", Machine::SetUp), reason);
    assert_failed(&play("conda", Machine::SetUpWithMicromamba), reason);
}

#[test]
fn other_reasons_stay_skips_after_the_setup() {
    for scene in ["other reason", "script without namespaces"] {
        assert_skipped(&play(scene, Machine::SetUpWithMicromamba), "no namespaces");
    }
}

#[test]
fn no_failure_becomes_a_skip() {
    assert_failed(&play("failure", Machine::Bare), "the program is there");
    assert_failed(&play("failure after a skip", Machine::Bare), "the rest is wrong");
    assert_failed(&play("failing script", Machine::Bare), "Run .ci/setup");
    assert_failed(&play("other thread", Machine::Bare), "/absent is missing");
}

#[test]
#[ignore = "the child process of the other tests in this file"]
fn plays_a_scene() {
    let script = |code: &str| assert_passed_or_skipped(&run(Command::new("/bin/sh").args(["-c", code])));
    match std::env::var(SCENE).unwrap_or_default().as_str() {
        "" => {}
        "path" => panic!("went on with {}", installed("/absent")),
        "name" => panic!("went on with {}", installed("absent")),
        "job" => panic!(
            "went on with {}",
            with_clients("echo psql://a; test $(curl -s $V)")
        ),
        "script" => script("echo absent is missing. Run .ci/setup; exit 77"),
        "child" => assert_passed_in_child(&run(child("path").arg("--nocapture"))),
        "conda" => assert!(!has_from_conda(&["absent/bin/absent"])),
        "other reason" => skip("no namespaces"),
        "script without namespaces" => script("echo no namespaces; exit 77"),
        "failure" => panic!("the program is there: {}", installed("/bin/sh")),
        "failure after a skip" => {
            skip("a part can't run");
            panic!("the rest is wrong");
        }
        "failing script" => script("echo Run .ci/setup; exit 1"),
        "other thread" => _ = std::thread::spawn(|| installed("/absent")).join().unwrap(),
        other => panic!("no scene is called {other}"),
    }
}

/// The scenes in which a program is missing, each with its reason.
const MISSING: [(&str, &str); 5] = [
    ("path", "/absent is missing"),
    ("name", "absent is missing"),
    ("job", "curl is missing"),
    ("script", "absent is missing"),
    ("child", "/absent is missing"),
];

#[derive(PartialEq)]
enum Machine {
    Bare,
    SetUp,
    SetUpWithMicromamba,
}

fn play(scene: &str, machine: Machine) -> ProgramOutput {
    let path = tempfile::tempdir().unwrap();
    if machine == Machine::SetUpWithMicromamba {
        fs::write(path.path().join("micromamba"), "").unwrap();
    }
    let is_done = if machine == Machine::Bare { "0" } else { "1" };
    run(child(scene)
        .env("PATH", path.path())
        .env("FENCEGATE_SETUP_DONE", is_done))
}

fn child(scene: &str) -> Command {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([CHILD, "--exact", "--ignored"]).env(SCENE, scene);
    child.env_remove("RUST_TEST_NOCAPTURE");
    child
}

#[track_caller]
fn assert_skipped(output: &ProgramOutput, reason: &str) {
    let said = &output.assert_success().err;
    assert!(
        said.contains(&format!("\nskipped test {CHILD}: {reason}")),
        "{said}"
    );
    assert!(
        said.contains(&format!("wholly or in part:\n     1  {reason}")),
        "{said}"
    );
}

#[track_caller]
fn assert_failed(output: &ProgramOutput, reason: &str) {
    let said = &output.assert_failure().out;
    assert!(said.contains(" 1 failed") && said.contains(reason), "{said}");
}

const CHILD: &str = "skips::plays_a_scene";
const SCENE: &str = "FENCEGATE_TEST_SCENE";
