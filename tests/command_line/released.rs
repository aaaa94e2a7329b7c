//! A program that was written for a release keeps working. `tests/released/` has a snapshot of each release,
//! and the tour that finds the same facts in this build.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use regex::Regex;
use serde_json::Value;

use crate::harness::backends::{installed, python};
use crate::harness::gate::program;
use crate::harness::released::{folder, snapshots};

#[test]
fn flags_exit_codes_keys_json_and_metrics_of_each_release_still_hold() {
    for program in ["etcd", "openssl", "redis-server"] {
        installed(program);
    }
    let mut tour = Command::new(python());
    let tour = tour.arg("-B").arg(folder().join("tour.py")).arg(program());
    let tour = tour.output().unwrap();
    assert!(tour.status.success(), "{}", String::from_utf8_lossy(&tour.stderr));
    let present = String::from_utf8(tour.stdout).unwrap();
    let mut lost = Vec::new();
    for snapshot in snapshots() {
        let release = snapshot.file_name().unwrap().to_str().unwrap();
        let facts = fs::read_to_string(snapshot.join("facts.txt")).unwrap();
        lost.extend(lost_facts(release, &facts, &present));
    }
    let differences = fs::read_to_string(folder().join("differences.txt")).unwrap();
    let found = complaints(&lost, &differences);
    assert!(
        found.is_empty(),
        "bring these back, or give the reason in tests/released/differences.txt:\n{}",
        found.join("\n")
    );
}

#[test]
fn each_command_reads_urls_as_the_release_did() {
    installed("openssl");
    installed("/usr/sbin/ip");
    let mut reading = Command::new(python());
    let reading = reading
        .arg("-B")
        .arg(folder().join("urls/read.py"))
        .arg(program());
    let reading = reading.output().unwrap();
    if reading.status.code() == Some(77) {
        return crate::harness::skips::skip_without_namespaces("unshare -rn");
    }
    assert!(
        reading.status.success(),
        "{}",
        String::from_utf8_lossy(&reading.stderr)
    );
    let present = String::from_utf8(reading.stdout).unwrap();
    let released = fs::read_to_string(folder().join("0.7.0/urls.txt")).unwrap();
    let listed = fs::read_to_string(folder().join("urls/differences.txt")).unwrap();
    assert_eq!(present.lines().count(), released.lines().count());
    let changed = &BTreeSet::from_iter(present.lines()) - &released.lines().collect();
    let listed = BTreeSet::from_iter(listed.lines().filter(|line| line.contains(" => ")));
    let unexpected = Vec::from_iter(changed.symmetric_difference(&listed));
    assert!(
        unexpected.is_empty(),
        "see tests/released/urls/differences.txt: {unexpected:#?}"
    );
}

#[test]
fn the_comparison_allows_additions_and_nothing_else() {
    let compare =
        |present, differences| complaints(&lost_facts("1", "a: number\nb = 1", present), differences);
    assert!(compare("a: number\nb = 1\nc = 2", "").is_empty());
    assert_eq!(compare("a: string\nb = 1", ""), ["no longer true: 1: a: number"]);
    assert_eq!(compare("a: number", "# Why.\n2: b = *").len(), 2);
    assert!(compare("a: number", "# Why.\n1: b = *").is_empty());
}

/// The comparison itself needs clippy's results, so `.ci/run` calls it.
#[test]
fn the_comparison_of_rust_types_finds_each_kind_of_break() {
    let script = folder().join("rust_types_test.py");
    let output = Command::new(python()).arg("-B").arg(script).output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn lost_facts(release: &str, facts: &str, present: &str) -> Vec<String> {
    let present: BTreeSet<&str> = present.lines().collect();
    let is_built = |fact: &&str| cfg!(feature = "demo") || !fact.contains("fencegate demo");
    let lost = facts
        .lines()
        .filter(is_built)
        .filter(|fact| !present.contains(fact));
    lost.map(|fact| format!("{release}: {fact}")).collect()
}

/// The lost facts without an excuse, and the excuses without a lost fact.
fn complaints(lost: &[String], differences: &str) -> Vec<String> {
    let is_excuse = |line: &&str| !line.is_empty() && !line.starts_with('#') && !line.contains(": rust ");
    let (mut found, mut left) = (Vec::new(), lost.to_vec());
    for line in differences.lines().filter(is_excuse) {
        let excuse = Regex::new(&format!("^{}$", regex::escape(line).replace(r"\*", ".*"))).unwrap();
        if !lost.iter().any(|fact| excuse.is_match(fact)) {
            found.push(format!("excuses nothing: {line}"));
        }
        left.retain(|fact| !excuse.is_match(fact));
    }
    found.extend(left.iter().map(|fact| format!("no longer true: {fact}")));
    found
}

#[test]
fn history_reads_the_logs_of_each_release() {
    for snapshot in snapshots() {
        let has_databases = !snapshot.ends_with("34ad697");
        let databases = [("postgres", "refused 33"), ("mysql", "refused 33")];
        let cases = [
            ("http/a", "refused 33"),
            ("http/a", "reset 30"),
            ("http/lost", "answer-lost 1"),
            ("http-observed/a", "would-refuse 33"),
            ("redis", "refused 33"),
            ("redis-observed", "would-refuse 33"),
            ("tcp", "refused 33"),
            ("tcp-observed", "would-refuse 33"),
        ];
        for log in ["text.log", "json.log"].map(|name| snapshot.join(name)) {
            for (resource, event) in cases.iter().chain(databases.iter().filter(|_| has_databases)) {
                let found = history(&log, resource);
                assert_eq!(found["files"][0]["skipped_lines"], 0, "{found:#}");
                assert!(
                    events(&found).contains(&(*event).to_owned()),
                    "{event}: {found:#}"
                );
                assert!(found.to_string().contains("the store is new"), "{found:#}");
            }
        }
    }
}

#[test]
fn history_is_not_sure_of_a_holder_in_a_log_without_raises() {
    for (release, certainty) in [("34ad697", "uncertain"), ("0.1.0", "latest")] {
        for log in ["text.log", "json.log"] {
            let text = fs::read_to_string(folder().join(release).join(log)).unwrap();
            // As the log of a gate that still runs.
            let running = tempfile::NamedTempFile::new().unwrap();
            fs::write(
                &running,
                text[..text.find("stopping: ").unwrap()]
                    .rsplit_once('\n')
                    .unwrap()
                    .0,
            )
            .unwrap();
            let answer = &history(running.path(), "http/c")["answer"];
            assert_eq!(answer["token"], "4", "{release} {log}: {answer}");
            assert_eq!(answer["certainty"], certainty, "{release} {log}: {answer}");
        }
    }
}

fn history(log: &Path, resource: &str) -> Value {
    let mut history = Command::new(program());
    let history = history.args(["fences", "history", "--json", resource, "--log"]);
    let output = history.arg(log).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Each event with its token, as `refused 33`.
fn events(history: &Value) -> Vec<String> {
    let text = |event: &Value, name: &str| event[name].as_str().unwrap_or("-").to_owned();
    let events = history["events"].as_array().unwrap().iter();
    events
        .map(|event| text(event, "event") + " " + &text(event, "token"))
        .collect()
}
