//! An old session that a new holder has seen alive at one of several active gates, none with `upstream.username`.

use std::time::{Duration, Instant};

use super::after_kill::active;
use crate::databases::database::Database;
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, wait_until};
use crate::harness::processes::send_signal;

const SETTLE_AFTER: Duration = Duration::from_secs(1);

/// The gates are the session's own, and two others.
fn assert_probe_result_holds_and_ends(seen_at: usize, next_at: usize) {
    let ((mut server, db), etcd) = (Database::own_postgres(), Etcd::one());
    let relay = db.relay();
    let setup = db.setup("drain_timeout: 1500ms").settle_after("1s");
    let gates = [(); 3].map(|()| active(setup.clone(), relay.port, &etcd, "10m"));
    let log_in = |gate: &Gate, token| db.login(gate.port).token(token).try_open();
    let mut old = db.holder(&gates[0], 33);
    let process = old.run("SELECT pg_backend_pid()")[0].parse().unwrap();
    let _lock = db.block(&mut old);
    // So nobody can end the session.
    send_signal(process, libc::SIGSTOP);
    relay.cut(1);
    db.assert_refused(old.answer(), "upstream-failed");

    db.assert_refused(log_in(&gates[seen_at], 34), "draining");
    for (gate, token) in gates.iter().zip(35..) {
        assert_eq!(gate.try_raise("db", token, "1500ms").status, 503);
    }
    db.assert_refused(log_in(&gates[next_at], 40), "draining");
    db.assert_refused(log_in(&gates[seen_at], 41), "draining");

    server.restart();
    wait_until("the server", || db.login(db.port).try_open().is_ok());
    let looked_at = Instant::now();
    wait_until("the new holder", || log_in(&gates[next_at], 42).is_ok());
    assert!(looked_at.elapsed() >= SETTLE_AFTER);
    for (gate, token) in gates.iter().zip(43..) {
        wait_until("a holder at each gate", || log_in(gate, token).is_ok());
    }
}

#[test]
fn a_probe_result_at_the_sessions_own_gate_ends_with_a_login_at_another() {
    assert_probe_result_holds_and_ends(0, 1);
}

#[test]
fn a_probe_result_at_another_gate_ends_with_a_login_at_the_sessions_own() {
    assert_probe_result_holds_and_ends(1, 0);
}
