//! The metrics show a store that fails, and connections near their limit, in each protocol.

mod stores;
mod way;

use std::net::TcpListener;

use self::stores::Store;
use self::way::Way;
use crate::databases::database::Database;
use crate::harness::gate::sessions::{self, Backend, Manners, wait_for_metric};
use crate::harness::gate::{Conn, Gate, Setup, Stub, ask, put, start_with};
use crate::harness::ports::free_port;
use crate::harness::redis;

#[test]
fn a_full_gate_and_an_outage_show_for_http() {
    fill_and_stop(&Stub::start());
}

#[test]
fn a_full_gate_and_an_outage_show_for_redis() {
    fill_and_stop(&redis::Server::start());
}

#[test]
fn a_full_gate_and_an_outage_show_for_postgres() {
    fill_and_stop(&Database::postgres());
}

#[test]
fn a_full_gate_and_an_outage_show_for_mysql() {
    fill_and_stop(&Database::mysql());
}

#[test]
fn a_full_gate_and_an_outage_show_for_tcp() {
    fill_and_stop(&Backend::start(Manners::default()));
}

fn fill_and_stop(store: &dyn Store) {
    let port = free_port();
    let way = Way::open(port, store.port());
    let setup = store.gate_setup().upstream("max_connections: 2");
    let gate = setup.start(port);
    assert_failures(&gate, &[]);
    assert_metric(&gate, "reachable", "", 1);

    let _client = store.begin_request(&gate);
    assert_metric(&gate, "connections", "common", 1);
    assert_metric(&gate, "connections_max", "common", 1);
    assert_metric(&gate, "connections", "reserved", 0);

    drop(way);
    assert_failures(&gate, &["upstream-failed"]);
    assert_metric(&gate, "connections", "common", 0);
    store.fail_to_write(&gate);
    gate.reload();
    assert_failures(&gate, &["upstream-failed", "upstream-unreachable"]);
    assert_metric(&gate, "reachable", "", 0);

    // No client comes.
    let _way = Way::open(port, store.port());
    assert_metric(&gate, "reachable", "", 1);
}

#[test]
fn only_a_status_that_reports_the_stores_own_failure_counts() {
    let (_stub, gate) = start_with(Setup::default());
    for status in [200, 404, 501, 507] {
        gate.send(put("/b/k", 2).field("x-stub-status", status))
            .assert_status(status, "");
    }
    gate.send(put("/b/k", 1)).assert_status(412, "stale-token");
    assert_failures(&gate, &["server-error"]);
}

#[test]
fn an_http_timeout_counts_once_before_the_response_and_inside_it() {
    for pause in ["x-stub-hold", "x-stub-body-hold"] {
        let (_stub, gate) = start_with(Setup::default().upstream("response_timeout: 1s"));
        let read = ask("GET", "/b/k").field("x-stub-answer-size", 10);
        let mut client = Conn::open(gate.port);
        client.send(read.field(pause, "never").bytes());
        assert_failures(&gate, &["upstream-timeout"]);
    }
}

#[test]
fn a_frozen_redis_counts_as_a_timeout() {
    let (server, gate) = redis::start_with(redis::setup(redis::RULES).upstream("response_timeout: 3s"));
    let mut client = redis::Client::of(gate.port);
    assert_eq!(client.ask("GET free:k"), "nil");
    server.pause();
    client.send("GET free:k");
    assert_failures(&gate, &["upstream-timeout"]);
}

#[test]
fn a_database_that_is_silent_at_a_login_counts_and_a_silent_client_does_not() {
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    for db in [Database::postgres(), Database::mysql()] {
        let setup = db.setup("").listener("limits: { login_timeout: 3s }");
        let healthy = setup.clone().start(db.port);
        let _silent_client = sessions::open(&healthy, b"");
        let gate = setup.start(frozen.local_addr().unwrap().port());
        db.fail_to_write(&gate);
        assert_failures(&gate, &["upstream-timeout"]);
        healthy.wait_for_log("login_timeout");
        assert_failures(&healthy, &[]);
    }
}

#[test]
fn an_idle_session_that_the_database_ends_is_no_failure() {
    for db in [Database::postgres(), Database::mysql()] {
        let gate = db.gate();
        let mut client = db.holder(&gate, 1);
        client.run(db.pick("SET idle_session_timeout = 500", "SET wait_timeout = 1"));
        while client.read(1).is_ok() {}
        assert_metric(&gate, "connections", "common", 0);
        assert_failures(&gate, &[]);
    }
}

#[test]
fn the_gates_idle_connections_are_not_in_use() {
    let (_stub, gate) = start_with(Setup::default().upstream("max_connections: 2"));
    gate.send(put("/b/k", 1)).assert_ok();
    gate.send(ask("GET", "/b/k")).assert_ok();
    let text = metrics(&gate);
    for share in ["common", "reserved"] {
        let line = format!("fencegate_upstream_connections{{listener=\"store\",share=\"{share}\"}} 0\n");
        assert!(text.contains(&line), "{text}");
    }
}

#[test]
fn the_limit_of_open_files_shows() {
    let (_stub, gate) = start_with(Setup {
        files: Some((1024, 1024)),
        ..Setup::default()
    });
    let files_max = gate.metric("fencegate_upstream_files_max", &[]);
    assert!((1.0..512.0).contains(&files_max), "{files_max}");
}

/// Waits until each of these reasons was counted once. The others have to be at zero.
#[track_caller]
fn assert_failures(gate: &Gate, reasons: &[&str]) {
    let text = metrics(gate);
    for reason in reasons {
        assert_metric(gate, "failures_total", reason, 1);
    }
    for reason in [
        "upstream-unreachable",
        "upstream-failed",
        "upstream-timeout",
        "server-error",
    ] {
        assert!(text.contains(&format!("reason=\"{reason}\"")), "{text}");
        assert_metric(gate, "failures_total", reason, reasons.contains(&reason).into());
    }
}

#[track_caller]
fn assert_metric(gate: &Gate, name: &str, label: &str, value: u8) {
    let name = format!("fencegate_upstream_{name}{{listener=\"store\"");
    wait_for_metric(gate, &name, &[label], value.into());
}

pub(super) fn metrics(gate: &Gate) -> String {
    String::from_utf8(ask("GET", "/metrics").send(gate.admin).body).unwrap()
}
