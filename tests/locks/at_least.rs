//! `hold --at-least`: a short job that several machines start runs once.

use std::process::Child;
use std::time::{Duration, Instant};

use crate::harness::gate::wait_until;
use crate::harness::processes::is_alive;
use crate::harness::redis::Server;
use crate::locks::hold::{hold, run, signal, text_of};

fn nightly(server: &Server) -> String {
    format!("redis://127.0.0.1:{}/nightly", server.port)
}

/// Returns `hold` when its job has ended with the code 3.
fn after_its_job(lock: &str, at_least: &str, ttl: &str) -> Child {
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let script = format!("echo $$ > {}; exit 3", began.display());
    let held = hold(lock, &["--try", "--at-least", at_least, "--ttl", ttl], &script).spawn();
    let job = text_of(&began);
    wait_until("hold to reap its job", || {
        !std::path::Path::new("/proc").join(&job).exists()
    });
    assert!(!is_alive(&job));
    held.unwrap()
}

#[test]
fn the_lock_is_renewed_until_the_time_is_over() {
    let server = Server::start();
    let since = Instant::now();
    let mut held = after_its_job(&nightly(&server), "11s", "9s");
    assert_eq!(run(hold(&nightly(&server), &[], "true")).0, 0);
    assert!(since.elapsed() >= Duration::from_secs(11));
    assert_eq!(held.wait().unwrap().code(), Some(3));
}

#[test]
fn a_signal_or_a_lost_lock_ends_the_wait_and_the_code_stays_the_commands() {
    let server = Server::start();
    let lock = nightly(&server);
    let mut held = after_its_job(&lock, "10m", "15s");
    assert_eq!(run(hold(&lock, &["--try"], "true")).0, 75);
    signal(&held, libc::SIGTERM);
    assert_eq!(held.wait().unwrap().code(), Some(3));
    let mut held = after_its_job(&lock, "10m", "5s");
    server.client().ask("DEL nightly");
    assert_eq!(held.wait().unwrap().code(), Some(3));
}

#[test]
fn a_job_that_could_not_start_or_was_told_to_end_frees_the_lock_at_once() {
    let server = Server::start();
    let lock = nightly(&server);
    let options = ["--try", "--at-least", "10m", "--claim", "http://127.0.0.1:1/x"];
    assert_eq!(run(hold(&lock, &options, "true")).0, 125);
    assert_eq!(
        run(hold(&lock, &options[..3], "kill $PPID; exec sleep 90")).0,
        128 + 15
    );
    assert_eq!(run(hold(&lock, &["--try"], "true")).0, 0);
}
