//! A client of MySQL sees an outage as a lost connection. Pools retry that, and not error 1644.

use crate::databases::client::CLOSED;
use crate::databases::database::{Database, assert_error, insert, raise};

#[test]
fn a_lost_response_is_a_lost_connection() {
    let db = Database::mysql();
    let relay = db.relay();
    let gate = db.setup("").start(relay.port);
    let mut client = db.holder(&gate, 1);
    let _latch = db.block(&mut client);
    relay.cut(1);
    assert_error(client.answer(), CLOSED);
    gate.wait_for_log("upstream-failed");
}

#[test]
fn a_stop_delivers_the_response_that_it_owes_and_then_only_closes() {
    let db = Database::mysql();
    let mut gate = db.setup("missing: pass").start(db.port);
    let mut client = db.login(gate.port).open();
    let latch = db.block(&mut client);
    gate.signal(libc::SIGTERM);
    gate.wait_for_log("the stop waits for");
    drop(latch);
    client.answer().unwrap();
    let failure = std::iter::repeat_with(|| client.ask("SELECT 1")).find(Result::is_err);
    assert_error(failure.unwrap(), CLOSED);
    assert!(gate.wait().success());
}

#[test]
fn a_refusal_of_a_token_stays_an_error() {
    let db = Database::mysql();
    let gate = db.setup("").start(db.port);
    let mut old = db.holder(&gate, 1);
    raise(&gate, 2);
    db.assert_refused(old.ask(&insert(1)), "stale-token");
    db.assert_refused(db.login(gate.port).token(1).ask("SELECT 1"), "stale-token");
    db.assert_refused(db.login(gate.port).ask("SELECT 1"), "missing-token");
}
