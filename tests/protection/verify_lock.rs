//! `verify` raises no mark that could shut out the true holders, unless the user confirms it.

use std::fs;
use std::process::Stdio;

use super::{Job, orders};
use crate::harness::backends::Apache;
use crate::harness::gate::{RULE, Setup, fences, put, rule_with, start_with, wait_until};
use crate::harness::processes::send_signal;

#[test]
fn it_asks_unless_the_gate_knows_this_lock_and_wants_a_token() {
    let (job, store) = (Job::new(), Apache::start());
    let guard = |lock: &str| format!("locks: [{{ name: job, lock: {lock}, resource: bucket/orders }}]");
    let cases = [
        (
            Setup::default(),
            2,
            "It raises the mark of bucket/orders. The gate doesn't know",
        ),
        (
            Setup::rules(&rule_with(RULE, "missing: pass")).top(&guard("nightly")),
            2,
            "without a token",
        ),
        (Setup::default().top(&guard("weekly")), 1, "sends no token"),
        (
            Setup::default().top(&guard("nightly")),
            0,
            "It raises the mark of bucket/orders.\n",
        ),
    ];
    for (setup, code, words) in cases {
        let gate = setup.upstream("commit_point: first_byte").start(store.port);
        let output = job
            .verify_only(&format!("{} {}", job.lock(), orders(gate.port)))
            .output;
        assert!(
            output.code == Some(code) && output.err.contains(words),
            "{output:?}"
        );
        assert_eq!(fences(&gate).len(), usize::from(code == 0));
    }
}

#[test]
fn a_lock_of_the_same_name_in_another_service_raises_nothing() {
    let (job, store) = (Job::new(), Apache::start());
    let gate = Setup::default()
        .top("locks: [{ name: job, lock: nightly, resource: bucket/orders }]")
        .start(store.port);
    gate.raise("bucket/orders", 514);
    for further in [String::new(), job.lock().replace("nightly", "other")] {
        let output = job
            .verify_only(&format!("{} {further} {}", job.lock(), orders(gate.port)))
            .output;
        assert!(
            output.code == Some(2) && output.err.contains("a million times"),
            "{output:?}"
        );
    }
    assert_eq!(gate.send(put("/orders/a", 515)).status, 201);
}

#[test]
fn an_election_a_barrier_and_a_busy_lock_send_no_token() {
    let (job, (store, gate)) = (Job::new(), start_with(Setup::default()));
    let unused = crate::harness::backends::free_port();
    for lock in [
        "--lock exec:nproc".into(),
        format!("--barrier etcd://127.0.0.1:{unused}/round --parties 2"),
    ] {
        let verified = job.verify_only(&format!("{lock} --yes {}", orders(gate.port)));
        verified
            .assert_check("gate", "ok", "")
            .assert_check("late-write", "not checked", "two tokens");
        assert_eq!(verified.output.code, Some(1));
    }
    assert_eq!(job.locks.client().ask("SET nightly other EX 600"), "+OK");
    assert_eq!(
        job.verify(&format!("--try {}", orders(gate.port))).output.code,
        Some(75)
    );
    assert!(fences(&gate).is_empty() && store.journal().is_empty());
}

#[test]
fn a_signal_leaves_no_file_and_no_lock() {
    let (job, store) = (Job::new(), Apache::start());
    let gate = Setup::default().start(store.port);
    let files = || fs::read_dir(store.file("/orders")).unwrap().count();
    let mut command = job.command(&format!("verify --yes {} {}", job.lock(), orders(gate.port)));
    let mut child = command
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_until("the scratch file", || files() > 0);
    send_signal(child.id().cast_signed(), libc::SIGINT);
    assert_eq!(child.wait().unwrap().code(), Some(130));
    wait_until("an empty folder", || files() == 0);
    assert_eq!(job.locks.client().ask("EXISTS nightly"), ":0");
}
