//! A waiter gets its turn, and doesn't block the holder's migration.

use std::io::Write;

use super::{Running, original, url, wait_for_waiters};
use crate::harness::gate::{RULE, Setup, ask, start_with, wait_until};
use crate::harness::locks::{Database, PASSWORD};

pub fn assert_postgres_waits_well(database: &Database) {
    database.sql("ALTER ROLE me SET default_transaction_isolation = 'repeatable read'");
    assert_blocks_no_migration(database, "", POSTGRES_LOCK, POSTGRES_MIGRATION);
    database.sql("ALTER ROLE me RESET ALL");
    assert_keeps_the_order(database);
    assert_gets_a_lock_that_is_never_free(database);
}

pub fn assert_mysql_blocks_no_migration(database: &Database) {
    let flush = "SET lock_wait_timeout = 20; FLUSH TABLES WITH READ LOCK";
    assert_blocks_no_migration(database, flush, "SELECT GET_LOCK('job', 20);", MYSQL_MIGRATION);
}

/// The migration runs beside a holder, a waiter and a gate that watches. Then it runs in the session that has the
/// lock, as in Rails and Flyway.
fn assert_blocks_no_migration(database: &Database, as_admin: &str, lock: &str, migration: &str) {
    let migrate = |client: Running| {
        let client = client.then(migration);
        assert_eq!((client.number, client.finish()), (0, (0, String::new())));
    };
    let service = url(database).replace("me@", &format!("me:{PASSWORD}@"));
    let (_stub, gate) = start_with(Setup::rules(RULE).top(&format!(
        "locks: [{{ name: jobs, url: '{service}', lock: job, resource: 'bucket/{{bucket}}', confirm: true }}]"
    )));
    let hold = original(database);
    let (holder, waiter) = (hold.start(), hold.wait());
    let write = || gate.send(ask("PUT", "/docs/report").token(holder.number).body("text"));
    wait_until("the holder's write", || write().status < 300);
    wait_for_waiters(database, 1);
    migrate(Running::spawn(&mut database.client("me")));
    database.sql(as_admin);
    assert_eq!(holder.finish().0, 0);
    let before = waiter.number();

    let (holder, waiter) = (Running::client(database, lock), hold.wait());
    wait_for_waiters(database, 1);
    migrate(holder);
    assert!(waiter.number() > before);
}

pub fn assert_keeps_the_order(database: &Database) {
    let hold = original(database);
    let holder = hold.start();
    let mut waiters = Vec::from([1, 2, 3, 4, 5].map(|count| {
        let mut waiter = hold.wait();
        drop(waiter.child.stdin.take());
        wait_for_waiters(database, count);
        waiter
    }));
    // A waiter that is killed holds nobody up.
    waiters.remove(1);
    assert_eq!(holder.finish().0, 0);
    waiters.push(hold.wait());
    let numbers: Vec<u64> = waiters.into_iter().map(Running::number).collect();
    assert!(numbers.is_sorted(), "{numbers:?}");
}

/// Two sessions hand the lock to each other until a holder has been counted. Each keeps it until the other waits.
fn assert_gets_a_lock_that_is_never_free(database: &Database) {
    let last = original(database).number();
    let first = Running::client(database, POSTGRES_LOCK);
    let rivals = [1, 2].map(|count| {
        let rival = Running::spawn(&mut database.client("me"));
        let turns = format!(
            "DO $$ BEGIN LOOP
                PERFORM pg_advisory_lock(hashtextextended('job', 0));
                EXIT WHEN (SELECT max(epoch) FROM fencegate_locks) > {last};
                LOOP PERFORM pg_sleep(0.02); EXIT WHEN EXISTS (SELECT FROM pg_locks WHERE NOT granted); END LOOP;
                PERFORM pg_advisory_unlock_all();
            END LOOP; PERFORM pg_advisory_unlock_all(); END $$;"
        );
        writeln!(rival.child.stdin.as_ref().unwrap(), "{turns}").unwrap();
        wait_for_waiters(database, count);
        rival
    });
    first.finish();
    assert!(original(database).wait().number() > last);
    for rival in rivals {
        assert_eq!(rival.finish(), (0, String::new()));
    }
}

const POSTGRES_LOCK: &str = "SELECT 1 FROM pg_advisory_lock(hashtextextended('job', 0));";
/// It prints the size of the emptied table. The index is built after the `DELETE`, so it outwaits the short
/// statements that could still see the row.
const POSTGRES_MIGRATION: &str = "SET statement_timeout = '20s'; CREATE TABLE orders AS SELECT 1 AS id;
    DELETE FROM orders; CREATE INDEX CONCURRENTLY ON orders (id); REINDEX TABLE CONCURRENTLY orders;
    REINDEX TABLE CONCURRENTLY fencegate_locks; VACUUM orders; SELECT pg_relation_size('orders'); DROP TABLE orders;";
const MYSQL_MIGRATION: &str = "SET lock_wait_timeout = 20; CREATE TABLE orders (id INT);
    CREATE INDEX by_id ON orders (id); ALTER TABLE fencegate_locks FORCE; DROP TABLE orders; SELECT 0;";
