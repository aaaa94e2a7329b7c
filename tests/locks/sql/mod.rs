//! Locks in PostgreSQL and MySQL, with URLs as applications have them and servers as people set them up.

mod blocked;
mod lease;
mod mysql;
mod poolers;
mod postgres;
mod same_reading;
mod waiting;

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::harness::etcd::{Forwarder, Mode};
use crate::harness::gate::{Pki, program, wait_until};
use crate::harness::locks::{Database, Kind, PASSWORD};

/// How `hold` is called. It gets no variables of the user.
#[derive(Clone)]
pub struct Hold {
    arguments: Vec<String>,
    variables: Vec<(String, String)>,
    ttl: &'static str,
}

/// A `hold` or a client that runs until its input ends. It is killed when it is dropped.
pub struct Running {
    child: Child,
    pub number: u64,
}

impl Hold {
    pub fn of(url: &str) -> Hold {
        let usual = [
            ("PGPASSWORD", PASSWORD),
            ("MYSQL_PWD", PASSWORD),
            ("HOME", "/nonexistent"),
            ("PATH", "/usr/bin:/bin"),
        ];
        Hold {
            arguments: vec!["--lock".into(), url.into()],
            variables: usual.map(|(name, value)| (name.into(), value.into())).into(),
            ttl: "15s",
        }
    }

    /// The lock `job`, with `--name`.
    pub fn named(url: &str) -> Hold {
        let mut hold = Hold::of(url);
        hold.arguments.extend(["--name".into(), "job".into()]);
        hold
    }

    pub fn ttl(&self, ttl: &'static str) -> Hold {
        Hold { ttl, ..self.clone() }
    }

    pub fn lease(&self) -> Hold {
        let mut hold = self.clone();
        hold.arguments.push("--lease".into());
        hold
    }

    pub fn env(mut self, name: &str, value: impl ToString) -> Hold {
        self.variables.push((name.into(), value.to_string()));
        self
    }

    /// Takes the lock with `--try`, and gives it back.
    #[track_caller]
    pub fn number(&self) -> u64 {
        self.spawn(&["--try"]).number()
    }

    #[track_caller]
    pub fn start(&self) -> Running {
        self.spawn(&["--try"]).begun()
    }

    pub fn wait(&self) -> Running {
        self.spawn(&["--wait", "60s"])
    }

    #[track_caller]
    pub fn assert_busy(&self, number: Option<u64>) {
        let (code, said) = self.spawn(&["--try"]).finish();
        let end = number.map_or(")".into(), |number| format!("its token is {number}"));
        assert!(
            code == 75 && said.trim().ends_with(&end),
            "{:?}: {code} {said}",
            self.arguments
        );
    }

    #[track_caller]
    pub fn assert_fails(&self, words: &str) {
        let (code, said) = self.spawn(&["--try"]).finish();
        assert!(
            code == 125 && said.contains(words),
            "{:?}: {code} {said}",
            self.arguments
        );
    }

    /// Even a `hold` that waits gives up at once.
    #[track_caller]
    pub fn assert_refused(&self, words: &str) {
        let (code, said) = self.spawn(&["--wait", "20s"]).finish();
        assert!(
            code == 125 && said.contains(words) && !said.contains("trying again"),
            "{:?}: {code} {said}",
            self.arguments
        );
    }

    /// It runs its job, and prints these words; nothing if there are none.
    #[track_caller]
    pub fn assert_says(&self, words: &str) {
        let (code, said) = self.spawn(&["--try"]).finish();
        assert!(
            code == 0 && said.contains(words) && said.is_empty() == words.is_empty(),
            "{:?}: {code} {said}",
            self.arguments
        );
    }

    fn spawn(&self, options: &[&str]) -> Running {
        let mut hold = Command::new(program());
        hold.args(["hold", "--no-via"])
            .args(&self.arguments)
            .args(["--ttl", self.ttl])
            .args(options);
        hold.args(["--", "sh", "-c", "echo $FENCING_TOKEN; read -r _ || true"]);
        Running::spawn(hold.env_clear().envs(self.variables.clone()))
    }
}

impl Running {
    /// The database's own client, after statements that print one number.
    fn client(database: &Database, statements: &str) -> Running {
        Running::spawn(&mut database.client("me")).then(statements)
    }

    /// Gives a client more statements that print one number.
    #[track_caller]
    fn then(self, statements: &str) -> Running {
        writeln!(self.child.stdin.as_ref().unwrap(), "{statements}").unwrap();
        self.begun()
    }

    fn spawn(command: &mut Command) -> Running {
        let piped = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let child = piped.spawn().unwrap();
        Running { child, number: 0 }
    }

    #[track_caller]
    fn begun(mut self) -> Running {
        let mut line = String::new();
        BufReader::new(self.child.stdout.as_mut().unwrap())
            .read_line(&mut line)
            .unwrap();
        match line.trim().parse() {
            Ok(number) => self.number = number,
            Err(_) => panic!("{line:?} is no number: {:?}", self.finish()),
        }
        self
    }

    /// Waits for a line of `hold`.
    fn next_message(&mut self) -> String {
        let mut line = String::new();
        BufReader::new(self.child.stderr.as_mut().unwrap())
            .read_line(&mut line)
            .unwrap();
        line
    }

    /// Waits for the job, and lets it end.
    #[track_caller]
    pub fn number(self) -> u64 {
        let running = self.begun();
        let (number, (code, said)) = (running.number, running.finish());
        assert_eq!(code, 0, "{said}");
        number
    }

    /// Lets the job end. Returns the exit code and the messages.
    pub fn finish(mut self) -> (i32, String) {
        drop(self.child.stdin.take());
        self.outcome()
    }

    /// Waits until `hold` ends the job.
    pub fn end(mut self) -> (i32, String) {
        wait_until("the end of hold", || self.child.try_wait().unwrap().is_some());
        self.outcome()
    }

    fn outcome(&mut self) -> (i32, String) {
        let mut said = String::new();
        self.child
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut said)
            .unwrap();
        (self.child.wait().unwrap().code().unwrap(), said)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _has_ended = self.child.kill();
        self.child.wait().unwrap();
    }
}

pub fn wait_for_waiters(database: &Database, count: usize) {
    let waiters = match database.kind {
        Kind::Postgres => {
            "SELECT count(DISTINCT pid) FROM pg_locks WHERE locktype = 'advisory' AND (NOT granted OR objsubid = 2 AND mode = 'ExclusiveLock')"
        }
        Kind::Mysql => {
            "SELECT count(*) FROM information_schema.processlist WHERE state = 'User lock' LIMIT 1"
        }
    };
    database.wait_for(waiters, &count.to_string());
}

fn url(database: &Database) -> String {
    format!("{}://me@{}/app", database.scheme(), database.address())
}

/// The lock `job`, with a URL that every version accepts.
fn original(database: &Database) -> Hold {
    Hold::of(&format!("{}?lock=job", url(database)))
}

/// A holder and a waiter outlast time limits of one second. `disturb` cancels the waiter's statement or session.
fn assert_outlasts_limits(database: &Database, disturb: &[&dyn Fn()]) {
    let hold = original(database).ttl("6s");
    let (holder, mut waiter) = (hold.start(), hold.wait());
    assert!(
        waiter
            .next_message()
            .contains("waiting, because another process has the lock")
    );
    // Time itself is the subject.
    std::thread::sleep(Duration::from_millis(500));
    let before = holder.number;
    assert_eq!(holder.finish(), (0, String::new()));
    let holder = waiter.begun();
    assert!(holder.number > before);
    let (before, waiter) = (holder.number, hold.wait());
    for disturb in disturb {
        wait_for_waiters(database, 1);
        disturb();
    }
    assert_eq!(holder.finish(), (0, String::new()));
    assert!(waiter.number() > before);
}

/// Each response of the server comes so late.
fn assert_works_from_afar(database: &Database, options: &str, delay: Duration) {
    let network = Forwarder::before(database.port());
    network.set(Mode::LateResponses(delay));
    let address = network.endpoint().replace("http://", "");
    let near = format!("{}?{options}", url(database));
    let far = near.replace(&database.address(), &address);
    let holder = Hold::of(&format!("{near}&lock=busy")).start();
    std::thread::scope(|scope| {
        scope.spawn(|| Hold::of(&format!("{far}&lock=busy")).assert_busy(Some(holder.number)));
        Hold::of(&format!("{far}&lock=far")).number();
    });
    assert_eq!(holder.finish().0, 0);
}

#[test]
#[ignore = "takes a minute"]
fn servers_that_answer_after_a_second_give_locks() {
    let (pki, delay) = (Pki::new(), Duration::from_secs(1));
    let ca = pki.show("ca.pem");
    assert_works_from_afar(
        &Database::postgres_with_tls(&pki),
        &format!("sslmode=verify-full&sslrootcert={ca}"),
        delay,
    );
    assert_works_from_afar(
        &Database::mariadb_with_tls(&pki),
        &format!("ssl-mode=VERIFY_IDENTITY&ssl-ca={ca}"),
        delay,
    );
}
