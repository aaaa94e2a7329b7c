//! The one owner of an etcd prefix records its sessions, without ever depending on etcd for that.

use crate::harness::etcd::{Control, Etcd};
use crate::harness::gate::{Gate, Setup, ask, wait_until};
use crate::harness::redis::{Client, RULES, Server, setup};

const SESSIONS: &str = "/s/session:";

fn start(etcd: &Etcd, server: &Server, owner_ttl: &str) -> Gate {
    let endpoints = etcd.endpoints();
    let store = format!("{{ kind: etcd, endpoints: {endpoints:?}, prefix: /s/, owner_ttl: {owner_ttl} }}");
    let gate = Setup {
        store,
        ..setup(RULES)
    }
    .settle_after("500ms")
    .start(server.port);
    wait_until("the owner", || {
        ask("GET", "/readyz").send(gate.admin).status == 200
    });
    gate
}

fn writer(gate: &Gate) -> Client {
    let mut client = Client::holder(gate, 1);
    assert_eq!(client.ask("SET orders:1 a"), "+OK");
    client
}

#[track_caller]
fn wait_for_keys(control: &Control, count: i64) {
    wait_until("the keys of the sessions", || control.count(SESSIONS) == count);
}

#[test]
fn a_key_goes_with_its_session_or_with_a_clean_stop() {
    let (etcd, server) = (Etcd::one(), Server::start());
    let (control, mut gate) = (etcd.control(), start(&etcd, &server, "60s"));
    let (first, _second) = (writer(&gate), writer(&gate));
    wait_for_keys(&control, 2);
    drop(first);
    wait_for_keys(&control, 1);
    assert_eq!(gate.stop(), Some(0));
    assert_eq!(control.count(SESSIONS), 0);
}

#[test]
fn a_new_session_writes_while_etcd_is_unavailable_and_is_recorded_later() {
    let (etcd, server) = (Etcd::one(), Server::start());
    let (control, gate) = (etcd.control(), start(&etcd, &server, "60s"));
    let _before = writer(&gate);
    etcd.stop(0);
    let _meanwhile = [writer(&gate), writer(&gate)];
    etcd.resume(0);
    wait_for_keys(&control, 3);
}

#[test]
fn the_next_owner_deletes_the_keys_of_all_earlier_runs_and_keeps_its_own() {
    let (etcd, server) = (Etcd::one(), Server::start());
    let (control, mut gate) = (etcd.control(), start(&etcd, &server, "5s"));
    let _old = writer(&gate);
    wait_for_keys(&control, 1);
    gate.kill();
    control.put("/s/session:!/1", "no JSON");
    control.put("/s/session:~/1", r#"{"format":1,"upstream":"x","identity":null}"#);
    let gate = start(&etcd, &server, "10s");
    let new = writer(&gate);
    wait_until("a look for the old session", || {
        gate.metric("fencegate_proof_findings_total", &["gone"]) == 1.0
    });
    wait_for_keys(&control, 1);
    drop(new);
    wait_for_keys(&control, 0);
}
