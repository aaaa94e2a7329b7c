//! The operator hears of a gate that has begun with empty marks.

use std::net::TcpListener;

use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, api, put, start_with};
use crate::http::standby::wait_active;

const LOGGED: &str = "the gate has no marks yet";

/// The time of the metric. The page must agree with it.
fn empty_start(gate: &Gate) -> f64 {
    wait_active(gate);
    let status = api(gate, "status");
    let at = gate.metric("fencegate_empty_start_timestamp_seconds", &[]);
    assert_eq!(status["marks_warning"].is_string(), at > 0.0, "{status}");
    at
}

#[test]
fn a_start_that_fails_does_not_use_the_warning_up_and_a_restart_keeps_it() {
    let (_stub, mut gate) = start_with(Setup::default());
    gate.stop();
    gate.setup.store = "{ path: second }".into();
    let _taken = TcpListener::bind(("127.0.0.1", gate.admin));
    assert!(gate.command("serve").1.contains("can't listen"));
    gate.start();
    gate.wait_for_log(LOGGED);
    let at = empty_start(&gate);
    assert!(at > 0.0);
    gate.send(put("/a/1", 34)).assert_ok();
    gate.stop();
    gate.start();
    assert_eq!(empty_start(&gate), at);
    assert!(!gate.log().contains(LOGGED));
}

#[test]
fn empty_marks_with_an_id_give_the_warning_and_imported_marks_do_not() {
    let (_stub, mut gate) = start_with(Setup::default());
    gate.send(put("/a/1", 34)).assert_ok();
    gate.stop();
    gate.command("store export marks.jsonl");
    for (store, words, warns) in [
        ("{ path: moved }", "store import marks.jsonl", false),
        ("{ path: image, id: orders }", "store create", true),
    ] {
        gate.setup.store = store.into();
        assert_eq!(gate.command(words).0, Some(0));
        gate.start();
        assert_eq!(
            (empty_start(&gate) > 0.0, gate.log().contains(LOGGED)),
            (warns, warns)
        );
    }
}

#[test]
fn a_later_gate_knows_of_the_empty_start_of_a_prefix_in_both_modes() {
    let etcd = Etcd::one();
    for active in ["one", "all"] {
        let store = format!(
            "{{ kind: etcd, endpoints: {:?}, active: {active}, prefix: /{active}/ }}",
            etcd.endpoints()
        );
        let (stub, mut first) = start_with(Setup {
            store,
            ..Setup::default()
        });
        first.wait_for_log(LOGGED);
        let at = empty_start(&first);
        assert!(at > 0.0);
        first.raise("bucket/a", 34);
        first.stop();
        let second = first.setup.clone().start(stub.port);
        assert_eq!(empty_start(&second), at);
        assert!(!second.log().contains(LOGGED));
    }
}
