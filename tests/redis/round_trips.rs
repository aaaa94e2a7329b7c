//! How many round trips to Redis and to etcd an order takes.

use std::cell::Cell;

use crate::harness::etcd::Etcd;
use crate::harness::redis::{Client, RULES, Server, setup};
use crate::harness::round_trips::RoundTrips;
use crate::redis::transactions::{ORDERS, run};

/// Sends an order for each id in one piece. Each has the token that `token` gives.
#[track_caller]
fn order(client: &mut Client, ids: impl IntoIterator<Item = u64>, token: impl Fn() -> u64) {
    let order = |id| format!("MULTI; FENCE {}; INCR orders:{id}; EXEC", token());
    let orders: Vec<String> = ids.into_iter().map(order).collect();
    let replies = run(client, &orders.join("; "));
    let done = replies.matches("+OK; +QUEUED; +QUEUED; [+OK :").count();
    assert_eq!(done, orders.len(), "{replies}");
}

fn new_tokens() -> impl Fn() -> u64 {
    let last = Cell::new(0);
    move || {
        last.update(|last| last + 1);
        last.get()
    }
}

#[test]
fn orders_take_one_round_trip_to_redis_and_the_first_ones_two() {
    let (server, token) = (Server::start(), &new_tokens());
    let trips = RoundTrips::to(server.port);
    let gate = setup(ORDERS).start(trips.port);
    let client = &mut Client::of(gate.port);
    order(client, [1], token);
    trips.assert_exactly(1, "one order", || order(client, [1], token));
    trips.assert_exactly(1, "ten orders", || order(client, 0..10, token));
    trips.assert_exactly(1, "ten orders of one holder", || {
        let same = token();
        order(client, [1; 10], || same);
    });
    // A new holder's mark says that all older writes have settled (S2).
    trips.assert_exactly(3, "three holders of one resource", || {
        order(client, [1; 3], token)
    });
    trips.assert_exactly(2, "the first order", || {
        order(&mut Client::of(gate.port), [1], token)
    });
    trips.assert_exactly(2, "the first ten", || {
        order(&mut Client::of(gate.port), 0..10, token)
    });
}

#[test]
fn a_holder_of_a_connection_takes_two_round_trips_for_its_first_write() {
    let (server, token) = (Server::start(), new_tokens());
    let trips = RoundTrips::to(server.port);
    let gate = setup(RULES).start(trips.port);
    let write = |client: &mut Client| {
        assert_eq!(
            run(client, &format!("FENCE {}; SET orders:1 a", token())),
            "+OK; +OK"
        );
    };
    trips.assert_exactly(2, "the first write", || write(&mut Client::of(gate.port)));
    let client = &mut Client::of(gate.port);
    trips.assert_exactly(1, "a later one", || write(client));
}

#[test]
fn a_user_who_may_not_ask_who_it_is_costs_one_more() {
    let (server, token) = (Server::start(), &new_tokens());
    let acl = "ACL SETUSER narrow on nopass ~* +multi +exec +incr +client|info";
    assert_eq!(server.client().ask(acl), "+OK");
    let trips = RoundTrips::to(server.port);
    let gate = setup(ORDERS).start(trips.port);
    // Two of them are for the login.
    trips.assert_exactly(5, "the first order", || {
        let client = &mut Client::of(gate.port);
        assert_eq!(client.ask("AUTH narrow x"), "+OK");
        order(client, [1], token);
    });
    assert!(!gate.log().contains("doesn't say who a connection is"));
}

#[test]
fn the_first_order_takes_one_round_trip_to_etcd() {
    let (etcd, server, token) = (Etcd::one(), Server::start(), &new_tokens());
    for active in ["one", "all"] {
        let (trips, gate) = RoundTrips::to_etcd(&etcd, active, setup(ORDERS), server.port);
        let mut clients = Vec::new();
        trips.assert_exactly(1, active, || {
            order(clients.push_mut(Client::of(gate.port)), [1], token)
        });
        let sessions = etcd.control().count(&format!("/{active}/session:"));
        assert_eq!(sessions, clients.len() as i64);
    }
}
