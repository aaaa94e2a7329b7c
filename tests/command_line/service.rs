//! fencegate as a service: its messages to systemd, the files in `packaging/`, completions and manual pages.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use fencegate::internals::observe::{GaugeLevels, Metrics, MetricsFormat, TlsSide};
use regex::Regex;
use serde_json::{Value, json};

use super::store_health;
use crate::harness::backends::installed;
use crate::harness::gate::{Setup, TIMEOUT, program, put, start_with, wait_until};
use crate::harness::pages;

#[test]
fn systemd_hears_of_the_start_a_refused_reload_and_the_stop() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let hear = |start: &str| {
        let mut bytes = [0; 512];
        wait_until(start, || {
            socket
                .recv(&mut bytes)
                .is_ok_and(|len| bytes[..len].starts_with(start.as_bytes()))
        });
    };
    let mut setup = Setup::default().top("shutdown_timeout: 600s");
    setup
        .environment
        .push(("NOTIFY_SOCKET", path.display().to_string()));
    let (_stub, mut gate) = start_with(setup);
    hear("READY=1\nSTATUS=active; fences: 0");
    gate.send(put("/b/k", 1)).assert_ok();
    hear("WATCHDOG=1\nSTATUS=active; fences: 1");
    fs::write(gate.folder.path().join("fencegate.yaml"), "wrong").unwrap();
    gate.signal(libc::SIGHUP);
    hear("RELOADING=1\nMONOTONIC_USEC=");
    hear("READY=1");
    assert_eq!(gate.stop(), Some(0));
    hear("STOPPING=1\nEXTEND_TIMEOUT_USEC=630000000\n");
}

#[test]
fn the_unit_is_hardened() {
    run(
        "systemd-analyze",
        &[
            "security",
            "--offline=yes",
            "--threshold=20",
            "./fencegate.service",
        ],
    );
}

#[test]
fn alerts_fire_when_they_should() {
    run("promtool", &["test", "rules", "monitoring/alerts.test.yaml"]);
}

#[test]
fn the_queries_of_the_board_are_valid() {
    let board = monitoring("grafana.json").replace("$__rate_interval", "1m");
    let board: Value = serde_json::from_str(&board).unwrap();
    let panels = board["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let rules: Vec<Value> = targets
        .map(|target| json!({ "record": "r", "expr": target["expr"] }))
        .collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(
        &file,
        json!({ "groups": [{ "name": "board", "rules": rules }] }).to_string(),
    )
    .unwrap();
    run(
        "promtool",
        &["check", "rules", "--lint=none", file.path().to_str().unwrap()],
    );
}

#[test]
fn the_metrics_of_the_alerts_and_the_board_exist() {
    let metrics = Metrics::new();
    let _rules = ["enforce", "observe"].map(|mode| metrics.decisions("l", "r", mode));
    metrics.owner.show();
    metrics.locks.record_result("s", None);
    metrics.tls.credentials_in_use("l").set(1);
    metrics.tls.files("l", TlsSide::Clients).record_load(Some(1));
    let levels = GaugeLevels {
        in_flight: 0,
        in_doubt: 0,
        fences: 0,
        observed: 0,
        owner: true,
        dropped_lines: 0,
    };
    let (_stub, gate) = start_with(Setup::default());
    let text = metrics.text(levels, MetricsFormat::Prometheus) + &store_health::metrics(&gate);
    let known: Vec<&str> = text.split([' ', '\n', '{', '}', ',']).collect();
    let used = monitoring("alerts.yaml") + &monitoring("grafana.json").replace('\\', "");
    for name in Regex::new(r#"fencegate_\w+|\w+="\w+""#).unwrap().find_iter(&used) {
        assert!(known.contains(&name.as_str()), "{name:?}");
    }
}

#[test]
fn completions_and_manual_pages_have_the_public_commands() {
    for shell in ["bash", "zsh", "fish"] {
        let script = run(program(), &["generate", "completions", shell]);
        assert!(
            script.contains("history") && !script.contains("demo-worker"),
            "{shell}"
        );
    }
    let folder = tempfile::tempdir().unwrap();
    run(program(), &["generate", "man", folder.path().to_str().unwrap()]);
    let page = fs::read_to_string(folder.path().join("fencegate-fences-history.1")).unwrap();
    assert!(page.contains(r"\-\-log"), "{page}");
}

#[test]
fn the_version_names_the_commit_and_the_build() {
    let version = run(program(), &["--version"]);
    let form = Regex::new(r"^fencegate \S+ \(commit \S+, (debug|release), \S+, rustc \d\S+\)\n$").unwrap();
    assert!(form.is_match(&version), "{version}");
}

fn monitoring(file: &str) -> String {
    fs::read_to_string(pages::at("packaging/monitoring").join(file)).unwrap()
}

/// Runs a program in `packaging/`, and returns what it prints.
#[track_caller]
fn run(program: impl AsRef<OsStr>, arguments: &[&str]) -> String {
    let output = Command::new(installed(program.as_ref().to_str().unwrap()))
        .args(arguments)
        .current_dir(pages::at("packaging"))
        .output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}
