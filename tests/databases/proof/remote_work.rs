//! Work that a session has given to another server goes on after a cancel, and after the session is gone.
//!
//! The other server is a second session in the same database. Unless a test sets `settle_after`, that time is longer
//! than the test.

use std::process::Command;

use super::with_user;
use crate::databases::client::{Client, Protocol};
use crate::databases::database::{BLOCKED, Database, assert_error, output, raise};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, ask, fences, wait_until};
use crate::harness::locks::{PASSWORD, Service, oracle_program};

#[test]
fn remote_commit_that_the_gate_cancels_stays_in_doubt() {
    let db = with_wrapper();
    for proof in ["proof: true", "proof: false"] {
        for is_pooled in [false, true] {
            let (gate, mut old) = in_transaction(&db, is_pooled, proof);
            let lock = commit_remotely(&db, &mut old);
            assert_waits(&gate);
            db.assert_refused(old.answer(), "upstream-failed");
            assert_outwaits_the_commit(&db, &gate, lock);
            if is_pooled {
                db.assert_usable(&mut old, 1);
            }
        }
    }
}

#[test]
fn cancel_finds_a_wrapper_that_is_newer_than_the_session() {
    for is_pooled in [false, true] {
        let db = Database::postgres();
        let (gate, mut old) = in_transaction(&db, is_pooled, "proof: true");
        add_wrapper(&db);
        let lock = commit_remotely(&db, &mut old);
        assert_outwaits_the_commit(&db, &gate, lock);
    }
}

#[test]
fn remote_commit_that_somebody_else_interrupts_stays_in_doubt_also_after_a_crash() {
    let db = with_wrapper();
    for (is_pooled, how) in [(false, "cancel"), (true, "cancel"), (false, "terminate")] {
        let (mut gate, mut old) = in_transaction(&db, is_pooled, "proof: true");
        let pid = old.run("SELECT pg_backend_pid()").concat();
        let lock = commit_remotely(&db, &mut old);
        db.direct().run(&format!("SELECT pg_{how}_backend({pid})"));
        assert_error(old.answer(), "57");
        drop(old);
        db.wait_for_sessions("usename = 'job'", "0");
        assert_waits(&gate);
        gate.kill();
        gate.setup = with_user(gate.setup.clone());
        gate.start();
        assert_outwaits_the_commit(&db, &gate, lock);
    }
}

#[test]
fn after_a_crash_the_end_of_the_session_is_no_proof_even_if_the_wrapper_is_newer() {
    for has_user in [false, true] {
        let db = Database::postgres();
        let setup = if has_user {
            with_user(db.setup(""))
        } else {
            db.setup("")
        };
        let mut gate = setup.start(db.port);
        let mut old = db.holder(&gate, 33);
        old.run("BEGIN; SELECT 1");
        add_wrapper(&db);
        let lock = commit_remotely(&db, &mut old);
        gate.kill();
        gate.start();
        wait_until("the look", || {
            if !has_user {
                db.holder(&gate, 33);
            }
            gate.log().contains("old sessions are gone")
        });
        assert_outwaits_the_commit(&db, &gate, lock);
    }
}

#[test]
fn new_holder_at_another_active_gate_waits_for_a_remote_commit() {
    let (db, etcd) = (with_wrapper(), Etcd::one());
    let [mut one, other] = [(); 2].map(|()| {
        let store = format!("{{ kind: etcd, endpoints: {:?}, active: all }}", etcd.endpoints());
        let gate = Setup {
            store,
            ..with_user(db.setup(""))
        }
        .start(db.port);
        wait_until("readiness", || {
            ask("GET", "/readyz").send(gate.admin).status == 200
        });
        gate
    });
    let mut old = db.holder(&one, 33);
    old.run("BEGIN");
    let lock = commit_remotely(&db, &mut old);
    let login = db.login(other.port).token(34);
    std::thread::spawn(move || login.try_open().is_ok());
    db.assert_refused(old.answer(), "upstream-failed");
    assert_waits(&other);
    one.kill();
    other.wait_for_log("old sessions are gone");
    assert_outwaits_the_commit(&db, &other, lock);
}

#[test]
fn dblink_statement_that_is_cancelled_or_not_awaited_stays_in_doubt() {
    let db = Database::postgres();
    db.direct().run("CREATE EXTENSION dblink");
    let url = format!("postgres://other:{PASSWORD}@127.0.0.1:{}/{}", db.port, db.name);
    let mut direct = db.direct();
    direct.run("CREATE PROCEDURE hidden(text) LANGUAGE sql AS $$SELECT dblink_send_query('c', $1); SELECT pg_sleep(60)$$");
    for (call, is_answered) in [("CALL hidden(", false), ("SELECT DBLINK_SEND_QUERY('c', ", true)] {
        let gate = db.gate();
        direct.run("UPDATE latch SET n = 0");
        let (mut old, lock) = (db.holder(&gate, 33), db.lock_latch());
        old.run(&format!("SELECT dblink_connect('c', '{url}')"));
        old.send(&format!("{call}'{BLOCKED}')"));
        db.wait_until_blocked();
        if is_answered {
            old.answer().unwrap();
        }
        assert_waits(&gate);
        wait_until("the reason", || {
            fences(&gate)[0]["waits_for"]
                .to_string()
                .contains("add dblink to upstream.proof_covers")
        });
        drop(lock);
        wait_until("the late write", || direct.run("SELECT n FROM latch") == ["1"]);
    }
}

#[test]
fn answered_statements_and_an_idle_transaction_leave_no_doubt() {
    let db = with_wrapper();
    for is_pooled in [false, true] {
        let (gate, mut old) = in_transaction(&db, is_pooled, "proof: true");
        old.run("SAVEPOINT s");
        assert_error(old.ask("SELECT 1 / 0"), "22012");
        old.run("ROLLBACK TO s; INSERT INTO far VALUES (33)");
        raise(&gate, 34);
        db.wait_for_sessions("usename = 'other' AND state <> 'idle'", "0");
        assert!(db.direct().run(FAR).is_empty());
    }
}

#[test]
fn the_time_or_proof_covers_ends_the_wait() {
    let db = with_wrapper();
    assert_hands_over(&db, db.setup("").settle_after("200ms"));
    assert_hands_over(&db, db.setup("").upstream("proof_covers: [postgres_fdw]"));
}

#[test]
fn mysql_with_federated_waits_after_a_cancel_and_after_a_crash() {
    let Some((_server, db)) = with_federated() else {
        return;
    };
    assert_hands_over(&db, db.setup("").upstream("proof_covers: [federated]"));
    let mut gate = with_user(db.setup("")).start(db.port);
    let mut old = db.holder(&gate, 33);
    let _lock = db.block(&mut old);
    assert_waits(&gate);
    db.assert_refused(old.answer(), "upstream-failed");
    gate.kill();
    gate.start();
    gate.wait_for_log("there is no proof");
    assert_waits(&gate);
    gate.wait_for_log("add FEDERATED to upstream.proof_covers");
}

/// New holders get through after a cancel, and after a crash.
fn assert_hands_over(db: &Database, setup: Setup) {
    let mut gate = setup.start(db.port);
    let mut old = db.holder(&gate, 33);
    let _lock = db.block(&mut old);
    let mut new = db.holder(&gate, 34);
    new.run("SELECT 1");
    gate.kill();
    gate.start();
    db.holder(&gate, 35).run("SELECT 1");
}

fn with_federated() -> Option<(Service, Database)> {
    let sql = format!(
        "CREATE USER job IDENTIFIED BY '{PASSWORD}', boss IDENTIFIED BY '{PASSWORD}';\n\
         GRANT ALL ON app.* TO job;\nGRANT ALL ON *.* TO boss;\nCREATE TABLE app.latch SELECT 0 AS n;\n"
    );
    let server = Service::oracle_with(&["--federated", "--skip-log-bin"], &[], &sql)?;
    // This puts the passwords into the server's cache, so that a login without TLS works.
    for user in ["job", "boss"] {
        let words = format!(
            "--no-defaults -h127.0.0.1 -P{} -u{user} -p{PASSWORD} -e DO(1)",
            server.port
        );
        output(Command::new(oracle_program("mysql")?).args(words.split(' '))).unwrap();
    }
    let db = Database {
        name: "app".into(),
        port: server.port,
        protocol: Protocol::Mysql,
        is_oracle: true,
    };
    Some((server, db))
}

fn with_wrapper() -> Database {
    let db = Database::postgres();
    add_wrapper(&db);
    db
}

/// Makes the foreign table `far`. The remote `COMMIT` of a row in it needs the latch.
fn add_wrapper(db: &Database) {
    let (port, name) = (db.port, &db.name);
    db.direct().run(&format!(
        "CREATE EXTENSION postgres_fdw;
         CREATE SERVER s FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{port}', dbname '{name}');
         CREATE USER MAPPING FOR PUBLIC SERVER s OPTIONS (user 'other', password '{PASSWORD}');
         CREATE TABLE far_rows (n int);
         CREATE FOREIGN TABLE far (n int) SERVER s OPTIONS (table_name 'far_rows');
         CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE public.latch SET n = 1; RETURN NULL; END';
         CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON far_rows INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()"
    ));
}

/// A gate with this key in `upstream`, and a transaction of holder 33.
fn in_transaction(db: &Database, is_pooled: bool, key: &str) -> (Gate, Client) {
    let setup = if is_pooled {
        db.pooled_setup("")
    } else {
        db.setup("")
    };
    let gate = setup.upstream(key).start(db.port);
    let mut old = if is_pooled {
        db.begin(&gate, "db", 33)
    } else {
        db.holder(&gate, 33)
    };
    if !is_pooled {
        old.run("BEGIN");
    }
    (gate, old)
}

/// The remote `COMMIT` waits until the returned session is dropped.
fn commit_remotely(db: &Database, old: &mut Client) -> Client {
    let lock = db.lock_latch();
    old.run("INSERT INTO far VALUES (33)");
    old.send("COMMIT");
    db.wait_until_blocked();
    lock
}

#[track_caller]
fn assert_waits(gate: &Gate) {
    assert_eq!(gate.try_raise("db", 34, "500ms").status, 503);
}

/// The raise must wait, and the remote session shows that it was still able to commit.
#[track_caller]
fn assert_outwaits_the_commit(db: &Database, gate: &Gate, lock: Client) {
    assert_waits(gate);
    gate.wait_for_log("add postgres_fdw to upstream.proof_covers");
    let mut direct = db.direct();
    assert!(direct.run(FAR).is_empty());
    drop(lock);
    wait_until("the late commit", || direct.run(FAR) == ["33"]);
    direct.run("DELETE FROM far_rows");
}

const FAR: &str = "SELECT n FROM far_rows";
