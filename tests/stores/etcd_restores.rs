//! etcd goes back to an older copy while gates run, and neither its cluster id nor its revision shows that.
//!
//! etcd 3.4 has no `--bump-revision`, so writes to another key raise its revision. With a newer etcd, the tests use
//! the `etcdutl` beside it.

use std::process::Command;

use etcd_client::{DeleteOptions, GetOptions};
use fencegate::internals::marks::ledger::Ledger;

use crate::harness::etcd::instance::PREFIX;
use crate::harness::etcd::{Etcd, Forwarder, Instance, Mode, raise, settings, wait_for};
use crate::harness::gate::{Gate, RULE, Setup, Stub, ask, assert_never_backwards, put};

#[test]
fn an_active_gate_stops_at_an_undone_write_until_the_adoption() {
    assert_stops_until_adopted("all");
}

#[test]
fn an_owner_stops_at_an_undone_write_until_the_adoption() {
    assert_stops_until_adopted("one");
}

fn assert_stops_until_adopted(active: &'static str) {
    let mut scene = Scene::new(active);
    let gate = scene.gate();
    wait_to_pass(&gate, 33);
    scene.save();
    wait_to_pass(&gate, 34);
    // A gate that has left the resource reads its mark again.
    wait_for("the leave", || (scene.count("use:") == 0).then_some(()));
    scene.restore();
    scene.assert_stops(&gate);
    adopt(&gate);
    wait_to_pass(&gate, 35);
}

#[test]
fn a_copy_from_before_the_gates_start_is_not_taken_for_a_lost_lease() {
    for active in ["all", "one"] {
        let mut scene = Scene::new(active);
        let mut gate = scene.gate();
        wait_to_pass(&gate, 33);
        gate.stop();
        scene.save();
        gate.start();
        wait_to_pass(&gate, 34);
        scene.restore();
        scene.assert_stops(&gate);
    }
}

#[test]
fn a_gate_that_was_retired_after_the_restore_stops_the_other_gates_too() {
    assert_stops_its_successor("all");
}

#[test]
fn an_owner_that_was_replaced_after_the_restore_stops_its_successor_too() {
    assert_stops_its_successor("one");
}

fn assert_stops_its_successor(active: &'static str) {
    let (scene, gate) = Scene::restored(active);
    let successor = scene.gate_at(&scene.etcd.endpoint(0));
    // These writes replace the mark, and they are more than were lost.
    (35..45).for_each(|token| wait_to_pass(&successor, token));
    scene.assert_stops(&gate);
    scene.assert_stops(&successor);
    adopt(&gate);
    drop(successor);
    wait_to_pass(&gate, 45);
}

#[test]
fn an_idle_gate_notices_the_restore_and_a_restart_does_not_forget_it() {
    for active in ["all", "one"] {
        let (scene, mut gate) = Scene::restored(active);
        scene.path.set(Mode::Pass);
        wait_for("a doubt", || is_doubtful(&gate).then_some(()));
        gate.start();
        scene.assert_stops(&gate);
    }
}

#[test]
fn a_standby_notices_that_a_write_of_the_dead_owner_is_undone() {
    let mut scene = Scene::new("one");
    let mut owner = scene.gate();
    wait_to_pass(&owner, 33);
    scene.save();
    wait_to_pass(&owner, 34);
    let mut standby = Instance::start(settings(vec![scene.path.endpoint()]));
    wait_for("the standby's look", || standby.agent.status().owner);
    scene.path.set(Mode::Cut);
    owner.kill();
    scene.restore();
    scene.path.set(Mode::Pass);
    wait_for("a doubt", || {
        assert!(standby.is_quiet(), "the standby has taken over");
        standby.agent.status().history
    });
}

#[test]
fn an_older_turn_stops_a_gate_even_if_its_stamp_is_there() {
    let (scene, gate) = Scene::restored("all");
    let control = scene.etcd.control();
    let all = || Some(GetOptions::new().with_prefix());
    for stamp in control
        .must(async |mut client| client.get(format!("{PREFIX}stamp:"), all()).await)
        .kvs()
    {
        control.put(stamp.key_str().unwrap(), "");
    }
    scene.path.set(Mode::Pass);
    wait_for("a doubt", || {
        assert!(!passes(&gate, 35), "a raise has landed in the older copy");
        is_doubtful(&gate).then_some(())
    });
    scene.assert_stops(&gate);
}

#[test]
fn a_prefix_that_was_deleted_and_begun_again_is_no_adoption() {
    let scene = Scene::new("all");
    let gate = scene.gate();
    wait_to_pass(&gate, 34);
    scene.path.set(Mode::Cut);
    let all = || Some(DeleteOptions::new().with_prefix());
    scene
        .etcd
        .control()
        .must(async |mut client| client.delete(PREFIX, all()).await);
    let (_instance, founder) = Instance::owning(settings(scene.etcd.endpoints()));
    founder.ledger.close(true).unwrap();
    scene.assert_stops(&gate);
    adopt(&gate);
    wait_to_pass(&gate, 35);
}

#[test]
fn a_restore_that_loses_nothing_stops_no_gate() {
    let mut scene = Scene::new("all");
    let gate = scene.gate();
    wait_to_pass(&gate, 34);
    scene.path.set(Mode::Cut);
    scene.save();
    scene.restore();
    scene.path.set(Mode::Pass);
    wait_to_pass(&gate, 35);
}

#[test]
fn old_stamps_are_deleted_and_their_gate_goes_on() {
    let scene = Scene::new("all");
    let gate = scene.gate();
    wait_to_pass(&gate, 33);
    scene.path.set(Mode::Cut);
    let control = scene.etcd.control();
    (0..40).for_each(|run| control.put(&format!("{PREFIX}stamp:{run}"), ""));
    let _other = scene.gate_at(&scene.etcd.endpoint(0));
    wait_for("the deletions", || (scene.count("stamp:") == 32).then_some(()));
    scene.path.set(Mode::Pass);
    wait_to_pass(&gate, 34);
}

#[test]
fn an_owner_writes_no_mark_into_an_older_copy() {
    let mut scene = Scene::new("one");
    let (mut instance, owner) = Instance::owning(settings(vec![scene.path.endpoint()]));
    scene.save();
    owner.insist(&raise("a", 34));
    scene.restore();
    scene.path.set(Mode::Pass);
    wait_for("the tenure's end", || {
        assert!(owner.make(raise("b", 1)).is_err());
        owner.ledger.end_reason()
    });
    assert!(instance.ended().contains("older copy"));
    assert_eq!(scene.count("mark/"), 0);
}

struct Scene {
    etcd: Etcd,
    /// The gates' way to etcd.
    path: Forwarder,
    stub: Stub,
    active: &'static str,
}

impl Scene {
    fn new(active: &'static str) -> Scene {
        let etcd = Etcd::one();
        Scene {
            path: Forwarder::before(etcd.members[0].client_port),
            stub: Stub::start(),
            etcd,
            active,
        }
    }

    /// The gate has passed 34, and is cut off. etcd has 33.
    fn restored(active: &'static str) -> (Scene, Gate) {
        let mut scene = Scene::new(active);
        let gate = scene.gate();
        wait_to_pass(&gate, 33);
        scene.save();
        wait_to_pass(&gate, 34);
        scene.restore();
        (scene, gate)
    }

    fn gate(&self) -> Gate {
        self.gate_at(&self.path.endpoint())
    }

    fn gate_at(&self, endpoint: &str) -> Gate {
        let active = self.active;
        let setup = Setup {
            store: format!(
                "{{ kind: etcd, endpoints: [{endpoint:?}], prefix: {PREFIX}, active: {active}, owner_ttl: 5s }}"
            ),
            ..Setup::rules(RULE)
        };
        setup.settle_after("500ms").start(self.stub.port)
    }

    fn count(&self, folder: &str) -> i64 {
        self.etcd.control().count(&format!("{PREFIX}{folder}"))
    }

    fn save(&self) {
        self.etcd.snapshot(&self.etcd.path("copy"));
    }

    /// It leaves the gates cut off, so that they never see a lower revision.
    fn restore(&mut self) {
        self.path.set(Mode::Cut);
        self.etcd.restore_with_higher_revision(&self.etcd.path("copy"));
    }

    /// Lets the gates reach etcd. The old holder tries until this gate has stopped.
    #[track_caller]
    fn assert_stops(&self, gate: &Gate) {
        self.path.set(Mode::Pass);
        wait_for("a doubt", || {
            assert!(!passes(gate, 33), "33 has passed after 34");
            is_doubtful(gate).then_some(())
        });
        gate.send(put("/orders/1", 99)).assert_status(503, "not-owner");
        assert_never_backwards(&self.stub.journal());
    }
}

fn passes(gate: &Gate, token: u64) -> bool {
    put("/orders/1", token)
        .try_send(gate.port)
        .is_ok_and(|reply| reply.status == 200)
}

#[track_caller]
fn wait_to_pass(gate: &Gate, token: u64) {
    wait_for("a write to pass", || passes(gate, token).then_some(()));
}

fn is_doubtful(gate: &Gate) -> bool {
    ask("GET", "/readyz").send(gate.admin).json()["store"] == "doubtful"
}

/// Repeats `store adopt` until the restored leases have ended.
fn adopt(gate: &Gate) {
    let mut command = Command::new(&gate.setup.program);
    command
        .args(["store", "adopt", "--reason", "restored", "-c"])
        .arg(gate.folder.path().join("fencegate.yaml"));
    wait_for("the adoption", || {
        command.output().unwrap().status.success().then_some(())
    });
}
