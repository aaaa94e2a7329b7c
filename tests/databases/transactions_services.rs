//! `scope: transaction` for a service with one pool: lists of fences, the values that a guard reads, and what
//! frameworks send by themselves.

use crate::databases::database::{Database, assert_error, insert};
use crate::harness::gate::warnings;

for_both!(
    each_resource_of_a_list_is_fenced,
    list_that_could_be_read_in_two_ways_is_refused,
    list_needs_an_enforcing_rule_whose_clients_name_resources,
    guard_is_turned_off_for_one_transaction_only,
    hibernate_lists_sequences_without_a_token,
    counter_for_each_order_gets_a_warning_with_its_hint,
);

/// The statements with which the libraries begin a transaction.
fn begin_with(db: &Database, list: &str) -> String {
    let statement = db.pick(
        "SELECT fencegate.set_config('fencegate.fences', 'LIST', true)",
        "SET fencegate = ON, @fencing_fences = 'LIST'",
    );
    format!("BEGIN; {}", statement.replace("LIST", list))
}

fn each_resource_of_a_list_is_fenced(db: &Database) {
    for keys in ["missing: deny", "missing: pass"] {
        let gate = db.pooled_setup(keys).start(db.port);
        let mut client = db.login(gate.port).open();
        client.run(&begin_with(db, "a=5,b%2C%3D%25 c=7"));
        client.run(&insert(0));
        db.begin(&gate, "b,=% c", 8);
        db.assert_refused(client.ask("COMMIT"), "stale-token");

        db.assert_refused(client.ask(&begin_with(db, "new=1,a=4")), "stale-token");
        client.run("ROLLBACK");
        // The guard reads both forms, so the gate compares both.
        let both = format!("{}; {}", begin_with(db, "d=1"), db.present("a", 4));
        db.assert_refused(client.ask(&both), "stale-token");
        client.run("ROLLBACK");

        client.run(&format!("{}; {}; COMMIT", begin_with(db, "a=5,d=1"), insert(1)));
    }
    assert_eq!(db.writes(), [1, 1]);
}

fn list_that_could_be_read_in_two_ways_is_refused(db: &Database) {
    let gate = db.pooled_setup("missing: pass").start(db.port);
    let mut client = db.login(gate.port).open();
    for list in [
        "",
        "a",
        "a=",
        "=5",
        "a=5,",
        "a=1=5",
        "a=by-lock",
        "a%FF=5",
        "a%00=5",
    ] {
        db.assert_refused(client.ask(&begin_with(db, list)), "malformed-token");
        client.run("ROLLBACK");
    }
    // A value that comes after the fences are fixed would count for the guard alone.
    for (first, late) in [
        (format!("BEGIN; {}", insert(0)), db.set("fences", "a=5")),
        (format!("BEGIN; {}", db.present("b", 5)), db.set("fences", "a=5")),
        (begin_with(db, "b=5"), db.set("fences", "a=5,b=5")),
        (begin_with(db, "b=5"), db.present("a", 5)),
    ] {
        client.run(&first);
        db.assert_refused(client.ask(&late), "not-allowed");
        client.run("ROLLBACK");
    }
    let name = db.pick("fencegate.fences", "fencing_fences");
    db.assert_refused(db.login(gate.port).with(name, "a=5").try_open(), "not-allowed");
    assert!(db.writes().is_empty());
}

fn list_needs_an_enforcing_rule_whose_clients_name_resources(db: &Database) {
    let begin = begin_with(db, "a=5");
    assert_error(db.direct().ask(&begin), "fencegate");
    let gate = db.pooled_setup("mode: observe").start(db.port);
    assert_error(db.login(gate.port).ask(&begin), "fencegate");
    let gate = db.setup("scope: transaction, missing: pass").start(db.port);
    assert_error(db.login(gate.port).ask(&begin), "whose clients name the resource");
    let gate = db.setup("missing: pass").start(db.port);
    db.assert_refused(db.login(gate.port).ask(&db.set("fences", "a=5")), "not-allowed");
}

fn guard_is_turned_off_for_one_transaction_only(db: &Database) {
    let gate = db.pooled_setup("missing: pass").start(db.port);
    let mut client = db.login(gate.port).open();
    let off = db.pick("SET LOCAL fencing.guard = 'off'", "SET @fencing_guard = 'off'");
    let read = db.pick(
        "SELECT concat('>', current_setting('fencing.guard', true))",
        "SELECT concat_ws('', '>', @fencing_guard)",
    );
    db.assert_refused(client.ask(&off.replace("LOCAL", "")), "not-allowed");
    let on = db.pick(
        "SET LOCAL fencing.guard = ''",
        "SET @other=NULL,@fencing_guard=NULL",
    );
    client.run(&format!("BEGIN; {off}; {on}"));
    assert_eq!(client.run(read), [">"]);
    for sql in [&insert(1), off] {
        client.run(sql);
    }
    assert_eq!(client.run(read), [">off"]);
    client.run("COMMIT");
    assert_eq!(client.run(read), [">"]);
}

fn hibernate_lists_sequences_without_a_token(db: &Database) {
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    let listed = client.run(db.pick(
        "select * from information_schema.sequences",
        "select table_name from information_schema.TABLES where table_schema=database() and table_type='SEQUENCE'",
    ));
    assert!(listed.is_empty());
}

fn counter_for_each_order_gets_a_warning_with_its_hint(db: &Database) {
    let gate = db.pooled_setup("forget_after: 1h").start(db.port);
    db.begin(&gate, "order/1", 1);
    assert!(warnings(&gate).is_empty());
    db.begin(&gate, "order/2", 1);
    assert_eq!(
        warnings(&gate)[0]["subject"],
        "order/2 with token 1, after token 1"
    );
    gate.wait_for_log("remove forget_after");
}

const VARIABLES: &str = "SELECT concat_ws(' ', '>', @fencing_resource, @fencing_token, @fencing_fences)";

#[test]
fn mysql_has_no_value_of_a_transaction_that_has_ended() {
    let db = Database::mysql();
    let gate = db.pooled_setup("missing: pass").start(db.port);
    for end in [
        "COMMIT",
        "ROLLBACK",
        "BEGIN",
        "CREATE TABLE t (n int)",
        "DROP TABLE missing",
        "SET autocommit = 0; SET autocommit = 1",
    ] {
        let mut client = db.begin(&gate, "a", 34);
        assert_error(client.ask("SELECT missing"), "Unknown column");
        assert_eq!(client.run(VARIABLES), ["> a 34"]);
        let _may_fail = client.ask(end);
        assert_eq!(client.run(VARIABLES), [">"], "{end}");
    }

    let mut client = db.begin(&gate, "a", 34);
    gate.raise("a", 35);
    db.assert_refused(client.ask("COMMIT"), "stale-token");
    // The old token must not join a new resource.
    client.run(&format!("BEGIN; {}", db.set("resource", "b")));
    assert_eq!(client.run(VARIABLES), ["> b"]);
    client.run("COMMIT");
    assert_eq!(
        client.run(&format!("{}; {VARIABLES}", begin_with(&db, "c=1"))),
        ["> c=1"]
    );
    client.run("COMMIT");
    // The gate fences d, and the server has never got that far.
    let broken = format!("BEGIN; SET missing = 1; {}", db.set("fences", "d=1"));
    assert_error(client.ask(&broken), "Unknown system variable");
    assert_eq!(client.run(VARIABLES), [">"]);
}

#[test]
fn mysql_gets_no_further_statement_between_two_holders() {
    let db = Database::mysql();
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    let count = "SHOW SESSION STATUS WHERE Variable_name = 'Com_set_option' AND Value = 3";
    for token in 1..=3 {
        for sql in [&begin_with(&db, &format!("a={token}")), &insert(token), "COMMIT"] {
            client.run(sql);
        }
    }
    assert_eq!(client.run(count).len(), 1);
}

#[test]
fn mysql_driver_stops_its_statement_from_a_second_connection() {
    let db = Database::mysql();
    let gate = db.pooled_gate();
    let mut holder = db.begin(&gate, "a", 34);
    let id = holder.run("SELECT CONNECTION_ID()").remove(0);
    let _lock = db.block(&mut holder);
    let mut second = db.login(gate.port).open();
    for work in [format!("KILL {id}"), "KILL QUERY f()".into()] {
        db.assert_refused(second.ask(&work), "missing-token");
    }
    second.run(&format!("KILL QUERY {id}"));
    assert_error(holder.answer(), "interrupted");
    holder.run("ROLLBACK");
    db.begin(&gate, "a", 35);
    db.assert_usable(&mut holder, 1);
}

#[test]
fn mariadb_takes_a_token_with_a_timeout_and_describes_its_sequences() {
    let db = Database::mysql();
    if !db.direct().run("SELECT VERSION()")[0].contains("MariaDB") {
        return;
    }
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    db.direct().run("CREATE SEQUENCE s");
    let one = "SELECT 's' as sequence_name, minimum_value, maximum_value, start_value, increment, cache_size FROM s ";
    assert_eq!(client.run(&[one; 300].join("UNION ALL ")).len(), 300);
    for work in [format!("{one} WHERE f()"), format!("{one} UNION ALL SELECT f()")] {
        db.assert_refused(client.ask(&work), "missing-token");
    }

    client.run("SET autocommit = 0");
    for limits in [
        "max_statement_time=2",
        "max_statement_time=60.5, SQL_SELECT_LIMIT=1",
    ] {
        let limited = |sql: &str| format!("SET STATEMENT {limits} FOR {sql}");
        client.run(&limited(
            "SET fencegate = ON, @fencing_resource = 'a', @fencing_token = '34'",
        ));
        assert_eq!(client.run(VARIABLES), ["> a 34"]);
        client.run("COMMIT");
        client.run(&limited("SELECT 1"));
        for (sql, reason) in [
            (db.set("fences", "a=33"), "stale-token"),
            (insert(0), "missing-token"),
        ] {
            db.assert_refused(client.ask(&limited(&sql)), reason);
            client.run("ROLLBACK");
        }
    }
    db.assert_refused(
        client.ask("SET STATEMENT max_statement_time=f() FOR SELECT 1"),
        "missing-token",
    );
}
