//! With the file that `init` writes for WebDAV, the next run waits for a holder that is paused in an upload.

use std::fs;
use std::io::Write;
use std::process::{Child, Command, Stdio};

use regex::Regex;

use super::{Job, orders};
use crate::harness::backends::{Nginx, run};
use crate::harness::gate::{ask, program, wait_until};
use crate::harness::ports::free_port;
use crate::harness::processes::{send_signal, tied_to_thread};

/// A process that ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Unlike [`Job::command`], it has no other process in front of it that would get its signals.
fn command(job: &Job, words: &str) -> Command {
    let mut command = tied_to_thread(program());
    command
        .args(words.split_whitespace())
        .current_dir(job.locks.folder.path());
    command
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .stderr(Stdio::null());
    command
}

#[test]
fn the_next_run_waits_for_a_paused_upload_and_succeeds() {
    let job = Job::new();
    let store = Nginx::start();
    let port = free_port();
    let admin = free_port();
    ask("MKCOL", "/orders/").send(store.port).assert_status(201, "");
    run(&mut job.command(&format!("init http://127.0.0.1:{}/orders", store.port))).assert_success();
    // The upload has to outlast `settle_after` and the margin of 5 s together.
    let timeouts = "    limits: { idle_timeout: 10s }\n    upstream:\n      settle_after: 1s\n";
    let file = job.locks.folder.path().join("fence.yaml");
    let mut text = fs::read_to_string(&file)
        .unwrap()
        .replace("    upstream:\n", timeouts);
    // `init` takes other ports than the usual ones if a service of this machine has those.
    for (old, new) in [
        ("\n    bind: .*", format!("\n    bind: '127.0.0.1:{port}'")),
        (
            r"admin: \{( bind: [^,]*,)?",
            format!("admin: {{ bind: '127.0.0.1:{admin}',"),
        ),
    ] {
        text = Regex::new(old).unwrap().replace(&text, new).into_owned();
    }
    fs::write(&file, text).unwrap();
    let _gate = Running(command(&job, "serve -c fence.yaml").spawn().unwrap());
    let shows = |metric: &str| {
        let reply = ask("GET", "/metrics").try_send(admin);
        reply.is_ok_and(|reply| String::from_utf8_lossy(&reply.body).contains(metric))
    };
    wait_until("the gate", || shows("fencegate_in_flight_writes 0"));

    let mut hold = command(
        &job,
        &format!("hold {} --ttl 60s {} -- sh -c", job.lock(), orders(port)),
    );
    let hold = hold.arg("exec curl -sT - $STORE/report").stdin(Stdio::piped());
    let mut old = Running(hold.spawn().unwrap());
    old.0
        .stdin
        .as_mut()
        .unwrap()
        .write_all(&[b'x'; 256 << 10])
        .unwrap();
    wait_until("the upload", || shows("fencegate_in_flight_writes 1"));
    send_signal(old.0.id().cast_signed(), libc::SIGSTOP);
    assert_eq!(job.locks.client().ask("DEL nightly"), ":1");

    let next = job.hold(&orders(port), "curl -fsS -X PUT -d new $STORE/report");
    assert!(
        next.assert_success().err.contains("waiting until older writes"),
        "{next:?}"
    );
    assert_eq!(ask("GET", "/orders/report").send(store.port).body, b"new");
}
