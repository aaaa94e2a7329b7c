//! Leases at a real API server. The scenarios of one test share a server, and each has its own Lease.

mod credentials;
mod faults;
mod gate;
mod kubeconfig;
mod lock;
mod unreadable;
mod urls;

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::harness::etcd::wait_for;
use crate::harness::gate::sleep_until;
use crate::harness::locks::Kubernetes;
use crate::harness::locks::kubernetes::side_by_side;
use crate::locks::hold::{hold, run};
use crate::locks::names::Running;

#[test]
fn a_lease_is_a_lock() {
    let Some(cluster) = Kubernetes::start_with(&[]) else {
        return;
    };
    side_by_side(
        &cluster,
        &[lock::ALL, faults::ALL, credentials::ALL, gate::ALL].concat(),
    );
}

#[test]
fn a_job_and_a_gate_outlast_a_restart_and_a_compaction() {
    let Some(cluster) = Kubernetes::start() else {
        return;
    };
    let account = cluster.account("job", &["get", "create", "update"], &[]);
    let (url, compacted) = (url_with("restart", &account), gate::Compacted::before(&cluster));
    // The lease has to outlast the server's start, which can take a minute on a busy machine.
    let (job, number) = start(hold(
        &url,
        &["--ttl", "120s", "--grace", "1s"],
        "echo $FENCING_TOKEN; exec cat",
    ));
    // A Lease is renewed after an eighth of its ttl.
    let renewal_is_due = Instant::now() + Duration::from_secs(17);
    let mut waiter = Running::start(job_of(&url, "120s"));
    cluster.compact();
    cluster.kill();
    sleep_until(renewal_is_due);
    let renewed = format!("{:.6}", jiff::Timestamp::now());
    cluster.run();
    slowly("a renewal", || {
        cluster.lease("restart")["spec"]["renewTime"].as_str() > Some(&renewed)
    });
    compacted.assert_after(&cluster);
    assert_eq!(job.finish(), Some(0));
    assert!(number < waiter.line().parse().unwrap());
}

/// A job that prints its number, and runs until its input ends.
fn job_of(url: &str, ttl: &str) -> Command {
    hold(url, &["--ttl", ttl], "echo $FENCING_TOKEN; exec cat")
}

fn start(job: Command) -> (Running, u64) {
    let mut running = Running::start(job);
    let number = running.line().parse().unwrap();
    (running, number)
}

/// Runs a short job, and returns its number.
#[track_caller]
fn number_of(url: &str, options: &[&str]) -> u64 {
    let (code, printed) = run(hold(url, options, "echo $FENCING_TOKEN"));
    assert_eq!(code, 0, "{printed}");
    printed.lines().next().unwrap().parse().unwrap()
}

fn url_with(lease: &str, kubeconfig: &str) -> String {
    format!("kubernetes://default/{lease}?kubeconfig={kubeconfig}")
}

/// The `spec` of another elector, whose clock is years behind.
fn held_by(holder: &str, seconds: u64, renewal: u64) -> Value {
    json!({
        "holderIdentity": holder,
        "leaseDurationSeconds": seconds,
        "acquireTime": "2020-01-01T00:00:00.000000Z",
        "renewTime": format!("2020-01-01T00:00:00.{renewal:06}Z"),
    })
}

#[track_caller]
fn wait_for_renewal(cluster: &Kubernetes, lease: &str) {
    let renewed = || cluster.lease(lease)["spec"]["renewTime"].clone();
    let before = renewed();
    slowly("a renewal", || renewed() != before);
}

/// Waits with pauses, because each check costs the server a TLS handshake.
#[track_caller]
fn slowly(what: &str, mut is: impl FnMut() -> bool) {
    wait_for(what, || {
        std::thread::sleep(Duration::from_millis(200));
        is().then_some(())
    });
}
