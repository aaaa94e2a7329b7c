//! In MySQL, the statements of a batch go to the server ahead of their responses, but only inside a transaction.

use crate::databases::client::Client;
use crate::databases::database::{BLOCKED, BY_USER, Database, assert_error, insert, output};
use crate::databases::proof::with_user;
use crate::harness::backends::installed;
use crate::harness::gate::{Gate, Setup};
use crate::harness::locks::PASSWORD;
use crate::harness::locks::zookeeper::SMALL_JVM;
use crate::harness::pages::at;
use crate::harness::round_trips::RoundTrips;
use crate::harness::secrets::Secrets;

#[derive(Clone, Copy, Debug)]
enum Scope {
    Session,
    Transaction,
}

const SCOPES: [Scope; 2] = [Scope::Session, Scope::Transaction];

impl Scope {
    /// All holders have one account, so each can end the session of the last.
    fn setup(self, db: &Database) -> Setup {
        let (keys, resource, token) = match self {
            Scope::Session => ("", "db", "fencegate.token"),
            Scope::Transaction => (
                "scope: transaction",
                "{ SOURCE: fencing_resource }",
                "fencing_token",
            ),
        };
        db.setup_with(&[&format!(
            "name: all, match: {{ user: job }}, resource: {resource}, token: {{ SOURCE: {token} }}, {keys}"
        )])
    }

    /// A holder of `db` in an open transaction, which the gate knows as a client that sends batches.
    fn begin(self, db: &Database, gate: &Gate, token: u64) -> Client {
        let mut client = match self {
            Scope::Session => db.holder(gate, token),
            Scope::Transaction => db.begin(gate, "db", token),
        };
        if matches!(self, Scope::Session) {
            client.run("BEGIN");
        }
        run_all(&mut client, &["SELECT count(*) FROM writes"; 2]);
        client
    }
}

fn send_all(client: &mut Client, statements: &[impl AsRef<str>]) {
    let bytes: Vec<u8> = statements
        .iter()
        .flat_map(|sql| client.query(sql.as_ref()))
        .collect();
    client.write(&bytes);
}

#[track_caller]
fn run_all(client: &mut Client, statements: &[impl AsRef<str>]) {
    send_all(client, statements);
    for _ in statements {
        client.answer().unwrap();
    }
}

#[test]
fn only_plain_statements_in_a_transaction_share_a_round_trip() {
    let db = Database::mariadb_only();
    let trips = RoundTrips::to(db.port);
    for scope in SCOPES {
        let gate = scope.setup(&db).start(trips.port);
        let client = &mut scope.begin(&db, &gate, 33);
        let plain = [
            "/* a note; */ update writes SET n = 2 WHERE n = 'a;b@c' AND false;",
            "SET STATEMENT max_statement_time = 5 FOR DELETE FROM writes WHERE false",
            "(SELECT n FROM writes LIMIT 1)",
            &insert(1),
        ];
        trips.assert_exactly(1, "plain statements", || run_all(client, &plain.repeat(50)));
        let execution = client.prepare(&insert(1)).unwrap();
        trips.assert_exactly(1, "prepared ones", || {
            client.write(&execution.repeat(200));
            (0..200).for_each(|_| drop(client.answer().unwrap()));
        });
        let with_value = client
            .command(0x16, "UPDATE writes SET n = 1 WHERE ? = 'b'")
            .packet()
            .unwrap();
        (0..2).for_each(|_| drop(client.packet().unwrap()));
        let id = &with_value[1..5];
        let commands = [
            [&[0x18], id, b"\0\0a"].concat(),
            [&[0x17], id, &[0, 1, 0, 0, 0, 0, 1, 252, 0]].concat(),
        ];
        let stream = commands.map(|payload| [&[payload.len() as u8, 0, 0, 0], &payload[..]].concat());
        client.run("SELECT 1");
        trips.assert_exactly(1, "values in commands of their own", || {
            client.write(&stream.concat().repeat(50));
            (0..50).for_each(|_| drop(client.answer().unwrap()));
        });
        for other in [
            "DO 1",
            "DELETE FROM writes; DO 1",
            "/*!99999 DELETE */ DO 1",
            "SAVEPOINT a",
        ] {
            trips.assert_exactly(3, other, || {
                run_all(client, &[&insert(1), &insert(1), other, &insert(1), &insert(1)])
            });
        }
        client.run("ROLLBACK");
    }
    let gate = Scope::Session.setup(&db).start(trips.port);
    let client = &mut db.holder(&gate, 33);
    trips.assert_exactly(5, "autocommit", || run_all(client, &[&insert(1); 5]));

    for (setup, count, what) in [
        (
            Scope::Session.setup(&db).upstream("proof: false"),
            5,
            "without proof",
        ),
        (db.setup(""), 5, "with any account"),
        (with_user(db.setup("")), 1, "with the gate's user"),
    ] {
        let gate = setup.start(trips.port);
        let client = &mut Scope::Session.begin(&db, &gate, 33);
        trips.assert_exactly(count, what, || run_all(client, &[&insert(1); 5]));
    }
}

#[test]
fn each_statement_of_a_long_batch_gets_its_own_answer() {
    let db = Database::mysql();
    for scope in SCOPES {
        let gate = scope.setup(&db).start(db.port);
        let mut client = scope.begin(&db, &gate, 33);
        let statement = |n: u64| match n % 700 {
            5 => "INSERT INTO nowhere VALUES (1)".into(),
            6 => format!("SELECT {n} FROM latch"),
            _ => insert(n),
        };
        let statements: Vec<String> = (0..2100).map(statement).chain(["COMMIT".into()]).collect();
        send_all(&mut client, &statements);
        for n in 0..=2100 {
            match (n % 700, client.answer()) {
                (5, response) => assert_error(response, "nowhere"),
                (6, response) => assert_eq!(response, Ok(vec![n.to_string()])),
                (_, response) => assert_eq!(response, Ok(Vec::new())),
            }
        }
        assert_eq!(db.writes().len(), 2094);
        db.direct().run("DELETE FROM writes");
    }
}

#[test]
fn a_token_in_the_middle_of_a_batch_is_found() {
    let db = Database::mysql();
    for scope in SCOPES {
        let gate = scope.setup(&db).start(db.port);
        let mut client = scope.begin(&db, &gate, 33);
        send_all(
            &mut client,
            &[&insert(1), "SELECT 99 INTO @fencing_token", "COMMIT"],
        );
        client.answer().unwrap();
        db.assert_refused(client.answer(), "not-allowed");
        drop(client);
        assert!(db.final_writes().is_empty());
    }
}

#[test]
fn a_commit_behind_a_batch_is_compared_when_it_is_sent() {
    let db = Database::mysql();
    for scope in SCOPES {
        let gate = scope.setup(&db).start(db.port);
        let (mut old, _lock) = (scope.begin(&db, &gate, 33), db.lock_latch());
        send_all(&mut old, &[&insert(1), BLOCKED, &insert(2), &insert(3), "COMMIT"]);
        db.wait_until_blocked();
        let mut new = scope.begin(&db, &gate, 34);
        new.run(&format!("{}; COMMIT", insert(34)));
        old.answer().unwrap();
        db.assert_refused(old.answer(), "stale-token");
        drop((old, new));
        assert_eq!(db.final_writes(), [34], "{scope:?}");
        db.direct().run("DELETE FROM writes");
    }
}

#[test]
fn a_new_holder_does_not_wait_for_each_statement_of_a_slow_batch() {
    let db = Database::mysql();
    db.direct().run("CREATE TABLE at_once (n int) ENGINE = MyISAM");
    for scope in SCOPES {
        let gate = scope.setup(&db).start(db.port);
        let (mut old, lock) = (scope.begin(&db, &gate, 33), db.lock_latch());
        send_all(
            &mut old,
            &[BLOCKED, "INSERT INTO at_once VALUES (33)"].repeat(500),
        );
        db.wait_until_blocked();
        let mut new = scope.begin(&db, &gate, 34);
        new.run("DELETE FROM at_once; COMMIT");
        drop((lock, new));
        assert_error(old.answer(), "stale-token");
        drop(old);
        assert!(db.final_writes().is_empty());
        assert!(db.direct().run("SELECT n FROM at_once").is_empty(), "{scope:?}");
    }
}

#[test]
fn a_batch_that_a_deadlock_has_left_without_its_transaction_is_broken_off() {
    let db = Database::mysql();
    db.direct()
        .run("CREATE TABLE other (n int); INSERT INTO other VALUES (0)");
    for scope in SCOPES {
        let gate = scope.setup(&db).start(db.port);
        let (mut old, mut rival) = (scope.begin(&db, &gate, 33), db.lock_latch());
        // The server rolls the smaller transaction back.
        rival.run(&vec![insert(0); 20].join("; "));
        let slow = "INSERT INTO writes SELECT 33 + sleep(1)";
        send_all(
            &mut old,
            &[&["UPDATE other SET n = 1", BLOCKED][..], &[slow; 900]].concat(),
        );
        old.answer().unwrap();
        db.wait_until_blocked();
        rival.run("UPDATE other SET n = 2; ROLLBACK");
        assert_error(old.answer(), "Deadlock");
        old.answer().unwrap();

        let mut new = scope.begin(&db, &gate, 34);
        new.run("DELETE FROM writes; COMMIT");
        drop((old, new));
        assert!(db.final_writes().is_empty(), "{scope:?}");
    }
}

#[test]
fn a_reload_that_would_refuse_a_batch_breaks_it_off() {
    let db = Database::mysql();
    let rule = |user| {
        format!("name: all, match: {{ user: {user} }}, resource: db, token: {{ SOURCE: fencegate.token }}")
    };
    let secrets = Secrets::folder();
    let password = format!("password_file: {}", secrets.put("password", PASSWORD));
    let setup = |user| {
        db.setup_with(&[&rule(user)])
            .upstream("username: boss")
            .upstream(&password)
    };
    let mut gate = setup("job").start(db.port);
    let (mut old, _lock) = (Scope::Session.begin(&db, &gate, 33), db.lock_latch());
    send_all(&mut old, &[BLOCKED; 100]);
    db.wait_until_blocked();
    gate.setup = setup("other");
    gate.reload();
    assert_error(old.answer(), "fencegate: ");
}

#[test]
fn connector_j_needs_few_round_trips_for_a_batch() {
    let db = Database::mariadb_only();
    let trips = RoundTrips::to(db.port);
    let gate = with_user(db.setup_with(&[BY_USER])).start(trips.port);
    let url = format!("jdbc:mariadb://127.0.0.1:{}/{}", gate.port, db.name);
    // Each of its two sessions has a login and 3,000 statements.
    trips.assert_at_most(200, "two batches", || {
        let mut java = db.program("java", gate.port, 0);
        java.args(SMALL_JVM)
            .args(["-cp", installed("/usr/share/java/mariadb-java-client.jar")])
            .arg(at("tests/databases/Batch.java"));
        assert_eq!(output(java.args([&url, "job+33", PASSWORD])).unwrap(), "6000");
    });
}
