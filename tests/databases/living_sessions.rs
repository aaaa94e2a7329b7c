//! With several active gates and no `upstream.username`, only a new holder's login can end an old session. Whatever
//! happens to the gates or to etcd, that login must hear of a statement that has outlasted `settle_after`.

use crate::databases::client::Client;
use crate::databases::database::Database;
use crate::harness::etcd::{Etcd, Forwarder, Mode};
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{Gate, Setup, ask, wait_until, waiting};
use crate::harness::relay::Relay;

for_both!(
    session_outlasts_the_retirement_of_its_gate,
    session_is_published_when_etcd_is_back,
    holder_that_waits_already_looks_before_its_raise_ends,
    session_outlasts_the_change_from_one_active_gate_to_all,
);

fn session_outlasts_the_retirement_of_its_gate(db: &Database) {
    let scene = Scene::new(db);
    let old = scene.old_gate("all");
    let lease = scene.etcd.control().lease_of(&scene.key_below("all:alive/"));
    let new = scene.new_gate();
    let lock = scene.lose_answer(&old);
    old.signal(libc::SIGSTOP);
    // On a busy machine, the lease has run out by now.
    let _has_run_out = scene
        .etcd
        .control()
        .must(async |mut client| Ok(client.lease_revoke(lease).await.is_err()));
    new.wait_for_log("another gate has not stopped cleanly");
    scene.to_etcd.set(Mode::Pass);
    old.signal(libc::SIGCONT);
    wait_until("its new membership", || scene.count("all:alive/") == 2);
    assert_ended(db.holder(&new, 34), lock);
}

fn session_is_published_when_etcd_is_back(db: &Database) {
    let scene = Scene::new(db);
    let old = scene.old_gate("all");
    let lock = scene.lose_answer(&old);
    scene.to_etcd.set(Mode::Pass);
    assert_ended(db.holder(&scene.new_gate(), 34), lock);
}

fn holder_that_waits_already_looks_before_its_raise_ends(db: &Database) {
    let scene = Scene::new(db);
    let (old, new) = (scene.old_gate("all"), scene.new_gate());
    scene.etcd.control().prevent_retirement(PREFIX);
    let lock = scene.lose_answer(&old);
    let holder = db.login(new.port).token(34).spawn();
    wait_until("the new holder", || waiting(&new) == 1);
    scene.to_etcd.set(Mode::Pass);
    assert_ended(holder.join().unwrap(), lock);
}

fn session_outlasts_the_change_from_one_active_gate_to_all(db: &Database) {
    let scene = Scene::new(db);
    let mut old = scene.old_gate("one");
    let lock = scene.lose_answer(&old);
    scene.to_etcd.set(Mode::Pass);
    assert_eq!(old.stop(), Some(0));
    assert_ended(db.holder(&scene.new_gate(), 34), lock);
}

/// Frees the row that the old statement has waited for. That statement must not change it any more.
#[track_caller]
fn assert_ended(mut new: Client, mut lock: Client) {
    lock.run("ROLLBACK");
    assert_eq!(new.run("SELECT n FROM latch FOR UPDATE"), ["0"]);
}

struct Scene<'d> {
    db: &'d Database,
    etcd: Etcd,
    /// The old gate's way to etcd.
    to_etcd: Forwarder,
    relay: Relay,
}

impl Scene<'_> {
    fn new(db: &Database) -> Scene<'_> {
        let (etcd, relay) = (Etcd::one(), db.relay());
        let to_etcd = Forwarder::before(etcd.endpoint(0).rsplit(':').next().unwrap().parse().unwrap());
        Scene {
            db,
            etcd,
            to_etcd,
            relay,
        }
    }

    fn old_gate(&self, active: &str) -> Gate {
        self.gate(&self.to_etcd.endpoint(), active)
    }

    fn new_gate(&self) -> Gate {
        self.gate(&self.etcd.endpoint(0), "all")
    }

    fn gate(&self, endpoint: &str, active: &str) -> Gate {
        let setup = Setup {
            store: format!("{{ kind: etcd, endpoints: [{endpoint:?}], prefix: {PREFIX}, active: {active} }}"),
            ..self.db.setup("drain_timeout: 1m").settle_after("500ms")
        };
        let gate = setup.start(self.relay.port);
        wait_until("readiness", || {
            ask("GET", "/readyz").send(gate.admin).status == 200
        });
        gate
    }

    /// Cuts the gate off from etcd, and from a statement of holder 33 that waits for the returned session's lock.
    /// Returns when `settle_after` is over.
    fn lose_answer(&self, gate: &Gate) -> Client {
        let mut old = self.db.holder(gate, 33);
        let lock = self.db.lock_latch();
        // The gate sends PostgreSQL a request to cancel, which can get lost as well.
        old.send(&self.db.uncancellable());
        self.db.wait_until_blocked();
        wait_until("the session's record", || self.count("session:") == 1);
        self.to_etcd.set(Mode::Cut);
        self.relay.cut(1);
        self.db.assert_outage(gate, old.answer(), "upstream-failed");
        wait_for_metric(gate, "fencegate_in_doubt_writes", &[], 0.0);
        self.db.wait_until_blocked();
        lock
    }

    fn count(&self, folder: &str) -> i64 {
        self.etcd.control().count(&format!("{PREFIX}{folder}"))
    }

    fn key_below(&self, folder: &str) -> String {
        let all = || Some(etcd_client::GetOptions::new().with_prefix());
        let found = self
            .etcd
            .control()
            .must(async |mut client| client.get(format!("{PREFIX}{folder}"), all()).await);
        found.kvs()[0].key_str().unwrap().to_owned()
    }
}

const PREFIX: &str = "/living/";
