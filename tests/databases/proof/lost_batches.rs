//! The server goes on with all requests that it has got when their connection is lost, and `settle_after` covers only one.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::{add_user, with_user};
use crate::databases::client::{Client, Protocol, extended, message};
use crate::databases::database::{Database, PKI};
use crate::harness::gate::{Gate, Setup, wait_until};
use crate::harness::ports::incoming;

for_both!(
    no_statement_lands_behind_a_holder_with_another_account,
    no_statement_lands_if_the_gates_user_lacks_its_rights_or_its_password,
    no_statement_lands_if_another_rule_gives_the_resource_to_another_account,
    batch_is_ended_by_the_gates_user,
    batch_is_ended_by_the_next_holder_of_the_only_account,
);

fn no_statement_lands_behind_a_holder_with_another_account(db: &Database) {
    let next = add_user(db, "after_batch", "");
    for bytes in batches(db) {
        assert_nothing_lands(db, db.setup(""), &bytes, next);
    }
}

fn no_statement_lands_if_the_gates_user_lacks_its_rights_or_its_password(db: &Database) {
    let next = add_user(db, "without_rights", "");
    let password = format!("password_file: {:?}", PKI.path("password"));
    for user in [next, "unknown"] {
        let setup = db.setup("").upstream(&format!("username: {user}"));
        assert_nothing_lands(db, setup.upstream(&password), &batches(db)[0], next);
    }
}

fn no_statement_lands_if_another_rule_gives_the_resource_to_another_account(db: &Database) {
    let next = add_user(db, "second_account", "");
    let setup = db.setup_with(&[&rule_for("job"), &rule_for(next)]);
    assert_nothing_lands(db, setup, &batches(db)[0], next);
}

fn batch_is_ended_by_the_gates_user(db: &Database) {
    let next = add_user(db, "beside_own_user", "");
    assert_nothing_lands(db, with_user(db.setup("")), &batches(db)[0], next);
}

fn batch_is_ended_by_the_next_holder_of_the_only_account(db: &Database) {
    assert_nothing_lands(db, db.setup_with(&[&rule_for("job")]), &batches(db)[0], "job");
}

/// While a trigger of another definer runs, the session's own user may neither see nor end it.
#[test]
fn mysql_batch_in_a_trigger_of_another_definer_is_not_left_to_the_time() {
    let db = Database::mysql();
    create_table(&db);
    db.direct()
        .run("CREATE TRIGGER slow BEFORE INSERT ON at_once FOR EACH ROW SET NEW.n = 33 + sleep(0.3)");
    let quick = db.direct().query("INSERT INTO at_once VALUES (33)");
    assert_nothing_lands(&db, db.setup_with(&[&rule_for("job")]), &quick.repeat(20), "job");
}

fn rule_for(user: &str) -> String {
    format!("name: {user}, match: {{ user: {user} }}, resource: db, token: {{ SOURCE: fencegate.token }}")
}

fn create_table(db: &Database) {
    let engine = db.pick("", "ENGINE = MyISAM");
    db.direct()
        .run(&format!("CREATE TABLE IF NOT EXISTS at_once (n int) {engine}"));
}

/// Each way to send 60 slow inserts at once.
fn batches(db: &Database) -> Vec<Vec<u8>> {
    create_table(db);
    let mut boss = db.direct();
    let slow = db.pick(
        "INSERT INTO at_once SELECT 33 FROM pg_sleep(0.1)",
        "INSERT INTO at_once SELECT 33 + sleep(0.1)",
    );
    let queries = boss.query(slow).repeat(60);
    if db.protocol == Protocol::Mysql {
        return vec![queries];
    }
    let (one, sync) = (extended(slow), message(b'S', ""));
    let copy = [
        boss.query("COPY at_once FROM STDIN"),
        message(b'd', "33\n"),
        message(b'c', ""),
    ];
    vec![
        queries.clone(),
        [&one[..], &sync].concat().repeat(60),
        [one.repeat(60), sync.clone()].concat(),
        [
            extended("BEGIN"),
            one.repeat(60),
            extended("/* end */ commit"),
            sync,
        ]
        .concat(),
        [copy.concat(), queries].concat(),
    ]
}

#[track_caller]
fn assert_nothing_lands(db: &Database, setup: Setup, batch: &[u8], next: &'static str) {
    let network = Network::before(db.port);
    let gate = setup.settle_after("2s").start(network.port);
    let mut old = sender_of_batches(db, &gate);
    old.write(batch);
    let is_running = db.pick(
        "usename = 'job' AND wait_event = 'PgSleep'",
        "state = 'User sleep'",
    );
    db.wait_for_sessions(is_running, "1");
    network.lose_sessions();

    let new = db.login(gate.port).user(next).token(34);
    wait_until("the new holder", || new.try_open().is_ok());
    let count = || db.direct().run("SELECT count(*) FROM at_once");
    let seen = count();
    thread::sleep(Duration::from_millis(400)); // for several more rows
    db.wait_for_sessions(is_running, "0");
    assert_eq!(count(), seen);
}

fn sender_of_batches(db: &Database, gate: &Gate) -> Client {
    let mut client = db.holder(gate, 33);
    if db.protocol == Protocol::Mysql {
        client.run("BEGIN");
        let twice = client.query("SELECT count(*) FROM writes").repeat(2);
        client.write(&twice).answer().unwrap();
        client.answer().unwrap();
    }
    client
}

/// A relay that can lose all further packets of its connections. The server doesn't notice that.
struct Network {
    port: u16,
    /// The gate's end and the server's end of each connection.
    open: Arc<Mutex<Vec<[TcpStream; 2]>>>,
}

impl Network {
    fn before(server: u16) -> Network {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let network = Network {
            port: listener.local_addr().unwrap().port(),
            open: Arc::default(),
        };
        let (open, callers) = (Arc::clone(&network.open), incoming(listener));
        thread::spawn(move || {
            for gate in callers {
                let server = TcpStream::connect(("127.0.0.1", server)).unwrap();
                let ends = || [gate.try_clone().unwrap(), server.try_clone().unwrap()];
                open.lock().unwrap().push(ends());
                let ([mut requests, mut to_server], [mut to_gate, mut responses]) = (ends(), ends());
                thread::spawn(move || io::copy(&mut requests, &mut to_server));
                thread::spawn(move || {
                    let _is_lost = io::copy(&mut responses, &mut to_gate);
                    let _is_closed = to_gate.shutdown(Shutdown::Both);
                    io::copy(&mut responses, &mut io::sink())
                });
            }
        });
        network
    }

    fn lose_sessions(&self) {
        for [gate, _] in self.open.lock().unwrap().iter() {
            let _is_closed = gate.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for end in self.open.lock().unwrap().iter().flatten() {
            let _is_closed = end.shutdown(Shutdown::Both);
        }
    }
}
