//! The operator's view: reloads, stops, metrics, events, `explain`, and mistakes in the configuration.

use std::io::{BufRead, BufReader};
use std::process::Command;

use crate::databases::client::{FLUSH, SYNC, extended};
use crate::databases::database::{BLOCKED, Database, assert_error, insert, output};
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{Conn, program};
use crate::harness::pages::{blocks, page, section};
use crate::harness::ports::free_port;

for_both!(
    open_session_falls_under_reloaded_rules,
    paused_transaction_falls_under_reloaded_rules,
    statement_from_before_a_reload_is_stopped,
    running_statement_that_was_only_observed_is_stopped_for_a_new_holder,
    reload_warns_of_a_refused_statement_that_runs_on,
    session_with_an_earlier_server_ends_when_the_rules_get_stricter,
    clean_stop_waits_for_a_statement_and_leaves_no_doubt,
    stop_goes_on_serving_while_a_transaction_is_open,
    raise_and_refusal_appear_in_metrics_and_events,
    server_that_is_unreachable_is_an_outage,
);

fn open_session_falls_under_reloaded_rules(db: &Database) {
    let mut gate = db.setup("mode: observe").start(db.port);
    let (mut tokenless, mut old) = (db.login(gate.port).open(), db.holder(&gate, 33));
    old.run(&format!("BEGIN; {}", insert(33)));
    gate.setup = db.setup("");
    gate.reload();
    db.assert_refused(tokenless.ask(&insert(0)), "missing-token");
    old.run(&insert(33));
    db.holder(&gate, 34);
    assert!(db.final_writes().is_empty());
    db.assert_refused(old.ask("COMMIT"), "stale-token");
}

fn paused_transaction_falls_under_reloaded_rules(db: &Database) {
    let mut gate = db.setup("mode: observe").start(db.port);
    let mut old = db.holder(&gate, 33);
    old.run(&format!("BEGIN; {}", insert(33)));
    gate.reload();
    gate.setup = db.setup("");
    gate.reload();
    db.holder(&gate, 34);
    assert!(db.final_writes().is_empty());
    db.assert_refused(old.ask("COMMIT"), "stale-token");
}

#[test]
fn open_pipeline_falls_under_stricter_rules() {
    let statement = |n| [&extended(&insert(n)), FLUSH].concat();
    for (before, is_overtaken) in [
        ("mode: observe", true),
        ("mode: observe", false),
        ("missing: pass", false),
    ] {
        let db = Database::postgres();
        let mut gate = db.setup(before).start(db.port);
        let mut old = db.holder(&gate, 33);
        old.write(&statement(1)).until(b'C').unwrap();
        gate.setup = db.setup("");
        gate.reload();
        old.write(&statement(2)).until(b'C').unwrap();
        if is_overtaken {
            db.holder(&gate, 34);
            db.assert_refused(old.write(&[&statement(3), SYNC].concat()).answer(), "stale-token");
            assert!(db.final_writes().is_empty());
        } else {
            old.write(SYNC).answer().unwrap();
            assert_eq!(db.writes(), [1, 2]);
        }
    }
}

fn statement_from_before_a_reload_is_stopped(db: &Database) {
    let mut gate = db.gate();
    let mut old = db.holder(&gate, 33);
    let _lock = db.block(&mut old);
    gate.setup = db.setup("missing: pass");
    gate.reload();
    db.holder(&gate, 34);
    old.answer().unwrap_err();
}

fn running_statement_that_was_only_observed_is_stopped_for_a_new_holder(db: &Database) {
    let mut gate = db.setup("mode: observe").start(db.port);
    let mut old = db.holder(&gate, 33);
    let _lock = db.block(&mut old);
    gate.setup = db.setup("");
    gate.reload();
    db.wait_until_blocked();
    db.holder(&gate, 34);
    db.assert_refused(old.answer(), "stale-token");
}

/// In PostgreSQL, the `DO` block catches the cancel. In MySQL, the gate has no login for a `KILL`.
fn reload_warns_of_a_refused_statement_that_runs_on(db: &Database) {
    let mut gate = db.setup("mode: observe").start(db.port);
    let (mut tokenless, lock) = (db.login(gate.port).open(), db.lock_latch());
    tokenless.send(&db.uncancellable());
    db.wait_until_blocked();
    gate.setup = db.setup("");
    gate.reload();
    gate.wait_for_log("still works for 1 session");
    drop(lock);
}

#[test]
fn whole_pipeline_that_stricter_rules_refuse_is_cancelled() {
    let db = Database::postgres();
    let mut gate = db.setup("mode: observe").start(db.port);
    let (mut tokenless, lock) = (db.login(gate.port).open(), db.lock_latch());
    tokenless.write(&[&extended(BLOCKED)[..], &extended(&insert(0)), SYNC].concat());
    db.wait_until_blocked();
    gate.setup = db.setup("");
    gate.reload();
    db.assert_refused(tokenless.answer(), "missing-token");
    drop(lock);
    assert!(db.final_writes().is_empty());
}

fn session_with_an_earlier_server_ends_when_the_rules_get_stricter(db: &Database) {
    let mut gate = db.setup("mode: observe").start(db.port);
    let mut old = db.holder(&gate, 33);
    gate.setup = db.setup("mode: observe").url("tcp://localhost:{port}");
    gate.reload();
    old.run(&format!("BEGIN; {}", insert(33)));
    gate.setup = db.setup("").url("tcp://localhost:{port}");
    gate.reload();
    gate.wait_for_log("ended_sessions=1");
    assert!(db.final_writes().is_empty());
    db.assert_refused(old.ask("COMMIT"), "draining");
}

fn clean_stop_waits_for_a_statement_and_leaves_no_doubt(db: &Database) {
    let mut gate = db.gate();
    let (mut idle, mut running) = (db.holder(&gate, 33), db.holder(&gate, 33));
    idle.run(&insert(33));
    let lock = db.block(&mut running);
    gate.begin_patient_stop();
    drop(lock);
    running.answer().unwrap();
    drop((idle, running));
    assert!(gate.wait().success());
    gate.start();
    db.holder(&gate, 34).run(&insert(34));
}

fn stop_goes_on_serving_while_a_transaction_is_open(db: &Database) {
    let setup = db.setup("").top("drain_delay: 10ms").top("shutdown_timeout: 10m");
    let mut gate = setup.start(db.port);
    let mut open = db.holder(&gate, 33);
    open.run(&format!("BEGIN; {}", insert(33)));
    gate.begin_patient_stop();
    let mut other = db.holder(&gate, 33);
    other.run(&insert(33));
    open.run("COMMIT");
    drop((open, other));
    assert!(gate.wait().success());
}

fn raise_and_refusal_appear_in_metrics_and_events(db: &Database) {
    let gate = db.gate();
    let mut events = Conn::open(gate.admin);
    events.send("GET /api/v1/events HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
    let mut lines = BufReader::new(&events.stream)
        .lines()
        .take(100)
        .map(Result::unwrap);
    let mut next = |kind| {
        lines
            .find(|line| line.contains(&format!(r#""type":"{kind}""#)))
            .unwrap()
    };
    next("ownership");
    let mut holder = db.holder(&gate, 34);
    assert!(next("raise").contains(r#""token":"34""#));
    db.assert_refused(db.login(gate.port).token(33).try_open(), "stale-token");
    assert!(next("refusal").contains(r#""resource":"db","token":"33","highest":"34""#));
    let lock = db.block(&mut holder);
    wait_for_metric(&gate, "fencegate_in_flight_writes", &[], 1.0);
    drop(lock);
    wait_for_metric(&gate, "fencegate_in_flight_writes", &[], 0.0);
    assert_eq!(
        ["raised", "admitted", "stale"].map(|decision| gate.decided("all", decision)),
        [1.0; 3]
    );
}

fn server_that_is_unreachable_is_an_outage(db: &Database) {
    let gate = db.setup("").start(free_port());
    db.assert_outage(
        &gate,
        db.login(gate.port).token(1).try_open(),
        "upstream-unreachable",
    );
}

#[test]
fn explain_names_the_resources_of_the_documented_configuration() {
    let explain = |listener, database| {
        let words = format!("explain --listener {listener} --token 34 database={database} user=app");
        run(&documented(), &words).unwrap_or_else(|text| text)
    };
    for (listener, database, part) in [
        ("ledger", "ledger", "pg/ledger"),
        ("shop", "shop", "mysql/shop"),
        ("shop", "ledger", "unmatched"),
    ] {
        let text = explain(listener, database);
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn mistakes_in_the_configuration_are_named() {
    run(&documented(), "check").unwrap();
    for (right, wrong, part) in [
        ("startup_option", "connection_attribute", "protocol: mysql"),
        ("connection_attribute", "startup_option", "protocol: postgres"),
        ("pg/{database}", "pg/{table}", "table"),
        ("database: shop", "databse: shop", "database"),
        ("tcp://127.0.0.1:5432", "http://127.0.0.1:5432", "tcp://"),
        ("30s", "0s", "settle_after"),
        ("fencing_token }", "fencing_token, pattern: '(' }", "pattern"),
        (
            "fencing_token }",
            "fencing_token }, read_only_without_token: true",
            "read_only_without_token",
        ),
    ] {
        assert_error(run(&documented().replace(right, wrong), "check"), part);
    }
}

#[test]
fn rule_for_transactions_is_checked_and_explained() {
    let documented = page("examples/recipes/fence.yaml");
    let told = run(
        &documented,
        "explain --listener mysql --resource order/7 --token 34 user=app",
    )
    .unwrap();
    assert!(
        told.contains("order/7") && told.contains("in each transaction"),
        "{told}"
    );
    let scope = "scope: transaction";
    for (right, wrong, part) in [
        (
            "startup_option: fencegate.token",
            "application_name: true".into(),
            "a statement can set",
        ),
        (
            "connection_attribute: fencing_token",
            "proxy_tlv: 0xE1".into(),
            "a statement can set",
        ),
        (scope, "scope: statement".into(), "transaction"),
        (
            "match: { user: app }",
            "match: { database: [a, b] }".into(),
            "a list only with action: deny",
        ),
        (
            scope,
            "harmless_statements: [SELECT 2]".into(),
            "needs scope: transaction",
        ),
        (
            scope,
            format!("{scope}\n        read_only_without_token: true"),
            "a rule of their own",
        ),
        (
            scope,
            format!("{scope}\n        harmless_statements: ['SELECT 2; SELECT 3']"),
            "one short statement",
        ),
        (
            scope,
            format!("{scope}\n        harmless_statements: [DELETE FROM t]"),
            "none that writes",
        ),
    ] {
        assert_error(run(&documented.replace(right, &wrong), "check"), part);
    }
}

#[test]
fn a_floor_over_all_names_does_not_get_the_hint_to_use_a_prefix() {
    let job =
        "\n      - { name: job, match: { keys: report }, resource: report, token: { connection: true } }";
    let config = page("examples/recipes/fence.yaml") + job;
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, "secret").unwrap();
    let config = config.replace("gate.password", password.path().to_str().unwrap());
    let (_, warnings) = fencegate::internals::protocols::parse("gate.yaml", &config, &|_| None).unwrap();
    let warnings = format!("{warnings:?}");
    assert!(
        warnings.contains("another gate") && !warnings.contains("by a prefix"),
        "{warnings}"
    );
}

fn documented() -> String {
    blocks(section(&page("docs/protocols.md"), "## PostgreSQL and MySQL"))
        .remove(0)
        .text
}

fn run(config: &str, words: &str) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("gate.yaml"), config).unwrap();
    std::fs::write(folder.path().join("gate.password"), "secret").unwrap();
    let mut words: Vec<_> = words.split(' ').collect();
    words.splice(1..1, ["-c", "gate.yaml"]);
    output(Command::new(program()).args(words).current_dir(&folder))
}
