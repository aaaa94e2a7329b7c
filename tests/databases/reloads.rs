//! Sessions and their work when a reload changes settings, or merges resources.

use crate::databases::database::{Database, insert};
use crate::harness::gate::{Gate, Setup};
use crate::http::merges::{assert_raise_waits, reload_by_signal};

for_both!(
    lost_response_settles_by_the_new_settings,
    session_ends_if_its_login_would_be_another_one,
    running_statement_counts_under_the_merged_name,
    holder_of_the_merged_name_stops_a_running_statement,
    open_transaction_goes_on_under_the_merged_name,
);

fn lost_response_settles_by_the_new_settings(db: &Database) {
    for is_open in [false, true] {
        let relay = db.relay();
        let mut gate = db.pooled_setup("").settle_after("100ms").start(relay.port);
        let mut old = db.begin(&gate, "a", 33);
        old.run(&insert(33));
        if !is_open {
            old.run("COMMIT");
        }
        gate.setup = db.pooled_setup("").upstream("proof: false");
        gate.reload();
        if !is_open {
            old.run(&format!("BEGIN; {}", db.present("a", 33)));
        }
        let lock = db.block(&mut old);
        relay.cut(1);
        old.answer().unwrap_err();
        // Not even a login that could see the session's end shortens the wait.
        gate.setup = db.pooled_setup("");
        gate.reload();
        drop(lock);
        db.final_writes();
        db.begin(&gate, "b", 1).run(&insert(1));
        assert_raise_waits(&gate, "a", 34);
    }
}

fn session_ends_if_its_login_would_be_another_one(db: &Database) {
    let without_proof = || db.setup("").upstream("proof: false");
    for changed in [
        db.setup(""),
        without_proof().listener("allow: { cidr: [10.0.0.0/8] }"),
    ] {
        let mut gate = without_proof().start(db.port);
        let mut old = db.holder(&gate, 33);
        gate.setup = without_proof().listener("allow: { cidr: [127.0.0.0/8] }");
        gate.reload();
        old.run("SELECT 1");
        gate.setup = changed;
        gate.reload();
        db.assert_refused(old.ask(&insert(33)), "draining");
    }
    assert!(db.final_writes().is_empty());
}

/// Gives all sessions the resource `all`.
fn merge(gate: &mut Gate) {
    let Setup { rules, .. } = &mut gate.setup;
    let resource = rules.find("resource:").unwrap()..rules.find(", token:").unwrap();
    rules.replace_range(resource, "resource: all");
    reload_by_signal(gate);
}

fn running_statement_counts_under_the_merged_name(db: &Database) {
    for has_left in [false, true] {
        let mut gate = db.gate();
        let mut old = db.holder(&gate, 33);
        let _lock = db.block(&mut old);
        let old = (!has_left).then_some(old);
        merge(&mut gate);
        db.wait_until_blocked();
        // MySQL's gate stops the statement over this connection.
        let new = db.pick(None, Some(db.login(gate.port).token(34)));
        match new {
            Some(new) => {
                assert_raise_waits(&gate, "all", 34);
                new.open();
            }
            None => gate.raise("all", 34),
        }
        db.wait_for_sessions(db.pick("wait_event_type = 'Lock'", "state = 'Updating'"), "0");
        if let Some(mut old) = old {
            db.assert_refused(old.answer(), "stale-token");
        }
    }
}

fn holder_of_the_merged_name_stops_a_running_statement(db: &Database) {
    let mut gate = db.gate();
    gate.raise("all", 34);
    let mut old = db.holder(&gate, 33);
    let lock = db.block(&mut old);
    merge(&mut gate);
    db.holder(&gate, 34).run(&insert(34));
    drop(lock);
    db.assert_refused(old.answer(), "stale-token");
}

fn open_transaction_goes_on_under_the_merged_name(db: &Database) {
    let mut gate = db.pooled_gate();
    let [mut healthy, mut paused] = ["a", "b"].map(|resource| db.begin(&gate, resource, 33));
    healthy.run(&insert(1));
    paused.run(&insert(2));
    merge(&mut gate);
    healthy.run("COMMIT");
    gate.raise("all", 34);
    db.assert_refused(paused.ask("COMMIT"), "stale-token");
    assert_eq!(db.writes(), [1]);
}
