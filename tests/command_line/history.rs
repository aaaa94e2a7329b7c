//! `fencegate fences history` reads what a real gate has logged, and says where a log is incomplete.

use std::io::Write;
use std::process::Command;

use flate2::{Compression, write::GzEncoder};
use serde_json::Value;

use crate::harness::gate::{Setup, program, put, start_with};

#[test]
fn raises_refusals_resets_and_reloads_are_found_in_both_formats() {
    for format in ["text", "json"] {
        let (_stub, gate) = start_with(Setup::default().top(&format!("log: {{ format: {format} }}")));
        let (target, name) = ("/a%22%20token=9%E2%80%AE/k", "bucket/a\" token=9\u{202e}");
        gate.send(put(target, 5)).assert_ok();
        gate.send(put(target, 4)).assert_status(412, "stale-token");
        let reset = Command::new(program())
            .args([
                "fences",
                "reset",
                name,
                "2",
                "--yes",
                "--reason",
                raise(1, 99, "").trim(),
            ])
            .args(["--admin", &format!("127.0.0.1:{}", gate.admin)])
            .output();
        assert!(reset.unwrap().status.success());
        gate.reload();
        gate.signal(libc::SIGTERM);
        gate.wait_for_log("stopped cleanly");
        let found = history(name, &[gate.log()], &[]);
        assert_eq!(
            column(&found, "event"),
            "gap gate raised refused reset gate gate",
            "{}",
            gate.log()
        );
        assert_eq!(column(&found, "token"), "5 4 2");
        for other in ["r", "bucket/a"] {
            assert_eq!(column(&history(other, &[gate.log()], &[]), "token"), "");
        }
    }
}

#[test]
fn a_busy_client_hides_no_raise_and_no_refused_resource() {
    let (_stub, gate) = start_with(Setup::default());
    gate.send(put("/quiet/k", 2)).assert_ok();
    for token in 2..122 {
        gate.send(put("/busy/k", token)).assert_ok();
        gate.send(put("/busy/k", 1)).assert_status(412, "stale-token");
    }
    gate.send(put("/quiet/k", 1)).assert_status(412, "stale-token");
    gate.signal(libc::SIGTERM);
    gate.wait_for_log("stopped cleanly");
    let events = |name| column(&history(name, &[gate.log()], &[]), "event");
    assert_eq!(events("bucket/busy").matches("raised").count(), 120);
    assert_eq!(events("bucket/quiet").matches("refused").count(), 1);
}

#[test]
fn a_level_that_hides_raises_is_a_gap() {
    let (_stub, mut gate) = start_with(Setup::default());
    gate.send(put("/b/k", 1)).assert_ok();
    gate.setup.top.push("log: { level: error }".into());
    gate.reload();
    gate.wait_for_log("log.level hides");
    assert_eq!(
        history("bucket/b", &[gate.log()], &[])["answer"]["certainty"],
        "uncertain"
    );
}

#[test]
fn files_may_be_packed_repeated_prefixed_and_in_any_order() {
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(raise(1, 1, "").as_bytes()).unwrap();
    let files = [
        format!("Mar 17 03:00:00 host fencegate[7]: {}", raise(3, 3, "2")).into_bytes(),
        packed.finish().unwrap(),
        format!("gate-1  | {}", raise(2, 2, "1")).into_bytes(),
        format!("2026-03-17T02:00:00+0000 host fencegate[7]: {}", raise(2, 2, "1")).into_bytes(),
    ];
    assert_eq!(
        column(&history("r", &files, &[]), "event"),
        "raised raised raised"
    );
}

#[test]
fn the_response_for_a_time_says_how_sure_it_is() {
    let log = [raise(1, 1, ""), raise(3, 2, "1"), raise(5, 9, "8")];
    for (time, token, certainty) in [
        ("T00:30Z", None, "unknown"),
        ("T01:00:00Z", Some("1"), "confirmed"),
        (" 04:00", Some("1"), "confirmed"),
        ("T05:00:00+01:00", Some("2"), "uncertain"),
        ("T05:00:00.000000Z", Some("9"), "latest"),
        ("T06:00Z", Some("9"), "uncertain"),
    ] {
        let response = &history("r", &log, &["--at", &format!("2026-03-17{time}")])["answer"];
        assert_eq!(response["token"].as_str(), token, "{time}");
        assert_eq!(response["certainty"], certainty, "{time}");
    }
}

#[test]
fn torn_lines_and_lines_of_other_programs_name_no_holder() {
    let next = raise(2, 1234, "1");
    let torn = next.split_once("34").unwrap().0;
    for (line, certainty) in [
        (
            format!("Mar 17 02:00:00 host nginx[1]: fencegate[7]: {next}"),
            "latest",
        ),
        ("x".repeat(16 * 1024) + &next, "latest"),
        (torn.to_owned(), "uncertain"),
        (format!("{torn}{next}"), "uncertain"),
        (
            "Suppressed 9 messages from fencegate.service".to_owned(),
            "uncertain",
        ),
    ] {
        let response = &history("r", &[raise(1, 1, "") + &line], &[])["answer"];
        assert_eq!(
            [&response["token"], &response["certainty"]],
            ["1", certainty],
            "{line}"
        );
    }
}

fn raise(hour: u32, token: u32, before: &str) -> String {
    format!(
        "2026-03-17T{hour:02}:00:00.000000Z  INFO raised: a new holder has taken over resource=\"r\" token={token} \
         before={before} client=10.0.0.7 drained_ms=0\n"
    )
}

/// Runs the command two hours east of UTC.
fn history(resource: &str, files: &[impl AsRef<[u8]>], more: &[&str]) -> Value {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(program());
    command.args(["fences", "history", resource, "--json", "--log"]);
    for (number, bytes) in files.iter().enumerate() {
        let path = folder.path().join(number.to_string());
        std::fs::write(&path, bytes).unwrap();
        command.arg(path);
    }
    let output = command.args(more).env("TZ", "EET-2").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn column(history: &Value, name: &str) -> String {
    let events = history["events"].as_array().unwrap().iter();
    events
        .filter_map(|event| event[name].as_str())
        .collect::<Vec<_>>()
        .join(" ")
}
