//! Refusals name their statements, and a token's statement with a guard fails wherever nothing fences it.

use crate::databases::client::{EXECUTE, SYNC, message};
use crate::databases::database::{Database, assert_error, insert};

for_both!(
    missing_token_names_the_statement_without_its_literals,
    missing_token_names_a_statement_that_was_prepared_earlier,
    prepared_statement_needs_a_token_once_a_reload_has_taken_it_from_the_list,
    guard_passes_only_where_the_transaction_is_fenced,
    guard_in_a_value_stays_as_it_is,
);

fn missing_token_names_the_statement_without_its_literals(db: &Database) {
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    let long = format!("SELECT {}1", "abc, ".repeat(9000));
    for (sql, shown) in [
        (
            "/* hunter2 */ UPDATE t\n  SET a = 'hunter2' WHERE t.id=4711 -- hunter2",
            "UPDATE t SET a = ? WHERE t.id=?",
        ),
        ("SELECT 1; DELETE FROM t", "DELETE FROM t"),
        ("SELECT f(0x4711, 47e11, 'it''s hunter2')", "SELECT f(?, ?, ?)"),
        (r"SELECT f('a\', ', hunter2, ')", "SELECT f( ..."),
        ("SELECT f('it's hunter2')", "SELECT f(? ..."),
        ("SELECT 'hunter2", "SELECT ..."),
        ("ALTER USER a PASSWORD \"hunter2\"", "ALTER USER a PASSWORD ..."),
        ("SELECT é\x1b", r"SELECT \xc3\xa9\x1b"),
        db.pick(
            (
                "SELECT $a$hunter2$a$, E'hunter2' FROM \"T\n\"",
                r#"SELECT ?, ? FROM "T\n""#,
            ),
            (
                "SELECT \"hunter2\", @@port FROM `T\n` # hunter2",
                r"SELECT ?, @@port FROM `T\n`",
            ),
        ),
        (&long, &format!("{} ...", &long[..240])),
    ] {
        let error = client.ask(sql).unwrap_err();
        assert_eq!(error.split_once("; refused: ").map(|(_, end)| end), Some(shown));
        assert!(error.len() < 512, "{error}");
        db.assert_refused(Err::<(), _>(error), "missing-token");
    }
    gate.wait_for_log("UPDATE t SET a = ?");
    assert!(!gate.log().contains("hunter2"));
}

fn missing_token_names_a_statement_that_was_prepared_earlier(db: &Database) {
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    let sqls = ["DELETE FROM latch WHERE n = 4711", "UPDATE latch SET n = 1"];
    if db.pick(true, false) {
        for (name, sql) in sqls.iter().enumerate() {
            client
                .write(&message(b'P', format!("{name}\0{sql}\0\0\0")))
                .write(SYNC)
                .answer()
                .unwrap();
        }
        client
            .write(&message(b'B', "\0\x30\0\0\0\0\0\0\0"))
            .write(EXECUTE)
            .write(SYNC);
    } else {
        let [first, _] = sqls.map(|sql| client.prepare(sql).unwrap());
        client.write(&first);
    }
    assert_error(client.answer(), "; refused: DELETE FROM latch WHERE n = ?");
}

fn prepared_statement_needs_a_token_once_a_reload_has_taken_it_from_the_list(db: &Database) {
    let [dropped, kept] = db.pick(["SELECT n FROM latch", "SELECT 2"], ["DO 7", "DO 8"]);
    let listing = |sqls: &[&str]| db.pooled_setup(&format!("harmless_statements: {sqls:?}"));
    let mut gate = listing(&[dropped, kept]).start(db.port);
    let mut client = db.login(gate.port).open();
    let [run_dropped, run_kept] = [("a", dropped), ("b", kept)].map(|(name, sql)| {
        if !db.pick(true, false) {
            return client.prepare(sql).unwrap();
        }
        let parse = message(b'P', format!("{name}\0{sql}\0\0\0"));
        client.write(&parse).write(SYNC).answer().unwrap();
        [&message(b'B', format!("\0{name}\0\0\0\0\0\0\0")), EXECUTE, SYNC].concat()
    });
    client.write(&run_dropped).answer().unwrap();

    gate.setup = listing(&[kept]);
    gate.reload();
    db.assert_refused(client.write(&run_dropped).answer(), "missing-token");
    client.write(&run_kept).answer().unwrap();
    client.run(&format!("BEGIN; {}", db.present("a", 34)));
    client.write(&run_dropped).answer().unwrap();
    client.run("COMMIT");

    gate.setup = listing(&[kept, dropped]);
    gate.reload();
    client.write(&run_dropped).answer().unwrap();
}

#[test]
fn statement_before_the_token_of_a_session_is_named() {
    let db = Database::postgres();
    let gate = db.gate();
    assert_error(
        db.login(gate.port).ask("SET extra_float_digits = 3"),
        "; refused: SET extra_float_digits = ?",
    );
}

fn guarded(db: &Database, token: u64) -> String {
    db.pick(
        format!("BEGIN; SELECT set_config('fencegate.resource', 'a', true), fencegate.set_config('fencegate.token', '{token}', true)"),
        format!("BEGIN; SET fencegate = ON, @fencing_resource = 'a', @fencing_token = '{token}'"),
    )
}

fn guard_passes_only_where_the_transaction_is_fenced(db: &Database) {
    let write = |token| format!("{}; {}; COMMIT", guarded(db, token), insert(token));
    let unknown = db.pick(
        "schema \"fencegate\" does not exist",
        "Unknown system variable 'fencegate'",
    );
    assert_error(db.direct().ask(&write(1)), unknown);
    for (setup, error) in [
        (db.pooled_setup("mode: observe"), unknown),
        (
            db.pooled_setup("match: { user: typo }")
                .listener("unmatched: { writes: pass }"),
            unknown,
        ),
        (db.setup("missing: pass"), "not-allowed"),
    ] {
        let gate = setup.start(db.port);
        assert_error(db.login(gate.port).ask(&write(2)), error);
    }
    let gate = db.pooled_setup("missing: pass").start(db.port);
    let ask = |sql: &str| db.login(gate.port).ask(sql);
    assert_error(
        ask(&write(3).replace(db.pick("'fence", "@fenc"), db.pick("'typo", "@typo"))),
        unknown,
    );
    ask(&write(34)).unwrap();
    db.assert_refused(ask(&write(33)), "stale-token");
    assert_eq!(db.writes(), [34]);
}

fn guard_in_a_value_stays_as_it_is(db: &Database) {
    let gate = db.pooled_gate();
    let (text, quote) = (guarded(db, 34), db.pick("$$", "\""));
    let rows = db
        .login(gate.port)
        .ask(&format!("{text}; SELECT {quote}{text}{quote}"));
    assert_eq!(rows.unwrap().last(), Some(&text));
}
