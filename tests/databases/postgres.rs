//! The parts of PostgreSQL's protocol that MySQL doesn't have.

use crate::databases::client::{
    BIND, CANCEL_REQUEST, Client, EXECUTE, FLUSH, GSS_REQUEST, Login, SSL_REQUEST, SYNC, extended, message,
    opening, parse, text,
};
use crate::databases::database::{BLOCKED, Database, assert_error, insert, raise};
use crate::harness::gate::dice::{Dice, rounds, seed};
use crate::harness::gate::{Gate, TIMEOUT, wait_until, waiting};
use crate::harness::relay::Way;

#[test]
fn requests_for_encryption_are_declined_in_both_orders() {
    let (db, gate) = start();
    let login = db.login(gate.port).token(1);
    for codes in [[GSS_REQUEST, SSL_REQUEST], [SSL_REQUEST, GSS_REQUEST]] {
        let mut client = login.connect().unwrap();
        for code in codes {
            assert_eq!(client.write(&opening(code, &[])).read(1).unwrap(), b"N");
        }
        client.log_in(&login, &[]).unwrap();
    }
    db.assert_refused(
        login
            .connect()
            .unwrap()
            .write(&opening(GSS_REQUEST + 9, &[]))
            .answer(),
        "bad-request",
    );
}

#[test]
fn client_of_protocol_3_2_is_fenced() {
    let (db, gate) = start();
    let mut old = Login {
        flags: 2,
        ..db.login(gate.port).token(33).with("_pq_.future", 1)
    }
    .open();
    let _lock = db.block(&mut old);
    raise(&gate, 34);
    db.assert_refused(old.answer(), "stale-token");
}

#[test]
fn token_is_found_in_each_spelling_of_the_options() {
    let (db, gate) = start();
    raise(&gate, 34);
    let login = |options| db.login(gate.port).with("options", options);
    for options in [
        "-cfencegate.token=33",
        "--fencegate.token=33",
        "--FenceGate.Token=33",
        "-ec fencegate.token=33",
        "-eEcfencegate.token=33",
        "-e-fencegate.token=33",
        r"-c a.b=x\ -cfencegate.token=99  -c fencegate.token=33",
    ] {
        db.assert_refused(login(options).try_open(), "stale-token");
    }
    db.assert_refused(
        login("-c fencegate.token=34").token(35).try_open(),
        "malformed-token",
    );
}

#[test]
fn second_name_of_a_database_does_not_avoid_its_rule() {
    let db = Database::postgres();
    let gate = db
        .setup("match: { database: 'test*' }")
        .listener("unmatched: { writes: pass }")
        .start(db.port);
    let login = Login {
        database: "app".into(),
        ..db.login(gate.port)
    };
    assert_error(login.with("database", &db.name).ask(&insert(0)), "fencegate: ");
}

#[test]
fn name_that_the_server_shortens_does_not_get_another_resource() {
    let db = Database::postgres();
    let gate = db
        .setup_with(&["name: all, resource: '{database}', token: { SOURCE: fencegate.token }"])
        .start(db.port);
    let longest = "a".repeat(63);
    db.direct().run(&format!("CREATE DATABASE {longest}"));
    let login = |database| Login {
        database,
        ..db.login(gate.port)
    };
    login(longest.clone()).token(34).open();
    assert_error(login(longest + "b").token(33).ask("SELECT 1"), "fencegate: ");
}

#[test]
fn cancel_request_stops_only_the_session_with_its_key() {
    let (db, gate) = start();
    let cancel = |key: &[u8]| {
        assert!(
            db.login(gate.port)
                .connect()
                .unwrap()
                .write(&opening(CANCEL_REQUEST, key))
                .is_closed()
        )
    };
    let ended = db.holder(&gate, 33).key.clone();
    let mut client = db.holder(&gate, 33);
    let lock = db.block(&mut client);
    cancel(&ended);
    cancel(&[7; 36]);
    drop(lock);
    client.answer().unwrap();
    let _lock = db.block(&mut client);
    cancel(&client.key);
    assert_error(client.answer(), "57014");
    client.run(&insert(33));
}

#[test]
fn executed_statement_without_sync_rolls_back() {
    let (db, gate) = start();
    let mut old = db.holder(&gate, 33);
    old.write(&extended(&insert(33)))
        .write(FLUSH)
        .until(b'C')
        .unwrap();
    raise(&gate, 34);
    db.assert_refused(old.write(SYNC).answer(), "stale-token");
    assert!(db.final_writes().is_empty());
}

#[test]
fn commit_without_sync_is_not_reported_as_refused() {
    let (db, gate) = start();
    let commit = |token, rest: &[u8]| {
        let mut old = db.holder(&gate, token);
        old.write(&[&["BEGIN", &insert(token), "COMMIT"].map(extended).concat(), rest].concat());
        wait_until("the COMMIT", || db.writes().contains(&token));
        raise(&gate, token + 1);
        (0..3).try_for_each(|_| old.until(b'C').map(drop))
    };
    commit(1, &[]).unwrap();
    // In the middle of a message, the gate can't ask the server for its responses.
    db.assert_refused(commit(2, &BIND[..8]), "upstream-failed");
}

#[test]
fn commit_behind_a_large_result_is_not_reported_as_refused() {
    let db = Database::postgres();
    let relay = db.relay();
    let gate = db.setup("").start(relay.port);
    let mut old = db.holder(&gate, 33);
    relay.hold_open(Way::Down, 2 * TIMEOUT, 1);
    old.send(&format!(
        "SELECT repeat('x', 1000) FROM generate_series(1, 300); {}",
        insert(33)
    ));
    wait_until("the row", || db.writes() == [33]);
    let new = db.login(gate.port).token(34).spawn();
    wait_until("the new holder", || waiting(&gate) == 1);
    relay.calm();
    new.join().unwrap();
    // The whole response can pass before the session notices the raise.
    if let Err(error) = old.answer() {
        db.assert_refused::<()>(Err(error), "upstream-failed");
    }
}

#[test]
fn new_holder_waits_for_a_statement_that_ignores_cancel_requests() {
    let (db, gate) = start();
    let (mut old, lock, mut direct) = (db.holder(&gate, 33), db.lock_latch(), db.direct());
    direct.run("CREATE SEQUENCE cancels");
    let handler = "EXCEPTION WHEN query_canceled THEN PERFORM nextval('cancels')";
    old.send(&format!(
        "DO $$BEGIN LOOP BEGIN {BLOCKED}; EXIT; {handler}; END; END LOOP; END$$"
    ));
    db.wait_until_blocked();
    let new = db.login(gate.port).token(34).spawn();
    // A later request to cancel can hit the handler itself, and end the statement.
    wait_until("a request to cancel", || {
        direct.run("SELECT is_called FROM cancels") == ["t"] || new.is_finished()
    });
    drop(lock);
    let seen = new.join().unwrap().run("SELECT n FROM latch");
    assert_eq!(seen, [if old.answer().is_ok() { "1" } else { "0" }]);
}

/// The server skips queries after an error in the extended protocol, and ignores Sync in COPY. If the gate
/// counts too many open statements, the raise hangs. If it counts too few, the last statement isn't stopped.
#[test]
fn any_order_of_messages_gets_the_responses_of_the_server_and_stays_fenced() {
    let (db, gate) = start();
    let query = |sql| message(b'Q', format!("{sql}\0"));
    let copy = "COPY writes FROM STDIN";
    let (row, bad_row, done) = (message(b'd', "1\n"), message(b'd', "x\n"), message(b'c', ""));
    let pieces: &[&[u8]] = &[
        SYNC,
        SYNC,
        FLUSH,
        EXECUTE,
        &row,
        &done,
        &query(""),
        &query("SELECT 1; SELECT 1/0"),
        &query("BEGIN"),
        &query("COPY latch TO STDOUT"),
        &extended(""),
        &extended("SELECT 1"),
        &extended("nonsense"),
        &message(b'C', "S\0"),
        &message(b'D', "S\0"),
        &message(b'D', "P\0"),
        // A call of the function `version`.
        &message(b'F', [0, 0, 0, 89, 0, 0, 0, 0, 0, 0]),
        &[
            &parse("SELECT generate_series(1, 3)"),
            BIND,
            &message(b'E', [0, 0, 0, 0, 1]),
        ]
        .concat(),
        &[&query(copy), SYNC, &row, &done].concat(),
        &[&query(copy), FLUSH, &bad_row, &done].concat(),
        &[query(copy), message(b'f', "no\0")].concat(),
        &[
            &query("COPY writes FROM STDIN; COPY writes FROM STDIN")[..],
            &done,
            &row,
            &done,
        ]
        .concat(),
        &[&extended(copy), SYNC, &row, &done, SYNC].concat(),
        &[&extended(copy), SYNC, &bad_row, &done, SYNC].concat(),
        &[&extended(copy)[..], &bad_row, SYNC, &done, SYNC].concat(),
        &[&extended("COPY absent FROM STDIN"), SYNC, &row, &done, SYNC].concat(),
    ];
    let (mut dice, _lock, mut direct) = (Dice::new(seed()), db.lock_latch(), db.direct());
    for token in 1..=rounds(60, 3000) {
        let chosen = [(); 5].map(|()| dice.pick(pieces)).concat();
        eprintln!("{}", chosen.escape_ascii());
        let bytes = [&chosen, SYNC, &query("ROLLBACK; SELECT 'end'")].concat();
        let mut client = db.holder(&gate, token);
        assert_eq!(
            types_of_responses(client.write(&bytes)),
            types_of_responses(direct.write(&bytes))
        );
        client.send(BLOCKED);
        db.wait_until_blocked();
        raise(&gate, token + 1);
        let error = client.answer().unwrap_err();
        assert!(
            error.starts_with("ZF001") || error.starts_with("57014"),
            "{error}"
        );
    }
}

#[test]
fn large_queries_results_and_cursors_pass() {
    let (db, gate) = start();
    let mut client = db.holder(&gate, 33);
    let large = "x".repeat(17 << 20);
    assert!(client.run(&format!("SELECT '{large}'; SELECT 2")) == [&large, "2"]);
    client.run("BEGIN; DECLARE c CURSOR FOR SELECT generate_series(1, 100000)");
    assert_eq!(client.run("FETCH 90000 FROM c").len(), 90_000);
    raise(&gate, 34);
    db.assert_refused(client.ask("FETCH c"), "stale-token");
}

#[test]
fn idle_client_gets_notifications_and_then_its_error() {
    let (db, gate) = start();
    let mut client = db.holder(&gate, 33);
    client.run("LISTEN news");
    db.direct().run("NOTIFY news, 'hello'");
    assert!(client.until(b'A').unwrap().ends_with(b"hello\0"));
    raise(&gate, 34);
    db.assert_refused(client.answer(), "stale-token");
}

#[test]
fn every_statement_of_a_long_pipeline_is_cancelled() {
    let (db, gate) = start();
    let (mut old, _lock) = (db.holder(&gate, 33), db.lock_latch());
    let pipeline = old.query(BLOCKED).repeat(120);
    old.write(&pipeline);
    db.wait_until_blocked();
    wait_until("the new holder", || {
        db.login(gate.port)
            .open()
            .ask("SET fencegate.token = '34'")
            .is_ok()
    });
    db.assert_refused(old.answer(), "stale-token");
}

#[test]
fn set_renews_the_token_in_its_place_in_a_pipeline() {
    let (db, gate) = start();
    let (mut other, mut client) = (db.holder(&gate, 33), db.login(gate.port).open());
    client.run("SET fencegate.token = '33'");
    let pipeline =
        ["SELECT 1 FROM pg_sleep(0.05)", "SET fencegate.token = '35'"].map(|sql| client.query(sql));
    client.write(&[&pipeline.concat()[..], &extended("SELECT 2"), SYNC].concat());
    assert_eq!(
        [(); 3].map(|()| client.answer().unwrap().concat()),
        ["1", "", "2"]
    );
    db.assert_refused(other.answer(), "stale-token");
    db.assert_refused(client.ask("SET fencegate.token = '34'"), "stale-token");
}

#[test]
fn set_does_not_carry_a_transaction_over_to_a_newer_token() {
    let (db, gate) = start();
    for begin in [
        message(b'Q', format!("BEGIN; {}\0", insert(33))),
        extended(&insert(33)),
    ] {
        let mut client = db.holder(&gate, 33);
        client
            .write(&begin)
            .write(FLUSH)
            .send("SET fencegate.token = '35'")
            .send("ROLLBACK");
        let _refused_or_passed_on = (client.answer(), client.answer());
        db.holder(&gate, 33);
    }
}

#[test]
fn reader_without_a_token_outlives_raises_but_does_not_write() {
    let db = Database::postgres();
    let gate = db.setup("read_only_without_token: true").start(db.port);
    let mut reader = db
        .login(gate.port)
        .with("options", "-c default_transaction_read_only=off")
        .open();
    reader.run("RESET ALL; BEGIN");
    db.holder(&gate, 34).run(&insert(34));
    assert_eq!(reader.run("SELECT n FROM writes; COMMIT"), ["34"]);
    assert_error(reader.ask(&insert(0)), "25006");
    assert_error(
        reader
            .ask("SET default_transaction_read_only = off")
            .and_then(|_| reader.ask(&insert(0))),
        "must keep default_transaction_read_only on",
    );
    assert_eq!(db.final_writes(), [34]);
}

fn start() -> (Database, Gate) {
    let db = Database::postgres();
    let gate = db.gate();
    (db, gate)
}

/// The types of all messages, and the texts of errors, up to a row with the value `end`.
fn types_of_responses(client: &mut Client) -> String {
    let mut types = String::new();
    loop {
        match client.message() {
            Ok((b'D', row)) if row.ends_with(b"end") => return types + &text(&client.until(b'Z').unwrap()),
            Ok((kind, _)) => types.push(kind.into()),
            Err(error) if error == crate::databases::client::CLOSED => return types,
            Err(error) => types += &format!("({error})"),
        }
    }
}
