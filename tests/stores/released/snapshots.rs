//! The program opens the stores and the exports in `tests/released/`. Beside each store lies the export that
//! its release made of it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::harness::etcd::{Etcd, wait_for};
use crate::harness::gate::{Setup, Stub, api, ask, program};
use crate::harness::released::recorded;
use crate::stores::ledger::fast_folder;

#[test]
fn each_released_folder_opens_whole_and_refuses_stale_tokens() {
    let mut formats = BTreeSet::new();
    for marks in recorded("*.marks") {
        let folder = fast_folder();
        for name in ["marks", "lock", "memo-id", "memo-names", "memo-start"] {
            if marks.with_extension(name).exists() {
                fs::copy(marks.with_extension(name), folder.path().join(name)).unwrap();
            }
        }
        formats.insert(fs::read(&marks).unwrap()[16]);
        assert_whole(&in_folder(folder.path()), &marks.with_extension("jsonl"));
    }
    assert_eq!(formats, [1, 2, 3].into());
}

#[test]
fn each_released_etcd_opens_whole_and_refuses_stale_tokens() {
    let etcd = Etcd::one();
    let mut formats = BTreeSet::new();
    for (number, keys) in recorded("*.keys").iter().enumerate() {
        let name = keys.file_stem().unwrap().to_str().unwrap();
        let (written, prefix) = (name.replace("etcd-", "/released/"), format!("/{number}"));
        let text = fs::read_to_string(keys).unwrap();
        super::load(&etcd, &text.replace(&written, &prefix));
        let values = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        formats.extend(values.filter_map(|value| value["format"].as_u64()));
        let endpoint = etcd.endpoint(0);
        let active = if name.contains("-all-") { "all" } else { "one" };
        let store = format!("kind: etcd, endpoints: [{endpoint:?}], prefix: {prefix}/, active: {active}");
        assert_whole(&store, &keys.with_extension("jsonl"));
    }
    assert_eq!(formats, [1, 2, 3].into());
}

#[test]
fn each_released_export_is_imported_whole_and_refuses_stale_tokens() {
    for export in recorded("*.jsonl") {
        let folder = fast_folder();
        let store = in_folder(folder.path());
        run_on(&store, &["import", export.to_str().unwrap()]);
        assert_whole(&store, &export);
    }
}

/// The store with these keys has all that the export has. A gate on it refuses stale tokens, and waits only after a crash.
fn assert_whole(store: &str, export: &Path) {
    let released = content(&fs::read_to_string(export).unwrap());
    assert_eq!(content(&run_on(store, &["export"])), released, "{export:?}");
    let stub = Stub::start();
    let id = released.iter().find_map(|line| line["entry"]["id"].as_str());
    let id = id.map_or_else(String::new, |id| format!(", id: {id}"));
    let setup = Setup {
        store: format!("{{ {store}{id} }}"),
        ..Setup::rules(RULES)
    };
    let gate = setup.start(stub.port);
    let ready = wait_for("the gate to be the owner", || {
        Some(ask("GET", "/readyz").send(gate.admin)).filter(|reply| reply.status == 200)
    });
    let has_floor = released.iter().any(|line| line["is"] == "floor");
    for (target, stale, mark) in MARKS.into_iter().chain(has_floor.then_some(FLOOR)) {
        gate.send(ask("PUT", target).token(stale))
            .assert_status(412, "stale-token");
        gate.send(ask("PUT", target).token(mark)).assert_ok();
    }
    if fs::read_to_string(export.with_extension("keys"))
        .is_ok_and(|keys| store.contains("etcd") && keys.contains("raiser"))
    {
        let fence = &api(&gate, "fences?resource=integer/a")["fences"][0];
        assert_eq!(fence["raiser_says"], "the-job", "{export:?}: {fence}");
    }
    let is_clean = released[0]["clean"] == true;
    if store.contains("active: all") {
        // Only the resources that the crashed gate has used wait.
        let raised = gate.try_raise("integer/a", 44, if is_clean { "20s" } else { "2s" });
        assert_eq!(raised.status, if is_clean { 200 } else { 503 }, "{export:?}");
    } else {
        assert_eq!(ready.json()["crash_wait_ms"] == 0, is_clean, "{export:?}");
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
        format!("store: {{ {store} }}\nlisteners: [{listener}]\n"),
    )
    .unwrap();
    let mut command = Command::new(program());
    let command = command.arg("store").args(arguments).arg("-c").arg(config.path());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn in_folder(folder: &Path) -> String {
    format!("path: {folder:?}")
}

/// What `record.py` has written: the target, a stale token, and the mark.
const MARKS: [(&str, &str, &str); 4] = [
    ("/integer/a", "42", "43"),
    ("/integer/largest", "18446744073709551614", "18446744073709551615"),
    ("/hex/a", "2a", "2b"),
    ("/pair/%C3%BC", "6.9", "7.3"),
];
/// The same for a resource whose mark was forgotten.
const FLOOR: (&str, &str, &str) = ("/brief/forgotten", "49", "50");

const RULES: &str = r#"
      - { name: a, match: { path: "/integer/{key}" }, resource: "integer/{key}", token: { header: Fencing-Token } }
      - { name: b, match: { path: "/hex/{key}" }, resource: "hex/{key}", token: { header: Fencing-Token, format: hex } }
      - { name: c, match: { path: "/pair/{key}" }, resource: "pair/{key}", token: { header: Fencing-Token, format: pair } }
      - { name: d, match: { path: "/brief/{key}" }, resource: "brief/{key}", token: { header: Fencing-Token } }
"#;
