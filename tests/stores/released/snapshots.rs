//! The program opens the stores and the exports in `tests/released/`. Beside each store lies the export that
//! its release made of it.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::harness::etcd::{Etcd, wait_for};
use crate::harness::gate::{Setup, Stub, ask, program};
use crate::harness::released::files;
use crate::stores::ledger::fast_folder;

#[test]
fn each_released_folder_opens_whole_and_refuses_stale_tokens() {
    let mut formats = Vec::new();
    for marks in files("marks") {
        let folder = fast_folder();
        fs::copy(&marks, folder.path().join("marks")).unwrap();
        formats.push(fs::read(&marks).unwrap()[16]);
        assert_whole(&in_folder(folder.path()), &marks.with_extension("jsonl"));
    }
    assert!(formats.contains(&1) && formats.contains(&2), "{formats:?}");
}

#[test]
fn each_released_etcd_opens_whole_and_refuses_stale_tokens() {
    let etcd = Etcd::one();
    for (number, keys) in files("keys").iter().enumerate() {
        let name = keys.file_stem().unwrap().to_str().unwrap();
        let (written, prefix) = (name.replace("etcd-", "/released/"), format!("/{number}"));
        super::load(
            &etcd,
            &fs::read_to_string(keys).unwrap().replace(&written, &prefix),
        );
        let endpoint = etcd.endpoint(0);
        let store = format!("{{ kind: etcd, endpoints: [{endpoint:?}], prefix: {prefix}/ }}");
        assert_whole(&store, &keys.with_extension("jsonl"));
    }
}

#[test]
fn each_released_export_is_imported_whole_and_refuses_stale_tokens() {
    for export in files("jsonl") {
        let folder = fast_folder();
        let store = in_folder(folder.path());
        run_on(&store, &["import", export.to_str().unwrap()]);
        assert_whole(&store, &export);
    }
}

/// The store has all that the export has. A gate on it refuses stale tokens, and waits only after a crash.
fn assert_whole(store: &str, export: &Path) {
    let released = content(&fs::read_to_string(export).unwrap());
    assert_eq!(content(&run_on(store, &["export"])), released, "{export:?}");
    let stub = Stub::start();
    let setup = Setup {
        store: store.into(),
        ..Setup::rules(RULES)
    };
    let gate = setup.start(stub.port);
    let ready = wait_for("the gate to be the owner", || {
        Some(ask("GET", "/readyz").send(gate.admin)).filter(|reply| reply.status == 200)
    });
    assert_eq!(
        ready.json()["crash_wait_ms"] == 0,
        released[0]["clean"],
        "{export:?}"
    );
    for (target, stale, mark) in MARKS {
        gate.send(ask("PUT", target).token(stale))
            .assert_status(412, "stale-token");
        gate.send(ask("PUT", target).token(mark)).assert_ok();
    }
}

/// The lines of an export, without what says when and where it was made.
fn content(export: &str) -> Vec<Value> {
    let read = |line| {
        let mut line: Value = serde_json::from_str(line).unwrap();
        let members = line.as_object_mut().unwrap();
        members.retain(|name, _| !["version", "kind", "at", "sha256"].contains(&name.as_str()));
        // It only counts after a crash, so a clean import doesn't keep it.
        if members.get("clean") == Some(&Value::Bool(true)) {
            members.remove("settle_after_ms");
        }
        line
    };
    export.lines().map(read).collect()
}

/// Runs `fencegate store`, and returns its output.
fn run_on(store: &str, arguments: &[&str]) -> String {
    let config = tempfile::NamedTempFile::new().unwrap();
    let listener = "{ name: a, bind: '127.0.0.1:0', upstream: { url: 'http://127.0.0.1:1' } }";
    fs::write(
        &config,
        format!("version: 1\nstore: {store}\nlisteners: [{listener}]\n"),
    )
    .unwrap();
    let mut command = Command::new(program());
    let command = command.arg("store").args(arguments).arg("-c").arg(config.path());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn in_folder(folder: &Path) -> String {
    format!("{{ path: {folder:?} }}")
}

/// What `record.py` has written: the target, a stale token, and the mark.
const MARKS: [(&str, &str, &str); 4] = [
    ("/integer/a", "42", "43"),
    ("/integer/largest", "18446744073709551614", "18446744073709551615"),
    ("/hex/a", "2a", "2b"),
    ("/pair/%C3%BC", "6.9", "7.3"),
];

const RULES: &str = r#"
      - { name: a, match: { path: "/integer/{key}" }, resource: "integer/{key}", token: { header: Fencing-Token } }
      - { name: b, match: { path: "/hex/{key}" }, resource: "hex/{key}", token: { header: Fencing-Token, format: hex } }
      - { name: c, match: { path: "/pair/{key}" }, resource: "pair/{key}", token: { header: Fencing-Token, format: pair } }
"#;
