//! A listener for SQL that only observes, and its report.

use crate::databases::database::{Database, insert};
use crate::harness::gate::{Setup, wait_until};
use crate::traffic::{OBSERVE, adopt_suggestions, assert_shows, enforce, reasons, slowest_write_ms};

for_both!(
    a_draft_leads_from_no_rules_to_a_refused_late_write,
    an_observed_statement_is_timed
);

fn a_draft_leads_from_no_rules_to_a_refused_late_write(db: &Database) {
    let setup = Setup {
        rules: " null\n".into(),
        ..db.setup("")
    };
    let mut gate = setup.listener(OBSERVE).start(db.port);
    let mut early = db.login(gate.port).open();
    let row = format!("database={} user=job - would refuse: unmatched-write", db.name);
    assert_shows(&gate, 1, &[&row]);
    early.run(&insert(1));
    let draft = adopt_suggestions(&mut gate);
    assert!(
        draft.contains(db.pick("match: { database:", "match: { user: job }")),
        "{draft}"
    );
    let port = gate.port;
    let with_token = |token: u64| {
        db.login(port)
            .with(db.pick("fencegate.token", "fencing_token"), token)
    };
    with_token(5).open().run(&insert(2));
    assert_shows(&gate, 0, &["admits its token"]);
    enforce(&mut gate);
    with_token(5).open().run(&insert(3));
    db.assert_refused(with_token(4).ask(&insert(4)), "stale-token");
    assert!(
        early.ask(&insert(5)).is_err(),
        "a session without a token has outlasted the reload"
    );
    assert_eq!(db.writes(), [1, 2, 3]);
}

fn an_observed_statement_is_timed(db: &Database) {
    let gate = db.setup("").listener(OBSERVE).start(db.port);
    db.holder(&gate, 5)
        .run(db.pick("SELECT pg_sleep(1)", "SELECT sleep(1)"));
    wait_until("the time of the statement", || {
        slowest_write_ms(&gate) >= Some(300)
    });
}

#[test]
fn a_session_that_would_start_as_read_only_is_no_refusal() {
    let db = Database::postgres();
    let gate = db
        .setup("read_only_without_token: true")
        .listener(OBSERVE)
        .start(db.port);
    db.login(gate.port).open().run("SELECT 1");
    db.holder(&gate, 5).run(&insert(1));
    assert_shows(&gate, 0, &["passes as a read", "would start as read-only"]);
}

#[test]
fn a_token_that_changes_inside_a_transaction_is_reported() {
    let db = Database::postgres();
    let gate = db.setup("").listener(OBSERVE).start(db.port);
    let mut client = db.login(gate.port).open();
    for sql in ["SET fencegate.token = '5'", "BEGIN", &insert(1)] {
        client.run(sql);
    }
    assert!(reasons(&gate).is_empty());
    client.run("SET fencegate.token = '6'");
    assert_eq!(reasons(&gate), ["not-allowed"]);
}

#[test]
fn a_change_to_a_database_with_another_resource_goes_through_and_is_reported() {
    const COM_INIT_DB: u8 = 2;
    let db = Database::mysql();
    let other = Database::mysql();
    let rule = "name: all, resource: '{database}', token: { SOURCE: fencegate.token }";
    let gate = db.setup_with(&[rule]).listener(OBSERVE).start(db.port);
    let mut client = db.holder(&gate, 5);
    client.command(COM_INIT_DB, &other.name).answer().unwrap();
    client.run(&insert(1));
    assert_eq!(other.writes(), [1]);
    assert_eq!(reasons(&gate), ["not-allowed"]);
}
