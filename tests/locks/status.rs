//! `fencegate status`, the record of the runs, and runs that are skipped. `services.rs` has the holder in each service.

use std::process::{Command, Stdio};

use serde_json::Value;

use super::services::{Holder, Lock};
use crate::harness::etcd::{Etcd, Forwarder, Mode};
use crate::harness::gate::{program, wait_until};
use crate::harness::locks::{Database, Kind, PASSWORD};
use crate::harness::redis::Server;

/// The exit code, the output and the errors.
pub fn status(lock: &Lock, options: &[&str]) -> (i32, String, String) {
    let output = Command::new(program())
        .args(["status", "--lock", &lock.url])
        .args(options)
        .envs([("PGPASSWORD", PASSWORD), ("MYSQL_PWD", PASSWORD)])
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        output.status.code().unwrap(),
        text(output.stdout),
        text(output.stderr),
    )
}

#[track_caller]
pub fn as_json(lock: &Lock) -> Value {
    let (code, output, errors) = status(lock, &["--json"]);
    assert_eq!(code, 0, "{errors}");
    serde_json::from_str::<Value>(&output).unwrap()["locks"][0].take()
}

/// `HOST, process PID`
pub fn process(pid: u32) -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    format!("{}, process {pid}", host.trim())
}

#[track_caller]
fn assert_too_old(lock: &Lock, max_age: &str, words: &str) {
    let (code, _, errors) = status(lock, &["--max-age", max_age]);
    assert!(code == 1 && errors.contains(words), "{code} {errors}");
}

/// The lock must be new. `free` ends it after its `hold` was killed.
pub fn assert_records_runs(lock: &Lock, free: impl FnOnce()) {
    assert!(
        status(lock, &[])
            .1
            .ends_with("holder        none\nlast run      none recorded\nlast success  none recorded\n")
    );
    assert_too_old(lock, "1h", "lacks the right");
    assert_eq!(lock.run(&[], "exit 3 # s3cret-argument").0, 3);
    assert_too_old(lock, "1h", "no success");

    let holder = Holder::start(lock);
    let (pid, token) = (holder.pid(), holder.words[0].clone());
    assert_eq!(lock.run(&["--if-busy", "skip"], "echo ran"), (0, String::new()));
    assert_eq!(as_json(lock)["runs"]["last_run"]["exit_code"], 3);
    assert_too_old(lock, "1h", "no success");
    assert_eq!(holder.finish(), 0);
    let (code, shown, _) = status(lock, &["--max-age", "1h"]);
    assert!(
        code == 0 && shown.contains(&format!("last success  {}, from 2", process(pid))),
        "{shown}"
    );
    assert_too_old(lock, "1ms", "more than --max-age");

    let killed = Holder::start(lock);
    let killed_token = killed.words[0].clone();
    killed.kill();
    free();
    wait_until("the end of the lock", || as_json(lock)["holder"].is_null());
    assert!(status(lock, &[]).1.contains("without a recorded end"));
    let holder = Holder::start(lock);
    let runs = as_json(lock)["runs"].take();
    assert!(
        runs["last_run"]["token"] == killed_token && runs["last_run"]["exit_code"].is_null(),
        "{runs}"
    );
    assert_eq!(runs["last_success"]["token"], token);
    assert_eq!(holder.finish(), 0);
}

#[test]
fn redis_records_the_runs_on_one_server_and_on_most_of_three() {
    for count in [1, 3] {
        let servers: Vec<Server> = (0..count).map(|_| Server::start()).collect();
        let hosts = servers.iter().map(|server| format!("127.0.0.1:{}", server.port));
        let lock = Lock::lasting(format!("redis://{}/job", Vec::from_iter(hosts).join(",")));
        assert_records_runs(&lock, || {
            servers
                .iter()
                .for_each(|server| drop(server.client().ask("DEL job")))
        });
    }
}

#[test]
fn a_run_is_recorded_before_at_least_is_over_and_never_over_a_later_one() {
    let server = Server::start();
    let lock = Lock::lasting(format!("redis://127.0.0.1:{}/job", server.port));
    let mut lasting = lock.hold(&["--at-least", "10m"], "true").spawn().unwrap();
    wait_until("the success", || status(&lock, &["--max-age", "1h"]).0 == 0);
    assert_eq!(as_json(&lock)["holder"]["pid"], lasting.id());
    assert!(status(&lock, &[]).1.contains("its job has ended"));
    lasting.kill().unwrap();
    lasting.wait().unwrap();
    server.client().ask("DEL job");

    let late = Holder::start(&lock);
    server.client().ask("DEL job");
    assert_eq!(lock.run(&[], "exit 4").0, 4);
    late.finish();
    assert_eq!(as_json(&lock)["runs"]["last_run"]["exit_code"], 4);
}

#[test]
fn a_run_that_ends_during_a_short_outage_is_recorded() {
    let server = Server::start();
    let way = Forwarder::before(server.port);
    let lock = Lock::lasting(way.endpoint().replace("http", "redis") + "/job");
    let holder = Holder::start(&lock);
    way.set(Mode::Cut);
    std::thread::scope(|threads| {
        threads.spawn(|| {
            // The length of the outage is the subject.
            std::thread::sleep(std::time::Duration::from_secs(2));
            way.set(Mode::Pass);
        });
        assert_eq!(holder.finish(), 0);
    });
    assert_eq!(status(&lock, &["--max-age", "1h"]).0, 0);
}

#[test]
fn a_user_of_redis_with_the_rights_for_the_lock_alone_runs_without_a_record() {
    let server = Server::with(&[
        "user job on >hidden ~job ~{job}:fencing-token +eval +get +set +pexpire +del +time +mget +exists +info",
    ]);
    let lock = Lock::lasting(format!("redis://job:hidden@127.0.0.1:{}/job", server.port));
    assert_works_without_record(&lock, "ACL SETUSER");
}

fn assert_works_without_record(lock: &Lock, hint: &str) {
    let (code, said) = lock.run(&["--no-via"], "true");
    assert!(
        code == 0 && !said.contains("status") && !said.contains("runs"),
        "{said}"
    );
    let holder = Holder::start(lock);
    let (code, shown, _) = status(lock, &[]);
    assert!(
        code == 0 && shown.contains(&holder.words[0]) && !shown.contains("hidden"),
        "{shown}"
    );
    assert_too_old(lock, "1h", hint);
    assert_eq!(holder.finish(), 0);
}

#[test]
fn databases_record_the_runs_unless_the_user_has_the_rights_for_the_lock_alone() {
    for kind in [Kind::Postgres, Kind::Mysql] {
        let database = Database::primary(kind);
        let url = |user: &str| {
            format!(
                "{}://{user}@{}/app?lock=job",
                database.scheme(),
                database.address()
            )
        };
        let lock = Lock::lasting(url("me"));
        // It only reads.
        status(&lock, &[]);
        assert_eq!(
            database.sql("SELECT count(*) FROM information_schema.tables WHERE table_name LIKE 'fencegate%'"),
            "0"
        );
        assert_records_runs(&lock, || {});
        assert!(!database.sql("SELECT runs FROM fencegate_runs").contains("s3cret"));
        database.sql(&match kind {
            Kind::Postgres => format!("CREATE USER job PASSWORD '{PASSWORD}'"),
            Kind::Mysql => format!("CREATE USER job IDENTIFIED BY '{PASSWORD}'"),
        });
        database.sql("GRANT SELECT, INSERT, UPDATE ON fencegate_locks TO job");
        assert_works_without_record(&Lock::lasting(url("job")), "fencegate_runs TO");
    }
}

#[test]
fn only_a_busy_lock_is_skipped_and_only_a_run_warns() {
    let server = Server::with(&["requirepass hidden"]);
    let url = |password: &str| format!("redis://:{password}@127.0.0.1:{}/job", server.port);
    let lock = Lock::lasting(url("hidden"));
    let skip = ["--no-via", "--if-busy", "skip"];
    let (code, said) = lock.run(&skip, "exit 75");
    assert!(
        code == 75 && said.contains("--at-most") && said.contains("password"),
        "{said}"
    );
    let (code, said) = lock.run(&[&skip[..], &["--at-most", "1h"]].concat(), "true");
    assert!(code == 0 && !said.contains("--at-most"), "{said}");
    let holder = Holder::start(&lock);
    assert_eq!(lock.run(&skip, "echo ran"), (0, String::new()));
    let (code, said) = Lock::lasting(url("wrong")).run(&skip, "true");
    assert!(code == 125 && said.contains("WRONGPASS"), "{said}");
    assert_eq!(holder.finish(), 0);
}

#[test]
fn status_refuses_what_it_cannot_know() {
    let etcd = Etcd::one();
    let lock = Lock::lasting(etcd.endpoint(0).replace("http", "etcd") + "/job");
    let holder = Holder::start(&lock);
    let shown = status(&lock, &[]).1;
    assert!(
        shown.contains(&format!("{}, asked for it at 2", process(holder.pid()))),
        "{shown}"
    );
    assert!(!shown.contains("last run"), "{shown}");
    let (code, _, errors) = status(&lock, &["--max-age", "1h"]);
    assert!(code == 2 && errors.contains("only PostgreSQL"), "{errors}");
    assert_eq!(holder.finish(), 0);
    let (code, said) = lock.run(&["--lease"], "true");
    assert!(code == 125 && said.contains("--lease is for"), "{said}");

    assert_eq!(status(&Lock::lasting("exec:echo 7".into()), &[]).0, 2);
    let (code, shown, errors) = status(
        &Lock::lasting("postgres://me:hidden@127.0.0.1:1/app?lock=job".into()),
        &[],
    );
    assert!(
        code == 1 && shown.is_empty() && errors.contains("can't be read") && !errors.contains("hidden"),
        "{errors}"
    );
}
