//! With `stop_waits_for_sessions`, a stop waits for the connections of present holders.

use std::thread::sleep;
use std::time::Duration;

use crate::harness::gate::Gate;
use crate::harness::redis::{Client, RULES, Server, setup, start_with};

fn patient(waits: bool) -> (Server, Gate) {
    let setup = setup(RULES).settle_after("2s");
    let key = format!("limits: {{ stop_waits_for_sessions: {waits} }}");
    start_with(setup.top("shutdown_timeout: 10m").listener(&key))
}

fn writer(gate: &Gate, key: &str, token: u64) -> Client {
    let mut client = Client::holder(gate, token);
    assert_eq!(client.ask(&format!("SET {key} a")), "+OK");
    client
}

#[test]
fn a_holder_goes_on_until_its_last_connection_has_ended() {
    let (_server, mut gate) = patient(true);
    let (first, _reader) = (writer(&gate, "orders:1", 33), Client::of(gate.port));
    gate.begin_patient_stop();
    let mut second = writer(&gate, "orders:1", 33);
    // The same number from another lock.
    let _new_holder = writer(&gate, "orders:2", 33);
    drop(first);
    // Longer than all other waits of a stop.
    sleep(Duration::from_millis(3500));
    assert_eq!(second.ask("SET orders:1 b"), "+OK");
    drop(second);
    assert!(gate.wait().success());
}

#[test]
fn a_holder_that_is_overtaken_is_not_waited_for() {
    let (_server, mut gate) = patient(true);
    let _old = writer(&gate, "orders:1", 33);
    gate.begin_patient_stop();
    let _new = writer(&gate, "orders:1", 34);
    assert!(gate.wait().success());
}

#[test]
fn without_the_key_a_worker_does_not_delay_the_stop() {
    let (_server, mut gate) = patient(false);
    let _worker = writer(&gate, "orders:1", 33);
    assert_eq!(gate.stop(), Some(0));
}
