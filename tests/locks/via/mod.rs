//! The local ports of `hold --via`: what works through the gate works through them, and a job whose write was
//! refused doesn't look successful.

mod absence;
mod bytes;
mod go_drivers;
mod http;
mod jobs;
mod lock_names;
mod redis;
mod urls;

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use crate::harness::gate::program;
use crate::harness::programs::with_clients;

/// `hold` with this token, with `$V` for the gate, and with a shell script as its job.
fn hold(token: u64, url: &str, script: &str) -> Command {
    hold_with(&[], token, url, script)
}

fn hold_with(options: &[&str], token: u64, url: &str, script: &str) -> Command {
    let mut command = Command::new(program());
    command
        .args(["hold", "--ttl", "10m", "--lock", &format!("exec:echo {token}")])
        .args(options)
        .args([
            "--via",
            &format!("V={url}"),
            "--",
            "sh",
            "-c",
            with_clients(script),
        ])
        .env_clear()
        .env("PATH", "/usr/bin:/bin");
    command
}

/// The exit code, and all that was printed.
pub(super) fn run(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.code().unwrap(), printed.unwrap())
}

#[track_caller]
pub(super) fn assert_ends((code, printed): (i32, String), wanted: i32, text: &str) {
    assert!(code == wanted && printed.contains(text), "{code}: {printed}");
    assert!(!printed.contains("hunter2"), "{printed}");
}

/// A `hold` whose job only waits, so that the test can be the client.
struct Held {
    port: u16,
    child: Child,
}

impl Held {
    fn start(token: u64, url: &str) -> Held {
        let mut command = hold(token, url, "port=${V##*:}; echo ${port%%/*}; exec cat");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let port = BufReader::new(child.stdout.take().unwrap()).lines().next();
        let port = port.unwrap().unwrap().parse().unwrap();
        Held { port, child }
    }

    /// Lets the job end with 0.
    fn end(self) -> (i32, String) {
        let output = self.child.wait_with_output().unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8(output.stderr).unwrap(),
        )
    }
}
