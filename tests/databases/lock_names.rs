//! A token belongs to its lock: a login can say which lock that is.

use crate::databases::client::Login;
use crate::databases::database::{Database, assert_error, insert};
use crate::harness::gate::{Gate, Setup, fences};

for_both!(
    foreign_session_is_refused_with_both_names,
    each_fence_takes_its_own_token_from_a_list,
    reload_of_the_locks_ends_a_foreign_transaction,
);

const LOCKS: &str = r#"locks: [{ name: tables, lock: "tables/{table}", resource: "table/{table}" }]"#;
const NAMED: &str = "name: all, resource: { SOURCE: app.resource }, token: { SOURCE: fencegate.token }";

fn setup(db: &Database, keys: &str) -> Setup {
    db.setup_with(&[&format!(
        "name: all, resource: table/a, token: {{ SOURCE: fencegate.token }}, {keys}"
    )])
}

fn saying(db: &Database, login: Login, label: &str, value: &str) -> Login {
    login.with(&format!("{}{label}", db.pick("fencegate.", "fencing_")), value)
}

fn holder(db: &Database, gate: &Gate, lock: &str, token: u64) -> Login {
    saying(db, db.login(gate.port).token(token), "lock", lock)
}

fn with_list(db: &Database, gate: &Gate, list: &str) -> Login {
    saying(db, db.login(gate.port).token("by-lock"), "tokens", list)
}

/// Each resource with its mark.
fn marks(gate: &Gate) -> String {
    let shown = |fence: &serde_json::Value| format!("{}={}", fence["resource"], fence["highest"]);
    fences(gate)
        .iter()
        .map(shown)
        .collect::<Vec<_>>()
        .join(" ")
        .replace('"', "")
}

fn foreign_session_is_refused_with_both_names(db: &Database) {
    let gate = setup(db, "").top(LOCKS).start(db.port);
    let mut own = holder(db, &gate, "tables/a", 10).open();
    let foreign = saying(db, holder(db, &gate, "tables/b", 20), "holder", "host=a,pid=1");
    db.assert_refused(
        foreign.try_open(),
        r#"wrong-lock: table/a belongs to the lock "tables/a", and the client holds "tables/b""#,
    );
    gate.wait_for_log("host=a,pid=1");
    let twice = saying(db, holder(db, &gate, "tables/a", 20), "lock", "tables/a");
    db.assert_refused(twice.try_open(), "malformed-token");
    db.assert_refused(db.login(gate.port).token("by-lock").try_open(), "malformed-token");
    own.run(&insert(10));
    assert_eq!(marks(&gate), "table/a=10");
    let explained = gate.explain(&["--token", "20", "--lock", "tables/b", "user=job"]);
    assert!(explained.contains("refused (wrong-lock)"), "{explained}");
}

fn each_fence_takes_its_own_token_from_a_list(db: &Database) {
    let fence = |table| format!("{{ resource: table/{table}, token: {{ SOURCE: fencegate.token }} }}");
    let rule = format!("name: all, fences: [{}, {}]", fence("a"), fence("b"));
    let gate = db.setup_with(&[&rule]).top(LOCKS).start(db.port);
    db.assert_refused(holder(db, &gate, "tables/a", 9).try_open(), "wrong-lock");
    db.assert_refused(
        with_list(db, &gate, "tables/a=9,tables/c=9").try_open(),
        "wrong-lock",
    );
    with_list(db, &gate, "tables/b=7,tables/a=3")
        .open()
        .run(&insert(1));
    assert_eq!(marks(&gate), "table/a=3 table/b=7");
    db.assert_refused(
        with_list(db, &gate, "tables/b=6,tables/a=3").try_open(),
        "stale-token",
    );
}

fn reload_of_the_locks_ends_a_foreign_transaction(db: &Database) {
    let mut gate = setup(db, "").start(db.port);
    let [mut own, mut foreign] = ["tables/a", "tables/b"].map(|lock| holder(db, &gate, lock, 5).open());
    own.run(&format!("BEGIN; {}", insert(1)));
    foreign.run(&format!("BEGIN; {}", insert(2)));
    gate.setup.top.push(LOCKS.into());
    gate.reload();
    db.assert_refused(foreign.ask("COMMIT"), "wrong-lock");
    own.run("COMMIT");
    assert_eq!(db.writes(), [1]);
}

#[test]
fn a_foreign_session_of_psql_is_read_only_where_one_without_a_token_is() {
    let db = Database::postgres();
    let gate = setup(&db, "read_only_without_token: true")
        .top(LOCKS)
        .start(db.port);
    let psql = |lock: &str, token, sql: &str| {
        let options = format!("options='-c fencegate.token={token} -c fencegate.lock={lock}'");
        db.psql(gate.port, token, &options, sql)
    };
    psql("tables/a", 10, &insert(10)).unwrap();
    for token in [1, 20] {
        assert_eq!(psql("tables/b", token, "SELECT n FROM writes").unwrap(), "10");
        assert_error(psql("tables/b", token, &insert(0)), "read-only");
        for start in [
            "BEGIN READ WRITE",
            "begin; set transaction read\nwrite",
            "BEGIN; SET transaction_read_only = off",
        ] {
            assert_error(
                psql("tables/b", token, &format!("{start}; {}; COMMIT", insert(0))),
                "wrong-lock",
            );
        }
    }
    assert_error(
        psql("tables/b", 20, "SET fencegate.lock = 'tables/a'"),
        "this session is read-only",
    );
    assert_eq!(
        with_list(&db, &gate, "tables/b=20")
            .open()
            .run("SELECT n FROM writes"),
        ["10"]
    );
    assert_eq!(marks(&gate), "table/a=10");
    let mut own = holder(&db, &gate, "tables/a", 10).open();
    own.run("SET fencegate.lock = 'tables/b'");
    db.assert_refused(own.ask(&insert(0)), "wrong-lock");
}

#[test]
fn set_changes_the_lock_and_the_list_and_a_new_token_keeps_its_lock() {
    let db = Database::postgres();
    let gate = db.setup_with(&[NAMED]).top(LOCKS).start(db.port);
    let at_a = |login: Login| login.with("app.resource", "table/a").open();
    // This is how `hold` names the lock.
    let mut client = at_a(db.login(gate.port).token(1).with("fencing.lock", "tables/a"));
    assert_eq!(
        client.run("SELECT coalesce(current_setting('fencing.lock', true), 'none')"),
        ["none"]
    );
    client.run("SET fencegate.token = '2'");
    client.run("SET app.resource = 'table/b'; SET fencegate.lock = 'tables/b'; SET fencegate.token = '7'");
    client.run("SET app.resource = 'table/c'");
    db.assert_refused(client.ask("SET fencegate.token = '8'"), "wrong-lock");

    let mut client = at_a(holder(&db, &gate, "tables/a", 2));
    client.run("BEGIN");
    db.assert_refused(client.ask("SET fencegate.lock = 'tables/b'"), "not-allowed");

    let mut client = at_a(with_list(&db, &gate, "tables/a=2"));
    client.run("SET fencegate.holder = 'second'; SET fencegate.tokens = 'tables/a=3,tables/b=8'");
    client.run("SET app.resource = 'table/b'");
    client.run(&insert(1));
    db.assert_refused(client.ask("SET fencegate.token = '9'"), "not-allowed");
    gate.wait_for_log("second");
    assert_eq!(marks(&gate), "table/a=3 table/b=8");
}

#[test]
fn a_change_of_user_brings_its_own_lock_or_none() {
    let db = Database::mysql();
    let gate = setup(&db, "").top(LOCKS).start(db.port);
    let mut client = with_list(&db, &gate, "tables/a=1").open();
    client.change_user(&db.login(gate.port).token(2)).unwrap();
    db.assert_refused(
        client.change_user(&holder(&db, &gate, "tables/b", 3)),
        "wrong-lock",
    );
    assert_eq!(marks(&gate), "table/a=2");
}
