//! A pool with locked and unlocked work, while its gate has no etcd.

use crate::databases::client::{CLOSED, Client};
use crate::databases::database::{Database, assert_error, insert};
use crate::harness::etcd::{self, Etcd, Forwarder, Mode};
use crate::harness::gate::{Gate, Setup, ask, wait_until};

for_both!(
    only_work_without_a_resource_goes_on,
    connection_from_before_etcd_is_fenced_once_etcd_is_there,
    locked_transaction_does_not_wait_for_a_silent_etcd,
);

pub fn is_ready(gate: &Gate, form: &str) -> bool {
    ask("GET", &format!("/readyz{form}")).send(gate.admin).status == 200
}

/// One of several active gates. `endpoints` are separated by commas.
pub fn active_gate(db: &Database, setup: Setup, endpoints: &str, owner_ttl: &str) -> Gate {
    let gate = with_etcd(setup, endpoints, owner_ttl).start(db.port);
    wait_until("an active gate", || is_ready(&gate, "?store"));
    gate
}

fn with_etcd(setup: Setup, endpoints: &str, owner_ttl: &str) -> Setup {
    let endpoints: Vec<_> = endpoints.split(',').collect();
    let store = format!(
        "{{ kind: etcd, active: all, endpoints: {endpoints:?}, prefix: /test/, owner_ttl: {owner_ttl} }}"
    );
    Setup { store, ..setup }
}

fn mixed(db: &Database) -> Setup {
    db.pooled_setup("missing: pass, drain_timeout: 10m")
        .settle_after("2s")
}

fn etcd_behind_a_forwarder() -> (Etcd, Forwarder) {
    let etcd = Etcd::one();
    let way = Forwarder::before(etcd.members[0].client_port);
    (etcd, way)
}

/// The connection ends too, so that a pool connects anew, perhaps to a ready gate.
#[track_caller]
fn assert_needs_the_lease(db: &Database, client: &mut Client, sql: &str) {
    assert_error(client.ask(sql), db.pick("57P03 fencegate: not-owner", CLOSED));
    assert!(client.is_closed());
}

fn only_work_without_a_resource_goes_on(db: &Database) {
    let (_etcd, way) = etcd_behind_a_forwarder();
    let gate = active_gate(db, mixed(db), &way.endpoint(), "6s");
    let connect = || db.login(gate.port).open();
    let (mut used, mut unlocked, mut locked) = (connect(), connect(), db.begin(&gate, "a", 33));
    db.assert_usable(&mut used, 1);
    unlocked.run(&format!("BEGIN; {}", insert(2)));
    locked.run(&insert(33));

    way.set(Mode::Hold);
    wait_until("the end of the lease", || !is_ready(&gate, ""));
    assert!(is_ready(&gate, "?unfenced") && !is_ready(&gate, "?unfenced&store"));
    assert_eq!(gate.command("health --unfenced").0, Some(0));
    assert_needs_the_lease(db, &mut locked, "COMMIT");
    unlocked.run("COMMIT");
    used.run(&insert(3));
    connect().run(&insert(4));
    let named = [db.present("a", 33), db.present("b", 34), db.set("resource", "a")];
    let named = named.map(|named| format!("BEGIN; {named}; {}; COMMIT", insert(0)));
    assert_needs_the_lease(db, &mut unlocked, &named[0]);
    // A new connection has found no ready gate, so it stays for some seconds.
    for sql in &named {
        let mut new = connect();
        db.assert_refused(new.ask(sql), "not-owner");
        new.run("ROLLBACK");
    }
    let mut new = connect();
    wait_until("the end of a new connection", || {
        assert!(new.ask(&named[0]).is_err());
        new.ask("ROLLBACK").is_err()
    });

    way.set(Mode::Pass);
    wait_until("the lease", || is_ready(&gate, "?store"));
    db.assert_usable(&mut used, 5);
    assert_eq!(db.writes(), [1, 2, 3, 4, 5]);
}

fn connection_from_before_etcd_is_fenced_once_etcd_is_there(db: &Database) {
    let (etcd, way) = etcd_behind_a_forwarder();
    way.set(Mode::Cut);
    let gate = with_etcd(mixed(db), &way.endpoint(), "30s").start(db.port);
    let mut client = db.login(gate.port).open();
    client.run(&insert(1));
    way.set(Mode::Pass);
    wait_until("the lease", || is_ready(&gate, "?store"));
    client.run(&format!("BEGIN; {}; {}", db.present("a", 33), insert(33)));
    let other = active_gate(db, mixed(db), &etcd.endpoint(0), "30s");
    db.begin(&other, "a", 34);
    db.assert_refused(client.ask("COMMIT"), "stale-token");
    assert_eq!(db.writes(), [1]);
}

fn locked_transaction_does_not_wait_for_a_silent_etcd(db: &Database) {
    let etcd = Etcd::one();
    let ways = [(); 3].map(|()| Forwarder::before(etcd.members[0].client_port));
    let endpoints = ways.each_ref().map(Forwarder::endpoint).join(",");
    let gate = active_gate(db, mixed(db), &endpoints, "10m");
    let (mut present, mut client) = (db.begin(&gate, "a", 33), db.login(gate.port).open());
    ways.iter().for_each(|way| way.set(Mode::Hold));
    // The first one has begun to wait before the gate knew. The last one needs only the record of its session.
    for (resource, token) in [("b", 1), ("c", 1), ("a", 33)] {
        let locked = client.ask(&format!("BEGIN; {}", db.present(resource, token)));
        assert_error(locked, "store-unavailable: etcd doesn't answer");
        client.run("ROLLBACK");
    }
    client.run(&insert(1));
    present.run(&format!("{}; COMMIT", insert(33)));
    ways.iter().for_each(|way| way.set(Mode::Pass));
    wait_until("a new holder", || {
        let locked = client.ask(&format!("BEGIN; {}", db.present("d", 1)));
        client.run("ROLLBACK");
        locked.is_ok()
    });
}

#[test]
fn short_hang_of_etcd_costs_no_error() {
    let (db, etcd) = (Database::postgres(), etcd::Setup::members(3).start());
    let gate = active_gate(&db, mixed(&db), &etcd.endpoints().join(","), "30s");
    let mut client = db.login(gate.port).open();
    (0..3).for_each(|member| etcd.stop(member));
    client.send(&format!("BEGIN; {}", db.present("a", 1)));
    std::thread::sleep(std::time::Duration::from_secs(1));
    (0..3).for_each(|member| etcd.resume(member));
    client.answer().unwrap();
}

#[test]
fn connection_outlives_the_retirement_of_its_gate() {
    let (db, (etcd, way)) = (Database::postgres(), etcd_behind_a_forwarder());
    let setup = || mixed(&db).upstream("proof: false");
    let gate = active_gate(&db, setup(), &way.endpoint(), "6s");
    let other = active_gate(&db, setup(), &etcd.endpoint(0), "30s");
    let mut client = db.begin(&gate, "a", 33);
    client.run("COMMIT");
    way.set(Mode::Cut);
    db.begin(&other, "a", 34).run("COMMIT");
    other.wait_for_log("another gate has not stopped cleanly");
    wait_until("the end of the lease", || !is_ready(&gate, ""));
    client.run(&insert(1));
    way.set(Mode::Pass);
    wait_until("the lease", || is_ready(&gate, "?store"));
    db.assert_refused(
        client.ask(&format!("BEGIN; {}", db.present("a", 33))),
        "stale-token",
    );
    client.run("ROLLBACK");
    db.assert_usable(&mut client, 2);
}

#[test]
fn a_standby_serves_nothing_without_the_lease() {
    let (db, (_etcd, way)) = (Database::postgres(), etcd_behind_a_forwarder());
    way.set(Mode::Cut);
    let mut one_active = with_etcd(mixed(&db), &way.endpoint(), "30s");
    one_active.store = one_active.store.replace("active: all", "active: one");
    let gate = one_active.start(db.port);
    db.assert_refused(db.login(gate.port).ask("SELECT 1"), "not-owner");
    assert!(!is_ready(&gate, "?unfenced"));
}

#[test]
fn gate_whose_rules_disagree_with_the_others_serves_nothing() {
    let (db, etcd) = (Database::postgres(), Etcd::one());
    let _other = active_gate(&db, db.setup(""), &etcd.endpoint(0), "30s");
    let gate = with_etcd(mixed(&db), &etcd.endpoint(0), "30s").start(db.port);
    gate.wait_for_log("this gate stands by");
    db.assert_refused(db.login(gate.port).ask(&insert(0)), "not-owner");
    assert!(!is_ready(&gate, "?unfenced"));
}
