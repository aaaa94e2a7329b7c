//! In MySQL only a login presents a token. Every other way to set it is an error.

use crate::databases::client::{Client, PACKET_MAX};
use crate::databases::database::{BY_USER, Database, assert_error, insert};

for_both!(login_with_a_name_that_its_rule_does_not_read_is_refused);

fn login_with_a_name_that_its_rule_does_not_read_is_refused(db: &Database) {
    let gate = db
        .setup_with(&[
            "name: other, match: { user: other }, resource: b, token: { SOURCE: app.epoch }",
            "name: rest, resource: a, token: { SOURCE: app.token }, missing: pass",
        ])
        .start(db.port);
    let login = || db.login(gate.port).with("app.token", 34);
    let usual = db.pick("fencegate.token", "fencing_token");
    for (name, value) in [
        (usual, "33"),
        ("app.epoch", "33"),
        ("FenceGate.resource", "order/7"),
    ] {
        assert_error(
            login().with(name, value).try_open(),
            &format!("does not read {name}, only app.token"),
        );
    }
    db.assert_refused(db.login(gate.port).with(usual, 33).try_open(), "missing-token");
    login()
        .with(usual, 34)
        .with("app.user", 1)
        .open()
        .run(&insert(34));
}

#[test]
fn statement_that_sets_the_token_ends_the_session_before_it_runs() {
    let db = Database::mysql();
    let gate = db.gate();
    // The name lies in two packets.
    let long = format!("{}SET @fencing_token = 33", " ".repeat(PACKET_MAX - 10));
    for sql in [
        "SET @fencing_token='33'",
        "set @a = (1), @Fencing_Token := 33",
        "SET @fencegate.token = 33",
        "SET @`fencegate.resource` = 'order/7'",
        "SET@'fencing_token'/**/=33",
        "/*!50000 SET @fencing_token = 33 */",
        "SET /*M!100000 @fencing_token*/ = 33",
        "DO 1; # it's\n SET @fencing_token = 33",
        "SELECT 1--@fencing_token:=33",
        "SELECT 1, 33 INTO @a, @fencing_token",
        "GET DIAGNOSTICS @fencing_token = NUMBER",
        "PREPARE s FROM 'SET @fencing_token = ?'",
        "EXECUTE IMMEDIATE 'SET @fencing_token = ''33'''",
        r"SET sql_mode = 'NO_BACKSLASH_ESCAPES'; DO '\'; SET @fencing_token = 33",
        r#"SET sql_mode = ANSI; SELECT 1 "a\"; SET @fencing_token = 33"#,
        &long,
    ] {
        let mut client = db.holder(&gate, 34);
        db.assert_refused(
            client.ask(&format!("{sql}; {}", insert(33))),
            "not-allowed: the variable @",
        );
        assert!(client.is_closed());
    }
    db.assert_refused(
        db.holder(&gate, 34).prepare("SET @fencing_token = ?"),
        "not-allowed",
    );
    assert!(db.final_writes().is_empty());
}

#[test]
fn statements_that_only_mention_the_token_pass() {
    let db = Database::mysql();
    let gate = db.gate();
    let mut client = db.holder(&gate, 34);
    for sql in [
        "SELECT @fencing_token, @fencing_token = 33",
        "SET @a = @fencing_token, @b = IF(1, @fencing_token = 33, 0), @fencing_token2 = 33",
        r#"SELECT 'it\'s; SET @fencing_token = 33', "@fencing_token := 33" `@fencing_token := 33`"#,
        "DO 1 /* SET @fencing_token = 33 */ -- ; SET @fencing_token = 33",
        "UPDATE latch SET n = @fencing_token WHERE @fencing_token = 33",
        "INSERT INTO writes SELECT @fencing_token FROM latch WHERE 0",
    ] {
        client.ask(sql).expect(sql);
    }
}

#[test]
fn strings_end_where_the_server_ends_them() {
    let db = Database::mysql();
    let gate = db.gate();
    for (change, start) in [
        ("SET sql_mode = 'NO_BACKSLASH_ESCAPES'", &b"DO '\\'"[..]),
        ("SET NAMES gbk", b"DO '\x95\\'"),
    ] {
        let mut client = db.holder(&gate, 34);
        let ask =
            |client: &mut Client, rest: &str| client.command(3, [start, rest.as_bytes()].concat()).answer();
        client.run(change);
        client.command(0x1f, "").answer().unwrap();
        ask(&mut client, "; SET @fencing_token = 33'").unwrap();
        client.run(change);
        ask(&mut client, ", '; SET @fencing_token = 33'").unwrap();
        db.assert_refused(ask(&mut client, "; SET @fencing_token = 33"), "not-allowed");
    }
}

#[test]
fn mariadb_client_reports_the_error() {
    let db = Database::mysql();
    let gate = db.setup_with(&[BY_USER]).start(db.port);
    let sql = format!("SET @fencing_token = 33; {}", insert(33));
    assert_error(db.mariadb(gate.port, 34, "", &sql), "send them in the login");
    assert!(db.writes().is_empty());
}
