//! Tests that can't run on this machine.
//!
//! Cargo counts such a test as passed. So each prints a line `skipped test NAME: REASON`, and the test program ends with
//! a count for each reason. With `FENCEGATE_SETUP_DONE=1`, a test fails if it lacks a part that `.ci/setup` installs.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Mutex, Once};

use super::backends::ProgramOutput;
use super::programs::in_path;

/// Says that the calling test, or a part of it, can't run here, and that no installation would help.
pub fn skip(reason: &str) {
    static SUMMARY: Once = Once::new();
    // SAFETY: the function uses only a static, which is never dropped.
    SUMMARY.call_once(|| _ = unsafe { libc::atexit(print_summary) });
    let test = std::thread::current().name().unwrap_or("?").replace(' ', "_");
    let reason = reason.trim().replace('\n', " ");
    print(&format!("\nskipped test {test}: {reason}\n"));
    SKIPPED.lock().unwrap().entry(test).or_default().insert(reason);
}

/// Like [`skip`], for a part that `.ci/setup` installs only if the machine has micromamba.
#[track_caller]
pub fn skip_without_conda(part: &str) {
    let reason = format!("{part} is missing. `.ci/setup` installs it with micromamba");
    assert!(!is_setup_done() || in_path("micromamba").is_none(), "{reason}");
    skip(&reason);
}

/// Like [`skip`], if this command of `unshare` has failed.
pub fn skip_without_namespaces(command: &str) {
    skip(&format!(
        "`{command}` fails here. Allow user namespaces, as contributing/testing.md says, or use a virtual machine"
    ));
}

/// Ends the calling test, because a part is missing that `.ci/setup` always installs.
#[track_caller]
pub fn end_without(part: &str) -> ! {
    end_test(&format!("{part} is missing. `.ci/setup` installs it"))
}

/// Ends the calling test, because a compiler is too old. `.ci/setup` installs only Debian's.
#[track_caller]
pub fn end_without_toolchain(part: &str) -> ! {
    end_test(&format!("{part} is missing. `.ci/toolchains` installs it"))
}

/// Asserts that a script has passed, unless its exit code says that it can't run here.
///
/// Then it has printed the reason. If a part is missing, the reason names the script that installs it.
#[track_caller]
pub fn assert_passed_or_skipped(script: &ProgramOutput) {
    match script.code {
        Some(CANNOT_RUN) if names_installer(&script.out) => end_test(&script.out),
        Some(CANNOT_RUN) => skip(&script.out),
        _ => _ = script.assert_success(),
    }
}

/// Asserts that one test has passed in another process of the test program, and repeats its skips.
#[track_caller]
pub fn assert_passed_in_child(child: &ProgramOutput) {
    assert!(child.assert_success().out.contains(" 1 passed"), "{child:?}");
    let skips = child
        .err
        .lines()
        .filter_map(|line| line.strip_prefix("skipped test "));
    for (_test, reason) in skips.filter_map(|line| line.split_once(": ")) {
        skip(reason);
    }
}

/// Runs the body of a test. The attribute `#[test]` of `skippable/` calls this.
pub fn run_test(body: impl FnOnce()) {
    IS_TEST_THREAD.set(true);
    super::processes::detach_from_caller();
    if let Err(panic) = catch_unwind(AssertUnwindSafe(body)) {
        match panic.downcast::<Missing>() {
            Ok(missing) => skip(&missing.reason),
            Err(failure) => resume_unwind(failure),
        }
    }
}

/// Unwinds like a panic, so that the test's servers are stopped.
struct Missing {
    reason: String,
}

/// In another thread than the test's own, this is a failure: that thread can't end the test.
#[track_caller]
fn end_test(reason: &str) -> ! {
    assert!(IS_TEST_THREAD.get() && !is_setup_done(), "{reason}");
    resume_unwind(Box::new(Missing {
        reason: reason.into(),
    }))
}

fn names_installer(reason: &str) -> bool {
    reason.contains(".ci/setup") || reason.contains(".ci/toolchains")
}

fn is_setup_done() -> bool {
    std::env::var_os("FENCEGATE_SETUP_DONE").is_some_and(|value| value == "1")
}

extern "C" fn print_summary() {
    let skipped = SKIPPED.lock().unwrap();
    let mut counts = BTreeMap::<&str, usize>::new();
    for reason in skipped.values().flatten() {
        *counts.entry(reason).or_default() += 1;
    }
    let total = skipped.len();
    print(&format!(
        "{total} of the tests that count as passed were skipped, wholly or in part:\n"
    ));
    for (reason, count) in counts {
        print(&format!("{count:6}  {reason}\n"));
    }
}

/// Not `eprint!`, whose text is shown only for a test that fails.
fn print(text: &str) {
    let _nobody_reads = std::io::stderr().write_all(text.as_bytes());
}

/// The exit code of a script that can't run on this machine.
pub const CANNOT_RUN: i32 = 77;

/// The reasons of each skipped test.
static SKIPPED: Mutex<BTreeMap<String, BTreeSet<String>>> = Mutex::new(BTreeMap::new());

thread_local!(static IS_TEST_THREAD: Cell<bool> = const { Cell::new(false) });
