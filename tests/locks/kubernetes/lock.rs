//! Who gets a Lease, when, and with which number.

use std::time::{Duration, Instant};

use serde_json::json;

use super::{held_by, job_of, number_of, slowly, start, wait_for_renewal};
use crate::harness::locks::Kubernetes;
use crate::harness::locks::kubernetes::{Scenario, version};
use crate::locks::hold::{hold, signal};
use crate::locks::names::{Running, assert_ends, assert_observer_finds};
use crate::locks::services::{Lock, assert_excludes_and_counts, assert_late_write_is_refused};

pub const ALL: &[Scenario] = &[
    ("like every lock", like_every_lock),
    ("a late write is refused", late_write),
    ("kube-scheduler and hold exclude each other", scheduler),
    ("edits by others are kept, and are no loss", edits),
    ("a deletion and a foreign holder are losses", losses),
    ("numbers grow across a deletion and a retake", numbers),
    ("a waiter gives the holder of a deleted Lease its time", orphan),
    ("a try takes the Lease of a dead holder", dead_holder),
    (
        "a try sees the renewal of a holder with a wrong clock",
        wrong_clock,
    ),
    ("Pekko keeps its Lease between two heartbeats", pekko),
    ("an abandoned Lease is not busy", short_wait),
    ("several Leases, and --at-least", several),
];

fn like_every_lock(cluster: &Kubernetes) {
    assert_excludes_and_counts(&Lock {
        url: cluster.url("every"),
        ttl: "30s",
        options: &[],
    });
    assert_observer_finds(&cluster.url(""), &cluster.url(""), &["--name", "every.other"]);
}

fn late_write(cluster: &Kubernetes) {
    assert_late_write_is_refused(
        &Lock {
            url: cluster.url("late"),
            ttl: "10s",
            options: &[],
        },
        "integer",
    );
}

fn scheduler(cluster: &Kubernetes) {
    let url = cluster.url("scheduler");
    let (job, first) = start(job_of(&url, "10s"));
    let ours = cluster.holder("scheduler");
    let scheduler = cluster.scheduler("scheduler", 6);
    slowly("the scheduler's first try", || {
        scheduler.log().contains("attempting to acquire")
    });
    // These take longer than the scheduler's own duration.
    (0..3).for_each(|_| wait_for_renewal(cluster, "scheduler"));
    assert_eq!(cluster.holder("scheduler"), ours);
    assert_eq!(job.finish(), Some(0));
    slowly("the scheduler's term", || {
        !["", &ours].contains(&&*cluster.holder("scheduler"))
    });

    let theirs = cluster.holder("scheduler");
    assert_ends(hold(&url, &["--try"], "true"), 75, &[]);
    assert_ends(hold(&url, &["--wait", "7s"], "true"), 75, &[]);
    assert_eq!(cluster.holder("scheduler"), theirs);
    scheduler.pause(true);
    let last = version(&cluster.lease("scheduler"));
    let (job, second) = start(job_of(&url, "30s"));
    assert!(first < last && last < second);
    scheduler.pause(false);
    slowly("the scheduler's loss", || {
        scheduler.log().contains("Leaderelection lost")
    });
    assert_eq!(job.finish(), Some(0));
}

fn edits(cluster: &Kubernetes) {
    cluster.put_lease("edits", &json!({ "leaseTransitions": i32::MAX }));
    let owners = json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": "a", "uid": "1" }]);
    cluster.patch_lease(
        "edits",
        &json!({ "metadata": { "annotations": { "a": "b" }, "ownerReferences": owners } }),
    );
    let (job, number) = start(job_of(&cluster.url("edits"), "9500ms"));
    let lease = cluster.lease("edits");
    let holder = lease["spec"]["holderIdentity"].as_str().unwrap();
    assert!(holder.starts_with("fencegate_") && holder.contains(&format!("_{}_", job.0.id())));
    assert_eq!(lease["spec"]["leaseDurationSeconds"], 10);
    assert_eq!(
        lease["metadata"]["annotations"]["fencegate/token"],
        format!("{number} {holder}")
    );
    cluster.patch_lease("edits", &json!({ "metadata": { "labels": { "first": "1" } } }));
    wait_for_renewal(cluster, "edits");
    cluster.patch_lease("edits", &json!({ "metadata": { "labels": { "second": "2" } } }));
    assert_eq!(job.finish(), Some(0));
    let metadata = &cluster.lease("edits")["metadata"];
    assert_eq!(metadata["labels"], json!({ "first": "1", "second": "2" }));
    assert_eq!(
        (&metadata["annotations"], &metadata["ownerReferences"]),
        (&json!({ "a": "b" }), &owners)
    );
    assert_eq!(cluster.holder("edits"), "");
}

fn losses(cluster: &Kubernetes) {
    let [mut deleted, mut copied, mut stolen] =
        ["deleted", "copied", "stolen"].map(|name| start(job_of(&cluster.url(name), "10s")).0);
    cluster.delete_lease("deleted");
    let spec = cluster.lease("copied")["spec"].clone();
    cluster.delete_lease("copied");
    cluster.put_lease("copied", &spec);
    cluster.put_lease("stolen", &held_by("thief", 60, 0));
    for job in [&mut deleted, &mut copied, &mut stolen] {
        assert_eq!(job.ended().code(), Some(76));
    }
    assert!(cluster.lease("deleted").is_null());
    assert_eq!(cluster.lease("stolen")["spec"], held_by("thief", 60, 0));
}

fn numbers(cluster: &Kubernetes) {
    let url = cluster.url("numbers");
    let (first, retaken) = (number_of(&url, &[]), number_of(&url, &[]));
    assert_eq!(cluster.lease("numbers")["spec"]["leaseTransitions"], 1);
    cluster.delete_lease("numbers");
    assert!(first < retaken && retaken < number_of(&url, &[]));
}

fn orphan(cluster: &Kubernetes) {
    cluster.put_lease("orphan", &held_by("other", 8, 0));
    let (mut waiter, _messages) = abandoned(job_of(&cluster.url("orphan"), "30s"));
    let since = Instant::now();
    cluster.delete_lease("orphan");
    waiter.line();
    assert!(since.elapsed() >= Duration::from_secs(8));
}

fn dead_holder(cluster: &Kubernetes) {
    let url = cluster.url("dead");
    let (mut job, number) = start(job_of(&url, "4s"));
    signal(&job.0, libc::SIGKILL);
    job.ended();
    let mut printed = String::new();
    slowly("a try that succeeds", || {
        let code;
        (code, printed) = crate::locks::hold::run(hold(&url, &["--try"], "echo $FENCING_TOKEN"));
        assert!(code == 0 || code == 75, "{printed}");
        code == 0
    });
    assert!(number < printed.lines().next().unwrap().parse().unwrap());
}

fn wrong_clock(cluster: &Kubernetes) {
    for (name, next) in [("renews", held_by("other", 600, 1)), ("releases", json!({}))] {
        cluster.put_lease(name, &held_by("other", 600, 0));
        let (mut job, _messages) = abandoned(hold(&cluster.url(name), &["--try"], "true"));
        cluster.put_lease(name, &next);
        assert_eq!(job.ended().code(), Some(75));
    }
}

fn pekko(cluster: &Kubernetes) {
    let url = cluster.url("pekko");
    let heartbeat = |seconds_ago| {
        let time = jiff::Timestamp::now() - Duration::from_secs(seconds_ago);
        let time = format!("{time:.6}");
        cluster.put_lease(
            "pekko",
            &json!({ "holderIdentity": "app@node", "acquireTime": time }),
        )
    };
    heartbeat(11);
    assert_ends(hold(&url, &["--ttl", "4s", "--try"], "true"), 75, &[]);
    assert_ends(hold(&url, &["--ttl", "4s", "--wait", "6s"], "true"), 75, &[]);
    assert!(heartbeat(121) < number_of(&url, &["--ttl", "10s", "--try"]));
}

fn short_wait(cluster: &Kubernetes) {
    cluster.put_lease("short", &held_by("other", 600, 0));
    let waiter = hold(&cluster.url("short"), &["--wait", "5s"], "true");
    assert_ends(waiter, 125, &["can't be taken: the Lease seems abandoned"]);
}

fn several(cluster: &Kubernetes) {
    let options = ["--name", "one", "--name", "two", "--try", "--at-least", "10m"];
    let mut job = Running::start(hold(&cluster.url(""), &options, "echo $FENCING_TOKENS"));
    let line = job.line();
    assert!(line.starts_with("one=") && line.contains(",two="), "{line}");
    assert_ends(
        hold(&cluster.url("two"), &["--try"], "true"),
        75,
        &[line.rsplit('=').next().unwrap()],
    );
    signal(&job.0, libc::SIGTERM);
    job.ended();
    assert_eq!(cluster.holder("one") + &cluster.holder("two"), "");
}

/// Starts a contender, and waits until it has seen the Lease held.
fn abandoned(mut command: std::process::Command) -> (Running, impl Sized) {
    command.stderr(std::process::Stdio::piped());
    let mut job = Running::start(command);
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(job.0.stderr.take().unwrap()));
    assert!(lines.any(|line| line.unwrap().contains("seems abandoned")));
    (job, lines)
}
