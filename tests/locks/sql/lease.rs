//! `--lease`: a lock that is a row. `services.rs`, `watch_and_confirm.rs` and `clusters/` give it the tests of all locks.

use super::{Hold, Running, original, url};
use crate::harness::etcd::{Forwarder, Mode};
use crate::harness::gate::{RULE, Setup, ask, start_with, wait_until};
use crate::harness::locks::{Database, Kind, PASSWORD};
use crate::locks::services::Lock;
use crate::locks::status::{assert_records_runs, status};

#[test]
fn postgresql_keeps_leases() {
    let database = Database::primary(Kind::Postgres);
    database.sql(
        "ALTER ROLE me SET default_transaction_isolation = serializable; ALTER ROLE me SET default_transaction_read_only = on",
    );
    assert_only_one_of_many_gets_it(&database);
    database.sql("ALTER ROLE me RESET ALL");
    let database = assert_keeps_leases(database);
    database.sql("CREATE SCHEMA shop; CREATE TABLE shop.fencegate_locks (LIKE fencegate_locks)");
    original(&database)
        .lease()
        .assert_refused("public and shop each have a table");
}

#[test]
fn mariadb_keeps_leases() {
    let database = Database::primary(Kind::Mysql);
    assert_only_one_of_many_gets_it(&database);
    assert_keeps_leases(database);
}

#[test]
#[ignore = "repeats the scenes with other servers"]
fn the_newest_servers_keep_leases() {
    for database in [Database::postgres_from_conda(), Database::mysql_from_conda()]
        .into_iter()
        .flatten()
    {
        assert_only_one_of_many_gets_it(&database);
        assert_keeps_leases(database);
    }
}

fn assert_keeps_leases(mut database: Database) -> Database {
    assert_the_kinds_exclude_each_other(&database);
    assert_a_renewal_finds_each_loss(&database);
    assert_a_silent_connection_is_replaced(&database);
    assert_a_locked_table_is_not_busy(&database);
    let lock = Lock {
        options: &["--lease"],
        ..Lock::lasting(format!("{}?lock=recorded", url(&database)))
    };
    assert_records_runs(&lock, || {
        drop(database.sql("UPDATE fencegate_leases SET expires = 0"))
    });
    assert_outlasts_a_restart(&mut database);
    assert_missing_rights_are_named(&database);
    database
}

/// They also race to make the tables.
fn assert_only_one_of_many_gets_it(database: &Database) {
    let hold = original(database).lease().ttl("5m");
    let mut all = Vec::from([(); 4].map(|()| hold.spawn(&["--try"])));
    wait_until("three answers", || {
        all.iter_mut()
            .filter_map(|one| one.child.try_wait().unwrap())
            .count()
            >= 3
    });
    let mut ends: Vec<_> = all.into_iter().map(Running::finish).collect();
    ends.sort();
    assert_eq!(
        Vec::from_iter(ends.iter().map(|(code, _)| *code)),
        [0, 75, 75, 75],
        "{ends:?}"
    );
}

fn assert_the_kinds_exclude_each_other(database: &Database) {
    let session = original(database).ttl("5m");
    let lease = session.lease();
    // Above the clock, only the shared counter makes tokens grow.
    let mut holder = session.start();
    let ahead = holder.number + 50_000_000;
    holder.finish();
    database.sql(&format!("UPDATE fencegate_locks SET epoch = {ahead}"));
    holder = session.start();
    for next in [&lease, &lease, &session] {
        lease.assert_busy(Some(holder.number));
        session.assert_busy(Some(holder.number));
        let mut waiter = next.wait();
        assert!(
            waiter
                .next_message()
                .contains(&format!("process {}", holder.child.id()))
        );
        let before = holder.number;
        assert_eq!(holder.finish().0, 0);
        holder = waiter.begun();
        assert!(holder.number > before && before > ahead);
    }
    assert_eq!(holder.finish().0, 0);
}

fn assert_a_renewal_finds_each_loss(database: &Database) {
    let changes = [
        // As if the server's clock had stepped forward.
        "UPDATE fencegate_leases SET expires = 1",
        // As if a version that knows no lease had taken the lock.
        "UPDATE fencegate_locks SET epoch = epoch + 1",
        "DROP TABLE fencegate_leases",
    ];
    for change in changes {
        let holder = original(database).lease().start();
        database.sql(change);
        let (code, said) = holder.end();
        assert!(
            code == 76 && said.contains("its lease has run out"),
            "{change}: {code} {said}"
        );
    }
}

/// The holder knows two ways to the server, and the first one falls silent.
fn assert_a_silent_connection_is_replaced(database: &Database) {
    let way = Forwarder::before(database.port());
    let hosts = format!("{},{}", way.endpoint().replace("http://", ""), database.address());
    let holder = Hold::named(&url(database).replace(&database.address(), &hosts))
        .lease()
        .ttl("30s")
        .start();
    way.set(Mode::Hold);
    wait_for_renewal(database);
    assert_eq!(holder.finish(), (0, String::new()));
}

fn assert_outlasts_a_restart(database: &mut Database) {
    let hold = original(database).lease().ttl("60s");
    let holder = hold.start();
    database.service.restart();
    database.wait_for("SELECT 1", "1");
    hold.assert_busy(Some(holder.number));
    wait_for_renewal(database);
    assert_eq!(holder.finish(), (0, String::new()));
    hold.number();
}

fn wait_for_renewal(database: &Database) {
    let end = database.sql("SELECT max(expires) FROM fencegate_leases");
    database.wait_for(
        &format!("SELECT count(*) FROM fencegate_leases WHERE expires > {end}"),
        "1",
    );
}

fn assert_a_locked_table_is_not_busy(database: &Database) {
    let blocker = Running::client(
        database,
        "BEGIN; SELECT count(*) FROM (SELECT 1 FROM fencegate_leases FOR UPDATE) AS t;",
    );
    let hold = original(database).lease();
    let (code, said) = hold.spawn(&["--wait", "2s"]).finish();
    assert!(
        code == 125 && said.contains("another session blocks writes"),
        "{code} {said}"
    );
    blocker.finish();
    hold.number();
}

/// A gate that may not read the leases takes none for free.
fn assert_missing_rights_are_named(database: &Database) {
    database.sql(&match database.kind {
        Kind::Postgres => format!("CREATE USER job PASSWORD '{PASSWORD}'"),
        Kind::Mysql => format!("CREATE USER job IDENTIFIED BY '{PASSWORD}'"),
    });
    database.sql("GRANT SELECT, INSERT, UPDATE ON fencegate_locks TO job");
    let service = url(database).replace("me@", &format!("job:{PASSWORD}@"));
    let (_stub, gate) = start_with(Setup::rules(RULE).top(&format!(
        "locks: [{{ name: jobs, url: '{service}', lock: job, resource: 'bucket/{{bucket}}' }}]"
    )));
    let holder = original(database).lease().start();
    let write = || gate.send(ask("PUT", "/docs/report").token(holder.number).body("text"));
    write().assert_ok();
    gate.wait_for_log("whose holder is unknown");
    write().assert_ok();
    assert_eq!(holder.finish().0, 0);
    database.sql("DROP TABLE fencegate_runs");
    let lock = format!("{service}?lock=new");
    apply_hint(database, &Hold::of(&lock).lease());
    assert_eq!(status(&Lock::lasting(lock), &["--max-age", "1h"]).0, 0);
}

/// The end of the error is all that the administrator has to run.
fn apply_hint(database: &Database, hold: &Hold) {
    let (code, said) = hold.spawn(&["--wait", "20s"]).finish();
    assert_eq!(code, 125, "{said}");
    database.sql(said.rsplit_once(", run: ").expect(&said).1);
    hold.number();
}

#[test]
fn roles_with_schemas_of_their_own_see_one_lease() {
    let database = Database::primary(Kind::Postgres);
    database.sql(&format!(
        "CREATE USER job PASSWORD '{PASSWORD}'; REVOKE CREATE ON SCHEMA public FROM PUBLIC"
    ));
    database.sql("CREATE SCHEMA me AUTHORIZATION me; CREATE SCHEMA job AUTHORIZATION job");
    let holder = original(&database).lease().ttl("5m").start();
    let other = format!("{}?lock=job", url(&database).replace("me@", "job@"));
    Hold::of(&other).assert_refused("USAGE");
    assert_eq!(status(&Lock::lasting(other.clone()), &[]).0, 1);
    database.sql("GRANT USAGE ON SCHEMA me TO job; GRANT ALL ON ALL TABLES IN SCHEMA me TO job");
    Hold::of(&other).assert_busy(Some(holder.number));
    assert_eq!(holder.finish().0, 0);

    database.sql("DROP SCHEMA me, job CASCADE");
    apply_hint(&database, &Hold::of(&other));
    Hold::of(&other).lease().number();
}
