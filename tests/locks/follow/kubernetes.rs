//! The election for a Lease, with the real API server.

use std::process::Command;

use serde_json::json;

use super::{Follower, IDLE, electors, ports};
use crate::harness::etcd::wait_for;
use crate::harness::gate::{Gate, RULE, Setup, Stub, ask, program, put, start_with};
use crate::harness::locks::Kubernetes;
use crate::harness::locks::kubernetes::{side_by_side, version};

#[test]
fn a_process_gets_the_number_of_its_first_term_and_no_other() {
    let Some(cluster) = Kubernetes::start_with(&[]) else {
        return;
    };
    side_by_side(
        &cluster,
        &[
            ("scheduler", an_unchanged_scheduler_is_ended_with_its_term),
            (
                "retry",
                a_retry_from_the_first_term_never_gets_the_number_of_the_second,
            ),
            ("ends", each_end_of_a_term_ends_the_command),
            ("predecessor", the_record_of_a_predecessor_gives_no_number),
            ("leftover", a_leftover_process_that_renews_gives_no_number),
            ("coordinated", a_term_without_an_acquire_time_is_followed),
            ("crash", a_crash_ends_the_rest_of_the_command),
            ("rights", three_verbs_on_one_lease_are_enough),
            ("resigns", a_command_that_resigns_at_its_stop_keeps_its_exit_code),
            (
                "habits: renewals",
                electors::a_renewing_leader_keeps_its_term_until_it_releases,
            ),
            (
                "habits: history",
                electors::a_gate_finds_the_term_that_it_has_not_seen,
            ),
            ("http", ports::http_and_tcp),
            ("redis", ports::redis),
            ("postgres", ports::postgres),
            ("mysql", ports::mysql),
        ],
    );
    the_server_is_unavailable(&cluster);
}

/// Writes the Lease as an elector does that takes it. Returns the version.
pub fn elect(cluster: &Kubernetes, lease: &str, holder: &str) -> u64 {
    let now = format!("{:.6}", jiff::Timestamp::now());
    let spec = json!({ "holderIdentity": holder, "acquireTime": now, "renewTime": now, "leaseDurationSeconds": 600 });
    cluster.put_lease(lease, &spec)
}

fn renew(cluster: &Kubernetes, lease: &str) -> u64 {
    let now = format!("{:.6}", jiff::Timestamp::now());
    cluster.patch_lease(lease, &json!({ "spec": { "renewTime": now } }))
}

/// The control plane writes such Leases under coordinated leader election. The server shows the time as `null`.
fn a_term_without_an_acquire_time_is_followed(cluster: &Kubernetes) {
    let choose = |holder| {
        let spec = json!({ "holderIdentity": holder, "acquireTime": "0001-01-01T00:00:00.000000Z" });
        cluster.put_lease("coordinated", &spec)
    };
    let (stub, _gate, url) = gate();
    choose("A");
    let mut b = Follower::start(&cluster.url("coordinated"), "B", &url, IDLE);
    let number = choose("B");
    renew(cluster, "coordinated");
    assert!(write(&b).unwrap() < 300);
    assert_eq!(stub.tokens(), [number]);
    choose("C");
    b.assert_exits(76, "\"C\" has the Lease now");
}

fn gate() -> (Stub, Gate, String) {
    let (stub, gate) = start_with(Setup::rules(RULE));
    let url = format!("http://127.0.0.1:{}", gate.port);
    (stub, gate, url)
}

fn write(follower: &Follower) -> std::io::Result<u16> {
    let reply = ask("PUT", "/orders/1").body("B").try_send(follower.port);
    reply.map(|reply| reply.status)
}

fn an_unchanged_scheduler_is_ended_with_its_term(cluster: &Kubernetes) {
    let (stub, gate, url) = gate();
    elect(cluster, "scheduler", "A");
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let script = format!(
        "exec {} 2>/dev/null",
        cluster.scheduler_arguments("scheduler", 600).join(" ")
    );
    let mut b = Follower::start(
        &cluster.url("scheduler"),
        &format!("{}_*", host.trim()),
        &url,
        &script,
    );
    assert_eq!(write(&b).unwrap(), 428);
    let free = elect(cluster, "scheduler", "");
    let number = b.number();
    wait_for("a renewal", || {
        (version(&cluster.lease("scheduler")) > number).then_some(())
    });
    assert!(write(&b).unwrap() < 300 && number > free);
    assert_eq!(stub.tokens(), [number]);
    b.pause();
    let successor = elect(cluster, "scheduler", "C");
    gate.send(put("/orders/1", successor)).assert_ok();
    let late = ask("PUT", "/orders/1").body("late").spawn(b.port);
    b.signal(libc::SIGCONT);
    assert!(!late.join().unwrap().is_ok_and(|reply| reply.status != 412));
    b.assert_exits(76, "\"C\" has the Lease now");
    assert_eq!(stub.tokens(), [number, successor]);
}

fn a_retry_from_the_first_term_never_gets_the_number_of_the_second(cluster: &Kubernetes) {
    let (stub, gate, url) = gate();
    let mut b = Follower::start(&cluster.url("retry"), "B", &url, IDLE);
    b.pause();
    // These writes have nothing but the identity, so only their order shows that there were two terms.
    let [_, of_c, _] =
        ["B", "C", "B"].map(|holder| cluster.put_lease("retry", &json!({ "holderIdentity": holder })));
    gate.send(put("/orders/1", of_c)).assert_ok();
    let retry = ask("PUT", "/orders/1").body("retry").spawn(b.port);
    b.signal(libc::SIGCONT);
    assert!(!retry.join().unwrap().is_ok_and(|reply| reply.status != 412));
    b.assert_exits(76, "its term has ended");
    assert_eq!(stub.tokens(), [of_c]);
}

fn each_end_of_a_term_ends_the_command(cluster: &Kubernetes) {
    let (mut last, (_stub, _gate, url)) = (0, gate());
    for (next, how) in [
        (None, "was deleted"),
        (Some("B"), "taken anew"),
        (Some(""), "given up"),
    ] {
        let mut b = Follower::start(&cluster.url("ends"), "B", &url, IDLE);
        let spec = json!({ "holderIdentity": "B", "acquireTime": "2020-01-01T00:00:00.000000Z" });
        let number = cluster.put_lease("ends", &spec);
        renew(cluster, "ends");
        cluster.patch_lease(
            "ends",
            &json!({ "metadata": { "labels": { "a": number.to_string() } } }),
        );
        assert!(write(&b).unwrap() < 300 && b.number() == number && number > last);
        last = number;
        match next {
            Some(holder) => drop(elect(cluster, "ends", holder)),
            None => cluster.delete_lease("ends"),
        }
        b.assert_exits(76, how);
        assert!(write(&b).is_err());
    }
}

fn the_record_of_a_predecessor_gives_no_number(cluster: &Kubernetes) {
    let (stub, _gate, url) = gate();
    elect(cluster, "predecessor", "B");
    let b = Follower::start(&cluster.url("predecessor"), "B", &url, IDLE);
    cluster.patch_lease("predecessor", &json!({ "metadata": { "labels": { "a": "b" } } }));
    assert_eq!(write(&b).unwrap(), 428);
    b.assert_says("--identity doesn't match");
    // client-go only renews a Lease that has its identity.
    let number = renew(cluster, "predecessor");
    assert!(write(&b).unwrap() < 300);
    assert_eq!(stub.tokens(), [number]);
}

fn a_leftover_process_that_renews_gives_no_number(cluster: &Kubernetes) {
    let (_stub, _gate, url) = gate();
    elect(cluster, "leftover", "B_0b9c1f2e-7a41-4c55-9d0e-3f6a8b2c4d1e");
    let b = Follower::start(&cluster.url("leftover"), "B_*", &url, IDLE);
    renew(cluster, "leftover");
    assert_eq!(write(&b).unwrap(), 428);
    b.assert_says("counts as another process");
    assert_eq!(
        elect(cluster, "leftover", "B_77777777-7a41-4c55-9d0e-3f6a8b2c4d1e"),
        b.number()
    );
}

fn a_crash_ends_the_rest_of_the_command(cluster: &Kubernetes) {
    let (_stub, _gate, url) = gate();
    let mut b = Follower::start(
        &cluster.url("crash"),
        "B",
        &url,
        "sleep 600 & echo $!; kill -9 $$",
    );
    let child = b.line();
    b.assert_exits(137, "");
    assert!(!crate::harness::processes::is_alive(child));
}

fn three_verbs_on_one_lease_are_enough(cluster: &Kubernetes) {
    let url_for = |account, verbs: &[&str]| {
        format!(
            "kubernetes://default/rights?kubeconfig={}",
            cluster.account(account, verbs, &["rights"])
        )
    };
    let (_stub, _gate, url) = gate();
    let b = Follower::start(&url_for("reader", &["get", "list", "watch"]), "B", &url, IDLE);
    assert_eq!(elect(cluster, "rights", "B"), b.number());
    let mut hold = Command::new(program());
    hold.args([
        "hold",
        "--identity",
        "B",
        "--follow",
        &url_for("blind", &["get", "list"]),
    ]);
    let output = hold.args(["--", "true"]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(125) && said.contains("the verb watch"),
        "{said}"
    );
}

fn a_command_that_resigns_at_its_stop_keeps_its_exit_code(cluster: &Kubernetes) {
    let (_stub, _gate, url) = gate();
    let script = "trap 'echo term' TERM; echo ready; read -r _ || read -r _; echo bye; exit 3";
    let mut b = Follower::start(&cluster.url("resigns"), "B", &url, script);
    assert_eq!(
        (elect(cluster, "resigns", "B"), b.line()),
        (b.number(), "ready".into())
    );
    b.signal(libc::SIGTERM);
    assert_eq!(b.line(), "term");
    elect(cluster, "resigns", "");
    wait_for("the port to close", || write(&b).err());
    assert_eq!(b.tell(""), "bye");
    b.assert_exits(3, "");
}

/// After a restart, the server's cache has no older versions. After a compaction, its etcd has none either.
fn the_server_is_unavailable(cluster: &Kubernetes) {
    let (stub, _gate, url) = gate();
    let start = |lease| {
        elect(cluster, lease, "A");
        Follower::start(&cluster.url(lease), "B", &url, IDLE)
    };
    let [leader, waiter, mut blind, renewed, mut twice, once] =
        ["leader", "waiter", "blind", "renewed", "twice", "once"].map(start);
    let number = elect(cluster, "leader", "B");
    assert_eq!(leader.number(), number);
    [&blind, &renewed].iter().for_each(|follower| follower.pause());
    let mut gap = electors::Gap::before(cluster);
    // A paused process would still find the events in its socket.
    cluster.kill();
    leader.assert_says("keeps its token");
    assert!(write(&leader).unwrap() < 300);
    assert_eq!(ask("GET", "/orders/1").send(waiter.port).status, 503);
    [&twice, &once].iter().for_each(|follower| follower.pause());
    cluster.run();
    for holder in ["B", "C", "B"] {
        elect(cluster, "blind", holder);
        renew(cluster, "renewed");
    }
    gap.write();
    cluster.compact();
    for holder in ["B", "C", "B"] {
        elect(cluster, "twice", holder);
    }
    elect(cluster, "once", "C");
    let first = elect(cluster, "once", "B");
    renew(cluster, "once");
    cluster.restart();
    [&blind, &renewed, &twice, &once]
        .iter()
        .for_each(|follower| follower.signal(libc::SIGCONT));
    blind.assert_exits(76, "a term that hold has missed");
    twice.assert_exits(76, "its term has ended");
    assert_eq!(once.number(), first);
    for waits in [&waiter, &renewed] {
        wait_for("an answer", || (write(waits).unwrap() == 428).then_some(()));
    }
    assert!(write(&leader).unwrap() < 300);
    assert_eq!(stub.tokens(), [number, number]);
    gap.assert_after();
}
