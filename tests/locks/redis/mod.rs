//! Locks in Redis as people run it: with logins, TLS, other libraries, Sentinel and Cluster.

mod faults;
mod logins;
mod neighbours;
mod redisson;
mod several;

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use crate::harness::gate::{Gate, RULE, Setup, Stub, ask, program, start_with, wait_until};

/// `hold` for the lock `name`, before further options.
fn hold(url: &str, name: &str) -> Command {
    let mut hold = Command::new(program());
    hold.args(["hold", "--lock", url, "--name", name])
        .env_remove("REDISCLI_AUTH");
    hold
}

/// The exit code and the messages.
fn run(hold: &mut Command) -> (i32, String) {
    let output = hold.args(["--no-via", "--", "true"]).output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[track_caller]
fn assert_ends(hold: &mut Command, code: i32, words: &[&str]) -> String {
    let (ended, said) = run(hold);
    assert!(
        ended == code && words.iter().all(|word| said.contains(word)),
        "{hold:?}: {ended}: {said}"
    );
    said
}

/// A `hold` whose job runs until it is told to end.
struct Job {
    hold: Child,
    number: u64,
}

impl Job {
    #[track_caller]
    fn start(hold: &mut Command) -> Job {
        hold.args(["--", "sh", "-c", "echo $FENCING_TOKEN; read -r _ || true"]);
        let mut hold = hold
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(hold.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();
        match line.trim().parse() {
            Ok(number) => Job { hold, number },
            Err(_) => panic!("no job: {:?}", hold.wait_with_output()),
        }
    }

    /// Asserts that the job was healthy, and that its lock was released. Returns its number.
    #[track_caller]
    fn finish(self) -> u64 {
        let output = self.hold.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && !said.contains("released"), "{said}");
        self.number
    }
}

/// A gate that confirms the numbers of the lock `PREFIXBUCKET`.
fn gate(url: &str, prefix: &str) -> (Stub, Gate) {
    start_with(Setup::rules(RULE).top(&format!(
        "locks: [{{ name: jobs, url: '{url}', lock: '{prefix}{{bucket}}', resource: 'bucket/{{bucket}}', confirm: true }}]"
    )))
}

fn write(gate: &Gate, bucket: &str, token: u64) -> u16 {
    gate.send(ask("PUT", &format!("/{bucket}/report")).token(token).body("text"))
        .status
}

/// Asserts that the gate lets the holder write, and only with its own number and while it holds the lock.
#[track_caller]
fn assert_guards(gate: &Gate, bucket: &str, job: Job) {
    wait_until("a refusal", || write(gate, bucket, job.number + 1) == 403);
    wait_until("the holder's write", || write(gate, bucket, job.number) < 300);
    let number = job.finish();
    wait_until("the watch", || write(gate, bucket, number) == 412);
}
