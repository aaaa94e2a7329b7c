//! `scope: transaction`: what PostgreSQL and MySQL have in common.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use crate::databases::client::Client;
use crate::databases::database::{BLOCKED, Database, assert_error, insert};
use crate::databases::transactions_postgres::batch;
use crate::harness::gate::dice::{Dice, rounds, seed};
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{Gate, Setup, TIMEOUT, wait_until, waiting};
use crate::harness::relay::Way;

for_both!(
    one_connection_serves_many_orders,
    token_ends_with_its_transaction,
    raise_rolls_back_only_older_transactions_of_its_resource,
    raise_cancels_a_statement_and_keeps_its_connection,
    rest_of_a_refused_transaction_fails,
    what_follows_a_commit_stays_fenced,
    holder_reads_what_an_older_one_has_committed,
    token_that_nothing_would_carry_is_an_error,
    work_without_a_token_falls_under_missing,
    work_that_names_no_resource_counts_as_unfenced,
    only_whole_listed_statements_need_no_token,
    transaction_can_name_its_lock_and_have_two_resources,
    open_transaction_keeps_its_mark_and_a_floor_stands_for_the_others,
    observing_rule_refuses_nothing,
    reload_keeps_open_transactions_fenced,
    stop_is_clean_and_a_crash_forgets_no_token,
    refused_long_statement_keeps_its_connection,
    random_holders_lose_no_update_and_no_connection,
);

impl Database {
    /// A gate whose clients name their resources. Its rule has these further keys.
    pub fn pooled_setup(&self, keys: &str) -> Setup {
        let (resource, token) = (self.setting("resource"), self.setting("token"));
        self.setup_with(&[&format!(
            "name: all, scope: transaction, resource: {{ SOURCE: {resource} }}, token: {{ SOURCE: {token} }}, {keys}"
        )])
    }

    pub fn pooled_gate(&self) -> Gate {
        self.pooled_setup("").start(self.port)
    }

    fn setting(&self, word: &str) -> String {
        format!("{}{word}", self.pick("fencegate.", "fencing_"))
    }

    pub fn set(&self, word: &str, value: impl ToString) -> String {
        let start = self.pick("SET LOCAL ", "SET @");
        format!("{start}{} = '{}'", self.setting(word), value.to_string())
    }

    /// The statements that present a resource and its token.
    pub fn present(&self, resource: &str, token: u64) -> String {
        format!("{}; {}", self.set("resource", resource), self.set("token", token))
    }

    /// A new connection with an open transaction.
    #[track_caller]
    pub fn begin(&self, gate: &Gate, resource: &str, token: u64) -> Client {
        let mut client = self.login(gate.port).open();
        client.run(&format!("BEGIN; {}", self.present(resource, token)));
        client
    }

    /// Asserts that the connection can write a transaction with this number, and that nothing else was written.
    #[track_caller]
    pub fn assert_usable(&self, client: &mut Client, n: u64) {
        let before = self.writes();
        for sql in [
            "SELECT 1",
            "BEGIN",
            &self.present(&format!("other/{n}"), 1),
            &insert(n),
            "COMMIT",
        ] {
            client.run(sql);
        }
        assert_eq!(self.writes().len(), before.len() + 1);
    }
}

fn one_connection_serves_many_orders(db: &Database) {
    let gate = db.pooled_gate();
    let (mut client, mut idle) = (db.login(gate.port).open(), db.login(gate.port).open());
    // A high token of the last order must not raise the next one, in either order of the two statements.
    for (n, (order, token)) in [("a", 90), ("b", 5), ("c", 3), ("b", 6), ("a", 90)]
        .into_iter()
        .enumerate()
    {
        let mut sets = [db.set("resource", order), db.set("token", token)];
        sets.rotate_left(n % 2);
        for sql in ["BEGIN", &sets[0], &sets[1], &insert(token), "COMMIT"] {
            client.run(sql);
        }
    }
    client.run(&format!("BEGIN; {}; {}; COMMIT", db.present("c", 4), insert(4)));
    assert_eq!(db.writes(), [3, 4, 5, 6, 90, 90]);
    db.assert_usable(&mut idle, 7);
}

fn token_ends_with_its_transaction(db: &Database) {
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    for end in [
        "COMMIT",
        "ROLLBACK",
        "commit work;",
        "/* end */ rollback and no chain",
    ] {
        for next in [&[][..], &["BEGIN"]] {
            client.run(&format!("BEGIN; {}", db.present("a", 34)));
            // The next user's statements come before the response.
            let sqls = [&[end], next, &[&insert(0)], &["ROLLBACK"]]
                .concat()
                .into_iter()
                .map(String::from)
                .collect::<Vec<_>>();
            let bytes: Vec<u8> = sqls.iter().flat_map(|sql| client.query(sql)).collect();
            client.write(&bytes);
            for sql in sqls {
                match sql == insert(0) {
                    true => db.assert_refused(client.answer(), "missing-token"),
                    false => drop(client.answer().unwrap()),
                }
            }
        }
    }
    assert!(db.writes().is_empty());
}

fn raise_rolls_back_only_older_transactions_of_its_resource(db: &Database) {
    let gate = db.pooled_gate();
    let (mut old, mut neighbour) = (db.begin(&gate, "a", 33), db.begin(&gate, "b", 1));
    old.run(&format!("{}; {BLOCKED}; SAVEPOINT s", insert(33)));
    neighbour.run(&insert(1));
    let mut new = db.begin(&gate, "a", 34);
    assert_eq!(new.run("SELECT n FROM latch FOR UPDATE NOWAIT"), ["0"]);
    new.run(&format!("{}; COMMIT", insert(34)));
    neighbour.run("COMMIT");
    db.assert_refused(old.ask("COMMIT"), "stale-token");
    assert_eq!(db.writes(), [1, 34]);
    db.assert_usable(&mut old, 2);
    assert_eq!(gate.decided("all", "stale"), 1.0);
}

fn raise_cancels_a_statement_and_keeps_its_connection(db: &Database) {
    let gate = db.pooled_gate();
    let mut old = db.begin(&gate, "a", 33);
    for token in [34, 36] {
        old.run(&insert(33));
        let _lock = db.block(&mut old);
        db.begin(&gate, "a", token).run("COMMIT");
        db.assert_refused(old.answer(), "stale-token");
        db.assert_refused(old.ask(&insert(33)), "stale-token");
        old.run("ROLLBACK");
        old.run(&format!("BEGIN; {}", db.present("a", token + 1)));
    }
    old.run(&format!("{}; COMMIT", insert(37)));
    assert_eq!(db.writes(), [37]);
}

fn rest_of_a_refused_transaction_fails(db: &Database) {
    let gate = db.pooled_setup("missing: pass").start(db.port);
    gate.raise("a", 34);
    let mut client = db.login(gate.port).open();
    let stale = db.present("a", 33);
    let whole = format!("BEGIN; {stale}; {}; COMMIT", insert(33));
    for (before, refused) in [("BEGIN; SAVEPOINT s", &stale), ("SELECT 1", &whole)] {
        for end in ["ROLLBACK", "COMMIT"] {
            client.run(before);
            db.assert_refused(client.ask(refused), "stale-token");
            let after_commit = format!("COMMIT AND CHAIN; {}", insert(33));
            for sql in [
                "ROLLBACK TO SAVEPOINT s",
                &insert(33),
                &db.present("a", 35),
                &after_commit,
                "SELECT 1",
            ] {
                db.assert_refused(client.ask(sql), "stale-token");
            }
            assert_eq!(client.ask(end).is_ok(), end == "ROLLBACK");
            client.run("SELECT 1");
        }
    }
    assert!(db.writes().is_empty());
    db.begin(&gate, "a", 34);
}

fn what_follows_a_commit_stays_fenced(db: &Database) {
    let gate = db.pooled_gate();
    let mut old = db.begin(&gate, "a", 33);
    old.run(&format!("{}; COMMIT AND CHAIN", insert(1)));
    old.run(&insert(33));
    db.begin(&gate, "a", 34);
    db.assert_refused(old.ask("COMMIT"), "stale-token");

    old.run(&format!("BEGIN; {}", db.present("a", 35)));
    let lock = db.lock_latch();
    old.send(&format!("{}; COMMIT; {BLOCKED}; {}", insert(2), insert(35)));
    db.wait_until_blocked();
    db.begin(&gate, "a", 36);
    drop(lock);
    db.assert_refused(old.answer(), "stale-token");
    assert_eq!(db.writes(), [1, 2]);
    db.assert_usable(&mut old, 3);

    old.run(&format!("BEGIN; {}; COMMIT AND CHAIN", db.present("a", 37)));
    assert_error(old.ask(&db.set("token", 38)), "without AND CHAIN");
}

/// The older holder's `COMMIT` is on its way while the newer one presents its token.
fn holder_reads_what_an_older_one_has_committed(db: &Database) {
    let relay = db.relay();
    let gate = db.pooled_setup("").start(relay.port);
    let mut old = db.begin(&gate, "a", 33);
    old.run(&insert(33));
    relay.hold_open(Way::Up, 10 * TIMEOUT, 1);
    old.send("COMMIT");
    wait_until("the COMMIT is held", || relay.is_holding());
    let mut new = db.login(gate.port).open();
    new.run(db.pick("BEGIN ISOLATION LEVEL REPEATABLE READ", "BEGIN"));
    let by_function =
        "SELECT set_config('fencegate.resource', 'a', true), set_config('fencegate.token', '34', true)";
    new.send(db.pick(by_function, &db.present("a", 34)));
    wait_until("the raise waits", || waiting(&gate) == 1);
    relay.calm();
    new.answer().unwrap();
    let has_committed = old.answer().is_ok();
    assert_eq!(new.run("SELECT n FROM writes").len(), usize::from(has_committed));
    assert_eq!(db.writes().len(), usize::from(has_committed));
}

fn token_that_nothing_would_carry_is_an_error(db: &Database) {
    let gate = db.pooled_setup("missing: pass").start(db.port);
    db.assert_refused(
        db.login(gate.port).with(&db.setting("token"), 99).try_open(),
        "not-allowed",
    );
    let mut client = db.login(gate.port).open();
    assert_error(client.ask(&db.present("a", 99)), "outside a transaction");
    let token = db.set("token", 99);
    let hidden = db.pick(
        "SELECT set_config('fencegate.token', 9 || '9', true)",
        "SELECT @fencing_token := 99",
    );
    for (before, sql, error) in [
        (
            insert(0),
            db.present("a", 99),
            "right after the transaction has begun",
        ),
        (db.present("a", 1), token.clone(), "another value"),
        (db.present("a", 1), db.set("resource", "b"), "another value"),
        (
            db.set("resource", "a"),
            format!("{}; {token}", insert(0)),
            "can't read the value",
        ),
        (db.set("resource", "a"), hidden.into(), "can't read the value"),
        (db.set("resource", "a"), db.set("token", "9 9"), "malformed-token"),
        (token.clone(), insert(0), "named no resource"),
    ] {
        client.run("BEGIN");
        client.run(&before);
        assert_error(client.ask(&sql), error);
        client.run("ROLLBACK");
    }
    assert!(db.writes().is_empty());
    db.begin(&gate, "a", 2);
    db.begin(&gate, "b", 1);
}

fn work_that_names_no_resource_counts_as_unfenced(db: &Database) {
    for keys in [
        "missing: pass",
        "missing: pass_until_fenced",
        "mode: observe",
        "mode: observe, missing: pass",
    ] {
        let gate = db.pooled_setup(keys).start(db.port);
        let unfenced = || gate.metric("fencegate_unfenced_writes_total", &["rule=\"all\""]);
        let mut client = db.begin(&gate, "a", 34);
        for sql in [&insert(34), "COMMIT", "SELECT 1"] {
            client.run(sql);
        }
        assert_eq!(unfenced(), 0.0, "{keys}");
        client.run(&insert(0));
        assert_eq!(unfenced(), 1.0, "{keys}");
    }
}

fn work_without_a_token_falls_under_missing(db: &Database) {
    let gate = db.pooled_gate();
    let mut client = db.login(gate.port).open();
    db.assert_refused(client.ask(&insert(0)), "missing-token");
    db.assert_usable(&mut client, 1);

    // Such work belongs to no fence, unless it names one.
    let gate = db.pooled_setup("missing: pass").start(db.port);
    let (mut unnamed, mut named) = (db.login(gate.port).open(), db.login(gate.port).open());
    unnamed.run(&format!("BEGIN; {}", insert(2)));
    named.run(&format!("BEGIN; {}; {}", db.set("resource", "a"), insert(0)));
    db.begin(&gate, "a", 34);
    unnamed.run("COMMIT");
    db.assert_refused(named.ask("COMMIT"), "missing-token");

    let gate = db
        .setup("scope: transaction, missing: pass_until_fenced")
        .start(db.port);
    let mut client = db.login(gate.port).open();
    client.run(&insert(3));
    client.run(&format!("BEGIN; {}; {}; COMMIT", db.set("token", 34), insert(4)));
    db.assert_refused(client.ask(&insert(0)), "missing-token");
    assert_error(
        client.ask(&format!("BEGIN; {}", db.present("a", 35))),
        "does not read",
    );
    assert_eq!(db.writes(), [1, 2, 3, 4]);
}

fn only_whole_listed_statements_need_no_token(db: &Database) {
    let own = format!(
        "harmless_statements: [\"SELECT n FROM latch WHERE n = {}\"]",
        db.pick("$1", "?")
    );
    let gate = db.pooled_setup(&own).start(db.port);
    let mut client = db.login(gate.port).open();
    let harmless: [&[&str]; 2] = [
        &[
            "SELECT 1",
            "select\n1 /* ping */ ;",
            "SELECT 1 AS one",
            "select version()",
            "select n from latch where n=0",
        ],
        db.pick(
            &[
                ";",
                "",
                "-- ping",
                "SHOW server_version",
                "SET application_name = 'x'",
                "DISCARD ALL",
                "DEALLOCATE ALL",
                "SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;",
            ],
            &[
                "SET NAMES utf8mb4",
                "SELECT @@session.sql_mode AS a, @@version LIMIT 1",
                "SHOW VARIABLES LIKE 'a%'",
                "set autocommit=1, sql_mode = concat(@@sql_mode,',STRICT_TRANS_TABLES')",
                // From the login of MariaDB Connector/J 3.5.11.
                "set session_track_system_variables=CONCAT('autocommit',\
                 IF(LOCATE('*',@@session_track_system_variables)>0 OR FIND_IN_SET('last_gtid',\
                 LOWER(REPLACE(@@session_track_system_variables,' ','')))>0,',last_gtid','')),\
                 session_track_schema=1,NAMES utf8mb4",
                // The functions in the login of MariaDB's driver for Node.js 3.5.6.
                "SET @@session_track_system_variables = \
                 CONCAT_WS(',', NULLIF(@@session_track_system_variables, ''), 'character_set_client'), NAMES utf8mb4",
            ],
        ),
    ];
    for sql in harmless.concat() {
        client.run(sql);
    }
    let write = insert(0);
    let tails = [
        format!("SELECT 1; {write}"),
        format!("SET a = ';'; {write}"),
        format!("COMMIT; {write}"),
    ];
    let work: [&[&str]; 3] = [
        &[
            "SELECT 1 FROM writes",
            "SELECT f()",
            "SELECT 1, f()",
            "SELECT n FROM latch WHERE n = f()",
            "SELECT 1 /*",
        ],
        &tails.each_ref().map(String::as_str),
        db.pick(
            &[
                "COMMIT PREPARED 'x'",
                "SELECT set_config('a.b', f(), true)",
                "SELECT set_config('a.b', 'c', true) FROM f()",
                "SELECT 1 INTO t",
                "SET a.b = E'\\''; SELECT f() --'",
            ],
            &[
                "SET @a = f()",
                "SET sql_mode = (SELECT 1)",
                "SET GLOBAL max_connections = 1",
                "SET PASSWORD = 'x'",
                "SET STATEMENT sql_mode = '' FOR DELETE FROM latch",
                "SHOW TABLES WHERE f()",
                "SET sql_mode = a.concat(1)",
                "SET sql_mode = lower(f())",
                "/*!999999 SHOW */ DELETE FROM latch",
                "BEGIN NOT ATOMIC DELETE FROM latch; END",
                "SELECT @@version INTO OUTFILE 'x'",
                "SET sql_mode = 'NO_BACKSLASH_ESCAPES'; SET @a = '\\'; DELETE FROM latch; -- '",
            ],
        ),
    ];
    for sql in work.concat() {
        let response = client.ask(sql);
        assert!(
            response
                .as_ref()
                .is_err_and(|error| error.contains("missing-token")),
            "{sql}: {response:?}"
        );
    }
    db.assert_usable(&mut client, 1);
}

fn transaction_can_name_its_lock_and_have_two_resources(db: &Database) {
    let fence = |side| {
        let [resource, token] = ["resource", "token"].map(|word| db.setting(&format!("{word}_{side}")));
        format!("{{ resource: {{ SOURCE: {resource} }}, token: {{ SOURCE: {token} }} }}")
    };
    let rule = format!(
        "name: all, scope: transaction, fences: [{}, {}]",
        fence("from"),
        fence("to")
    );
    let gate = db.setup_with(&[&rule]).start(db.port);
    let values = [
        ("resource_from", "a"),
        ("token_from", "5"),
        ("resource_to", "b"),
        ("token_to", "7"),
    ];
    let mut client = db.login(gate.port).open();
    client.run("BEGIN");
    for (word, value) in values {
        client.run(&db.set(word, value));
    }
    client.run(&insert(0));
    gate.raise("b", 8);
    db.assert_refused(client.ask("COMMIT"), "stale-token");

    let locks = r#"locks: [{ name: orders, lock: "locks/{id}", resource: "order/{id}" }]"#;
    let gate = db.pooled_setup("").top(locks).start(db.port);
    let mut client = db.login(gate.port).open();
    let begin = |lock| format!("BEGIN; {}; {}", db.set("lock", lock), db.present("order/1", 34));
    db.assert_refused(client.ask(&begin("locks/2")), "wrong-lock");
    client.run("ROLLBACK");
    client.run(&format!("{}; {}; COMMIT", begin("locks/1"), insert(1)));
    assert_eq!(db.writes(), [1]);
}

fn open_transaction_keeps_its_mark_and_a_floor_stands_for_the_others(db: &Database) {
    let gate = db.pooled_setup("forget_after: 1s").start(db.port);
    let (mut open, mut client) = (db.begin(&gate, "a", 10), db.begin(&gate, "b", 34));
    client.run("COMMIT");
    wait_for_metric(&gate, "fencegate_forgotten_marks_total", &[], 1.0);
    open.run(&format!("{}; COMMIT", insert(10)));
    assert_error(
        client.ask(&format!("BEGIN; {}", db.present("b", 33))),
        "33 is lower than 34, the floor",
    );
    client.run("ROLLBACK");
    client.run(&format!("BEGIN; {}; {}; COMMIT", db.present("b", 34), insert(34)));
    assert_eq!(db.writes(), [10, 34]);
}

fn observing_rule_refuses_nothing(db: &Database) {
    let gate = db.pooled_setup("mode: observe").start(db.port);
    let mut old = db.begin(&gate, "a", 33);
    db.begin(&gate, "a", 34);
    old.run(&format!("{}; COMMIT", insert(1)));
    old.run(&insert(2));
    assert_eq!(db.writes(), [1, 2]);
    gate.wait_for_log("stale-token");
}

fn reload_keeps_open_transactions_fenced(db: &Database) {
    let mut gate = db.pooled_setup("mode: observe").start(db.port);
    let (mut old, mut idle) = (db.begin(&gate, "a", 33), db.login(gate.port).open());
    old.run(&insert(33));
    gate.setup = db.pooled_setup("");
    gate.reload();
    let mut new = db.begin(&gate, "a", 34);
    db.assert_refused(old.ask("COMMIT"), "stale-token");
    gate.setup = db.pooled_setup("missing: pass");
    gate.reload();
    new.run(&format!("{}; COMMIT", insert(34)));
    db.assert_usable(&mut idle, 1);
    gate.setup = db.setup("");
    gate.reload();
    db.assert_refused(idle.ask("SELECT 1"), "draining");
    assert_eq!(db.writes(), [1, 34]);
}

fn stop_is_clean_and_a_crash_forgets_no_token(db: &Database) {
    let mut gate = db.pooled_gate();
    let (mut open, _idle) = (db.begin(&gate, "a", 34), db.login(gate.port).open());
    gate.signal(libc::SIGTERM);
    open.run(&format!("{}; COMMIT", insert(34)));
    assert_eq!(gate.wait().code(), Some(0));
    gate.start();
    let _open = db.begin(&gate, "a", 35);
    gate.kill();
    gate.start();
    db.assert_refused(
        db.login(gate.port)
            .ask(&format!("BEGIN; {}", db.present("a", 34))),
        "stale-token",
    );
}

fn refused_long_statement_keeps_its_connection(db: &Database) {
    let gate = db.pooled_gate();
    let long = |n| format!("{} /* {} */", insert(n), "x".repeat(3_000_000));
    let mut old = db.begin(&gate, "a", 33);
    old.run(&long(33));
    // The client is paused in the middle of a statement, and with a result that it has not read.
    old.send("SELECT repeat('x', 500000)");
    let bytes = old.query(&format!("{} /* {} */", insert(33), "x".repeat(200_000)));
    old.write(&bytes[..100_000]);
    db.begin(&gate, "a", 34);
    let _has_run_or_not = old.answer();
    db.assert_refused(old.write(&bytes[100_000..]).answer(), "stale-token");
    db.assert_refused(old.ask(&long(33)), "stale-token");
    old.run("ROLLBACK");
    db.assert_refused(old.ask(&long(0)), "missing-token");
    db.assert_usable(&mut old, 1);
    assert_eq!(db.writes(), [1]);
}

/// Nobody waits for a lock, so each transaction races with the next one's raise.
fn random_holders_lose_no_update_and_no_connection(db: &Database) {
    let (gate, seed) = (db.pooled_gate(), seed());
    let (tokens, committed) = (AtomicU64::new(1), Mutex::new(Vec::new()));
    let work = |worker| {
        let (mut dice, mut client) = (Dice::new(seed + worker), db.login(gate.port).open());
        for _ in 0..rounds(40, 2000) {
            thread::sleep(dice.millis(20));
            let token = tokens.fetch_add(1, Ordering::Relaxed);
            let is_extended = db.pick(dice.one_in(2), false);
            let mut ask = |sql: &str| match is_extended {
                true => client
                    .write(&batch(&sql.split("; ").collect::<Vec<_>>()))
                    .answer(),
                false => client.ask(sql),
            };
            let result = ask(&format!("BEGIN; {}", db.present("a", token)))
                .and_then(|_| ask("SELECT n FROM latch"))
                .and_then(|n| ask(&format!("UPDATE latch SET n = {} + 1; {}", n[0], insert(token))))
                .and_then(|_| ask("COMMIT"));
            match result {
                Ok(_) => committed.lock().unwrap().push(token),
                Err(error) => {
                    assert!(
                        error.contains("stale-token") && tokens.load(Ordering::Relaxed) > token + 1,
                        "seed {seed}: {error}"
                    );
                    ask("ROLLBACK").unwrap();
                }
            }
        }
    };
    thread::scope(|scope| (0..4).for_each(|worker| drop(scope.spawn(move || work(worker)))));
    let mut committed = committed.into_inner().unwrap();
    committed.sort_unstable();
    assert_eq!(db.writes(), committed, "seed {seed}");
    assert_eq!(
        db.direct().run("SELECT n FROM latch"),
        [committed.len().to_string()],
        "seed {seed}"
    );
}
