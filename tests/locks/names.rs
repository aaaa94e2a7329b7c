//! `hold` tells the gate the name of its lock, and who has it.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, ExitStatus, Stdio};

use fencegate::internals::base::percent::decoded;
use fencegate::internals::locks::{LockState, ServiceUrl};

use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, OK, RULE, RawBackend, Setup, program, put, start_with, wait_until};
use crate::harness::locks::Service;
use crate::locks::hold::{hold, run};

/// A `hold` whose job ends with its input.
pub struct Running(pub Child);

impl Running {
    pub fn start(mut command: Command) -> Running {
        Running(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        )
    }

    /// The first line of the job.
    pub fn line(&mut self) -> String {
        let line = BufReader::new(self.0.stdout.take().unwrap()).lines().next();
        line.expect("the job has not run").unwrap()
    }

    /// Waits for `hold` to end by itself.
    pub fn ended(&mut self) -> ExitStatus {
        wait_until("the end of hold", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap()
    }

    pub fn finish(mut self) -> Option<i32> {
        drop(self.0.stdin.take());
        self.ended().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _has_ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[track_caller]
pub fn assert_ends(command: Command, wanted: i32, texts: &[&str]) {
    let (code, printed) = run(command);
    let has_all = texts.iter().all(|text| printed.contains(text));
    assert!(
        code == wanted && has_all && !printed.contains("hunter2"),
        "{code}: {printed}"
    );
}

/// A gate in which the lock `locks/NAME` guards each bucket.
pub fn guarded(rules: &str) -> Setup {
    Setup::rules(rules).top("locks: [{ name: jobs, lock: 'locks/{bucket}', resource: 'bucket/{bucket}' }]")
}

/// The gate's client of this service finds the holder under the name that `hold` sends.
#[track_caller]
pub fn assert_observer_finds(service: &str, lock: &str, options: &[&str]) {
    let mut holder = Running::start(hold(lock, options, "echo $FENCING_TOKEN $FENCING_LOCK; exec cat"));
    let line = holder.line();
    let (token, name) = line.split_once(' ').unwrap();
    let names = [String::from_utf8(decoded(name).unwrap()).unwrap()];
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut states = None;
    wait_until("an answer of the service", || {
        let read = async {
            ServiceUrl::parse(service)
                .unwrap()
                .observer()
                .unwrap()
                .read(&names)
                .await
        };
        states = runtime.block_on(read).ok();
        states.is_some()
    });
    let is_found =
        matches!(states.as_deref(), Some([LockState::Held(number)]) if number.to_string() == token);
    assert!(is_found, "{line}: {states:?}");
    assert_eq!(holder.finish(), Some(0));
}

/// The lock guards the bucket `docs` of this gate, and another lock guards `other`.
#[track_caller]
pub fn assert_writes_only_docs(gate: &Gate, lock: &str, options: &[&str]) {
    let url = format!("http://127.0.0.1:{}", gate.port);
    let (via, claim) = (format!("V={url}"), format!("{url}/docs/a"));
    let options = [options, &["--via", &via, "--claim", &claim]].concat();
    let script = "curl -sf -d x $V/docs/a && curl -s $V/other/a && curl -s -o /dev/null -d x $V/other/a";
    let refusal = [
        "POST /other/a at $V: wrong-lock",
        "\"locks/other\"",
        "\"locks/docs\"",
        "--lock-name",
    ];
    assert_ends(hold(lock, &options, script), 76, &refusal);
}

/// What a gate gets from the last request of the job: the token, the name, the list, and the holder.
fn sent(lock: &str, options: &[&str], script: &str) -> ([String; 4], String) {
    let (gate, requests) = RawBackend::answering(OK);
    let via = format!("V=http://127.0.0.1:{}", gate.port);
    let (code, printed) = run(hold(lock, &[options, &["--via", &via]].concat(), script));
    assert_eq!(code, 0, "{printed}");
    let (request, _) = requests.try_iter().last().unwrap();
    let fields = ["Token", "Lock", "Tokens", "Holder"].map(|name| {
        let start = format!("Fencing-{name}: ");
        let values = request.lines.iter().filter_map(|line| line.strip_prefix(&start));
        values.map(str::trim).collect::<Vec<_>>().join(" and ")
    });
    (fields, printed)
}

#[test]
fn the_name_and_the_holder_replace_those_of_the_job() {
    let own = "-H 'Fencing-Lock: x' -H 'fencing-lock: y' -H 'Fencing-Tokens: x=1' -H 'Fencing-Holder: me'";
    for (options, wanted) in [
        (&[][..], ["7", "", ""]),
        (&["--name", "a b,ä=%/:@"], ["7", "a%20b%2C%C3%A4%3D%25/:@", ""]),
        (&["--lock-name", "b", "--name", "a"], ["7", "b", ""]),
        (&["--name", "a", "--no-lock-name"], ["7", "", ""]),
        (&["--name", &"a".repeat(1025)], ["7", "", ""]),
        (
            &["--name", "b", "--lock", "exec:echo 3.4", "--lock-name", "a"],
            ["by-lock", "", "a=3.4,b=7"],
        ),
    ] {
        for version in ["--http1.1", "--http2-prior-knowledge"] {
            let script = format!("curl -sf {version} {own} $V/a && echo $PPID # hunter2");
            let ([fields @ .., holder], pid) = sent("exec:echo 7", options, &script);
            assert_eq!(fields, wanted);
            let end = format!(",pid={},program=sh", pid.lines().next().unwrap());
            assert!(holder.starts_with("host=") && holder.ends_with(&end), "{holder}");
        }
    }
}

#[test]
fn a_signed_holder_stays_and_another_signed_name_is_told() {
    let signed = "curl -sf --aws-sigv4 aws:amz:here:s3 -u a:b -H 'Fencing-Holder: me' $V/a -H";
    for (name, is_told) in [("$FENCING_LOCK", false), ("b", true)] {
        let script = format!("{signed} \"Fencing-Lock: {name}\"");
        let (fields, printed) = sent("exec:echo 7", &["--name", "a"], &script);
        assert_eq!(fields, ["7", "a", "", "me"]);
        assert_eq!(
            printed.contains("has signed a field Fencing-Lock"),
            is_told,
            "{printed}"
        );
    }
}

#[test]
fn the_variables_of_an_outer_hold_are_gone() {
    let script = "echo \"$FENCING_TOKEN|${FENCING_LOCK-none}|${FENCING_TOKENS-none}|\"";
    for (options, wanted) in [
        (&[][..], "7|none|none|"),
        (&["--name", "a b"], "7|a%20b|none|"),
        (&["--name", "b", "--name", "a"], "by-lock|none|a=7,b=7|"),
    ] {
        let mut command = hold("exec:echo 7", options, script);
        command.envs(["FENCING_TOKEN", "FENCING_LOCK", "FENCING_TOKENS"].map(|name| (name, "1")));
        assert_ends(command, 0, &[wanted]);
    }
}

#[test]
fn a_request_through_two_holds_with_different_fields_has_both_locks() {
    let rules = RULE
        .replace("name: bucket", "name: inner")
        .replace("/{bucket}/{*key}", "/{bucket}/inner");
    let (_stub, gate) = start_with(guarded(&(rules.replace("Fencing-Token", "Inner-Token") + RULE)));
    let via = format!("V=http://127.0.0.1:{}", gate.port);
    for (outer, inner) in [
        ("--name=locks/a", "--name=locks/b"),
        ("--name=locks/a", "--name=locks/b --name=locks/c"),
        ("--name=locks/a", "--no-lock-name"),
        ("--no-lock-name", "--name=locks/b"),
    ] {
        // Without this variable, the inner hold doesn't know the gate, and sends to the outer port.
        let script = format!(
            "env -u FENCEGATE_HOLD_GATES {} hold --lock 'exec:echo 3' {inner} --header Inner-Token --via V=$V -- \
             sh -c 'curl -sf -d x $V/a/outer && curl -sf -d x $V/b/inner'",
            program().display()
        );
        assert_ends(hold("exec:echo 7", &[outer, "--via", &via], &script), 0, &[]);
    }
    gate.wait_until_stale("/a/outer", 6);
}

#[test]
fn a_write_or_a_claim_under_the_wrong_lock_is_told_with_its_hint() {
    let (_stub, gate) = start_with(guarded(RULE));
    assert_writes_only_docs(&gate, "exec:echo 7", &["--lock-name", "locks/docs"]);
    let claim = format!("http://127.0.0.1:{}/docs/a", gate.port);
    let job = |option| {
        hold(
            "exec:echo 7",
            &["--name", "x", "--claim", &claim, option],
            "echo hunter2 >/dev/null",
        )
    };
    assert_ends(
        job("--try"),
        125,
        &["wrong-lock", "\"locks/docs\"", "\"x\"", "--lock-name"],
    );
    assert_ends(job("--no-lock-name"), 0, &[]);
}

#[test]
fn a_stale_read_ends_a_job_only_if_it_is_of_its_own_lock() {
    let (_stub, gate) = start_with(guarded(RULE));
    gate.send(put("/docs/a", 8)).assert_ok();
    let via = format!("STORE=http://127.0.0.1:{}", gate.port);
    for (name, code) in [
        ("--lock-name=locks/docs", 76),
        ("--lock-name=locks/other", 0),
        ("--no-lock-name", 0),
    ] {
        let job = hold("exec:echo 7", &[name, "--via", &via], "curl -s \"$STORE/docs/a\"");
        assert_ends(job, code, &[]);
    }
}

#[test]
fn a_barrier_and_a_name_that_may_be_a_password_are_not_sent() {
    let etcd = Etcd::one();
    let url = etcd.endpoint(0).replace("http://", "etcd://");
    let script = "echo \"[$FENCING_LOCK]\"";
    assert_ends(
        hold(&format!("{url}/job?password=hunter2"), &[], script),
        0,
        &["[]"],
    );
    for (more, wanted) in [(&[][..], "[]"), (&["--lock-name", "a"], "[a]")] {
        let mut command = Command::new(program());
        command.args(["hold", "--barrier", &format!("{url}/round"), "--parties", "1"]);
        command.args(more).args(["--", "sh", "-c", script]);
        assert_ends(command, 0, &[wanted]);
    }
}

#[test]
fn in_zookeeper_a_name_is_below_the_chroot_and_has_no_slash_at_its_ends() {
    let service = Service::zookeeper();
    let url = format!("zookeeper://127.0.0.1:{}/app", service.port);
    assert_observer_finds(&url, &url, &["--name", "/a/b/"]);
    let entry =
        format!("url: '{url}', lock: '/locks/{{bucket}}', resource: 'bucket/{{bucket}}', confirm: true");
    let (_stub, gate) = start_with(Setup::default().top(&format!("locks: [{{ name: jobs, {entry} }}]")));
    assert_writes_only_docs(&gate, &url, &["--name", "/locks/docs/"]);
    assert_writes_only_docs(
        &gate,
        &format!("{url}/locks/docs"),
        &["--lock-name", "locks/docs"],
    );
}
