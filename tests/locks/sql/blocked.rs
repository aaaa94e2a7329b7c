//! A lock that is free, in a database that can't count its next holder. And waiters beside backup tools.

use std::io::Read;
use std::process::Command;
use std::time::Duration;

use super::waiting::assert_keeps_the_order;
use super::{Hold, Running, original, wait_for_waiters};
use crate::harness::backends::installed;
use crate::harness::locks::{Database, Kind, PASSWORD};
use crate::harness::poll::poll;
use crate::harness::processes::send_signal;
use crate::harness::programs::{has_package, in_path};
use crate::harness::skip;

#[test]
fn mariadb_is_busy_only_with_a_holder() {
    let database = Database::primary(Kind::Mysql);
    assert_a_paused_dump_is_named(&database);
    assert_a_locked_table_is_named(&database, "LOCK TABLES fencegate_locks WRITE; SELECT 1;");
    assert_a_locked_table_is_named(&database, "BEGIN; SELECT 1 FROM fencegate_locks FOR UPDATE;");
    assert_a_stalled_commit_is_named(&database, |is_on| {
        database.sql("SET GLOBAL rpl_semi_sync_master_timeout = 600000");
        database.sql(&format!("SET GLOBAL rpl_semi_sync_master_enabled = {is_on}"));
    });
}

#[test]
fn postgresql_is_busy_only_with_a_holder() {
    let database = Database::primary(Kind::Postgres);
    assert_a_locked_table_is_named(&database, "BEGIN; LOCK TABLE fencegate_locks; SELECT 1;");
    assert_a_stalled_commit_is_named(&database, |is_on| {
        let names = if is_on { "absent" } else { "" };
        database.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"));
        database.sql("SELECT pg_reload_conf(), pg_sleep(1)");
    });
    assert_a_paused_waiter_is_passed(&database);
    beside_old_waiters(&database, || {
        let long = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'me' AND now() - xact_start > '3s'";
        assert_eq!(database.sql(long), "0");
    });
}

#[test]
fn waiters_in_mariadb_let_mydumper_run() {
    if in_path("mydumper").is_none() && !has_package("mydumper") {
        return skip("apt has no mydumper here. Build it, or use Debian 12");
    }
    let mydumper = installed("mydumper");
    let database = Database::primary(Kind::Mysql);
    beside_old_waiters(&database, || {
        let dumped = Command::new(mydumper)
            .args(["--socket", &database.path("socket"), "--user", "admin"])
            .args(["--database", "app", "--outputdir", &database.path("dump")])
            .args(["--long-query-guard", "3"])
            .env("MYSQL_PWD", PASSWORD)
            .output()
            .unwrap();
        assert!(dumped.status.success(), "{dumped:?}");
    });
}

#[test]
fn waiters_in_mariadb_keep_their_order() {
    let database = Database::primary(Kind::Mysql);
    assert_keeps_the_order(&database);
    assert_a_paused_waiter_is_passed(&database);
}

/// The holder loses its lock, while its dump keeps all tables locked.
fn assert_a_paused_dump_is_named(database: &Database) {
    database.sql("CREATE TABLE big AS SELECT REPEAT('x', 200) AS text FROM seq_1_to_5000");
    let hold = original(database);
    let holder = hold.ttl("6s").start();
    // Nobody reads its output, so it stops in the middle.
    let mut dump = Running::spawn(
        Command::new(installed("/usr/bin/mariadb-dump"))
            .args(["--no-defaults", "-S", &database.path("socket"), "-u", "admin"])
            .args(["--lock-all-tables", "app"])
            .env("MYSQL_PWD", PASSWORD),
    );
    dump.child
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0; 10_000])
        .unwrap();
    hold.assert_busy(Some(holder.number));
    pause(&holder);
    wait_until_free(database);
    let waiter = hold.spawn(&[]);
    let attempt = hold.spawn(&["--try"]);
    assert_wait_ends(&hold, 125, BLOCKED);
    let (code, said) = attempt.finish();
    assert!(code == 125 && said.contains(BLOCKED), "{code} {said}");
    assert_eq!(database.sql("SELECT IS_FREE_LOCK('job')"), "1");
    drop(dump);
    assert!(waiter.number() > holder.number);
}

/// The table is locked while a waiter is in the queue.
fn assert_a_locked_table_is_named(database: &Database, statements: &str) {
    let hold = original(database);
    let holder = hold.start();
    let waiter = hold.spawn(&[]);
    wait_for_waiters(database, 1);
    let blocker = Running::client(database, statements);
    assert_wait_ends(&hold, 75, "another process");
    assert_eq!(holder.finish().0, 0);
    let blocked = match database.kind {
        Kind::Postgres => "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'BEGIN; SET LOCAL%'",
        Kind::Mysql => "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'UPDATE%'",
    };
    // The slower the waiter's login was, the longer it keeps the lock.
    poll("the waiter's next try", Duration::from_secs(90), || {
        (database.sql(blocked) == "1").then_some(())
    });
    wait_until_free(database);
    assert_wait_ends(&hold, 125, BLOCKED);
    blocker.finish();
    waiter.number();
}

/// The server goes on waiting for its replica after the client has gone.
fn assert_a_stalled_commit_is_named(database: &Database, stall: impl Fn(bool)) {
    let hold = original(database);
    stall(true);
    for _run in 0..2 {
        assert_wait_ends(&hold, 125, "synchronous replicas");
    }
    stall(false);
    hold.wait().number();
}

fn assert_a_paused_waiter_is_passed(database: &Database) {
    let hold = original(database).ttl("5m");
    let holder = hold.start();
    let paused = hold.wait();
    wait_for_waiters(database, 1);
    pause(&paused);
    if matches!(database.kind, Kind::Mysql) {
        // Its last statement could still get the lock.
        wait_for_waiters(database, 0);
    }
    let next = hold.wait();
    assert_wait_ends(&hold, 75, "another process");
    assert_eq!(holder.finish().0, 0);
    assert!(next.number() < hold.number());
}

fn beside_old_waiters(database: &Database, check: impl FnOnce()) {
    let hold = original(database);
    let holder = hold.start();
    let waiters = [hold.wait(), hold.wait()];
    wait_for_waiters(database, 2);
    // The age of their statements is the subject.
    std::thread::sleep(Duration::from_secs(5));
    check();
    drop(waiters);
    wait_for_waiters(database, 0);
    assert_eq!(holder.finish().0, 0);
}

#[track_caller]
fn assert_wait_ends(hold: &Hold, wanted: i32, words: &str) {
    let (code, said) = hold.spawn(&["--wait", "3s"]).finish();
    let last = said.lines().last().unwrap_or_default();
    assert!(code == wanted && last.contains(words), "{code} {said}");
}

fn wait_until_free(database: &Database) {
    let holders = match database.kind {
        Kind::Postgres => "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1",
        Kind::Mysql => "SELECT NOT IS_FREE_LOCK('job')",
    };
    database.wait_for(holders, "0");
}

fn pause(hold: &Running) {
    send_signal(hold.child.id().cast_signed(), libc::SIGSTOP);
}

const BLOCKED: &str = "can't be taken: no job has the lock, but another session blocks writes";
