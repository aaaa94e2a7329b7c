//! This build accepts what the manual of the last release shows, and reads that release's logs.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::harness::gate::program;
use crate::harness::released::{check, last_snapshot};

#[test]
fn the_files_and_commands_of_the_released_manual_are_accepted() {
    check(&last_snapshot().join("manual"));
}

#[test]
fn history_reads_the_released_logs() {
    let cases = [
        ("order/7", "refused 33"),
        ("order/7", "reset 30"),
        ("order/8", "answer-lost 1"),
        ("watched/1", "would-refuse 33"),
        ("cart/a", "refused 33"),
        ("seen", "would-refuse 33"),
        ("whole", "refused 33"),
        ("tried", "would-refuse 33"),
        ("pg/app", "refused 33"),
        ("mysql/app", "refused 33"),
    ];
    for log in ["text.log", "json.log"].map(|name| last_snapshot().join(name)) {
        for (resource, event) in cases {
            let found = history(&log, resource);
            assert_eq!(found["files"][0]["skipped_lines"], 0, "{found:#}");
            assert!(events(&found).contains(&event.to_owned()), "{event}: {found:#}");
            assert!(found.to_string().contains("the store is new"), "{found:#}");
        }
        let answer = &history(&log, "order/7")["answer"];
        assert_eq!(answer["token"], "30", "{answer}");
        assert_eq!(answer["certainty"], "latest", "{answer}");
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
