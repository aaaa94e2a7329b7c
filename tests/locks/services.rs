//! `fencegate hold` with each lock service: the numbers grow, only one holder gets the lock, and a job ends
//! in time when its lock is lost.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::harness::backends::{Nginx, installed};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Setup, ask, program, wait_until};
use crate::harness::locks::zookeeper::SMALL_JVM;
use crate::harness::locks::{Consul, PASSWORD, Service, postgres_program};
use crate::harness::poll::poll;
use crate::harness::processes::{is_alive, send_signal};
use crate::harness::programs::with_clients;
use crate::harness::redis::Server;
use crate::locks::hold::{self, LONGER_THAN_SHORT_TTL, SHORT_TTL};
use crate::locks::status::{as_json, process};

/// The arguments with which `hold` takes a lock.
pub struct Lock {
    pub url: String,
    pub ttl: &'static str,
    pub options: &'static [&'static str],
}

impl Lock {
    fn new(url: String) -> Lock {
        Lock {
            url,
            ttl: SHORT_TTL,
            options: &[],
        }
    }

    /// A lock that no busy machine loses.
    pub fn lasting(url: String) -> Lock {
        Lock {
            ttl: "5m",
            ..Lock::new(url)
        }
    }

    pub fn hold(&self, options: &[&str], script: &str) -> Command {
        let mut command = Command::new(program());
        command
            .args(["hold", "--lock", &self.url, "--ttl", self.ttl])
            .args(self.options)
            .args(options)
            .args(["--", "sh", "-c", with_clients(script)])
            .env("PGPASSWORD", PASSWORD)
            .env("MYSQL_PWD", PASSWORD)
            .stdin(Stdio::null());
        command
    }

    /// Runs a script under the lock. Returns the exit code and all output.
    pub fn run(&self, options: &[&str], script: &str) -> (i32, String) {
        let output = self.hold(options, script).output().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(printed).unwrap())
    }

    /// Takes the lock and releases it again. Returns the number, with its parts if it is a pair.
    #[track_caller]
    fn number(&self) -> Vec<u64> {
        let output = self.hold(&[], "echo $FENCING_TOKEN").output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        printed
            .trim()
            .split('.')
            .map(|part| part.parse().unwrap())
            .collect()
    }
}

/// A `hold` whose job runs until the file `words.go` exists. The job ignores SIGTERM.
pub struct Holder {
    hold: Child,
    folder: tempfile::TempDir,
    /// The job's number, and the ids of its two processes.
    pub words: Vec<String>,
}

impl Holder {
    pub fn start(lock: &Lock) -> Holder {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("words");
        let script = format!(
            "trap '' TERM; (trap '' TERM; sleep 90) & echo $FENCING_TOKEN $$ $! > {0}.new; mv {0}.new {0}; \
             while [ ! -e {0}.go ]; do sleep 0.2; done; kill -9 $!",
            file.display()
        );
        let mut hold = lock.hold(&[], &script).spawn().unwrap();
        wait_until("the job", || {
            assert_eq!(hold.try_wait().unwrap(), None, "hold exited before its job began");
            file.exists()
        });
        let words = fs::read_to_string(&file).unwrap();
        Holder {
            hold,
            folder,
            words: words.split_whitespace().map(str::to_owned).collect(),
        }
    }

    pub fn pid(&self) -> u32 {
        self.hold.id()
    }

    pub fn kill(mut self) {
        self.hold.kill().unwrap();
        self.hold.wait().unwrap();
    }

    /// Lets the job end, and returns the exit code of `hold`.
    pub fn finish(mut self) -> i32 {
        fs::write(self.folder.path().join("words.go"), "").unwrap();
        self.hold.wait().unwrap().code().unwrap()
    }

    /// Asserts that `hold` reports a lost lock, and that no process of the job is left.
    #[track_caller]
    fn assert_loses_its_lock(mut self) {
        let ended = poll("the end of hold", Duration::from_secs(30), || {
            self.hold.try_wait().unwrap()
        });
        assert_eq!(ended.code(), Some(76));
        for pid in &self.words[1..] {
            assert!(!is_alive(pid), "process {pid} still runs");
        }
    }
}

/// Asserts what every lock service must do.
pub fn assert_excludes_and_counts(lock: &Lock) {
    let (first, second) = (lock.number(), lock.number());
    assert!(first < second, "{first:?} {second:?}");
    let holder = Holder::start(lock);
    let (code, printed) = lock.run(&["--try"], "true");
    assert_eq!(code, 75, "{printed}");
    assert!(
        printed.contains(&holder.words[0]),
        "the holder's number is missing: {printed}"
    );
    let named = as_json(lock)["holder"].take();
    assert!(
        named["pid"] == holder.pid() && named["token"] == holder.words[0],
        "{named}"
    );
    assert!(
        named["since"].is_string() || named["asked_at"].is_string(),
        "{named}"
    );
    let (code, printed) = lock.run(&["--wait", "7s"], "true");
    let names_it = |line: &str| line.contains("waiting, because") && line.contains(&process(holder.pid()));
    assert!(code == 75 && printed.lines().any(names_it), "{printed}");
    // A lock with the short ttl is still held after this only if `hold` has renewed it. The wait above has
    // taken the first seven seconds.
    std::thread::sleep(LONGER_THAN_SHORT_TTL - Duration::from_secs(7));
    assert_eq!(lock.run(&["--try"], "true").0, 75);
    // A waiting client gets the lock as soon as it is free, with a higher number.
    let waiting = lock
        .hold(&[], "echo $FENCING_TOKEN")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    std::thread::sleep(Duration::from_millis(500));
    let before = holder.words[0].clone();
    assert_eq!(holder.finish(), 0);
    let next = String::from_utf8(waiting.wait_with_output().unwrap().stdout).unwrap();
    assert!(
        (next.trim().len(), next.trim()) > (before.len(), &*before),
        "{before} {next}"
    );
    assert!(as_json(lock)["holder"].is_null());
}

/// The lock service stops answering. The job must have ended when another client could get the lock.
fn assert_silence_ends_the_job(lock: &Lock, stop: impl FnOnce()) {
    let holder = Holder::start(lock);
    stop();
    holder.assert_loses_its_lock();
}

/// The job and `hold` are stopped together, as if their machine was paused. They continue only after the next
/// holder has written. The late write must not reach the store.
pub fn assert_late_write_is_refused(lock: &Lock, format: &str) {
    let store = Nginx::start();
    let rule = format!(
        r#"
      - {{ name: files, match: {{ path: "/{{file}}" }}, resource: "{{file}}", token: {{ header: Fencing-Token, format: {format} }} }}
"#
    );
    let gate = Setup::rules(&rule).settle_after("1s").start(store.port);
    let via = format!("STORE=http://127.0.0.1:{}", gate.port);
    let folder = tempfile::tempdir().unwrap();
    let began = folder.path().join("began");
    let script = format!(
        "echo old | curl -sf -T - $STORE/report && echo $$ > {0}; while [ ! -e {0}.go ]; do sleep 0.05; done; \
         while :; do echo late | curl -s -T - $STORE/report; done",
        began.display()
    );
    let mut old = lock.hold(&["--via", &via], &script).spawn().unwrap();
    wait_until("the first write", || {
        fs::read_to_string(&began).is_ok_and(|text| text.ends_with('\n'))
    });
    let job: i32 = fs::read_to_string(&began).unwrap().trim().parse().unwrap();
    let hold = old.id().cast_signed();
    send_signal(hold, libc::SIGSTOP);
    send_signal(-job, libc::SIGSTOP);
    let (code, printed) = lock.run(&["--via", &via], "echo new | curl -sSf -T - $STORE/report");
    assert_eq!(code, 0, "{printed}");
    fs::write(began.with_extension("go"), "").unwrap();
    send_signal(-job, libc::SIGCONT);
    std::thread::sleep(Duration::from_millis(200));
    send_signal(hold, libc::SIGCONT);
    assert_eq!(old.wait().unwrap().code(), Some(76));
    assert_eq!(ask("GET", "/report").send(store.port).body, b"new\n");
}

/// Another program takes the same lock, prints a line, and releases the lock when its standard input ends.
/// Until then, `hold` must not get the lock.
fn assert_excludes(lock: &Lock, mut other: Command) {
    let mut other = other
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(other.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();
    assert!(!line.is_empty(), "the other program did not get the lock");
    assert_eq!(lock.run(&["--try"], "true").0, 75);
    let waiting = lock
        .hold(&[], "echo mine")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    std::thread::sleep(Duration::from_millis(500));
    drop(other.stdin.take());
    assert_eq!(waiting.wait_with_output().unwrap().stdout, b"mine\n");
    other.wait().unwrap();
}

/// A shell that sends this statement to the client, and then its own standard input.
fn client_with_statement(client: &Command, statement: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        "statement=$1; shift; (echo \"$statement\"; cat) | \"$@\"",
        "sh",
        statement,
    ]);
    shell.arg(client.get_program()).args(client.get_args());
    shell.envs(client.get_envs().filter_map(|(key, value)| Some((key, value?))));
    shell
}

/// After a crash of the service, the numbers still grow. When it stops answering, the job ends.
fn assert_survives_crash_and_silence(lock: &Lock, service: &mut Service) {
    let before = lock.number();
    service.restart();
    assert!(before < lock.number(), "the number must grow after a crash");
    assert_silence_ends_the_job(lock, || service.signal(libc::SIGSTOP));
    service.signal(libc::SIGCONT);
}

fn postgres(service: &Service) -> Lock {
    Lock::new(format!(
        "postgres://me@127.0.0.1:{}/app?lock=nightly",
        service.port
    ))
}

#[test]
fn postgresql_gives_locks() {
    let mut service = Service::postgres();
    let lock = postgres(&service);
    assert_excludes_and_counts(&lock);
    assert_late_write_is_refused(&lock, "integer");
    for (name, key) in [("nightly", "hashtextextended('nightly', 0)"), ("42", "42")] {
        let lock = Lock::new(lock.url.replace("nightly", name));
        let mut psql = Command::new(postgres_program("psql"));
        psql.args([
            "-h",
            "127.0.0.1",
            "-p",
            &service.port.to_string(),
            "-U",
            "me",
            "-d",
            "app",
            "-At",
            "-f",
            "-",
        ]);
        psql.env("PGPASSWORD", PASSWORD);
        assert_excludes(
            &lock,
            client_with_statement(&psql, &format!("SELECT 'held' FROM pg_advisory_lock({key});")),
        );
    }
    assert_survives_crash_and_silence(&lock, &mut service);
}

#[test]
fn mariadb_gives_locks() {
    let mut service = Service::mariadb();
    let lock = Lock::new(format!("mysql://me@127.0.0.1:{}/app?lock=nightly", service.port));
    assert_excludes_and_counts(&lock);
    assert_late_write_is_refused(&lock, "integer");
    let mut client = Command::new("mariadb");
    client.args([
        "--no-defaults",
        "-h",
        "127.0.0.1",
        "-u",
        "me",
        "-N",
        "-n",
        "-P",
        &service.port.to_string(),
    ]);
    client.env("MYSQL_PWD", PASSWORD);
    assert_excludes(
        &lock,
        client_with_statement(&client, "SELECT GET_LOCK('nightly', 10);"),
    );
    assert_survives_crash_and_silence(&lock, &mut service);
}

#[test]
fn postgresql_gives_leases() {
    assert_gives_leases(Service::postgres(), "postgres");
}

#[test]
fn mariadb_gives_leases() {
    assert_gives_leases(Service::mariadb(), "mysql");
}

fn assert_gives_leases(mut service: Service, scheme: &str) {
    let lock = Lock {
        options: &["--lease"],
        ..Lock::new(format!(
            "{scheme}://me@127.0.0.1:{}/app?lock=nightly",
            service.port
        ))
    };
    assert_excludes_and_counts(&lock);
    assert_late_write_is_refused(&lock, "integer");
    assert_survives_crash_and_silence(&lock, &mut service);
}

/// The next renewal is hours away.
#[test]
fn a_closed_connection_ends_a_session_lock_at_once() {
    for (mut service, scheme) in [(Service::mariadb(), "mysql"), (Service::postgres(), "postgres")] {
        let holder = Holder::start(&Lock {
            ttl: "24h",
            ..Lock::new(format!(
                "{scheme}://me@127.0.0.1:{}/app?lock=nightly",
                service.port
            ))
        });
        service.restart();
        holder.assert_loses_its_lock();
    }
}

#[test]
fn zookeeper_gives_locks() {
    let mut service = Service::zookeeper();
    let lock = Lock::new(format!("zookeeper://127.0.0.1:{}/jobs/nightly", service.port));
    assert_excludes_and_counts(&lock);
    assert_late_write_is_refused(&lock, "integer");
    let mut curator = Command::new(installed("java"));
    curator
        .args(SMALL_JVM)
        .args(["-cp", installed("/usr/share/java/curator-recipes.jar")])
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/harness/locks/Curator.java"
        ))
        .args([&format!("127.0.0.1:{}", service.port), "/jobs/nightly"])
        .stderr(Stdio::null());
    assert_excludes(&lock, curator);
    assert_survives_crash_and_silence(&lock, &mut service);
}

#[test]
fn mariadb_counts_the_holders_of_names_in_another_case_apart() {
    let service = Service::mariadb();
    let locks = ["docs", "Docs"].map(|name| Lock {
        url: format!("mysql://me@127.0.0.1:{}/app?lock={name}", service.port),
        ttl: "30s",
        options: &[],
    });
    for (lock, holder) in locks.iter().zip(locks.each_ref().map(Holder::start)) {
        let (_, printed) = lock.run(&["--try"], "true");
        let number = holder.words[0].clone();
        assert_eq!(holder.finish(), 0);
        assert!(printed.contains(&number), "{printed}");
    }
}

#[test]
fn consul_gives_locks() {
    let Some(service) = Consul::start() else { return };
    let lock = Lock {
        url: format!("consul://127.0.0.1:{}/jobs/nightly", service.port),
        ttl: "10s",
        options: &[],
    };
    assert_excludes_and_counts(&lock);
    assert_late_write_is_refused(&lock, "pair");
    let before = lock.number();
    service.delete("jobs/nightly");
    assert!(
        before < lock.number(),
        "the number must grow after the key was deleted"
    );
    let before = lock.number();
    ask("PUT", "/v1/kv/jobs/nightly")
        .body("a note")
        .send(service.port)
        .assert_ok();
    assert!(before < lock.number(), "the number must grow after a plain write");
    assert_silence_ends_the_job(&lock, || service.stop(true));
}

#[test]
fn three_redis_servers_give_locks_by_majority() {
    let servers = [Server::start(), Server::start(), Server::start()];
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port));
    let lock = Lock::new(format!("redis://{}/nightly", hosts.join(",")));
    assert_excludes_and_counts(&lock);
    assert_late_write_is_refused(&lock, "integer");
}

// ---- barriers

/// It is killed on drop. A party that waits for ever would keep the output of the tests open.
struct Party(Child);

impl Drop for Party {
    fn drop(&mut self) {
        let _ended_already = self.0.kill();
        self.0.wait().unwrap();
    }
}

/// Starts a party. Its job writes its number into a file, and ends when the file `NAME.go` exists.
fn party(barrier: &str, parties: usize, file: &Path) -> Party {
    let script = format!(
        "echo $FENCING_TOKEN > {0}.new; mv {0}.new {0}; while [ ! -e {0}.go ]; do sleep 0.2; done",
        file.display()
    );
    let mut hold = Command::new(program());
    hold.args([
        "hold",
        "--ttl",
        SHORT_TTL,
        "--barrier",
        barrier,
        "--parties",
        &parties.to_string(),
    ])
    .args(["--", "sh", "-c", &script]);
    Party(hold.spawn().unwrap())
}

#[test]
fn parties_of_a_barrier_start_together_and_end_together() {
    let (etcd, zookeeper) = (Etcd::one(), Service::zookeeper());
    start_and_end_together(&(etcd.endpoint(0).replace("http://", "etcd://") + "/start"));
    start_and_end_together(&format!("zookeeper://127.0.0.1:{}/start", zookeeper.port));
}

fn start_and_end_together(barrier: &str) {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    let number = |name: &str| {
        wait_until("a party", || file(name).exists());
        fs::read_to_string(file(name))
            .unwrap()
            .trim()
            .parse::<u64>()
            .unwrap()
    };
    let go = |name: &str| fs::write(file(&format!("{name}.go")), "").unwrap();
    let start = |name| (name, party(barrier, 3, &file(name)));
    let mut parties = Vec::from(["a", "b"].map(start));
    std::thread::sleep(Duration::from_millis(500));
    assert!(
        !file("a").exists() && !file("b").exists(),
        "both must wait for the third party"
    );
    // One of four is too many, and waits for the next round. On a busy machine, that can be any of them.
    parties.extend(["c", "d"].map(start));
    let has_begun = |(name, _): &(&str, Party)| file(name).exists();
    wait_until("three parties", || {
        parties.iter().filter(|one| has_begun(one)).count() >= 3
    });
    parties.sort_by_key(|one| !has_begun(one));
    let [first, killed, third, late] = [0, 1, 2, 3].map(|at| parties[at].0);
    let round = number(first);
    assert!(round == number(killed) && round == number(third));
    go(first);
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(
        parties[0].1.0.try_wait().unwrap(),
        None,
        "it must wait for the other parties"
    );
    // A killed party counts as ended.
    drop(parties.remove(1));
    go(third);
    assert!(parties[0].1.0.wait().unwrap().success());
    assert!(!file(late).exists());
    parties.extend(["e", "f"].map(start));
    assert!(number(late) > round && number(late) == number("e"));
    for name in [late, "e", "f"] {
        go(name);
    }
    for (_, party) in &mut parties {
        assert!(party.0.wait().unwrap().success());
    }
}

// ---- the token of another holder

#[test]
fn a_new_holder_is_noticed() {
    let etcd = Etcd::one();
    let postgres_server = Service::postgres();
    assert_holders_are_noticed([
        Lock::new(etcd.endpoint(0).replace("http://", "etcd://") + "/nightly"),
        postgres(&postgres_server),
    ]);
}

#[test]
fn a_new_holder_in_consul_is_noticed() {
    let Some(consul) = Consul::start() else { return };
    assert_holders_are_noticed([Lock {
        url: format!("consul://127.0.0.1:{}/nightly", consul.port),
        ttl: "10s",
        options: &[],
    }]);
}

fn assert_holders_are_noticed<const N: usize>(locks: [Lock; N]) {
    for lock in locks {
        let url = lock.url.replace("me@", &format!("me:{PASSWORD}@"));
        let attempt = || hold::run(hold::hold(&url, &["--try"], "true"));
        assert_eq!(attempt().0, 0, "{url}");
        let holder = Holder::start(&lock);
        let (code, printed) = attempt();
        let token = format!("its token is {}", holder.words[0]);
        assert!(code == 75 && printed.contains(&token), "{url}: {code}: {printed}");
        assert_eq!(holder.finish(), 0);
        assert_eq!(attempt().0, 0, "{url}");
    }
}
