//! How many round trips to the server and to etcd a new holder takes.

use crate::databases::client::Client;
use crate::databases::database::{Database, insert};
use crate::harness::etcd::Etcd;
use crate::harness::round_trips::RoundTrips;

for_both!(
    gate_adds_no_round_trip_on_an_open_connection,
    first_write_takes_one_round_trip_to_etcd,
);

/// A transaction of four queries.
fn order(db: &Database, client: &mut Client, token: u64) {
    for sql in ["BEGIN", &db.present("a", token), &insert(token), "COMMIT"] {
        client.run(sql);
    }
}

fn gate_adds_no_round_trip_on_an_open_connection(db: &Database) {
    let (trips, mut tokens) = (RoundTrips::to(db.port), 1..);
    let mut token = || tokens.next().unwrap();
    let gate = db.pooled_setup("").start(trips.port);
    let client = &mut db.login(gate.port).open();
    trips.assert_exactly(4, "four statements", || order(db, client, token()));
    trips.assert_exactly(1, "one query", || {
        client.run(&format!(
            "BEGIN; {}; {}; COMMIT",
            db.present("a", token()),
            insert(0)
        ));
    });
    if db.pick(false, true) {
        client.run("SET autocommit = 0");
        trips.assert_exactly(3, "three statements without autocommit", || {
            for sql in [&db.present("a", token()), &insert(0), "COMMIT"] {
                client.run(sql);
            }
        });
    }

    let gate = db.setup("").start(trips.port);
    let client = &mut db.holder(&gate, token());
    trips.assert_exactly(1, "a statement of a session", || drop(client.run(&insert(0))));
    // In MySQL, a session's new token needs a new login.
    if db.pick(true, false) {
        trips.assert_exactly(2, "a new token and a statement", || {
            client.run(&format!("SET fencegate.token = {}", token()));
            client.run(&insert(0));
        });
    }
}

fn first_write_takes_one_round_trip_to_etcd(db: &Database) {
    let (etcd, mut tokens) = (Etcd::one(), 1..);
    let mut token = || tokens.next().unwrap();
    let (trips, gate) = RoundTrips::to_etcd(&etcd, "all", db.pooled_setup(""), db.port);
    let mut clients = Vec::new();
    trips.assert_exactly(1, "a transaction", || {
        order(db, clients.push_mut(db.login(gate.port).open()), token());
    });
    assert_eq!(etcd.control().count("/all/session:"), clients.len() as i64);

    let (trips, gate) = RoundTrips::to_etcd(&etcd, "one", db.setup(""), db.port);
    trips.assert_exactly(1, "a session", || {
        clients.push_mut(db.holder(&gate, token())).run(&insert(0));
    });
    assert!(etcd.control().count("/one/session:") > 0);
}
