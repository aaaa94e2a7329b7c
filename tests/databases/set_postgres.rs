//! A statement that sets a token or a resource in PostgreSQL takes effect, or is an error.

use crate::databases::client::{BIND, Client, EXECUTE, FLUSH, SYNC, extended, message, parse};
use crate::databases::database::{Database, assert_error, insert, raise};
use crate::harness::gate::{Gate, fences};

/// `#` stands for the token.
const PLAIN: [&str; 18] = [
    "SET fencegate.token='#'",
    "set FenceGate.TOKEN to '#';",
    "SET fencegate.token = #",
    "SET SESSION fencegate.token TO \"#\"",
    "\n\tSET\r\nfencegate . token\x0c=\n'#' ;;",
    "/* a /* b */ ; */SET/**/fencegate.token-- c\n='#' -- d",
    "SET \"fencegate.token\" = '#'",
    "SET \"FENCEGATE\".\"token\" = '#'",
    r#"SET U&"fenc\0065gate".u&"t\+00006Fken" = U&'#'"#,
    r#"SET U&"fenc!0065gate" UESCAPE '!'.token = '#'"#,
    "SET fencegate.token = E'#'",
    "SET fencegate.token = $$#$$",
    "SET fencegate.token = $x$#$x$",
    "SET fencegate.token = '' -- a\n '#'",
    "SET fencegate.token = 1; SET fencegate.token = #",
    ";SET fencegate.token = #",
    "RESET ALL; SET fencegate.token = #",
    "SET fencegate.token = #; SELECT 1",
];

#[test]
fn each_spelling_of_a_plain_set_takes_effect() {
    let (db, gate) = start();
    let mut token = 1;
    for (index, spelling) in PLAIN.into_iter().enumerate() {
        let is_one_statement = index < 14;
        for is_extended in [false, true].into_iter().take(1 + usize::from(is_one_statement)) {
            let set = |client: &mut Client, token: u64| {
                let sql = spelling.replace('#', &token.to_string());
                match is_extended {
                    true => client.write(&[&extended(&sql), SYNC].concat()).answer(),
                    false => client.ask(&sql),
                }
            };
            token += 1;
            let mut client = db.login(gate.port).open();
            set(&mut client, token).expect(spelling);
            assert_eq!(marks(&gate), [format!("db={token}")], "{spelling}");
            assert_eq!(client.run("SHOW fencegate.token"), [token.to_string()]);
            db.assert_refused(set(&mut client, token - 1), "stale-token");
        }
    }
}

#[test]
fn set_that_cannot_take_effect_ends_the_session_before_it_runs() {
    let (db, gate) = start();
    let long = "x".repeat(300_000);
    for (sql, hint) in [
        ("SET LOCAL fencegate.token = '33'", "SET LOCAL"),
        ("SELECT 1; SET fencegate.token = '33'", "behind another statement"),
        ("BEGIN; SET fencegate.token = 33", "a query of its own"),
        ("BEGIN; RESET fencegate.resource", "does not read"),
        (
            &format!("SELECT '{long}'; SET fencegate.token = 33"),
            "behind another statement",
        ),
        ("SELECT set_config('fencegate.token', '33', false)", "set_config"),
        (
            "SELECT pg_catalog.\"set_config\" (E'fencegate\\x2etoken'::text, '33', true)",
            "set_config",
        ),
        (
            "SELECT set_config(U&'fenc!0065gate.token' UESCAPE '!', '33', true)",
            "set_config",
        ),
        (
            r#"SELECT U&"s\0065t_config"('fencegate.token', '33', false)"#,
            "set_config",
        ),
        ("SELECT SeT_config('fencegate.token', '33', false)", "set_config"),
        (
            "SELECT set_config('fence' || 'gate.token', '33', false)",
            "set_config",
        ),
        (
            "SELECT set_config(CAST('fencegate.token' AS text), '33', false)",
            "set_config",
        ),
        (
            "WITH a(n) AS (VALUES ('fencegate.token')) SELECT set_config(n, '33', false) FROM a",
            "set_config",
        ),
        (
            "SELECT set_config(key, value, false) FROM json_each_text('{\"fencegate.token\":33}')",
            "set_config",
        ),
        (
            "PREPARE p AS SELECT set_config('fencegate.token', $1, false)",
            "set_config",
        ),
        (
            "PREPARE p AS SELECT set_config($1, $2, false); EXECUTE p('fencegate.token', '33')",
            "set_config",
        ),
        (
            "UPDATE pg_catalog.pg_settings SET setting = '33' WHERE name = 'fencegate.token'",
            "pg_settings",
        ),
        (
            "ALTER ROLE other IN DATABASE app SET fencegate.token = 34",
            "ALTER",
        ),
        ("ALTER DATABASE app SET fencegate.token FROM CURRENT", "ALTER"),
        (
            "SET fencegate.resource = 'order/7'",
            "does not read fencegate.resource, only fencegate.token",
        ),
        ("SET fencegate.tokn = 33", "does not read fencegate.tokn"),
    ] {
        let mut client = db.holder(&gate, 34);
        let response = client.ask(&format!("{sql}; {}", insert(33)));
        db.assert_refused(response.clone(), "not-allowed");
        assert_error(response, hint);
        assert!(client.is_closed());
    }
    for value in ["-33", "33, 34", "'x'", "''", &format!("'{}'", &long[..2000])] {
        db.assert_refused(
            db.holder(&gate, 34)
                .ask(&format!("SET fencegate.token = {value}")),
            "malformed-token",
        );
    }
    let after_comment = format!("/* {long} */ SET fencegate.token = 33; {}", insert(33));
    assert_error(db.holder(&gate, 34).ask(&after_comment), "ZF001");
    assert!(db.final_writes().is_empty());
}

#[test]
fn statements_that_only_mention_a_name_pass() {
    let (db, gate) = start();
    let mut client = db.holder(&gate, 34);
    for sql in [
        "SHOW fencegate.token",
        "SELECT current_setting('fencegate.token'), 'fencegate.resource'",
        "SELECT '; SET fencegate.token = 33', $a$ $$; SET fencegate.token = 33 $a$",
        r"SELECT E'\'; SET fencegate.token = 33', '\', '; SET fencegate.token = 33'",
        "SELECT 1 AS \"; SET fencegate.token = 33\" -- ; SET fencegate.token = 33",
        "/* /* */ SET fencegate.token = 33; */ SELECT 1",
        "SELECT set_config('app.copy', current_setting('fencegate.token'), false)",
        "SELECT set_config(name, 'on', false) FROM pg_settings WHERE name = 'enable_sort'",
        "CREATE TYPE pair AS (token int); CREATE TABLE t (fencegate pair); UPDATE t SET fencegate.token = 33",
        "SET application_name = 'fencegate.token'; SET my.fencegate.token = 33",
        "ALTER ROLE other RESET fencegate.token",
        "BEGIN; SET LOCAL fencegate.token = 34; SET fencegate.token = '34'; COMMIT",
    ] {
        client.ask(sql).expect(sql);
    }
    assert_eq!(marks(&gate), ["db=34"]);
}

#[test]
fn resets_of_pools_keep_the_latest_token() {
    let (db, gate) = start();
    let mut client = db.holder(&gate, 33);
    client.run("SET fencegate.token = 34");
    for reset in [
        "RESET ALL",
        "DISCARD ALL",
        "SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;",
    ] {
        client.run(reset);
        client.run(&insert(34));
    }
    db.holder(&gate, 35);
    db.assert_refused(client.ask(&insert(34)), "stale-token: token 34");
}

#[test]
fn reset_of_the_name_returns_to_the_token_of_the_login() {
    let (db, gate) = start();
    for (token, reset) in [
        (1, "RESET fencegate.token"),
        (3, "SET fencegate.token TO DEFAULT"),
    ] {
        for (login, reason) in [
            (db.login(gate.port).token(token), "stale-token"),
            (db.login(gate.port), "missing-token"),
        ] {
            let mut client = login.open();
            client.run(&format!("SET fencegate.token = {}", token + 1));
            client.run(reset);
            db.assert_refused(client.ask(&insert(0)), reason);
        }
    }
}

#[test]
fn prepared_set_takes_effect_each_time_that_it_is_bound() {
    let (db, gate) = start();
    let mut client = db.login(gate.port).open();
    for token in [33, 34] {
        let parse = message(b'P', format!("t{token}\0SET fencegate.token = {token}\0\0\0"));
        let describe = message(b'D', format!("St{token}\0"));
        client
            .write(&[&parse, &describe, FLUSH].concat())
            .until(b'n')
            .unwrap();
    }
    client.write(SYNC).answer().unwrap();
    assert!(marks(&gate).is_empty());
    let run = |token| {
        [
            &bind(&format!("t{token}"), &[]),
            EXECUTE,
            &extended(&insert(token)),
            SYNC,
        ]
        .concat()
    };
    client.write(&[run(33), run(34), run(33)].concat());
    client.answer().and(client.answer()).unwrap();
    db.assert_refused(client.answer(), "stale-token");
    assert_eq!(db.final_writes(), [33, 34]);

    let mut client = db.holder(&gate, 34);
    let parse = message(b'P', "old\0SET fencegate.token = 33\0\0\0");
    client.write(&[&parse, SYNC].concat()).answer().unwrap();
    db.assert_refused(client.ask("EXECUTE old"), "not-allowed");
}

#[test]
fn set_behind_a_write_of_the_same_batch_is_refused() {
    let (db, gate) = start();
    let mut client = db.holder(&gate, 33);
    let batch = [
        &extended(&insert(33)),
        &extended("SET fencegate.token = 34"),
        SYNC,
    ]
    .concat();
    assert_error(client.write(&batch).answer(), "can't change inside a pipeline");
    assert!(db.final_writes().is_empty());
    assert_eq!(marks(&gate), ["db=33"]);
}

#[test]
fn prepared_set_that_outlives_a_failed_parse_or_close_is_not_ignored() {
    let (db, gate) = start();
    let named = |sql: &str| message(b'P', format!("a\0{sql}\0\0\0"));
    let skipped_close = [parse("no statement"), message(b'C', "Sa\0")].concat();
    for (removal, waits) in [
        (named("SELECT 1"), true),
        (named("SELECT 1"), false),
        (skipped_close, true),
    ] {
        let mut client = db.holder(&gate, 34);
        client
            .write(&[&named("SET fencegate.token = 33"), SYNC].concat())
            .answer()
            .unwrap();
        let (removal, run) = (
            [&removal, SYNC].concat(),
            [&bind("a", &[]), EXECUTE, SYNC].concat(),
        );
        match waits {
            true => assert_error(client.write(&removal).answer(), "42"),
            false => assert_error(client.write(&[removal, run.clone()].concat()).answer(), "42"),
        }
        db.assert_refused(
            client.write(if waits { &run } else { &[] }).answer(),
            "not-allowed",
        );
    }
}

#[test]
fn set_whose_parse_has_failed_presents_no_token() {
    let (db, gate) = start();
    let mut client = db.holder(&gate, 34);
    let parse = |sql: &str| [&message(b'P', format!("a\0{sql}\0\0\0")), SYNC].concat();
    client.write(&parse(&insert(1))).answer().unwrap();
    assert_error(client.write(&parse("SET fencegate.token = 35")).answer(), "42P05");
    let run = [&bind("a", &[]), EXECUTE, SYNC].concat();
    client.write(&run).answer().unwrap();
    assert_eq!(db.writes(), [1]);
    assert_eq!(marks(&gate), ["db=34"]);
}

#[test]
fn statement_whose_name_a_failed_set_wanted_stays_fenced() {
    let db = Database::postgres();
    let gate = db.setup_with(&[BY_CLIENT]).start(db.port);
    raise(&gate, 34);
    let mut client = db
        .login(gate.port)
        .token(1)
        .with("fencegate.resource", "other")
        .open();
    let parse = |sql: &str| [&message(b'P', format!("a\0{sql}\0\0\0")), SYNC].concat();
    client.write(&parse(&insert(1))).answer().unwrap();
    client.run("SET fencegate.resource = 'db'");
    client.write(
        &[
            &parse("SET fencegate.resource = 'db'"),
            &bind("a", &[]),
            EXECUTE,
            SYNC,
        ]
        .concat(),
    );
    assert_error(client.answer(), "42P05");
    db.assert_refused(client.answer(), "stale-token");
    assert!(db.final_writes().is_empty());
}

#[test]
fn name_in_a_parameter_or_a_function_call_is_found() {
    let (db, gate) = start();
    let call = |name| {
        message(
            b'F',
            [&2078_u32.to_be_bytes(), &values(&[name, "33", "f"])[..]].concat(),
        )
    };
    let bound = |sql, name| [&parse(sql), &bind("", &["fencegate.value", name]), EXECUTE, SYNC].concat();
    let plain = |name| bound("SELECT set_config($2::text, $1, false)", name);
    let computed = |name| bound("SELECT set_config(lower($2), $1, false)", name);
    for passes in [call("app.user"), plain("app.user")] {
        db.holder(&gate, 34).write(&passes).answer().unwrap();
    }
    for refused in [
        call("fencegate.token"),
        plain("FENCEGATE.token"),
        computed("fencegate.token"),
    ] {
        let mut client = db.holder(&gate, 34);
        for byte in refused {
            client.write(&[byte]);
        }
        db.assert_refused(client.answer(), "not-allowed");
    }
}

#[test]
fn strings_end_where_the_server_ends_them() {
    let (db, gate) = start();
    // In both texts, the second quote ends the string only with the setting.
    for (name, value, start) in [
        ("standard_conforming_strings", "off", &b"SELECT '\\''"[..]),
        ("client_encoding", "SJIS", b"SELECT E'\x95\\'"),
    ] {
        let query = |rest: &str| message(b'Q', [start, rest.as_bytes(), b"\0"].concat());
        let (mention, set) = (
            query(", '; SET fencegate.token = 33'"),
            query("; SET fencegate.token = 33"),
        );
        let (change, login) = (format!("SET {name} = '{value}'"), db.login(gate.port).token(34));
        let mut changed = login.open();
        changed.run(&change);
        for mut client in [changed, login.clone().with(name, value).open()] {
            client.write(&mention).answer().unwrap();
            db.assert_refused(client.write(&set).answer(), "not-allowed");
        }
        let mut client = login.open();
        let pipeline = [client.query(&change), set].concat();
        assert_error(
            client.write(&pipeline).answer().and_then(|_| client.answer()),
            "not-allowed",
        );
    }
}

#[test]
fn new_resource_is_compared_with_the_token_that_follows_it() {
    let db = Database::postgres();
    let gate = db.setup_with(&[BY_CLIENT]).start(db.port);
    let mut client = db.login(gate.port).open();
    for sql in [
        "SET fencegate.resource = 'order/1'",
        "SET fencegate.token = 90",
        "SET fencegate.resource = 'order/7'",
    ] {
        client.write(&[&extended(sql), SYNC].concat()).answer().unwrap();
    }
    client.run("SET fencegate.token = 7");
    client.run("SET fencegate.token = 99; SET fencegate.resource = 'order/9'");
    assert_eq!(marks(&gate), ["order/1=90", "order/7=7", "order/9=99"]);
    gate.raise("order/1", 100);
    client.run(&insert(99));
    client.run("SET fencegate.resource = 'order/1'");
    db.assert_refused(client.ask(&insert(0)), "stale-token: token 99 is lower than 100");
    assert_eq!(db.final_writes(), [99]);
}

#[test]
fn every_name_that_the_rule_reads_can_be_set() {
    let db = Database::postgres();
    let by_name = r"{ resource: a, token: { application_name: true, pattern: 'token=(\d+)' } }";
    let rule = format!("name: all, fences: [{by_name}, {{ resource: b, token: {{ SOURCE: app.epoch }} }}]");
    let gate = db.setup_with(&[&rule]).start(db.port);
    let login = |a| {
        db.login(gate.port)
            .with("application_name", format!("token={a}"))
            .with("app.epoch", 6)
    };
    let mut client = login(1).open();
    client.run("SET fencegate.token = 2");
    client.run("SET application_name = 'job token=3'");
    client.run("SET application_name = 'a label'");
    client.run("SET app.epoch TO 6");
    assert_eq!(marks(&gate), ["a=3", "b=6"]);
    db.assert_refused(client.ask("SET app.epoch = 5"), "stale-token");
    db.assert_refused(login(3).ask("SET application_name = 'token=2'"), "stale-token");
    db.assert_refused(
        login(3).ask("SELECT set_config('application_name', 'token=2', false)"),
        "not-allowed",
    );
}

#[test]
fn observing_rule_refuses_no_set_until_it_enforces() {
    let db = Database::postgres();
    let mut gate = db.setup("mode: observe").start(db.port);
    let mut client = db.holder(&gate, 34);
    client.run("SELECT set_config('fencegate.token', '33', false); SET fencegate.resource = 'a'");
    gate.wait_for_log("fencegate.token can't be set by set_config");
    gate.setup = db.setup("");
    gate.reload();
    db.assert_refused(client.ask("SET LOCAL fencegate.token = 33"), "not-allowed");
}

#[test]
fn psql_reports_a_stale_set() {
    let (db, gate) = start();
    let sql = format!("SET fencegate.token='33'; {}", insert(33));
    assert_error(
        db.psql(gate.port, 34, &db.name, &sql),
        "FATAL:  fencegate: stale-token",
    );
    assert!(db.writes().is_empty());
}

const BY_CLIENT: &str =
    "name: all, resource: { SOURCE: fencegate.resource }, token: { SOURCE: fencegate.token }";

fn start() -> (Database, Gate) {
    let db = Database::postgres();
    let gate = db.gate();
    (db, gate)
}

/// Each resource with its mark.
fn marks(gate: &Gate) -> Vec<String> {
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let all = fences(gate).into_iter();
    all.map(|fence| text(&fence["resource"]) + "=" + &text(&fence["highest"]))
        .collect()
}

fn bind(statement: &str, parameters: &[&str]) -> Vec<u8> {
    match (statement, parameters) {
        ("", []) => BIND.to_vec(),
        _ => message(
            b'B',
            [format!("\0{statement}\0").into_bytes(), values(parameters)].concat(),
        ),
    }
}

/// The end of a Bind or a FunctionCall, with these values as text.
fn values(texts: &[&str]) -> Vec<u8> {
    let mut bytes = vec![0, 0, 0, texts.len() as u8];
    for text in texts {
        bytes.extend((text.len() as u32).to_be_bytes().into_iter().chain(text.bytes()));
    }
    [bytes, vec![0, 0]].concat()
}
