//! Which rule takes a session, where its token comes from, and what happens without a token.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::databases::client::Login;
use crate::databases::database::{BY_TLV, Database, assert_error, insert};
use crate::harness::gate::{fences, sessions};

for_both!(
    first_matching_rule_names_the_resource,
    one_rule_can_deny_a_list_of_databases,
    unmatched_session_passes_only_if_the_listener_allows_it,
    unreadable_or_repeated_token_is_malformed,
    token_can_be_part_of_the_name_of_the_program,
    token_can_come_in_a_proxy_header,
    no_kind_of_statement_passes_without_a_token,
    raise_ends_a_session_without_a_token_unless_it_is_idle,
    raise_ends_a_transaction_without_a_token_that_goes_on_sending,
    pass_until_fenced_ends_with_the_first_token,
    observing_rule_counts_but_stops_nothing,
);

fn first_matching_rule_names_the_resource(db: &Database) {
    let gate = db.setup_with(&[
        "name: named, match: { user: 'oth*' }, resource: { SOURCE: fencegate.resource }, token: { SOURCE: fencegate.token }",
        "name: rest, match: { database: 'test*' }, resource: '{user}/{database}', token: { SOURCE: fencegate.token }",
    ]).start(db.port);
    let mut holder = db.holder(&gate, 1);
    let other = db.login(gate.port).user("other").token(9);
    assert_error(other.ask(&insert(9)), "fencegate: ");
    other.with("fencegate.resource", "mine").open();
    holder.run(&insert(1));
    let names: Vec<_> = fences(&gate)
        .iter()
        .map(|fence| fence["resource"].clone())
        .collect();
    assert_eq!(names, [&format!("job/{}", db.name), "mine"]);
}

fn one_rule_can_deny_a_list_of_databases(db: &Database) {
    // So many rules get an index.
    let others = (0..40).map(|n| format!("name: other-{n}, match: {{ database: other-{n} }}, action: deny"));
    let others: Vec<_> = others.collect();
    for others in [&[], &others[..]] {
        let mut rules: Vec<_> = others.iter().map(String::as_str).collect();
        rules.extend([
            "name: near, match: { database: [tes, 'x*', est] }, action: deny",
            "name: closed, match: { user: other, database: [a, 'test*', z] }, action: deny",
            "name: rest, resource: db, token: { SOURCE: fencegate.token }",
        ]);
        let gate = db.setup_with(&rules).start(db.port);
        db.holder(&gate, 1).run(&insert(1));
        let other = db.login(gate.port).user("other").token(1);
        assert_error(other.ask(&insert(2)), "the rule denies this session");
    }
}

fn unmatched_session_passes_only_if_the_listener_allows_it(db: &Database) {
    let setup = db.setup("match: { database: elsewhere }");
    let gate = setup.clone().start(db.port);
    db.assert_refused(db.login(gate.port).token(1).try_open(), "unmatched");
    let gate = setup.listener("unmatched: { writes: pass }").start(db.port);
    db.login(gate.port).open().run(&insert(0));
}

fn unreadable_or_repeated_token_is_malformed(db: &Database) {
    let gate = db.setup("missing: pass").start(db.port);
    let login = || db.login(gate.port);
    for login in [
        login().token("x"),
        login().token(-1),
        login().token("9".repeat(50)),
        login().token(1).token(2),
    ] {
        db.assert_refused(login.try_open(), "malformed-token");
    }
}

fn token_can_be_part_of_the_name_of_the_program(db: &Database) {
    let source = db.pick("application_name: true", "connection_attribute: application_name");
    let gate = db
        .setup_with(&[&format!(
            r"name: all, resource: db, token: {{ {source}, pattern: 'token=(\d+)' }}"
        )])
        .start(db.port);
    let write = |name| db.login(gate.port).with("application_name", name).ask(&insert(0));
    write("nightly token=34").unwrap();
    db.assert_refused(write("nightly token=33"), "stale-token");
    db.assert_refused(write("nightly"), "missing-token");
}

fn token_can_come_in_a_proxy_header(db: &Database) {
    let gate = db.setup_with(&[BY_TLV]).start(db.port);
    let login = |token| Login {
        header: sessions::holder("db", token),
        ..db.login(gate.port)
    };
    let mut old = login(33).open();
    login(34).open().run(&insert(34));
    db.assert_refused(old.ask(&insert(33)), "stale-token");
}

fn no_kind_of_statement_passes_without_a_token(db: &Database) {
    let gate = db.gate();
    for sql in [
        "SELECT 1",
        "/*x*/ sElEcT 1;INSERT INTO writes VALUES (0)",
        "/*!50000 INSERT INTO writes VALUES (0) */",
        "WITH x AS (INSERT INTO writes VALUES (0) RETURNING 1) SELECT * FROM x",
        "DO $$BEGIN INSERT INTO writes VALUES (0); END$$",
        "SET @a=1 #\n",
    ] {
        db.assert_refused(db.login(gate.port).ask(sql), "missing-token");
    }
    assert!(db.final_writes().is_empty());
}

fn raise_ends_a_session_without_a_token_unless_it_is_idle(db: &Database) {
    let gate = db.setup("missing: pass").start(db.port);
    let [mut idle, mut paused, mut running] = [(); 3].map(|()| db.login(gate.port).open());
    idle.run(&insert(1));
    paused.run(&format!("BEGIN; {}", insert(2)));
    let _lock = db.block(&mut running);
    db.holder(&gate, 34);
    db.assert_refused(paused.ask("COMMIT"), "missing-token");
    running.answer().unwrap_err();
    idle.run(&insert(3));
    assert_eq!(db.writes(), [1, 3]);
    assert!(gate.metric("fencegate_unfenced_writes_total", &["rule=\"all\""]) >= 2.0);
}

/// A statement that arrives during the raise waits for it, and must not carry its transaction past it.
fn raise_ends_a_transaction_without_a_token_that_goes_on_sending(db: &Database) {
    let gate = db.setup("missing: pass").start(db.port);
    for token in 1..=10 {
        let mut clients = [(); 4].map(|()| db.login(gate.port).open());
        for (n, client) in (10 * token..).zip(&mut clients) {
            client.run(&format!("BEGIN; {}", insert(n)));
        }
        let is_raised = &AtomicBool::new(false);
        thread::scope(|scope| {
            for mut client in clients {
                scope.spawn(move || {
                    while !is_raised.load(Ordering::Acquire) && client.ask("SELECT 1").is_ok() {}
                    client.ask("COMMIT").unwrap_err();
                });
            }
            let holder = db.login(gate.port).token(token).try_open();
            is_raised.store(true, Ordering::Release);
            holder.unwrap();
        });
    }
    assert!(db.writes().is_empty());
}

fn pass_until_fenced_ends_with_the_first_token(db: &Database) {
    let gate = db.setup("missing: pass_until_fenced").start(db.port);
    let mut early = db.login(gate.port).open();
    early.run(&insert(1));
    db.holder(&gate, 34);
    db.assert_refused(early.ask(&insert(2)), "missing-token");
    db.assert_refused(db.login(gate.port).ask(&insert(3)), "missing-token");
}

fn observing_rule_counts_but_stops_nothing(db: &Database) {
    let gate = db.setup("mode: observe").start(db.port);
    let mut old = db.holder(&gate, 33);
    let lock = db.block(&mut old);
    db.holder(&gate, 34).run(&insert(34));
    drop(lock);
    old.answer().unwrap();
    old.run(&insert(33));
    db.login(gate.port).open().run(&insert(0));
    db.login(gate.port).token("x").open().run(&insert(0));
    for decision in ["stale", "missing", "malformed"] {
        assert!(
            gate.metric("fencegate_requests_total", &["observe", "\"all\"", decision]) >= 1.0,
            "{decision}"
        );
    }
}

#[test]
fn holder_without_a_database_does_not_pass_as_unmatched() {
    let db = Database::mysql();
    let setup = db.setup("match: { database: 'test*' }");
    let gate = setup.listener("unmatched: { writes: pass }").start(db.port);
    let login = || Login {
        database: String::new(),
        ..db.login(gate.port)
    };
    assert_error(login().token(33).ask("SELECT 1"), "names no database");
    login().open().run("SELECT 1");
}
