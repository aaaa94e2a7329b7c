//! `hold` with several locks: it has all of them or none.

use std::process::Command;

use crate::harness::etcd::Etcd;
use crate::harness::gate::{RULE, fences, program, start_with, wait_until};
use crate::harness::processes::is_alive;
use crate::harness::redis::Server;
use crate::locks::hold::{hold, signal};
use crate::locks::names::{Running, assert_ends, guarded};

/// Two services. In the order, `locks/a` in etcd comes before `locks/b` in Redis, and that before `locks/c` in etcd.
struct Services {
    etcd: Etcd,
    redis: Server,
}

impl Services {
    fn start() -> Services {
        Services {
            etcd: Etcd::one(),
            redis: Server::start(),
        }
    }

    fn url(&self, letter: char) -> String {
        match letter {
            'b' => format!("redis://127.0.0.1:{}/locks/b", self.redis.port),
            _ => format!("{}/locks/{letter}", self.etcd.endpoint(0).replace("http", "etcd")),
        }
    }

    /// `hold` with a `--lock` for each letter.
    fn hold(&self, letters: &str, options: &[&str], script: &str) -> Command {
        let urls: Vec<String> = letters.chars().map(|letter| self.url(letter)).collect();
        let more = urls[1..].iter().flat_map(|url| ["--lock", url]);
        hold(
            &urls[0],
            &more.chain(options.iter().copied()).collect::<Vec<_>>(),
            script,
        )
    }

    /// Returns when the job runs, with the id of its process.
    fn holder(&self, letters: &str, options: &[&str]) -> (Running, String) {
        let mut holder = Running::start(self.hold(letters, options, JOB));
        let job = holder.line();
        (holder, job)
    }

    /// How many have or wait for this lock.
    fn queue(&self, letter: char) -> i64 {
        match letter {
            'b' => self.redis.client().ask("EXISTS locks/b").contains('1').into(),
            _ => self.etcd.control().count(&format!("locks/{letter}/")),
        }
    }

    fn queues(&self) -> [i64; 3] {
        ['a', 'b', 'c'].map(|letter| self.queue(letter))
    }

    fn wait_for(&self, queues: [i64; 3]) {
        wait_until("the queues", || self.queues() == queues);
    }
}

const JOB: &str = "echo $$; exec cat";
/// No lock of a test ends by itself within this time.
const LONG: [&str; 2] = ["--ttl", "10m"];

#[test]
fn each_resource_gets_the_token_of_its_lock_and_all_locks_are_released() {
    let services = Services::start();
    let (stub, gate) = start_with(guarded(RULE));
    let url = format!("http://127.0.0.1:{}", gate.port);
    let options = [
        "--ttl=10m",
        "--via",
        &format!("V={url}"),
        "--claim",
        &format!("{url}/b/1"),
    ];
    let script =
        "curl -sf -d x $V/a/1 && curl -sf -d x $V/b/1 && curl -s $V/c/1 >/dev/null && echo $FENCING_TOKENS";
    let mut job = Running::start(services.hold("ba", &options, script));
    let (list, marks) = (job.line(), fences(&gate));
    let mark = |at: usize| marks[at]["highest"].to_string().replace('"', "");
    assert_eq!(
        (marks.len(), list),
        (2, format!("locks/a={},locks/b={}", mark(0), mark(1)))
    );
    assert_eq!((job.finish(), services.queues()), (Some(0), [0; 3]));

    let foreign = services.hold("ab", &options, "curl -s -d x $V/c/1");
    assert_ends(foreign, 76, &["POST /c/1", "wrong-lock", "locks/c"]);
    assert_eq!((stub.journal().len(), services.queues()), (2, [0; 3]));
}

#[test]
fn locks_are_taken_in_one_order_and_given_back_if_one_is_busy() {
    let services = Services::start();
    let (holder, _) = services.holder("b", &LONG);
    for option in ["--try", "--wait=2s"] {
        let command = services.hold("cba", &["--ttl=10m", option], "echo hunter2");
        assert_ends(command, 75, &["another process has the lock \"locks/b\""]);
        assert_eq!(services.queues(), [0, 1, 0]);
    }
    let mut ended = Running::start(services.hold("cba", &LONG, JOB));
    services.wait_for([1, 1, 0]);
    signal(&ended.0, libc::SIGTERM);
    assert_eq!((ended.ended().code(), services.queues()), (Some(143), [0, 1, 0]));

    let waiters = ["cba", "abc", "bca"].map(|order| Running::start(services.hold(order, &LONG, "true")));
    services.wait_for([3, 1, 0]);
    assert_eq!(holder.finish(), Some(0));
    assert_eq!(waiters.map(Running::finish), [Some(0); 3]);
}

#[test]
fn a_lock_is_renewed_during_the_wait_for_the_next_and_taken_anew_if_it_is_lost() {
    let services = Services::start();
    let (holder, _) = services.holder("c", &LONG);
    let mut waiter = Running::start(services.hold("abc", &["--ttl=6s"], JOB));
    services.wait_for([1, 1, 2]);
    let mut redis = services.redis.client();
    let mut left = || {
        redis
            .ask("PTTL locks/b")
            .trim_start_matches(':')
            .trim()
            .parse::<i64>()
            .unwrap()
    };
    let mut before = left();
    wait_until("a renewal", || {
        let now = left();
        now > std::mem::replace(&mut before, now)
    });
    services.redis.client().ask("DEL locks/b");
    services.wait_for([1, 1, 2]);
    assert_eq!(holder.finish(), Some(0));
    waiter.line();
    assert_eq!((waiter.finish(), services.queues()), (Some(0), [0; 3]));
}

#[test]
fn the_loss_of_one_lock_ends_the_job_and_frees_the_others() {
    let services = Services::start();
    let (mut holder, job) = services.holder("abc", &["--ttl=9s"]);
    services.redis.client().ask("DEL locks/b");
    assert_eq!((holder.ended().code(), services.queues()), (Some(76), [0; 3]));
    assert!(!is_alive(job));
}

#[test]
fn a_silent_service_ends_the_job() {
    let services = Services::start();
    let (mut holder, job) = services.holder("ab", &["--ttl=4s"]);
    services.redis.pause();
    wait_until("the other lock", || services.queue('a') == 0);
    assert!(!is_alive(job));
    services.redis.go_on();
    assert_eq!(holder.ended().code(), Some(76));
}

#[test]
fn a_hold_that_was_stopped_for_too_long_ends_its_job() {
    let services = Services::start();
    let (mut stopped, job) = services.holder("ab", &["--ttl=4s"]);
    signal(&stopped.0, libc::SIGSTOP);
    let (next, _) = services.holder("ba", &LONG);
    signal(&stopped.0, libc::SIGCONT);
    assert_eq!((stopped.ended().code(), services.queues()), (Some(76), [1, 1, 0]));
    assert!(!is_alive(job));
    assert_eq!(next.finish(), Some(0));
}

#[test]
fn all_locks_are_kept_for_at_least_and_a_signal_frees_them() {
    let services = Services::start();
    let (mut holder, job) = services.holder("ab", &["--ttl=10m", "--at-least=5m"]);
    drop(holder.0.stdin.take());
    wait_until("the end of the job", || !is_alive(&job));
    assert_ends(services.hold("b", &["--try"], "true"), 75, &[]);
    assert_eq!(services.queues(), [1, 1, 0]);
    signal(&holder.0, libc::SIGTERM);
    assert_eq!((holder.ended().code(), services.queues()), (Some(0), [0; 3]));
}

/// Each response of a command is also the end of a child process, which the job's reaper must leave alone.
#[test]
fn many_elections_are_asked_at_the_same_time() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log").display().to_string();
    let names: Vec<String> = (0..8).map(|at| format!("--name={at}")).collect();
    let options: Vec<&str> = names.iter().map(|name| &**name).chain(["--ttl=6s"]).collect();
    let script = format!("while [ $(wc -l < {log}) -lt 24 ]; do sleep 0.05; done");
    assert_ends(
        hold(&format!("exec:echo >> {log}; echo 7"), &options, &script),
        0,
        &[],
    );
}

#[test]
fn locks_that_can_not_be_held_together_are_refused_before_any_is_taken() {
    let many: String = (0..65).map(|at| format!(" --name {at}")).collect();
    let long: String = (0..9)
        .map(|at| format!(" --name {at}{}", "x".repeat(1000)))
        .collect();
    for (words, wanted) in [
        (
            "--lock etcd://H/a --lock etcd://localhost:1 --name a",
            "\"a\" is given twice",
        ),
        ("--lock etcd://H/a --lock redis://H/a", "has the same name"),
        (
            "--lock etcd://H/a --lock etcd://H/a --lock-name b",
            "can be the same lock",
        ),
        (
            "--lock zookeeper://H/app/a --lock zookeeper://H/app --name a/",
            "can be the same lock",
        ),
        (
            "--lock postgres://me@H/app --name 7 --name 07",
            "can be the same lock",
        ),
        (
            "--lock mysql://me@H/app --name a --name A",
            "can be the same lock",
        ),
        (
            "--lock etcd://H/a --lock exec:true",
            "lock 2 of 2: it has no name",
        ),
        (
            "--lock etcd://H/a --lock redis://H/b?password=hunter2",
            "lock 2 of 2: it has no name",
        ),
        ("--name a --lock etcd://H --lock etcd://H/b", "after its --lock"),
        (
            "--lock etcd://H/a --lock-name a --lock-name b",
            "--lock-name twice",
        ),
        ("--lock etcd://H/a --lock-name=", "give --no-lock-name"),
        (
            "--lock etcd://H --name a --name b --no-lock-name",
            "is for one lock",
        ),
        (
            "--barrier etcd://H --parties 2 --name a --name b",
            "only one --name",
        ),
        ("--lock etcd://H/a --header fencing-lock", "another meaning"),
        (
            "--lock etcd://H/a --via FENCING_TOKENS=http://H",
            "sets this variable itself",
        ),
        (&format!("--lock etcd://H{many}"), "at most 64"),
        (&format!("--lock etcd://H{long}"), "shorter names"),
    ] {
        let mut command = Command::new(program());
        command.args(["hold", "--wait=1s"]).args(
            words
                .replace("//H", "//127.0.0.1:1")
                .replace("@H", "@127.0.0.1:1")
                .split(' '),
        );
        command.args(["--", "true"]);
        assert_ends(command, 125, &[wanted]);
    }
}
