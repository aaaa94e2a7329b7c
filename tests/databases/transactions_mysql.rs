//! `scope: transaction` in MySQL: autocommit, prepared statements, and the many ways in which a transaction ends.

use mysql_async::prelude::Queryable;

use crate::databases::client::block_on;
use crate::databases::database::{BLOCKED, Database, assert_error, insert};
use crate::harness::locks::PASSWORD;

#[test]
fn token_without_autocommit_begins_a_transaction() {
    let db = Database::mysql();
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    client.run("SET autocommit = 0");
    for spelling in [
        "SET @fencing_resource = 'a', @fencing_token = N'34'",
        "set @FENCING_TOKEN:=34 , @`fencing_resource`=_utf8mb4\"a\";",
        "SET @fencing_token = '34'; /* a */ SET @other = 1, @'fencing_resource' = 'a' -- b",
    ] {
        client.run(spelling);
        let status = client.command(0x0E, "").packet().unwrap()[3];
        assert_eq!(status & 1, 1, "no transaction is open");
        client.run(&insert(34));
        client.run("COMMIT");
        db.assert_refused(client.ask(&spelling.replace("34", "33")), "stale-token");
        db.assert_refused(client.ask(&insert(33)), "stale-token");
        client.run("ROLLBACK");
    }
    // A transaction that has touched no table ends too.
    client.run(&db.present("a", 34));
    client.run("COMMIT");
    db.assert_refused(client.ask(&insert(0)), "missing-token");
    assert_eq!(db.writes(), [34; 3]);
}

#[test]
fn token_ends_with_each_implicit_end_of_its_transaction() {
    let db = Database::mysql();
    let gate = db.pooled_gate();
    for end in [
        "BEGIN",
        "CREATE TABLE t (n int)",
        "DROP TABLE missing",
        "reset",
        "login",
    ] {
        let mut client = db.begin(&gate, "a", 34);
        client.run(&insert(1));
        let _may_fail = match end {
            "reset" => client.command(0x1F, "").answer(),
            "login" => client.change_user(&db.login(gate.port)),
            sql => client.ask(sql),
        };
        db.assert_refused(client.ask(&insert(0)), "missing-token");
        client.run("ROLLBACK");
        client.run(&format!("BEGIN; {}", db.present("b", 1)));
    }
    assert_eq!(db.writes(), [1; 3]);
}

#[test]
fn token_ends_although_the_server_chains_transactions() {
    let db = Database::mysql();
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    client.run("SET completion_type = CHAIN, autocommit = 0");
    for (token, end) in [(1, "COMMIT"), (2, "ROLLBACK"), (3, "COMMIT")] {
        for sql in [&db.present("a", token), &insert(token), end, "UNLOCK TABLES"] {
            client.run(sql);
        }
        db.assert_refused(client.ask(&insert(0)), "missing-token");
        client.run("ROLLBACK");
    }
    assert_eq!(db.writes(), [1, 3]);
}

#[test]
fn token_ends_with_a_deadlock_and_outlasts_other_errors() {
    let db = Database::mysql();
    let gate = db.pooled_gate();
    let mut client = db.begin(&gate, "a", 34);
    assert_error(client.ask("SELECT missing"), "Unknown column");
    client.run(&insert(0));
    // The server rolls the smaller transaction back.
    let mut rival = db.lock_latch();
    rival.run("INSERT INTO latch VALUES (1), (2), (3), (4), (5), (6)");
    client.send(BLOCKED);
    db.wait_until_blocked();
    rival.run("DELETE FROM writes");
    assert_error(client.answer(), "Deadlock");
    rival.run("ROLLBACK");
    db.assert_refused(client.ask(&insert(0)), "missing-token");
    db.assert_usable(&mut client, 1);
}

#[test]
fn begin_does_not_hide_a_refusal() {
    let db = Database::mysql();
    let gate = db.pooled_gate();
    let mut old = db.begin(&gate, "a", 33);
    old.run(&insert(33));
    db.begin(&gate, "a", 34);
    old.command(0x0E, "").answer().unwrap();
    db.assert_refused(old.ask("BEGIN"), "stale-token");
    old.run("START TRANSACTION WITH CONSISTENT SNAPSHOT");
    assert_error(old.ask(&db.present("a", 35)), "has taken its snapshot");
    old.run("ROLLBACK");
    db.assert_usable(&mut old, 1);
    assert_eq!(db.writes(), [1]);
}

#[test]
fn refused_execution_leaves_its_types_and_no_long_data() {
    let db = Database::mysql();
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    let prepared = client
        .command(0x16, "INSERT INTO writes VALUES (?)")
        .packet()
        .unwrap();
    client.packet().and_then(|_| client.packet()).unwrap();
    let id = &prepared[1..5];
    let execution = |rest: &[u8]| [id, &[0, 1, 0, 0, 0, 0], rest].concat();
    client.command(0x18, [id, b"\0\09"].concat());
    db.assert_refused(
        client.command(0x17, execution(&[1, 254, 0])).answer(),
        "missing-token",
    );
    client.run(&format!("BEGIN; {}", db.present("a", 34)));
    client.command(0x17, execution(b"\0\x017")).answer().unwrap();
    client.run("COMMIT");
    assert_eq!(db.writes(), [7]);
}

#[test]
fn prepared_statement_presents_its_parameters_each_time() {
    let db = Database::mysql();
    let gate = db.pooled_gate();
    let url = format!(
        "mysql://me:{PASSWORD}@127.0.0.1:{}/{}?prefer_socket=false",
        gate.port, db.name
    );
    block_on(async {
        let mut client = mysql_async::Conn::from_url(url).await.unwrap();
        let tokens: [(mysql_async::Value, _); 6] = [
            (34.into(), ""),
            ("33".into(), "stale-token"),
            (35.0.into(), ""),
            (34_u64.into(), "stale-token"),
            ((-1).into(), "malformed-token"),
            (mysql_async::Value::NULL, "malformed-token"),
        ];
        for (token, error) in tokens {
            client.query_drop("BEGIN").await.unwrap();
            let presented = client
                .exec_drop("SET @fencing_resource = ?, @fencing_token = ?", ("a", token))
                .await;
            let written = client.exec_drop("INSERT INTO writes VALUES (?)", (1,)).await;
            for result in [presented, written, client.query_drop("COMMIT").await] {
                match error {
                    "" => result.unwrap(),
                    _ => assert_error(result.map_err(|error| error.to_string()), error),
                }
            }
        }
        assert_eq!(db.writes(), [1, 1]);
    });
}
