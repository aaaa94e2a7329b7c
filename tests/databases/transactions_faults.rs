//! `scope: transaction` while the server or etcd fails.

use crate::databases::database::{Database, insert};
use crate::harness::etcd::{Etcd, Forwarder, Mode};
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{Setup, TIMEOUT, ask, wait_until};
use crate::harness::relay::Way;

for_both!(
    lost_commit_keeps_only_its_own_resource_in_doubt,
    lost_idle_transaction_leaves_no_doubt,
    silent_server_ends_the_connection_and_leaves_a_doubt,
    owner_that_loses_etcd_ends_its_connections,
);

fn lost_commit_keeps_only_its_own_resource_in_doubt(db: &Database) {
    let relay = db.relay();
    let gate = db
        .pooled_setup("drain_timeout: 3s")
        .upstream("proof: false")
        .start(relay.port);
    let mut old = db.begin(&gate, "a", 33);
    relay.hold_open(Way::Up, 2 * TIMEOUT, 1);
    old.send("COMMIT");
    wait_until("the COMMIT", || relay.is_holding());
    relay.cut(1);
    relay.calm();
    db.assert_outage(&gate, old.answer(), "upstream-failed");
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 1.0);
    let mut new = db.login(gate.port).open();
    db.assert_refused(new.ask(&format!("BEGIN; {}", db.present("a", 34))), "draining");
    new.run("ROLLBACK");
    db.assert_usable(&mut new, 1);
}

fn lost_idle_transaction_leaves_no_doubt(db: &Database) {
    let relay = db.relay();
    let gate = db.pooled_setup("").start(relay.port);
    let mut old = db.begin(&gate, "a", 33);
    old.run(&insert(33));
    relay.cut(1);
    assert!(db.final_writes().is_empty());
    db.begin(&gate, "a", 34);
}

fn silent_server_ends_the_connection_and_leaves_a_doubt(db: &Database) {
    let relay = db.relay();
    let gate = db
        .pooled_setup("")
        .upstream("response_timeout: 3s")
        .upstream("proof: false")
        .start(relay.port);
    let mut old = db.begin(&gate, "a", 33);
    relay.hold_open(Way::Up, 2 * TIMEOUT, 1);
    old.send("COMMIT");
    wait_until("the COMMIT", || relay.is_holding());
    let mut new = db.login(gate.port).open();
    new.send(&format!("BEGIN; {}", db.present("a", 34)));
    db.assert_outage(&gate, old.answer(), "upstream-timeout");
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 1.0);
}

fn owner_that_loses_etcd_ends_its_connections(db: &Database) {
    let etcd = Etcd::one();
    let forwarder = Forwarder::before(etcd.members[0].client_port);
    let endpoint = forwarder.endpoint();
    let setup = Setup {
        store: format!("{{ kind: etcd, endpoints: [{endpoint:?}], prefix: /test/, owner_ttl: 4s }}"),
        ..db.pooled_setup("").settle_after("1s")
    };
    let gate = setup.start(db.port);
    wait_until("an active instance", || {
        ask("GET", "/readyz").send(gate.admin).status == 200
    });
    let (mut open, mut idle) = (db.begin(&gate, "a", 33), db.login(gate.port).open());
    open.run(&insert(33));
    forwarder.set(Mode::Hold);
    assert!(db.final_writes().is_empty());
    db.assert_outage(&gate, open.ask("COMMIT"), "not-owner");
    db.assert_outage(&gate, idle.ask("SELECT 1"), "not-owner");
    assert!(db.login(gate.port).try_open().is_err());
}
