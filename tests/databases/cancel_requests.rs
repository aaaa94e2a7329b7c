//! A request to cancel keeps its connection until the server closes it, as in libpq. pgbouncer 1.18 exits if a
//! client leaves earlier. A relay behind pgbouncer holds each request, so that the gate has a reason to leave.

use std::thread;

use crate::databases::client::{CANCEL_REQUEST, opening};
use crate::databases::database::{BLOCKED, Database, assert_error, raise};
use crate::harness::gate::{TIMEOUT, wait_until};
use crate::harness::locks::Service;
use crate::harness::relay::{Relay, Way};

#[test]
fn pgbouncer_survives_a_statement_that_ends_before_its_request_to_cancel() {
    let (db, relay, pooler) = start();
    let gate = db.setup("").start(pooler.port);
    let mut old = db.holder(&gate, 33);
    let lock = db.block(&mut old);
    relay.hold(Way::Up, TIMEOUT);
    thread::scope(|scope| {
        scope.spawn(|| raise(&gate, 34));
        wait_until("the request to cancel", || relay.is_holding());
        drop(lock);
    });
    old.answer().unwrap();
    db.assert_refused(old.answer(), "stale-token");
    assert_survives(&db, &relay, &pooler);
}

#[test]
fn pgbouncer_survives_a_request_of_a_client_that_takes_longer_than_login_timeout() {
    let (db, relay, pooler) = start();
    let gate = db
        .setup("")
        .listener("limits: { login_timeout: 1s }")
        .start(pooler.port);
    let mut client = db.login(pooler.port).open();
    let _lock = db.block(&mut client);
    relay.hold(Way::Up, TIMEOUT);
    wait_until("the request to cancel", || {
        let mut request = db.login(gate.port).connect().unwrap();
        db.assert_refused(
            request.write(&opening(CANCEL_REQUEST, &client.key)).message(),
            "bad-request",
        );
        relay.is_holding()
    });
    assert_survives(&db, &relay, &pooler);
    assert_error(client.answer(), "57014");
}

#[test]
fn each_statement_of_a_pipeline_is_cancelled_through_pgbouncer() {
    let db = Database::postgres();
    let pooler = Service::pgbouncer_before(db.port);
    let gate = db.setup("").start(pooler.port);
    let (mut old, _lock) = (db.holder(&gate, 33), db.lock_latch());
    let pipeline = old.query(BLOCKED).repeat(20);
    old.write(&pipeline);
    db.wait_until_blocked();
    db.holder(&gate, 34).run("SELECT 1");
    db.assert_refused(old.answer(), "stale-token");
    assert_is_content(&pooler);
}

#[test]
fn cancelled_transaction_keeps_its_connection_through_pgbouncer() {
    let db = Database::postgres();
    let pooler = Service::pgbouncer_before(db.port);
    let gate = db.pooled_setup("").start(pooler.port);
    let mut old = db.begin(&gate, "order/7", 33);
    let _lock = db.block(&mut old);
    db.begin(&gate, "order/7", 34).run("SELECT n FROM latch; COMMIT");
    db.assert_refused(old.answer(), "stale-token");
    old.run("ROLLBACK");
    db.assert_usable(&mut old, 1);
    assert_is_content(&pooler);
}

fn assert_survives(db: &Database, relay: &Relay, pooler: &Service) {
    relay.calm();
    wait_until("the end of the request", || {
        pooler
            .pgbouncer_log()
            .contains("successfully sent cancel request")
    });
    let response = db.login(pooler.port).ask("SELECT 1");
    assert_is_content(pooler);
    response.unwrap();
}

/// Newer versions don't exit, but they log a client that has left early.
fn assert_is_content(pooler: &Service) {
    let log = pooler.pgbouncer_log();
    // The connection of a request has no user.
    let has_left = |line: &str| line.contains("(nouser)") && line.contains("unexpected eof");
    assert!(!log.contains("FATAL") && !log.lines().any(has_left), "{log}");
}

fn start() -> (Database, Relay, Service) {
    let db = Database::postgres();
    let relay = db.relay();
    let pooler = Service::pgbouncer_before(relay.port);
    (db, relay, pooler)
}
