//! An error that invites a retry says that nothing is written. That holds with and without a fence.

use crate::databases::client::Client;
use crate::databases::database::{BLOCKED, Database, insert};
use crate::databases::proof::with_user;
use crate::harness::gate::{Gate, Setup, TIMEOUT, wait_until};
use crate::harness::relay::Way;
use crate::http::all_active::admin;

for_both!(
    committed_write_without_a_fence_is_unknown_if_its_response_is_lost,
    running_write_without_a_fence_is_unknown_after_a_stop,
    procedure_that_has_committed_a_part_is_unknown_after_a_stop,
    reset_invites_a_retry_only_if_the_transaction_is_surely_aborted,
);

fn without_fences(db: &Database) -> [Setup; 3] {
    [
        db.pooled_setup("missing: pass"),
        db.pooled_setup("mode: observe"),
        db.setup("mode: observe"),
    ]
}

fn impatient_gate(db: &Database, setup: Setup) -> Gate {
    setup
        .settle_after("29s")
        .top("shutdown_timeout: 30s")
        .start(db.port)
}

fn committed_write_without_a_fence_is_unknown_if_its_response_is_lost(db: &Database) {
    for setup in without_fences(db) {
        let relay = db.relay();
        let gate = setup.start(relay.port);
        for statements in [&[&*insert(0)][..], &["BEGIN", &insert(0), "COMMIT"]] {
            let rows = db.writes().len();
            let mut client = db.login(gate.port).open();
            let (last, earlier) = statements.split_last().unwrap();
            for sql in earlier {
                client.run(sql);
            }
            relay.hold_open(Way::Down, 2 * TIMEOUT, 1);
            client.send(last);
            wait_until("the row", || db.writes().len() > rows);
            relay.cut(1);
            relay.calm();
            db.assert_outage(&gate, client.answer(), "upstream-failed");
        }
    }
}

fn running_write_without_a_fence_is_unknown_after_a_stop(db: &Database) {
    for setup in without_fences(db) {
        let gate = impatient_gate(db, setup);
        let mut client = db.login(gate.port).open();
        let latch = db.block(&mut client);
        gate.signal(libc::SIGTERM);
        db.assert_outage(&gate, client.answer(), db.pick("upstream-failed", "draining"));
        drop(latch);
        db.final_writes();
    }
}

/// Returns the latch for which the procedure waits, after it has committed a row.
fn call_procedure(db: &Database, client: &mut Client) -> Client {
    let body = format!("BEGIN {}; COMMIT; {BLOCKED}; END", insert(33));
    let body = db.pick(format!("LANGUAGE plpgsql AS $$ {body} $$"), body);
    db.direct().run(&format!("CREATE PROCEDURE steps() {body}"));
    let latch = db.lock_latch();
    client.send("CALL steps()");
    db.wait_until_blocked();
    latch
}

fn procedure_that_has_committed_a_part_is_unknown_after_a_stop(db: &Database) {
    let gate = impatient_gate(db, with_user(db.setup("")));
    let mut holder = db.holder(&gate, 33);
    let _latch = call_procedure(db, &mut holder);
    gate.signal(libc::SIGTERM);
    db.assert_outage(&gate, holder.answer(), db.pick("upstream-failed", "draining"));
    assert_eq!(db.writes(), [33]);
}

fn reset_invites_a_retry_only_if_the_transaction_is_surely_aborted(db: &Database) {
    let gate = with_user(db.pooled_setup("")).start(db.port);
    for (before, reason) in [
        ("", db.pick("draining", "upstream-failed")),
        ("COMMIT;", "upstream-failed"),
        ("COMMIT; BEGIN;", "upstream-failed"),
    ] {
        let mut client = db.begin(&gate, "a", 33);
        let _latch = db.lock_latch();
        client.send(&format!("{}; {before} {BLOCKED}", insert(33)));
        db.wait_until_blocked();
        let order = r#"{"resource":"a","token":"3","reason":"a new lock"}"#;
        admin(&gate, "POST", "fences/reset", order).assert_ok();
        db.assert_refused(client.answer(), reason);
    }
    assert_eq!(db.writes(), [33, 33]);
}

#[test]
fn work_that_is_surely_rolled_back_may_be_tried_again() {
    let db = Database::postgres();
    let gate = impatient_gate(&db, db.pooled_setup("missing: pass"));
    let mut idle = db.login(gate.port).open();
    idle.run(&format!("BEGIN; {}", insert(0)));
    let mut cancelled = db.begin(&gate, "a", 33);
    cancelled.run(&insert(33));
    let _latch = db.block(&mut cancelled);
    gate.signal(libc::SIGTERM);
    db.assert_refused(cancelled.answer(), "draining");
    assert!(db.final_writes().is_empty());
    db.assert_refused(idle.ask("COMMIT"), "draining");
}
