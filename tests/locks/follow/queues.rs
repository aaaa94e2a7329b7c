//! What holds for every election that is a queue. Real contenders write through a gate that watches and confirms.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use tempfile::NamedTempFile;

use crate::harness::backends::python_with;
use crate::harness::etcd::{Forwarder, Mode, wait_for};
use crate::harness::gate::{Gate, RULE, Setup, Stub, fences, program, start_with};
use crate::harness::processes::{send_signal, try_signal};

/// A lock service and a gate. The election `locks/NAME` guards the bucket `NAME`.
pub struct Scene {
    scheme: &'static str,
    /// Contenders reach the service through it.
    own_wire: Forwarder,
    /// A contender's program and its first arguments.
    pub contender: Vec<String>,
    /// Only `hold` reaches the service through it.
    pub wire: Forwarder,
    /// The hosts that `hold` tries after `wire`.
    pub other_hosts: String,
    gate: Gate,
    stub: Stub,
}

/// What keeps `hold` from seeing the election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Blind {
    Never,
    PausedInTerm,
    PausedFromStart,
    CutFromStart,
}

impl Scene {
    /// `kind` is the first argument of `contender.py`.
    pub fn new(scheme: &'static str, port: u16, kind: &str) -> Scene {
        let locks = format!(
            "locks: [{{ name: jobs, url: '{scheme}://127.0.0.1:{port}', lock: 'locks/{{bucket}}', \
             resource: 'bucket/{{bucket}}', confirm: true }}]"
        );
        let (stub, gate) = start_with(Setup::rules(RULE).top(&locks));
        let script = include_str!("../../harness/locks/contender.py");
        let python = python_with(&["kazoo"]);
        let contender = [&python, "-c", script, kind];
        Scene {
            scheme,
            own_wire: Forwarder::before(port),
            contender: contender.map(str::to_owned).to_vec(),
            wire: Forwarder::before(port),
            other_hosts: String::new(),
            gate,
            stub,
        }
    }

    /// Starts a contender under `hold`. It ignores TERM, so it can go on as an old leader would.
    pub fn start(&self, name: &str, identity: &str) -> Contender {
        let url = self.wire.endpoint().replace("http", self.scheme);
        let url = format!("{url},{}", self.other_hosts);
        let url = url.trim_end_matches(',');
        let log = NamedTempFile::new().unwrap();
        let mut hold = Command::new(program());
        hold.args(["hold", "--follow", &format!("{url}/locks/{name}")])
            .args(["--identity", identity, "--grace", "5m", "--via"])
            .arg(format!("STORE=http://127.0.0.1:{}/{name}/report", self.gate.port))
            .args(["--", "sh", "-c", "trap '' TERM; echo $$; exec \"$@\"", "-"])
            .args(&self.contender)
            .args([
                &self.own_wire.endpoint().replace("http://", ""),
                &format!("locks/{name}"),
                identity,
            ])
            .env("ETCDCTL_API", "3");
        let hold = hold.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut hold = hold.stderr(log.reopen().unwrap()).spawn().unwrap();
        let responses = BufReader::new(hold.stdout.take().unwrap());
        let mut contender = Contender {
            hold,
            responses,
            log,
            pid: None,
        };
        contender.pid = Some(contender.answer().parse().unwrap());
        contender
    }

    #[track_caller]
    pub fn assert_content(&self, name: &str, text: &str) {
        assert_eq!(
            self.stub.content(&format!("/{name}/report")).as_deref(),
            Some(text)
        );
    }

    /// Waits until the gate's watch has shut out the holder of this number.
    #[track_caller]
    pub fn wait_for_end_of(&self, name: &str, number: u64) {
        let above = (number + 1).to_string();
        wait_for("the gate's watch", || {
            let is_raised = |fence: &serde_json::Value| {
                fence["resource"] == format!("bucket/{name}") && fence["highest"] == above
            };
            fences(&self.gate).iter().any(is_raised).then_some(())
        });
    }

    /// The leaders are B, C and B, and then B repeats a write of its first term. `forget` lets the service drop its
    /// history.
    pub fn assert_no_second_number(&self, blind: Blind, forget: &dyn Fn()) {
        let name = format!("{blind:?}");
        let (mut b, mut c) = (self.start(&name, "B"), self.start(&name, "C"));
        match blind {
            Blind::PausedFromStart => b.signal_hold(libc::SIGSTOP),
            Blind::CutFromStart => self.wire.set(Mode::Cut),
            Blind::Never | Blind::PausedInTerm => {}
        }
        b.obey(&["join", "lead"]);
        if matches!(blind, Blind::Never | Blind::PausedInTerm) {
            b.write("first");
        }
        if blind == Blind::PausedInTerm {
            b.signal_hold(libc::SIGSTOP);
        }
        c.obey(&["join"]);
        if blind != Blind::CutFromStart {
            c.assert_has_no_number();
        }
        b.obey(&["leave", "join"]);
        c.obey(&["lead"]);
        if blind != Blind::CutFromStart {
            c.write("second");
        }
        c.obey(&["leave"]);
        b.obey(&["lead"]);
        forget();
        b.send("put first");
        self.wire.set(Mode::Pass);
        b.signal_hold(libc::SIGCONT);
        assert_ne!(b.answer(), "200", "{blind:?}");
        b.assert_is_ended("");
        match blind {
            Blind::CutFromStart => assert_eq!(self.stub.content(&format!("/{name}/report")), None),
            _ => self.assert_content(&name, "second"),
        }
    }

    /// `expire` removes the oldest record of the election `locks/again`.
    pub fn assert_a_restart_waits_for_its_own_record(&self, expire: impl FnOnce()) {
        let mut old = self.start("again", "B");
        old.obey(&["join", "lead"]);
        let first = old.write("old");
        drop(old);
        let mut new = self.start("again", "B");
        new.assert_has_no_number();
        new.obey(&["join"]);
        new.assert_has_no_number();
        expire();
        new.obey(&["lead"]);
        let second = new.write("new");
        assert!(second > first);
        new.obey(&["leave"]);
        new.assert_is_ended("is gone");
        self.wait_for_end_of("again", second);
    }

    /// `disturb` restarts the service, or does the like. Meanwhile one process leads, one waits, and one has not
    /// joined an election that is empty.
    pub fn assert_all_go_on(&self, disturb: impl FnOnce()) {
        let [mut a, mut b] = ["A", "B"].map(|identity| self.start("calm", identity));
        let mut alone = self.start("empty", "B");
        a.obey(&["join", "lead"]);
        let first = a.write("before");
        b.obey(&["join", "leave", "join"]);
        b.assert_has_no_number();
        alone.assert_has_no_number();
        // A ZooKeeper that is starting can accept a connection and never answer. kazoo would wait for a minute.
        self.own_wire.set(Mode::Cut);
        disturb();
        self.own_wire.set(Mode::Pass);
        assert_eq!(a.write("after"), first);
        b.assert_has_no_number();
        alone.assert_has_no_number();
        // Behind a leader that stays, nothing that `hold` misses can be a term.
        self.wire.set(Mode::Cut);
        b.obey(&["leave", "join", "leave", "join"]);
        self.wire.set(Mode::Pass);
        b.assert_has_no_number();
        alone.assert_has_no_number();
        a.obey(&["leave"]);
        b.obey(&["lead"]);
        assert!(b.write("next") > first);
        a.assert_is_ended("is gone");
        alone.obey(&["join", "lead"]);
        alone.write("alone");
    }
}

/// `hold` with a contender that answers each line with a line. Both are killed when it is dropped.
pub struct Contender {
    hold: Child,
    responses: BufReader<ChildStdout>,
    log: NamedTempFile,
    /// The contender's process, and its group.
    pid: Option<i32>,
}

impl Contender {
    pub fn send(&mut self, line: &str) {
        writeln!(self.hold.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    #[track_caller]
    pub fn answer(&mut self) -> String {
        let mut response = String::new();
        self.responses.read_line(&mut response).unwrap();
        assert!(
            response.ends_with('\n'),
            "the contender has ended: {}",
            self.log()
        );
        response.trim().to_owned()
    }

    #[track_caller]
    pub fn obey(&mut self, orders: &[&str]) {
        for order in orders {
            self.send(order);
            assert_eq!(self.answer(), "done", "{order}: {}", self.log());
        }
    }

    /// Writes as the leader, again while the gate can't reach the lock service. Returns the number.
    #[track_caller]
    pub fn write(&mut self, text: &str) -> u64 {
        assert_eq!(self.put(text), "200", "{}", self.log());
        let log = self.log();
        let (_, rest) = log.split_once("its token is ").unwrap();
        rest.lines().next().unwrap().parse().unwrap()
    }

    #[track_caller]
    pub fn assert_has_no_number(&mut self) {
        assert_eq!(self.put("early"), "428", "{}", self.log());
    }

    #[track_caller]
    fn put(&mut self, text: &str) -> String {
        wait_for("the lock service", || {
            self.send(&format!("put {text}"));
            Some(self.answer()).filter(|status| status != "503")
        })
    }

    /// Waits until `hold` ends the contender for this reason, and lets the contender go.
    #[track_caller]
    pub fn assert_is_ended(&mut self, reason: &str) {
        let log = wait_for("the end", || {
            Some(self.log()).filter(|log| log.contains("start anew"))
        });
        assert!(log.contains(reason), "{log}");
        try_signal(-self.pid.take().unwrap(), libc::SIGKILL);
        assert_eq!(self.hold.wait().unwrap().code(), Some(76), "{log}");
    }

    pub fn signal_hold(&self, signal: i32) {
        send_signal(self.hold.id().cast_signed(), signal);
    }

    pub fn signal_contender(&self, signal: i32) {
        send_signal(self.pid.unwrap(), signal);
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("hold has said: {}", self.log());
        }
        if let Some(pid) = self.pid {
            try_signal(-pid, libc::SIGKILL);
        }
        let _has_ended = self.hold.kill();
        self.hold.wait().unwrap();
    }
}
