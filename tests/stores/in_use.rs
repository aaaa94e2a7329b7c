//! After a crash with the file store, only the resources that were in use wait.

use std::fs;

use crate::harness::gate::{Gate, RULE, Setup, Stub, ask, put, rule_with, start_with, wait_until};
use crate::harness::redis::{self, Client};

/// A gate that has not used its marks so far: `a`, `b` and `c` have the token 1.
fn idle_gate(setup: Setup) -> (Stub, Gate) {
    let (stub, mut gate) = start_with(setup.settle_after("10m"));
    for target in ["/a/1", "/b/1", "/c/1"] {
        gate.send(put(target, 1)).assert_ok();
    }
    assert_eq!(gate.stop(), Some(0));
    gate.start();
    (stub, gate)
}

/// Crashes the gate, and checks which buckets wait for a new holder.
#[track_caller]
fn assert_after_crash(gate: &mut Gate, waiting: &[&str], free: &[&str]) {
    gate.kill();
    gate.start();
    for name in free {
        gate.raise(&format!("bucket/{name}"), 2);
    }
    for name in waiting {
        let reply = gate.try_raise(&format!("bucket/{name}"), 2, "200ms");
        reply.assert_status(503, "draining");
    }
}

/// How long a gate would wait that starts with a copy of this gate's store. `None` if the copy is torn.
fn wait_of_a_copy(gate: &Gate) -> Option<u64> {
    let mut other = gate.setup.clone().start(1);
    other.kill();
    for file in ["data/lock", "data/marks"] {
        fs::copy(gate.folder.path().join(file), other.folder.path().join(file)).unwrap();
    }
    let ready = other
        .try_start()
        .then(|| ask("GET", "/readyz").send(other.admin))?;
    ready.json()["crash_wait_ms"].as_u64()
}

#[test]
fn only_the_resources_in_use_wait_also_after_more_crashes() {
    let (_stub, mut gate) = idle_gate(Setup::default());
    gate.send(put("/a/1", 1)).assert_ok();
    gate.send(put("/b/1", 0)).assert_status(412, "stale-token");
    gate.send(put("/raised/1", 1)).assert_ok();
    assert_after_crash(&mut gate, &["a", "raised"], &["b", "new"]);
    assert_after_crash(&mut gate, &["a", "raised"], &["c"]);
}

#[test]
fn a_write_without_a_token_is_a_use() {
    let (_stub, mut gate) = idle_gate(Setup::rules(&rule_with(RULE, "missing: pass")));
    gate.send(ask("PUT", "/a/1")).assert_ok();
    gate.send(ask("PUT", "/unmarked/1")).assert_ok();
    assert_after_crash(&mut gate, &["a", "unmarked"], &["b", "new"]);
}

#[test]
fn an_idle_gate_leaves_its_resources_and_joins_them_again() {
    let (_stub, mut gate) = idle_gate(Setup::rules(&rule_with(RULE, "missing: pass")));
    for request in [put("/a/1", 1), put("/b/1", 1), ask("PUT", "/unmarked/1")] {
        gate.send(request).assert_ok();
    }
    wait_until("an empty record", || wait_of_a_copy(&gate) == Some(0));
    assert_eq!(gate.metric("fencegate_fences", &[]), 3.0);
    gate.send(put("/a/1", 1)).assert_ok();
    assert_after_crash(&mut gate, &["a"], &["b", "unmarked"]);
}

#[test]
fn a_write_in_flight_or_in_doubt_keeps_its_resource_in_use() {
    let (stub, mut gate) = idle_gate(Setup::rules(&rule_with(RULE, "missing: pass")));
    let slow = put("/a/1", 1).field("x-stub-hold", "never").spawn(gate.port);
    stub.wait(|state| state.arrived.len() == 4);
    gate.send(put("/b/1", 1).field("x-stub-drop", "never"))
        .assert_status(502, "upstream-failed");
    gate.send(ask("PUT", "/unmarked/1")).assert_ok();
    // The fence without a mark goes when the gate leaves it. It was used last.
    wait_until("the gate to leave", || {
        gate.metric("fencegate_fences", &[]) == 3.0
    });
    let marks = gate.folder.path().join("data/marks");
    let changed = || marks.metadata().unwrap().modified().unwrap();
    // The gate leaves this one too, so the journal is rewritten after now in any case.
    gate.send(put("/c/1", 2)).assert_ok();
    let before = changed();
    wait_until("a rewritten journal", || changed() > before);
    assert_after_crash(&mut gate, &["a", "b"], &["new"]);
    assert!(slow.join().unwrap().is_err());
}

#[test]
fn on_a_full_disk_idle_holders_go_on_and_then_all_resources_wait() {
    // With the first limit our page can be overwritten. With the second one, nothing can.
    for limit in [4096, 0] {
        let (_stub, mut gate) = idle_gate(Setup::default());
        gate.limit_files(Some(limit));
        gate.send(put("/a/1", 1)).assert_ok();
        gate.send(put("/b/1", 1)).assert_ok();
        gate.send(put("/new/1", 1))
            .assert_status(503, "store-unavailable");
        assert_after_crash(&mut gate, &["a", "b", "c"], &[]);
    }
}

#[test]
fn the_record_is_exact_again_when_there_is_room() {
    for limit in [4096, 0] {
        let (_stub, mut gate) = idle_gate(Setup::default());
        gate.limit_files(Some(limit));
        gate.send(put("/a/1", 1)).assert_ok();
        gate.send(put("/b/1", 1)).assert_ok();
        gate.limit_files(None);
        wait_until("a commit", || {
            gate.send(put("/a/1", 1)).assert_ok();
            gate.send(put("/b/1", 1)).assert_ok();
            gate.log().contains("the marks are back")
        });
        assert_after_crash(&mut gate, &["a", "b"], &["c"]);
    }
}

#[test]
fn while_no_fsync_succeeds_only_the_resources_in_use_go_on() {
    let place = tempfile::tempdir().unwrap();
    let (folder, control) = (place.path().join("data"), place.path().join("control"));
    let library = crate::harness::preload::failing_disk_library();
    let paths = [
        ("LD_PRELOAD", library),
        ("FENCEGATE_SHIM", &control),
        ("FENCEGATE_FOLDER", &folder),
    ];
    let (stub, mut gate) = idle_gate(Setup {
        store: format!("{{ kind: file, path: {} }}", folder.display()),
        environment: paths.map(|(key, path)| (key, path.display().to_string())).into(),
        ..Setup::default()
    });
    let slow = put("/a/1", 1).field("x-stub-hold", "never").spawn(gate.port);
    stub.wait(|state| state.arrived.len() == 4);
    fs::write(&control, "L").unwrap();
    gate.send(put("/b/1", 1)).assert_status(503, "store-unavailable");
    gate.send(put("/a/1", 1)).assert_ok();
    // Only writes fail now.
    fs::write(&control, "W").unwrap();
    gate.send(put("/b/1", 1)).assert_ok();
    fs::write(&control, "-").unwrap();
    assert_after_crash(&mut gate, &["a", "b"], &[]);
    assert!(slow.join().unwrap().is_err());
}

#[test]
fn a_pipeline_over_idle_resources_shares_its_commits() {
    let (_server, mut gate) = redis::start();
    let commands: Vec<String> = (0..200).map(|n| format!("SET orders:{n} a")).collect();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    for _raises_and_then_joins in 0..2 {
        let mut client = Client::holder(&gate, 1);
        client.send_all(&commands);
        assert!(client.replies(commands.len()).iter().all(|reply| reply == "+OK"));
        // One for the session and one for the resources, unless the pipeline arrives in pieces.
        let commits = gate.metric("fencegate_store_commit_seconds_count", &[]);
        assert!((1.0..=6.0).contains(&commits), "{commits}");
        drop(client);
        assert_eq!(gate.stop(), Some(0));
        gate.start();
    }
}
