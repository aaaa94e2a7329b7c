//! What the scripts for a release decide, each in a small checkout. `.ci/try-artifacts` tests the real files.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use regex::Regex;
use tempfile::TempDir;

use crate::harness::backends::{ProgramOutput, installed, program, run};
use crate::harness::gate::wait_until;
use crate::harness::pages;
use crate::harness::processes::{is_alive, send_signal};

#[test]
fn a_release_needs_a_clean_commit_with_its_tag_and_its_date() {
    let checkout = Checkout::new();
    let refused = |line: &str, hint: &str| {
        let output = checkout.run(line);
        assert!(output.assert_failure().err.contains(hint), "{line}: {output:?}");
    };
    let git = format!(
        "{} -c user.name=test -c user.email=test@example.test",
        installed("git")
    );
    checkout.write("Cargo.toml", "version = \"1.2.3\"\n");
    checkout.write(
        "CHANGELOG.md",
        "## [1.2.3] - Unreleased\n## [1.2.2] - 2026-01-01\n",
    );
    refused(
        &format!("{git} init -q && .ci/artifacts"),
        "Commit or remove these",
    );
    checkout
        .run(&format!("{git} add . && {git} commit -qm one"))
        .assert_success();
    refused(".ci/artifacts v1.2.4", "the tag must be v1.2.3");
    refused(".ci/artifacts v1.2.3", "doesn't name this commit");
    refused(
        &format!("{git} tag v1.2.3 && .ci/artifacts v1.2.3"),
        "Write the date",
    );
    let later = format!("{git} commit -qm two --allow-empty && .ci/artifacts v1.2.3");
    refused(&later, "doesn't name this commit");
}

#[test]
fn only_whole_files_of_the_tags_version_are_published_with_its_notes() {
    let checkout = Checkout::new();
    checkout.write(
        "CHANGELOG.md",
        "# Log\n## [1.2.3] - 2026-01-02\n### Added\nnew\n## [1.2.2]\nold\n",
    );
    checkout.write("target/artifacts/fencegate-1.2.3.jar", "jar");
    checkout
        .run("cd target/artifacts && sha256sum * >../sums && mv ../sums SHA256SUMS")
        .assert_success();
    let publish = |tag| {
        checkout.run(&format!(
            "gh() {{ echo \"$*\"; cat; }}; export -f gh; .ci/publish {tag}"
        ))
    };
    assert_eq!(
        publish("v1.2.3").assert_success().out,
        "release create v1.2.3 --verify-tag --title fencegate 1.2.3 --notes-file - \
         target/artifacts/SHA256SUMS target/artifacts/fencegate-1.2.3.jar\n### Added\nnew\n"
    );
    assert!(!publish("v1.2.2").assert_failure().out.contains("release create"));
    checkout.write("target/artifacts/fencegate-1.2.3.jar", "changed");
    assert!(!publish("v1.2.3").assert_failure().out.contains("release create"));
}

#[test]
fn the_long_suites_run_again_until_they_have_passed_with_this_program() {
    let checkout = Checkout::new();
    checkout.write(
        ".ci/long-suites",
        "# A comment.\n\nfine echo fine >>ran; echo '3 passed, 0 failed'\n\
         broken echo broken >>ran; test -e mended | cat\nabsent test -e mended || exit 77\n",
    );
    let first = checkout.run(".ci/long");
    for row in [
        "fine | passed | 0 | 3 passed",
        "broken | FAILED",
        "absent | can't run here",
    ] {
        assert!(first.assert_failure().out.contains(row), "{first:?}");
    }
    checkout
        .run("touch mended && .ci/long && .ci/long --table")
        .assert_success();
    assert_eq!(checkout.read("ran"), "fine\nbroken\nbroken\n");
    checkout.run(".ci/long fine").assert_success();
    assert_eq!(checkout.read("ran"), "fine\nbroken\nbroken\nfine\n");
    assert!(
        checkout
            .run(".ci/long fien")
            .assert_failure()
            .err
            .contains("Use one of: fine")
    );
    let other = checkout.run("FENCEGATE_BIN=/bin/ls .ci/long --table");
    assert!(other.assert_failure().out.contains("fine | not run"), "{other:?}");
}

#[test]
fn a_stopped_long_suite_ends_with_its_processes_and_counts_as_not_run() {
    // GNU's `timeout` acts like the second one if the signal comes just after it has started its command.
    let passes_no_signal_on =
        r#"timeout() { shift 3; exec setsid bash -c '"$@" & wait' - "$@"; }; export -f timeout;"#;
    for timeout in ["", passes_no_signal_on] {
        let checkout = Checkout::new();
        checkout.write(".ci/long-suites", "slow sleep 600 & echo $! >pid; wait\n");
        let mut long = checkout.command(&format!("{timeout} exec .ci/long"));
        let mut long = long.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        wait_until("the suite", || checkout.read("pid").ends_with('\n'));
        send_signal(long.id().cast_signed(), libc::SIGTERM);
        assert!(!long.wait().unwrap().success());
        wait_until("its end", || !is_alive(checkout.read("pid").trim()));
        let table = checkout.run(".ci/long --table");
        assert!(table.assert_failure().out.contains("slow | not run"), "{table:?}");
    }
}

#[test]
fn each_long_suite_is_in_the_workflow_or_named_as_left_out() {
    let names = |text: &str, pattern| -> Vec<String> {
        let pattern = Regex::new(pattern).unwrap();
        pattern.captures_iter(text).map(|found| found[1].into()).collect()
    };
    let mut all = names(&pages::page(".ci/long-suites"), r"(?m)^([^#\s]+) ");
    let mut named = names(
        &pages::page(".github/workflows/long.yml"),
        r"(?m)^ +- \{ suite: ([^,\s]+)",
    );
    let page = pages::page("contributing/testing.md");
    named.extend(names(
        pages::section(&page, "### On GitHub"),
        r"(?m)^\| `(\S+)` \| \w",
    ));
    all.sort();
    named.sort();
    assert!(!all.is_empty());
    assert_eq!(named, all);
}

/// A folder with links to the scripts. They take the folder of their link for the checkout.
struct Checkout(TempDir);

impl Checkout {
    fn new() -> Checkout {
        let folder = tempfile::tempdir().unwrap();
        for script in [".ci/artifacts", ".ci/long", ".ci/publish", "packaging/program.sh"] {
            let link = folder.path().join(script);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            symlink(pages::at(script), link).unwrap();
        }
        Checkout(folder)
    }

    fn write(&self, name: &str, text: &str) {
        let file = self.0.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap_or_default()
    }

    fn run(&self, line: &str) -> ProgramOutput {
        run(&mut self.command(line))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = program("bash", self.0.path());
        command.args(["-c", line]).env("FENCEGATE_BIN", "/bin/true");
        command.env("LC_ALL", "C").env_remove("CARGO_TARGET_DIR");
        command
    }
}
