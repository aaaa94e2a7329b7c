//! etcd as people run it: with logins, TLS, far away, or with an alarm.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Certificate, TlsOptions};

use crate::harness::backends::free_port;
use crate::harness::etcd::{Etcd, Forwarder, Mode, PASSWORD, Setup, SlowLogins, far_away};
use crate::harness::gate::{self, Gate, Pki, RULE, Stub, ask, program, sleep_until, start_with, wait_until};

#[test]
fn a_new_role_ends_no_job_no_barrier_and_no_confirmation() {
    let keys = tempfile::tempdir().unwrap();
    let mut etcd = Setup::members(1).jwt(&keys, "5m").start();
    etcd.require_login();
    assert_logins_are_renewed(&mut etcd, |etcd| etcd.add_role());
}

#[test]
fn a_variable_for_tls_without_an_effect_gets_a_warning() {
    let etcd = Etcd::one();
    let hold = |scheme: &str, name: &str, value: &str| {
        let url = etcd.endpoint(0).replace("http", scheme) + "/nightly";
        // This member has no TLS, so that attempt can only fail.
        let wait = if scheme == "etcds" { "100ms" } else { "20s" };
        let mut hold = Command::new(program());
        hold.args(["hold", "--no-via", "--wait", wait, "--lock", &url, "--", "true"]);
        let output = hold.env(name, value).output().unwrap();
        let warns = String::from_utf8_lossy(&output.stderr).contains(name);
        (output.status.success(), warns)
    };
    for (name, value, warns) in [
        ("ETCDCTL_CACERT", "ca.pem", true),
        ("ETCDCTL_CERT", "job.pem", true),
        ("ETCDCTL_KEY", "job.key", true),
        ("ETCDCTL_INSECURE_TRANSPORT", "false", true),
        ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true", true),
        ("ETCDCTL_INSECURE_TRANSPORT", "true", false),
        ("ETCDCTL_CACERT", "", false),
    ] {
        assert_eq!(hold("etcd", name, value), (true, warns), "{name}={value}");
    }
    for (name, value) in [
        ("ETCDCTL_CERT", "/dev/null"),
        ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "1"),
    ] {
        assert_eq!(hold("etcds", name, value), (false, true), "{name}");
    }
}

#[test]
fn a_release_outlasts_a_moment_without_etcd() {
    let etcd = Etcd::one();
    let port = etcd.endpoint(0).rsplit(':').next().unwrap().parse().unwrap();
    let forwarder = Forwarder::before(port);
    let url = forwarder.endpoint().replace("http://", "etcd://") + "/nightly";
    let mut job = Job::start(&["--lock", &url, "--ttl", "10m"]);
    job.token();
    forwarder.set(Mode::Cut);
    std::thread::scope(|threads| {
        threads.spawn(|| {
            // The length of the outage is the subject.
            std::thread::sleep(Duration::from_millis(500));
            forwarder.set(Mode::Pass);
        });
        job.finish();
    });
    assert_eq!(etcd.control().count("nightly/"), 0);
}

#[test]
fn a_job_keeps_its_login_for_a_new_connection() {
    let mut etcd = Etcd::one();
    etcd.require_login();
    let logins = SlowLogins::before(etcd.members[0].client_port, PASSWORD, Duration::from_millis(400));
    let way = Forwarder::before(logins.port);
    let url = with_login(&way.endpoint().replace("http", "etcd")) + "/job";
    let mut job = Job::start(&["--lock", &url, "--ttl", "10m"]);
    job.token();
    way.set(Mode::Cut);
    std::thread::scope(|threads| {
        threads.spawn(|| {
            // The release has to fail at first.
            std::thread::sleep(Duration::from_millis(500));
            way.set(Mode::Pass);
        });
        job.finish();
    });
    assert_eq!((etcd.control().count("job/"), logins.count()), (0, 1));
}

#[test]
#[ignore = "takes minutes"]
fn expired_logins_and_a_restart_end_nothing() {
    let keys = tempfile::tempdir().unwrap();
    for setup in [
        Setup::members(1).jwt(&keys, "2s"),
        Setup::members(1).flag("--auth-token-ttl=1"),
    ] {
        let mut etcd = setup.start();
        etcd.require_login();
        assert_logins_are_renewed(&mut etcd, |_| std::thread::sleep(Duration::from_secs(3)));
        assert_logins_are_renewed(&mut etcd, |etcd| {
            etcd.kill(0);
            etcd.run(0);
            etcd.wait_until_ready();
        });
    }
}

/// `end_logins` happens while a job runs, another one waits, a party waits, and a gate watches.
fn assert_logins_are_renewed(etcd: &mut Etcd, end_logins: impl Fn(&mut Etcd)) {
    let url = with_login(&format!("etcd://127.0.0.1:{}", etcd.members[0].client_port));
    let (lock, barrier) = (format!("{url}/locks/docs"), format!("{url}/jobs"));
    let lock = ["--lock", &lock, "--ttl", "9s"];
    let barrier = ["--barrier", &barrier, "--parties", "2", "--ttl", "9s"];
    let (_stub, gate) = gate_with(&url);
    let mut holder = Job::start(&lock);
    let token = holder.token();
    let (mut waiter, mut party) = (Job::start(&lock), Job::start(&barrier));
    wait_until("the places", || {
        etcd.control().count("locks/") + etcd.control().count("jobs/2/") == 3
    });

    end_logins(etcd);
    gate.send(ask("PUT", "/docs/a").token(&token)).assert_ok();
    // A job that isn't renewed ends within this time.
    sleep_until(Instant::now() + Duration::from_secs(9));
    let mut last_party = Job::start(&barrier);
    assert_eq!(party.token(), last_party.token());
    end_logins(etcd);
    holder.finish();
    let next = waiter.token();
    gate.wait_for_log("the holder has lost its lock");
    gate.send(ask("PUT", "/docs/a").token(next)).assert_ok();
    drop(party.0.stdin.take());
    for job in [last_party, party, waiter] {
        job.finish();
    }
}

/// etcd 3.5 doesn't answer a request for a watch's progress while nothing is written.
#[test]
fn an_idle_etcd_stays_up() {
    let etcd = Etcd::one();
    let (_stub, gate) = gate_with(&etcd.endpoint(0).replace("http", "etcd"));
    gate.wait_for_log("a lock service answers");
    sleep_until(Instant::now() + Duration::from_secs(10));
    assert!(!gate.log().contains("can't be asked"), "{}", gate.log());
}

#[test]
fn refusals_and_risks_are_told_with_their_hint() {
    let mut etcd = Setup::members(1).start();
    let url = etcd.endpoint(0).replace("http", "etcd");
    let job = format!("{url}/job");
    assert_eq!(
        run(&["--lock", &job]),
        (0, String::new()),
        "a sound set-up gets no warning"
    );
    assert_says(&["--lock", &with_login(&job)], 0, "");
    for (url, hint) in [
        (format!("{url}/2"), "part of the lock's name"),
        (format!("{url},{url}"), "the scheme only once"),
        (format!("{url}?timeout=3"), "unknown option \"timeout\""),
        (format!("{url}?cacert=ca.pem"), "etcds://"),
        (url.replace("etcd", "etcd+grpc"), "etcds://"),
    ] {
        assert_says(&["--lock", &url, "--name", "job"], 125, hint);
    }

    let set_alarm = |action| {
        let mut options = AlarmOptions::new();
        options.with_member(1);
        etcd.control().must(async |mut client| {
            client
                .alarm(action, AlarmType::Nospace, Some(options.clone()))
                .await
        });
    };
    let held = format!("{url}/held");
    let mut holder = Job::start(&["--lock", &held, "--ttl", "10m"]);
    let number = holder.token();
    set_alarm(AlarmAction::Activate);
    assert_says(&["--lock", &job, "--wait", "3s"], 125, "disarm the alarm");
    assert_says(
        &["--lock", &held, "--wait", "2s"],
        75,
        &format!("its token is {number}"),
    );
    set_alarm(AlarmAction::Deactivate);
    holder.finish();

    etcd.require_login();
    assert_says(&["--lock", &job], 125, "set ETCDCTL_USER");
    assert_says(
        &["--lock", &job.replace("//", "//job:wrong@")],
        125,
        "check the user and the password",
    );
    assert_says(
        &["--lock", &with_login(&url), "--name", "other"],
        125,
        "grant-permission",
    );
    assert_says(&["--lock", &with_login(&url), "--name", "job"], 0, "");
}

#[test]
fn the_wrong_scheme_is_told_with_the_right_one() {
    let pki = Pki::new();
    for (etcd, scheme, hint) in [
        (Etcd::one(), "etcds", "has no TLS, write etcd://"),
        (with_tls(&pki).start(), "etcd", "has TLS, write etcds://"),
    ] {
        let lock = format!("{scheme}://127.0.0.1:{}/job", etcd.members[0].client_port);
        assert_says(&["--lock", &lock, "--try"], 125, hint);
    }
    let (code, said) = run(&[
        "--lock",
        &format!("etcd://127.0.0.1:{}/job", free_port()),
        "--try",
    ]);
    assert!(code == 125 && !said.contains("TLS"), "{said}");
}

/// The user has the right to `locks/`, but not to `locks`.
#[test]
fn a_gate_watches_one_lock_with_the_right_to_its_keys_alone() {
    let mut etcd = Etcd::one();
    etcd.require_login();
    let url = with_login(&etcd.endpoint(0).replace("http", "etcd"));
    let (_stub, gate) = start_with(gate::Setup::rules(RULE).top(&format!(
        "locks: [{{ name: jobs, url: '{url}', lock: locks, resource: 'bucket/{{bucket}}' }}]"
    )));
    let mut holder = Job::start(&["--lock", &url, "--name", "locks"]);
    let token = holder.token();
    gate.send(ask("PUT", "/docs/a").token(&token)).assert_ok();
    holder.finish();
    wait_until("the refusal of the old holder", || {
        gate.send(ask("PUT", "/docs/a").token(&token)).status == 412
    });
    assert!(!gate.log().contains("permission denied"), "{}", gate.log());
}

#[test]
fn a_ttl_that_etcd_raises_is_told() {
    let etcd = Setup::members(1).flag("--election-timeout=2000").start();
    let lock = etcd.endpoint(0).replace("http", "etcd") + "/job";
    assert_says(
        &["--lock", &lock, "--ttl", "2s"],
        0,
        "raised the ttl from 2s to 3s",
    );
}

#[test]
fn a_far_etcd_with_tls_and_a_login_keeps_a_job() {
    let (pki, keys) = (Pki::new(), tempfile::tempdir().unwrap());
    let mut etcd = with_tls(&pki).jwt(&keys, "5m").start();
    etcd.require_login();
    let mut jobs = [600, 1000].map(|ms| {
        let port = far_away(etcd.members[0].client_port, Duration::from_millis(ms));
        let url = with_login(&format!("etcds://127.0.0.1:{port}?cacert={}", pki.show("ca.pem")));
        Job::start(&["--lock", &url, "--name", &format!("job-{ms}"), "--try"])
    });
    jobs.iter_mut().for_each(|job| drop(job.token()));
    etcd.add_role();
    // A job that isn't renewed ends within this time.
    sleep_until(Instant::now() + Duration::from_secs(15));
    jobs.into_iter().for_each(Job::finish);
    assert_eq!(etcd.control().count("job"), 0, "the locks are released");
}

/// A `hold` whose job prints its token, and runs until its input ends. It is killed when it is dropped.
pub struct Job(Child);

impl Job {
    pub fn start(options: &[&str]) -> Job {
        Job::of(hold(options))
    }

    pub fn of(mut command: Command) -> Job {
        Job(command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap())
    }

    /// Waits until the job runs.
    #[track_caller]
    pub fn token(&mut self) -> String {
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().unwrap())
            .read_line(&mut line)
            .unwrap();
        assert!(line.ends_with('\n'), "the job did not begin");
        line.trim().to_owned()
    }

    #[track_caller]
    pub fn finish(mut self) {
        assert_eq!(self.0.wait().unwrap().code(), Some(0));
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _has_ended = self.0.kill();
        self.0.wait().unwrap();
    }
}

/// Options that leave a renewal more time, because other tests keep the machine busy. The long run has none.
pub fn busy_machine() -> &'static [&'static str] {
    if gate::is_long_run() {
        &[]
    } else {
        &["--grace", "500ms"]
    }
}

pub fn hold(options: &[&str]) -> Command {
    let mut command = Command::new(program());
    command
        .arg("hold")
        .args(options)
        .args(super::hold::no_via(options))
        .args(busy_machine())
        .args(["--", "sh", "-c", "echo $FENCING_TOKEN; cat"]);
    command
}

/// The exit code of `hold`, and what it says.
pub fn run(options: &[&str]) -> (i32, String) {
    let output = hold(options).output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[track_caller]
pub fn assert_says(options: &[&str], code: i32, words: &str) {
    let said = run(options);
    assert!(said.0 == code && said.1.contains(words), "{options:?}: {said:?}");
}

fn with_tls(pki: &Pki) -> Setup {
    let mut setup = Setup::members(1)
        .flag(&format!("--cert-file={}", pki.show("server.pem")))
        .flag(&format!("--key-file={}", pki.show("server.key")));
    let authority = Certificate::from_pem(std::fs::read(pki.path("ca.pem")).unwrap());
    setup.tls = Some(TlsOptions::new().ca_certificate(authority));
    setup
}

fn with_login(url: &str) -> String {
    let password: String = PASSWORD.bytes().map(|byte| format!("%{byte:02X}")).collect();
    url.replace("://", &format!("://job:{password}@"))
}

fn gate_with(url: &str) -> (Stub, Gate) {
    start_with(gate::Setup::rules(RULE).top(&format!(
        "locks: [{{ name: jobs, url: '{url}', lock: 'locks/{{bucket}}', resource: 'bucket/{{bucket}}', confirm: true }}]"
    )))
}
