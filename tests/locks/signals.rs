//! No signal that can be caught leaves a job running without `hold`, and the job gets each signal once.

use std::fs;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use crate::harness::gate::{program, wait_until};
use crate::harness::processes::{is_alive, is_stopped};
use crate::harness::redis::Server;
use crate::locks::hold::{hold, run, signal, text_of};

/// Starts a job in the folder, and returns the first line that it writes to the file `began`.
fn start(lock: &str, options: &[&str], folder: &tempfile::TempDir, script: &str) -> (Child, String) {
    let mut command = hold(lock, options, script);
    // The kernel drops TSTP for a group that no shell could continue.
    command.current_dir(folder.path()).process_group(0);
    let held = command.stdout(Stdio::piped()).spawn().unwrap();
    (held, text_of(&folder.path().join("began")))
}

#[test]
fn every_signal_that_would_end_hold_ends_the_whole_job() {
    use libc::*;
    let usual = [
        SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGIO, SIGPWR, SIGXCPU, SIGSTKFLT,
    ];
    let faults = [SIGILL, SIGTRAP, SIGABRT, SIGBUS, SIGFPE, SIGSEGV, SIGSYS];
    for number in usual.into_iter().chain(faults).chain([SIGRTMIN(), SIGRTMAX()]) {
        let folder = tempfile::tempdir().unwrap();
        let script = "ulimit -c 0; sleep 90 & echo $! > began; wait";
        let (mut held, worker) = start("exec:echo 7", &[], &folder, script);
        self::signal(&held, number);
        assert_eq!(held.wait().unwrap().code(), Some(128 + number), "signal {number}");
        assert!(!is_alive(&worker), "signal {number}");
    }
}

#[test]
fn a_job_that_handles_a_signal_goes_on_and_gets_each_one_once() {
    let folder = tempfile::tempdir().unwrap();
    let script = "trap 'echo usr1 >> got' USR1; trap 'cat got; exit 3' USR2; echo > began; \
        while :; do sleep 0.05; done 2>&-";
    let (held, _) = start("exec:echo 7", &[], &folder, script);
    for count in 1..=2 {
        signal(&held, libc::SIGUSR1);
        wait_until("the job's handler", || {
            fs::read_to_string(folder.path().join("got")).is_ok_and(|got| got.lines().count() >= count)
        });
    }
    signal(&held, libc::SIGUSR2);
    let output = held.wait_with_output().unwrap();
    assert_eq!(
        (output.status.code(), &*output.stdout),
        (Some(3), &b"usr1\nusr1\n"[..])
    );
}

#[test]
fn programs_that_a_job_starts_after_a_signal_do_not_get_it() {
    let folder = tempfile::tempdir().unwrap();
    let script = "trap 'sleep 0.5; sleep 1 && echo cleaned; exit' TERM; \
        sh -c 'echo > began; exec sleep 90' & wait";
    let (held, _) = start("exec:echo 7", &[], &folder, script);
    signal(&held, libc::SIGTERM);
    assert_eq!(held.wait_with_output().unwrap().stdout, b"cleaned\n");
}

#[test]
fn a_worker_in_its_own_session_gets_the_signal_and_is_waited_for() {
    let folder = tempfile::tempdir().unwrap();
    let worker = r#"trap "sleep 0.5; : > cleaned; exit" TERM; echo > began; sleep 20 & wait"#;
    let script = format!("setsid -w sh -c '{worker}'; true");
    let (mut held, _) = start("exec:echo 7", &[], &folder, &script);
    signal(&held, libc::SIGTERM);
    held.wait().unwrap();
    assert!(folder.path().join("cleaned").exists());
}

#[test]
fn neither_the_job_nor_the_command_of_an_election_has_blocked_signals() {
    let blocked = "exec awk '/^SigBlk/ { print $2 ~ /^0+$/ ? 7 : 8 }' /proc/self/status";
    let mut command = Command::new(program());
    command.args(["hold", "--no-via", "--lock", &format!("exec:{blocked}"), "--"]);
    command.args([
        "awk",
        "/^SigBlk/ { print ENVIRON[\"FENCING_TOKEN\"], $2 + 0 }",
        "/proc/self/status",
    ]);
    assert_eq!(run(command), (0, "7 0\n".to_owned()));
}

#[test]
fn a_signal_that_stops_hold_stops_the_job_first() {
    for number in [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU] {
        let folder = tempfile::tempdir().unwrap();
        let script = "trap '' TSTP TTIN TTOU; sleep 90 & echo $! > began; wait";
        let (mut held, worker) = start("exec:echo 7", &["--ttl", "60s"], &folder, script);
        signal(&held, number);
        wait_until("the stop of hold", || is_stopped(held.id()));
        wait_until("the stop of the worker", || is_stopped(&worker));
        signal(&held, libc::SIGCONT);
        wait_until("the worker to go on", || !is_stopped(&worker));
        signal(&held, libc::SIGTERM);
        assert_eq!(held.wait().unwrap().code(), Some(128 + libc::SIGTERM));
    }
}

#[test]
fn a_job_that_was_stopped_until_its_lock_ran_out_never_goes_on() {
    let server = Server::start();
    let lock = format!("redis://127.0.0.1:{}/nightly", server.port);
    let folder = tempfile::tempdir().unwrap();
    let script = "echo $$ > began; until [ -e next ]; do sleep 0.05; done; echo late";
    let (held, job) = start(&lock, &["--ttl", "6s"], &folder, script);
    signal(&held, libc::SIGTSTP);
    let next = format!(": > {}", folder.path().join("next").display());
    assert_eq!(run(hold(&lock, &[], &next)).0, 0);
    assert!(is_stopped(&job));
    signal(&held, libc::SIGCONT);
    let output = held.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &*output.stdout), (Some(76), &b""[..]));
}

#[test]
fn the_job_of_an_inner_hold_gets_a_signal_from_that_hold_alone() {
    let folder = tempfile::tempdir().unwrap();
    let senders = r#"
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
open("began", "w").write("\n")
got = signal.sigwaitinfo([signal.SIGRTMIN])
print(got.si_pid == os.getppid(), signal.sigtimedwait([signal.SIGRTMIN], 0.5))
"#;
    let script = format!(
        "exec {} hold --lock 'exec:echo 8' -- python3 -c '{senders}'",
        program().display()
    );
    let (held, _) = start("exec:echo 7", &[], &folder, &script);
    signal(&held, libc::SIGRTMIN());
    assert_eq!(held.wait_with_output().unwrap().stdout, b"True None\n");
}

/// A worker moves below `hold` when its parent ends, so a list of the processes can miss it just then.
#[test]
fn a_worker_gets_its_signal_whenever_the_leader_of_its_group_ends() {
    let script =
        r#"exec 3<&0; bash -c 'set -m; bash -c "(echo; read -rt 9 -u 3; echo missed) & wait" & wait'"#;
    let try_it = || {
        let mut command = hold("exec:echo 7", &[], script);
        let mut held = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let _open = held.stdin.take();
        held.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        signal(&held, libc::SIGTERM);
        assert_eq!(held.wait_with_output().unwrap().stdout, b"");
    };
    std::thread::scope(|threads| {
        for _ in 0..4 {
            threads.spawn(|| (0..50).for_each(|_| try_it()));
        }
    });
}
