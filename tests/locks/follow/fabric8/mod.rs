//! The real elector of fabric8 5.12, which raises `leaseTransitions` at each renewal.

use std::process::Command;
use std::time::Duration;

use super::Follower;
use super::electors::{assert_writes, guarded, mark_of};
use crate::harness::backends::installed;
use crate::harness::etcd::wait_for;
use crate::harness::gate::put;
use crate::harness::locks::Kubernetes;
use crate::harness::locks::zookeeper::SMALL_JVM;
use crate::harness::processes::send_signal;

#[test]
#[ignore = "downloads fabric8 with Maven"]
fn a_leader_keeps_its_number_until_another_takes_the_lease() {
    let Some(cluster) = Kubernetes::start() else {
        return;
    };
    let (stub, mut gate) = guarded(&cluster, "fabric8", "confirm: true");
    let (url, elector) = (format!("http://127.0.0.1:{}", gate.port), elector(&cluster));
    let start = |identity: &str| {
        let script = format!("{elector} {LEASE} {identity}");
        let mut follower = Follower::start(&cluster.url(LEASE), identity, &url, &script);
        (follower.line().parse::<i32>().unwrap(), follower)
    };
    let (process, mut a) = start("A");
    let (first, (_, b)) = (a.number(), start("B"));
    assert_writes_after_renewals(&cluster, &a);
    gate.stop();
    gate.start_on_its_ports();
    assert_writes_after_renewals(&cluster, &a);

    send_signal(process, libc::SIGSTOP);
    a.pause();
    let second = b.number();
    wait_for("the watch", || (mark_of(&gate, "orders") == second).then_some(()));
    gate.send(put("/orders/1", first))
        .assert_status(412, "stale-token");
    send_signal(process, libc::SIGCONT);
    a.signal(libc::SIGCONT);
    a.assert_exits(76, "\"B\" has the Lease now");
    assert_writes_after_renewals(&cluster, &b);
    assert_eq!(stub.tokens(), [first, first, second]);
}

/// Fetches the library, and returns the command of a contender.
fn elector(cluster: &Kubernetes) -> String {
    let jars = cluster.pki.show("classpath");
    let mut maven = Command::new(installed("mvn"));
    maven.args([
        "-B",
        "-q",
        "dependency:build-classpath",
        &format!("-Dmdep.outputFile={jars}"),
    ]);
    let status = maven
        .current_dir(FOLDER)
        .env("MAVEN_OPTS", SMALL_JVM.join(" "))
        .status();
    assert!(status.expect("this test needs Maven").success());
    format!(
        "exec java {} -Dkubeconfig='{}' -cp \"$(cat '{jars}')\" '{FOLDER}/Elector.java'",
        SMALL_JVM.join(" "),
        cluster.kubeconfig()
    )
}

fn assert_writes_after_renewals(cluster: &Kubernetes, leader: &Follower) {
    let count = || cluster.lease(LEASE)["spec"]["leaseTransitions"].as_u64().unwrap();
    let before = count();
    wait_for("five renewals", || {
        std::thread::sleep(Duration::from_millis(500));
        (count() >= before + 5).then_some(())
    });
    assert_writes(leader, "/orders/1");
}

const LEASE: &str = "fabric8-orders";
const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/locks/follow/fabric8");
