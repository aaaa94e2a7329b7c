//! `scope: transaction` in PostgreSQL: the extended protocol, snapshots, COPY, and real drivers.

use crate::databases::client::{BIND, Client, EXECUTE, FLUSH, SYNC, extended, message, parse};
use crate::databases::database::{BLOCKED, Database, assert_error, insert, output};
use crate::harness::backends::python_with;
use crate::harness::pages::at;

/// The statements in the extended protocol, with one Sync.
pub fn batch(sqls: &[&str]) -> Vec<u8> {
    let messages = sqls.iter().flat_map(|sql| extended(sql));
    messages.chain(SYNC.iter().copied()).collect()
}

fn bind(statement: &str, format: u8, values: &[&[u8]]) -> Vec<u8> {
    let mut body = [
        b"\0",
        statement.as_bytes(),
        &[0, 0, 1, 0, format, 0, values.len() as u8],
    ]
    .concat();
    for value in values {
        body.extend([&(value.len() as u32).to_be_bytes()[..], value].concat());
    }
    [&message(b'B', [&body[..], &[0, 0]].concat()), EXECUTE].concat()
}

/// The status in the response to a Sync.
fn status(client: &mut Client) -> char {
    client.write(SYNC).until(b'Z').unwrap()[0].into()
}

const BOTH: &str =
    "SELECT set_config('fencegate.resource', $1, true), set_config('fencegate.token', $2, true)";

#[test]
fn spellings_of_a_token_have_the_same_effect() {
    let db = Database::postgres();
    let gate = db.setup("scope: transaction").start(db.port);
    gate.raise("db", 34);
    let mut client = db.login(gate.port).open();
    for spelling in [
        "set local FenceGate.Token to N",
        "/* a */ SET\tLOCAL \"fencegate.token\" = $x$N$x$ -- b",
        "SET LOCAL statement_timeout = '9s'; SET LOCAL \"fencegate\".\"token\"=E'N';",
        "SELECT set_config(('fencegate.token'), ('N'::int8)::text, ('TRUE'::boolean)) token",
        "select pg_catalog.set_config('fencegate.token', 'N', TRUE) as token",
        "SELECT set_config('a.b', 'c', false), SET_CONFIG('fencegate.token'::text, CAST(N AS varchar), 't')",
    ] {
        let with = |token: &str| {
            spelling
                .replace("'N'", &format!("'{token}'"))
                .replace("$N$", &format!("${token}$"))
                .replace("(N ", &format!("({token} "))
                .replace("to N", &format!("to {token}"))
        };
        client.run("BEGIN");
        db.assert_refused(client.ask(&with("33")), "stale-token");
        client.run("ROLLBACK; START TRANSACTION");
        client.run(&with("34"));
        assert_eq!(client.run("SHOW fencegate.token"), ["34"]);
        client.run(&format!("{}; END", insert(34)));
    }
    for for_the_session in [
        "SET fencegate.token = '35'",
        "SELECT set_config('fencegate.token', '35', false)",
        "RESET fencegate.token",
    ] {
        client.run("BEGIN");
        assert_error(client.ask(for_the_session), "belongs to one transaction");
        client.run("ABORT");
    }
    assert_eq!(db.writes(), [34; 6]);
}

#[test]
fn prepared_statement_presents_its_parameters_each_time() {
    let db = Database::postgres();
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    let number = BOTH.replace("$2", "$2::text");
    let with_int8 = message(b'P', format!("number\0{number}\0\0\x02\0\0\0\x19\0\0\0\x14"));
    let named = |name: &str, sql: &str| message(b'P', format!("{name}\0{sql}\0\0\0"));
    let prepared = [
        named("text", BOTH),
        with_int8,
        named("begin", "BEGIN"),
        named("write", &insert(0)),
    ];
    client
        .write(&[&prepared.concat(), SYNC].concat())
        .answer()
        .unwrap();
    // The server keeps the older statement, so the gate must not take it for harmless.
    assert_error(
        client
            .write(&[&named("write", "SELECT 1"), SYNC].concat())
            .answer(),
        "already exists",
    );
    db.assert_refused(
        client.write(&[&bind("write", 0, &[]), SYNC].concat()).answer(),
        "missing-token",
    );
    for (token, is_current) in [(34_u64, true), (33, false), (35, true)] {
        let text = token.to_string();
        for values in [
            bind("text", 0, &[b"a", text.as_bytes()]),
            bind("number", 1, &[b"a", &token.to_be_bytes()]),
        ] {
            let response = client
                .write(&[bind("begin", 0, &[]), values, batch(&[&insert(token)])].concat())
                .answer();
            assert_eq!(
                (response.is_ok(), status(&mut client)),
                (is_current, if is_current { 'T' } else { 'E' })
            );
            assert_eq!(client.write(&batch(&["COMMIT"])).answer().is_ok(), is_current);
            assert_eq!(status(&mut client), 'I');
        }
    }
    assert_eq!(db.writes(), [34, 34, 35, 35]);
}

#[test]
fn token_after_the_snapshot_is_an_error_unless_nothing_is_lost() {
    let db = Database::postgres();
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    for (level, is_late) in [
        ("READ COMMITTED", false),
        ("REPEATABLE READ", true),
        ("SERIALIZABLE", true),
    ] {
        for first in ["SELECT 1", "SELECT set_config('fencegate.resource', 'a', true)"] {
            client.run(&format!("BEGIN ISOLATION LEVEL {level}"));
            client.run(first);
            match is_late {
                true => assert_error(client.ask(&db.present("a", 34)), "has taken its snapshot"),
                false => drop(client.run(&db.present("a", 34))),
            }
            client.run("ROLLBACK");
        }
        // The server takes the snapshot when it parses the token's own statement.
        for end in [FLUSH, SYNC] {
            client.run(&format!("BEGIN ISOLATION LEVEL {level}"));
            client
                .write(&[&parse(BOTH), end].concat())
                .until(if end == SYNC { b'Z' } else { b'1' })
                .unwrap();
            db.direct().run(&insert(1));
            client
                .write(&[&bind("", 0, &[b"a", b"34"]), SYNC].concat())
                .answer()
                .unwrap();
            assert_eq!(client.run("SELECT n FROM writes").len(), db.writes().len());
            assert_eq!(client.run("SHOW transaction_isolation"), [level.to_lowercase()]);
            client.run("COMMIT");
        }
    }
}

#[test]
fn raise_breaks_off_an_open_pipeline() {
    let db = Database::postgres();
    let gate = db.pooled_gate();
    let mut old = db.login(gate.port).open();
    for (token, first) in [(10, "SELECT 1"), (20, "COMMIT")] {
        old.run(&format!("BEGIN; {}", db.present("a", token)));
        old.write(&[&extended(first), &extended(&insert(0)), FLUSH].concat());
        old.until(b'C').and_then(|_| old.until(b'C')).unwrap();
        db.begin(&gate, "a", token + 1);
        db.assert_refused(old.write(&batch(&[&insert(0)])).answer(), "stale-token");
        assert_eq!(status(&mut old), if first == "COMMIT" { 'I' } else { 'E' });
        old.write(&batch(&["ROLLBACK"])).answer().unwrap();

        old.run(&format!("BEGIN; {}", db.present("a", token + 2)));
        let _lock = db.lock_latch();
        old.write(&[&extended(first), &extended(BLOCKED), FLUSH].concat());
        db.wait_until_blocked();
        db.begin(&gate, "a", token + 3);
        db.assert_refused(old.write(&batch(&[&insert(0), "COMMIT"])).answer(), "stale-token");
        old.run("ROLLBACK");
    }
    db.assert_usable(&mut old, 1);
    assert_eq!(db.writes(), [1]);
}

#[test]
fn raise_breaks_off_a_copy() {
    let db = Database::postgres();
    let gate = db.pooled_gate();
    let mut old = db.login(gate.port).open();
    let simple = old.query("COPY writes FROM STDIN");
    for (token, start, end) in [
        (10, simple, &[][..]),
        (20, batch(&["COPY writes FROM STDIN"]), SYNC),
    ] {
        for is_overtaken in [false, true] {
            old.run(&format!("BEGIN; {}", db.present("a", token)));
            old.write(&start).until(b'G').unwrap();
            old.write(&message(b'd', format!("{token}\n")));
            if is_overtaken {
                db.begin(&gate, "a", token + 1);
            }
            let response = old
                .write(&[&message(b'd', "1\n"), &message(b'c', ""), end].concat())
                .answer();
            assert_eq!(
                response.is_err_and(|error| error.contains("stale-token")),
                is_overtaken
            );
            assert_eq!(old.ask("COMMIT").is_err(), is_overtaken);
        }
    }
    assert_eq!(db.writes(), [1, 1, 10, 20]);
}

#[test]
fn transaction_can_not_be_prepared_for_a_later_commit() {
    let db = Database::postgres();
    let gate = db.pooled_gate();
    let mut client = db.begin(&gate, "a", 34);
    assert_error(
        client.ask(&format!("{}; prepare Transaction 'x'", insert(0))),
        "would outlive its token",
    );
    client.run("ROLLBACK");
    db.assert_usable(&mut client, 1);
}

#[test]
fn long_pipeline_is_one_transaction() {
    let db = Database::postgres();
    let gate = db.pooled_gate();
    let mut client = db.begin(&gate, "a", 34);
    let row = insert(1);
    client
        .write(&batch(&vec![row.as_str(); 11_000]))
        .answer()
        .unwrap();
    client
        .write(&[&parse("COMMIT"), BIND, EXECUTE, SYNC].concat())
        .answer()
        .unwrap();
    assert_eq!(db.writes(), vec![1; 11_000]);
}

/// psycopg drops its prepared statements after each rollback, and prepares them again under new names.
#[test]
fn statements_that_were_dropped_take_no_room() {
    let db = Database::postgres();
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    let named = |name: &str| message(b'P', format!("{name}\0{BOTH}\0\0\0"));
    for round in 0..25 {
        let all: Vec<_> = (0..100).map(|n| named(&format!("s{round}_{n}"))).collect();
        client.run("DEALLOCATE ALL");
        client.write(&[&all.concat(), SYNC].concat()).answer().unwrap();
    }
    client.run("BEGIN");
    client
        .write(&[&bind("s24_0", 0, &[b"a", b"34"]), SYNC].concat())
        .answer()
        .unwrap();
    client.run(&format!(
        "DEALLOCATE s24_1; PREPARE s24_1 AS {}; COMMIT",
        insert(0)
    ));
    db.assert_refused(
        client.write(&[&bind("s24_1", 0, &[]), SYNC].concat()).answer(),
        "missing-token",
    );
}

#[test]
fn psycopg_and_asyncpg_keep_their_connections() {
    let db = Database::postgres();
    let gate = db.pooled_gate();
    for function in ["with_psycopg", "with_asyncpg"] {
        let mut python = db.program(&python_with(&["asyncpg", "psycopg"]), gate.port, 0);
        output(
            python
                .env_remove("PGOPTIONS")
                .arg(at("tests/databases/transactions.py"))
                .arg(function),
        )
        .unwrap();
    }
    assert_eq!(db.writes(), [[1; 16], [2; 16]].concat());
}
