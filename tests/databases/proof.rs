//! After a lost response or a crash, a new holder waits for proof that the old session is gone, and not for a time.
//! Unless a test sets `settle_after`, that time is longer than the test.

mod after_kill;
mod lost_batches;
mod other_urls;
mod own_login;
mod probe_results;
mod remote_work;

use std::process::Command;

use crate::databases::client::{Client, Login, Protocol, extended, message};
use crate::databases::database::{Database, PKI, insert, output, raise};
use crate::harness::etcd::Etcd;
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{Gate, Setup, TIMEOUT, ask, wait_until, waiting};
use crate::harness::locks::{PASSWORD, Service, oracle_program};
use crate::harness::relay::{Relay, Way};

for_both!(
    lost_statement_is_ended_by_the_new_holder,
    lost_statement_is_ended_by_the_gates_user,
    lost_statement_is_ended_by_a_new_transaction,
    statement_of_a_killed_gate_is_ended_and_no_other_session,
    response_that_is_lost_while_the_new_holder_waits_needs_no_time,
    user_without_rights_waits_until_the_session_has_gone,
    late_holder_without_rights_passes_with_a_warning,
    session_that_is_seen_alive_outlasts_settle_after,
    new_session_shows_no_trace_of_the_gates_questions,
    session_that_was_never_seen_to_end_outlasts_a_clean_stop,
    session_that_the_gates_user_can_not_see_is_ended_by_a_late_holder,
    new_holder_at_another_active_gate_ends_a_lost_session_and_one_of_a_killed_gate,
);

fn new_holder_at_another_active_gate_ends_a_lost_session_and_one_of_a_killed_gate(db: &Database) {
    let (etcd, relay) = (Etcd::one(), db.relay());
    let [mut one, other] = [(); 2].map(|()| {
        let store = format!("{{ kind: etcd, endpoints: {:?}, active: all }}", etcd.endpoints());
        let gate = Setup {
            store,
            ..db.setup("")
        }
        .start(relay.port);
        wait_until("readiness", || {
            ask("GET", "/readyz").send(gate.admin).status == 200
        });
        gate
    });
    let lock = lose_answer(db, &one, &relay, db.holder(&one, 33));
    let mut new = db.holder(&other, 34);
    drop(lock);
    assert_eq!(new.run(LATCH), ["0"]);
    wait_for_metric(&one, "fencegate_in_doubt_writes", &[], 0.0);
    let mut old = db.holder(&one, 34);
    let lock = db.block(&mut old);
    one.kill();
    other.wait_for_log("another gate has not stopped cleanly");
    let mut new = db.holder(&other, 35);
    drop(lock);
    assert_eq!(new.run(LATCH), ["0"]);
}

fn lost_statement_is_ended_by_the_new_holder(db: &Database) {
    let relay = db.relay();
    let gate = db.setup("").start(relay.port);
    let lock = lose_answer(db, &gate, &relay, db.holder(&gate, 33));
    let mut new = db.holder(&gate, 34);
    drop(lock);
    assert_eq!(new.run(LATCH), ["0"]);
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 0.0);
}

fn lost_statement_is_ended_by_the_gates_user(db: &Database) {
    let relay = db.relay();
    let gate = with_user(db.setup("")).start(relay.port);
    let lock = lose_answer(db, &gate, &relay, db.holder(&gate, 33));
    raise(&gate, 34);
    drop(lock);
    assert_eq!(db.direct().run(LATCH), ["0"]);
}

fn lost_statement_is_ended_by_a_new_transaction(db: &Database) {
    let relay = db.relay();
    let gate = db.pooled_setup("").start(relay.port);
    let lock = lose_answer(db, &gate, &relay, db.begin(&gate, "a", 33));
    let mut new = db.begin(&gate, "a", 34);
    drop(lock);
    new.run(&format!("{}; COMMIT", insert(34)));
    assert_eq!(db.writes(), [34]);
}

fn statement_of_a_killed_gate_is_ended_and_no_other_session(db: &Database) {
    let mut gate = db.gate();
    let (mut old, mut bystander) = (db.holder(&gate, 33), db.login(db.port).open());
    let lock = db.block(&mut old);
    gate.kill();
    gate.start();
    let mut new = db.holder(&gate, 34);
    drop(lock);
    assert_eq!(new.run(LATCH), ["0"]);
    bystander.run("SELECT 1");
}

fn session_that_was_never_seen_to_end_outlasts_a_clean_stop(db: &Database) {
    let relay = db.relay();
    let mut gate = db.setup("").settle_after("1s").start(relay.port);
    let lock = lose_answer(db, &gate, &relay, db.holder(&gate, 33));
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 0.0);
    for _ in 0..2 {
        assert_eq!(gate.stop(), Some(0));
        gate.start();
    }
    let mut new = db.holder(&gate, 34);
    drop(lock);
    assert_eq!(new.run(LATCH), ["0"]);
}

fn session_that_the_gates_user_can_not_see_is_ended_by_a_late_holder(db: &Database) {
    let relay = db.relay();
    let setup = db.setup("").settle_after("1s").upstream("username: unknown");
    let password = format!("password_file: {:?}", PKI.path("password"));
    let gate = setup.upstream(&password).start(relay.port);
    let lock = lose_answer(db, &gate, &relay, db.holder(&gate, 33));
    gate.wait_for_log("there is no proof");
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 0.0);
    let mut new = db.holder(&gate, 34);
    drop(lock);
    assert_eq!(new.run(LATCH), ["0"]);
}

fn response_that_is_lost_while_the_new_holder_waits_needs_no_time(db: &Database) {
    let relay = db.relay();
    let gate = db.setup("").upstream("response_timeout: 3s").start(relay.port);
    let mut old = db.holder(&gate, 33);
    relay.hold_open(Way::Up, 2 * TIMEOUT, 1);
    old.send(&insert(33));
    wait_until("the statement", || relay.is_holding());
    let seen = db.holder(&gate, 34).run("SELECT n FROM writes");
    relay.calm();
    assert!(seen.is_empty() && db.final_writes().is_empty());
}

fn user_without_rights_waits_until_the_session_has_gone(db: &Database) {
    let mut gate = db.setup("drain_timeout: 3s").start(db.port);
    raise(&gate, 33);
    let lock = db.block(&mut db.holder(&gate, 33));
    gate.kill();
    gate.start();
    let blind = db.login(gate.port).user(add_user(db, "blind", ""));
    assert_kept_out(db, &gate, &blind, "the old session belongs to another user");
    drop(lock);
    wait_until("the new holder", || blind.clone().token(34).try_open().is_ok());
    db.wait_for_sessions(db.pick("usename = 'job'", "user = 'job'"), "0");
}

fn late_holder_without_rights_passes_with_a_warning(db: &Database) {
    let blind = add_user(db, "late_and_blind", "");
    let mut gate = db.setup("").settle_after("100ms").start(db.port);
    let _lock = db.block(&mut db.holder(&gate, 33));
    gate.kill();
    gate.start();
    std::thread::sleep(std::time::Duration::from_millis(300)); // longer than `settle_after`
    db.login(gate.port).user(blind).token(34).open();
    gate.wait_for_log("the old session belongs to another user");
}

fn session_that_is_seen_alive_outlasts_settle_after(db: &Database) {
    let mut gate = db.setup("drain_timeout: 1m").settle_after("100ms").start(db.port);
    let right = db.pick("pg_read_all_stats", "PROCESS ON *.*");
    let watcher = add_user(db, "watcher", right);
    let lock = db.block(&mut db.holder(&gate, 33));
    gate.kill();
    gate.start();
    let new = db.login(gate.port).user(watcher).token(34).spawn();
    wait_until("the new holder", || waiting(&gate) == 1);
    assert_eq!(gate.try_raise("db", 34, "500ms").status, 503);
    assert!(!new.is_finished());
    drop(lock);
    new.join().unwrap();
    let latch = db.direct().run("SELECT n FROM latch");
    db.final_writes();
    assert_eq!(db.direct().run(LATCH), latch);
}

fn new_session_shows_no_trace_of_the_gates_questions(db: &Database) {
    let relay = db.relay();
    let gate = db.setup("").start(relay.port);
    let _lock = lose_answer(db, &gate, &relay, db.holder(&gate, 33));
    let questions = db.pick(
        "SELECT concat(count(*), current_user, now() = statement_timestamp()) FROM pg_prepared_statements",
        "SELECT concat(ROW_COUNT(), @@error_count); SHOW WARNINGS",
    );
    let first = db.login(db.port).ask(questions);
    for token in [33, 34, 34] {
        assert_eq!(db.holder(&gate, token).ask(questions), first);
    }
}

/// No timeout of the server ends such a `COMMIT`, and others see its rows only afterwards.
#[test]
fn commit_that_waits_for_a_standby_never_appears_after_the_new_holder_has_read() {
    let db = Database::postgres();
    let setups = [
        (db.setup("").upstream("proof: false"), false),
        (db.setup(""), true),
        (with_user(db.setup("")), true),
    ];
    for (setup, is_final) in setups {
        let mut gate = setup.settle_after("100ms").start(db.port);
        db.direct().run("UPDATE latch SET n = 70");
        let mut old = db.login(gate.port).token(33).open();
        old.run("SET synchronous_commit = on; BEGIN; UPDATE latch SET n = 40");
        old.send("COMMIT");
        db.wait_for_sessions("wait_event = 'SyncRep'", "1");
        gate.kill();
        gate.start();
        // The user `me` logs in with SCRAM, so the gate can't use its password again.
        let read = db.psql(gate.port, 34, &db.name, "SELECT n FROM latch").unwrap();
        // Like the standby's response, this ends the wait.
        db.direct().run(&format!(
            "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE datname = '{}' AND wait_event = 'SyncRep'",
            db.name
        ));
        db.final_writes();
        assert_eq!(db.direct().run(LATCH), ["40"]);
        assert_eq!(read, if is_final { "40" } else { "70" });
    }
}

#[test]
fn postgres_transaction_that_looks_for_an_old_session_stays_as_it_was() {
    let db = Database::postgres();
    let relay = db.relay();
    let gate = db
        .pooled_setup("")
        .upstream("response_timeout: 3s")
        .start(relay.port);
    let set_config = "SELECT set_config('fencegate.resource', 'a', true)";
    let beginnings = [
        ("repeatable read", db.set("resource", "a")),
        ("serializable", "SHOW port".into()),
        (
            "read committed",
            format!("SET LOCAL work_mem = 777; {set_config}"),
        ),
    ];
    for (token, (level, first)) in (1..).map(|n| 2 * n).zip(beginnings) {
        let mut old = db.begin(&gate, "a", token);
        old.run(&insert(token));
        relay.hold_open(Way::Down, 2 * TIMEOUT, 1);
        old.send("COMMIT");
        wait_until("the answer", || relay.is_holding());
        // Its session becomes an orphan when the new transaction waits already.
        let mut new = db.login(gate.port).open();
        new.run(&format!("BEGIN ISOLATION LEVEL {level}"));
        new.run(&first);
        let memory = new.run("SHOW work_mem");
        let present = [db.set("resource", "a"), db.set("token", token + 1)].map(|sql| extended(&sql));
        new.write(&[present.concat(), message(b'S', b"")].concat())
            .answer()
            .unwrap();
        relay.calm();
        // The transaction has no snapshot yet.
        db.direct().run(&insert(token + 1));
        assert_eq!(new.run("SELECT max(n) FROM writes"), [(token + 1).to_string()]);
        assert_eq!(new.run("SHOW transaction_isolation"), [level]);
        assert_eq!(new.run("SHOW work_mem"), memory);
        assert_eq!(new.run("SHOW fencegate.resource"), ["a"]);
        assert!(
            new.run("SELECT name FROM pg_prepared_statements WHERE name > ''")
                .is_empty()
        );
        new.run("COMMIT");
    }
}

#[test]
fn behind_a_pooler_the_new_holder_waits_for_the_time_and_ends_nothing() {
    let db = Database::postgres();
    let pooler = Service::pgbouncer_before(db.port);
    let mut gate = with_user(db.setup("drain_timeout: 3s")).start(pooler.port);
    raise(&gate, 33);
    db.holder(&gate, 33).run("BEGIN; SELECT 1; COMMIT");
    let mut old = db.holder(&gate, 33);
    let _lock = db.block(&mut old);
    gate.wait_for_log("a pooler stands before the server");
    gate.kill();
    gate.start();
    db.assert_refused(db.login(gate.port).token(34).try_open(), "draining");
}

#[test]
fn restarted_mariadb_gives_no_proof_and_loses_no_session() {
    let mut server = Service::mariadb();
    let db = Database {
        name: "app".into(),
        port: server.port,
        protocol: Protocol::Mysql,
        is_oracle: false,
    };
    let mut gate = db.setup("drain_timeout: 3s").start(db.port);
    raise(&gate, 33);
    let (login, direct) = (db.login(gate.port).user("me"), db.login(db.port).user("me"));
    wait_until("the server", || direct.try_open().is_ok());
    let mut old = login.token(33).open();
    old.run("SELECT 1");
    gate.kill();
    server.restart();
    wait_until("the server", || direct.try_open().is_ok());
    // One of them has the old session's number.
    let mut others: Vec<_> = (0..20).map(|_| direct.open()).collect();
    gate.start();
    assert_kept_out(
        &db,
        &gate,
        &db.login(gate.port).user("me"),
        "the server has been restarted",
    );
    for other in &mut others {
        other.run("SELECT 1");
    }
}

/// Without `PROCESS`, the list of processes hides such a session, even from its own user.
#[test]
fn mysql_session_in_a_procedure_of_another_definer_is_not_taken_for_gone() {
    let db = Database::mysql();
    db.direct()
        .run("CREATE PROCEDURE count_up() UPDATE latch SET n = n + 1");
    let mut gate = db.setup("drain_timeout: 3s").start(db.port);
    raise(&gate, 33);
    let (mut old, lock) = (db.holder(&gate, 33), db.lock_latch());
    old.send("CALL count_up()");
    db.wait_until_blocked();
    gate.kill();
    gate.start();
    let new = db.login(gate.port).token(34).try_open();
    drop(lock);
    match new {
        Ok(mut new) => assert_eq!(new.run(LATCH), ["0"]),
        refused => db.assert_refused(refused, "draining"),
    }
}

/// Asserts that a new holder has to wait, and that the log says why.
fn assert_kept_out(db: &Database, gate: &Gate, login: &Login, why: &str) {
    wait_until("the reason", || {
        db.assert_refused(login.clone().token(34).try_open(), "draining");
        gate.log().contains(why)
    });
}

/// Breaks the connection while the server runs a statement. That waits until the returned session is dropped.
fn lose_answer(db: &Database, gate: &Gate, relay: &Relay, mut old: Client) -> Client {
    let lock = db.block(&mut old);
    relay.cut(1);
    db.assert_outage(gate, old.answer(), "upstream-failed");
    lock
}

pub(super) fn with_user(setup: Setup) -> Setup {
    let password = format!("password_file: {:?}", PKI.path("password"));
    setup.upstream("username: boss").upstream(&password)
}

/// A user who may log in, and has this right. Only one test may use a name.
fn add_user(db: &Database, name: &'static str, right: &str) -> &'static str {
    let mut boss = db.direct();
    boss.run(&format!(
        "CREATE USER {name} {} '{PASSWORD}'",
        db.pick("PASSWORD", "IDENTIFIED BY")
    ));
    if db.protocol == Protocol::Mysql {
        boss.run(&format!("GRANT SELECT ON {}.* TO {name}", db.name));
    }
    if !right.is_empty() {
        boss.run(&format!("GRANT {right} TO {name}"));
    }
    if db.is_oracle {
        // This puts the password into the server's cache, so that a login without TLS works.
        let words = format!(
            "--no-defaults -h127.0.0.1 -P{} -u{name} -p{PASSWORD} -e DO(1)",
            db.port
        );
        output(Command::new(oracle_program("mysql").unwrap()).args(words.split(' '))).unwrap();
    }
    name
}

const LATCH: &str = "SELECT n FROM latch FOR UPDATE";
