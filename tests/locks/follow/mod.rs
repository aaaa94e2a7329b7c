//! `hold --follow`: a service that runs its own election gets the number of its term, and no other.

mod electors;
mod etcd;
mod fabric8;
mod kubernetes;
mod ports;
mod queues;
mod zookeeper;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use tempfile::NamedTempFile;

use crate::harness::etcd::wait_for;
use crate::harness::gate::program;
use crate::harness::processes::send_signal;
use crate::harness::programs::with_clients;

/// `hold --follow` with `$V` for the gate. Its job is a shell script, which first prints its local port.
struct Follower {
    port: u16,
    child: Child,
    lines: BufReader<ChildStdout>,
    log: NamedTempFile,
}

/// A job that does nothing, so that the test can be the client.
const IDLE: &str = "exec cat";

impl Follower {
    fn start(url: &str, identity: &str, gate: &str, script: &str) -> Follower {
        Follower::with_grace("1m", url, identity, gate, script)
    }

    fn with_grace(grace: &str, url: &str, identity: &str, gate: &str, script: &str) -> Follower {
        let script = with_clients(script);
        let log = NamedTempFile::new().unwrap();
        let mut child = Command::new(program())
            .args(["hold", "--follow", url, "--identity", identity, "--grace", grace])
            .args(["--via", &format!("V={gate}"), "--", "sh", "-c"])
            .arg(format!(
                "port=${{V##*:}}; echo ${{port%%/*}}$FENCING_TOKEN; {script}"
            ))
            .env_clear()
            .envs([("PATH", "/usr/bin:/bin"), ("FENCING_TOKEN", "inherited")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log.reopen().unwrap())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap());
        let mut follower = Follower {
            port: 0,
            child,
            lines,
            log,
        };
        let port = follower.line().parse();
        follower.port = port.unwrap_or_else(|_| panic!("{}", follower.log()));
        follower
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Sends the job a line, and reads one.
    fn tell(&mut self, line: &str) -> String {
        writeln!(self.child.stdin.as_ref().unwrap(), "{line}").unwrap();
        self.line()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }

    #[track_caller]
    fn assert_says(&self, text: &str) {
        wait_for(text, || self.log().contains(text).then_some(()));
    }

    #[track_caller]
    fn number(&self) -> u64 {
        wait_for("a number", || {
            self.log()
                .split_once("its token is ")?
                .1
                .split_once('\n')?
                .0
                .parse()
                .ok()
        })
    }

    fn signal(&self, signal: i32) {
        send_signal(self.child.id().cast_signed(), signal);
    }

    fn pause(&self) {
        self.signal(libc::SIGSTOP);
        wait_for("the pause", || {
            crate::harness::processes::is_stopped(self.child.id()).then_some(())
        });
    }

    #[track_caller]
    fn assert_exits(&mut self, code: i32, text: &str) {
        let status = wait_for("the end of hold", || self.child.try_wait().unwrap());
        assert!(
            status.code() == Some(code) && self.log().contains(text),
            "{status}: {}",
            self.log()
        );
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _may_have_ended = self.child.kill();
        let _ended = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

#[test]
fn wrong_arguments_are_refused_with_their_hint() {
    let closed = format!("etcd://127.0.0.1:{}/a", crate::harness::backends::free_port());
    for (arguments, text) in [
        (format!("--follow {closed}"), "--identity"),
        (format!("--identity a --lock {closed}"), "--lock"),
        (format!("--follow {closed} --identity="), "--identity must have"),
        (format!(r"--follow {closed} --identity a\"), "for a backslash"),
        (format!("--follow {closed} --identity a --ttl 3s"), "--ttl"),
        (format!("--follow {closed} --identity a --try"), "--try"),
        (
            format!("--follow {closed} --identity a --name b --name c"),
            "only one --name",
        ),
        (
            "--follow redis://127.0.0.1:1/a --identity a".into(),
            "needs the URL of an election",
        ),
        (
            "--follow exec:true --identity a".into(),
            "needs the URL of an election",
        ),
        (
            format!("--follow {closed} --identity a --wait 1s"),
            "the election can't be read",
        ),
    ] {
        let mut hold = Command::new(program());
        hold.arg("hold")
            .args(arguments.split(' '))
            .args(["--", "echo", "ran"]);
        let output = hold.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(125) && said.contains(text),
            "{arguments}: {said}"
        );
        assert!(output.stdout.is_empty());
    }
}
