//! `hold --at-most`: a job that hangs is ended, and its lock is free again.

use std::path::Path;
use std::process::Command;

use crate::harness::backends::installed;
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Setup, program, start_with, wait_until};
use crate::harness::processes::{is_alive, send_signal};
use crate::harness::redis::Server;
use crate::locks::hold::{hold, run, signal, text_of};

/// A job has set its traps by then, also on a busy machine.
const LIMIT: &str = "--at-most=3s";

fn nightly(server: &Server) -> String {
    format!("redis://127.0.0.1:{}/nightly", server.port)
}

#[test]
fn a_job_that_ends_in_time_keeps_its_code() {
    let job = hold("exec:echo 7", &["--at-most", "1h"], "exit 3");
    assert_eq!(run(job), (3, String::new()));
    assert_eq!(run(hold("exec:echo 7", &["--at-most", "0s"], "true")).0, 125);
}

#[test]
fn a_late_job_has_its_lock_and_its_ports_for_its_clean_up_and_then_gives_124() {
    let (server, (stub, gate)) = (Server::start(), start_with(Setup::default()));
    let (lock, via) = (
        nightly(&server),
        format!("--via=V=http://127.0.0.1:{}", gate.port),
    );
    let rival = format!(
        "{} hold --try --no-via --lock {lock} -- true",
        program().display()
    );
    let clean_up =
        format!("curl -sf -o /dev/null -d cleaned $V/orders/1; {rival} 2>&-; echo rival $?; exit 0");
    let script = format!("trap '{clean_up}' TERM; sleep 300 & wait");
    let (code, printed) = run(hold(&lock, &[LIMIT, "--ttl=5m", &via], &script));
    assert!(
        code == 124 && printed.starts_with("rival 75\n"),
        "{code}: {printed}"
    );
    let last = printed.lines().last().unwrap();
    assert!(
        last.contains("lock \"nightly\", token")
            && last.ends_with("ended, because it still ran after --at-most 3s"),
        "{printed}"
    );
    assert_eq!(stub.content("/orders/1").as_deref(), Some("cleaned"));
    assert_eq!(run(hold(&lock, &["--try"], "true")).0, 0);
}

#[test]
fn all_of_a_job_is_killed_after_the_grace_and_its_daemon_stays() {
    for receivers in ["--signals=all", "--signals=command"] {
        let folder = tempfile::tempdir().unwrap();
        let script = "exec >&- 2>&-; trap '' TERM; (setsid sleep 300 & echo $! > daemon); \
            setsid sleep 300 & worker=$!; sleep 300 & echo $! $worker > workers; kill -STOP $$";
        let mut job = hold("exec:echo 7", &[LIMIT, "--grace=300ms", receivers], script);
        job.current_dir(folder.path());
        let (code, printed) = run(job);
        assert!(code == 124 && printed.contains("was killed"), "{code}: {printed}");
        assert!(!text_of(&folder.path().join("workers")).split(' ').any(is_alive));
        let daemon = text_of(&folder.path().join("daemon"));
        assert!(is_alive(&daemon));
        send_signal(daemon.parse().unwrap(), libc::SIGKILL);
    }
}

#[test]
fn what_the_command_leaves_behind_has_the_same_limit() {
    let (code, printed) = run(hold("exec:echo 7", &["--at-most=500ms"], "sleep 300 &"));
    assert_eq!(code, 124, "{printed}");
}

#[test]
fn under_signals_command_the_term_goes_to_the_command_alone() {
    let script = "trap 'sleep 0.5; kill -0 $! && echo spared; exit' TERM; sleep 300 & wait";
    let options = [LIMIT, "--ttl=5m", "--signals=command"];
    let (code, printed) = run(hold("exec:echo 7", &options, script));
    assert!(
        code == 124 && printed.starts_with("spared\n"),
        "{code}: {printed}"
    );
}

#[test]
fn the_time_of_at_least_still_counts() {
    let (server, folder) = (Server::start(), tempfile::tempdir().unwrap());
    let mut job = hold(
        &nightly(&server),
        &[LIMIT, "--at-least=10m"],
        "echo $$ > began; exec sleep 300",
    );
    let mut held = job.current_dir(folder.path()).spawn().unwrap();
    let entry = Path::new("/proc").join(text_of(&folder.path().join("began")));
    wait_until("hold to reap its job", || !entry.exists());
    assert_eq!(run(hold(&nightly(&server), &["--try"], "true")).0, 75);
    signal(&held, libc::SIGTERM);
    assert_eq!(held.wait().unwrap().code(), Some(124));
}

/// etcdctl gives up its term at TERM, and exits with 0.
#[test]
fn a_leader_that_resigns_at_the_limit_gives_124() {
    let etcd = Etcd::one();
    let url = etcd.endpoint(0).replace("http://", "etcd://") + "/indexer";
    let mut follow = Command::new(program());
    follow
        .args([
            "hold",
            "--no-via",
            "--follow",
            &url,
            "--identity=one",
            LIMIT,
            "--",
        ])
        .arg(installed("etcdctl"))
        .args(["--endpoints", &etcd.endpoint(0), "elect", "indexer", "one"]);
    let (code, printed) = run(follow);
    assert_eq!(code, 124, "{printed}");
}
