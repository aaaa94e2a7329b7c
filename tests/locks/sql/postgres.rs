//! Locks in PostgreSQL.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use super::{Hold, Running, assert_outlasts_limits, assert_works_from_afar, original, url, waiting};
use crate::harness::gate::{Pki, RULE, Setup, ask, start_with, wait_until};
use crate::harness::locks::{Database, Kind, PASSWORD};

#[test]
fn urls_of_applications_name_the_same_lock() {
    let pki = Pki::new();
    let database = Database::postgres_with_tls(&pki);
    database.sql("CREATE SCHEMA shop AUTHORIZATION me");
    let holder = original(&database).start();
    for hold in spellings(&database, &pki) {
        hold.assert_busy(Some(holder.number));
    }
    let before = holder.number;
    assert_eq!(holder.finish(), (0, String::new()));
    assert!(Hold::named(&format!("{}?schema=shop", url(&database))).number() > before);
    assert_eq!(
        database.sql("SELECT schemaname FROM pg_tables WHERE tablename = 'fencegate_locks'"),
        "public"
    );
    assert_gate_asks_through_a_socket(&database);
    assert_checks_certificates(&database, &pki);
    assert_logs_in(&database, &pki);
    assert_uses_the_schema_if_it_must(&database);
}

fn spellings(database: &Database, pki: &Pki) -> Vec<Hold> {
    let (address, port, socket) = (database.address(), database.port(), database.path("data"));
    let services = pki.path("services");
    fs::write(
        &services,
        format!("[other]\nport=1\n[shop]\nhost=127.0.0.1\nport={port}\ndbname=app\nuser=me\n"),
    )
    .unwrap();
    let urls = [
        format!("postgres://me@/app?host={socket}&port={port}"),
        format!(
            "postgresql://me@{}:{port}/app?sslmode=require",
            socket.replace('/', "%2F")
        ),
        format!("postgresql+psycopg://me@/app?host={address}&options=-csearch_path%3Dshop&keepalives=1"),
        format!(
            "jdbc:postgresql://{address}/app?user=me&currentSchema=shop&options=-c+work_mem=5MB&ApplicationName=a"
        ),
        format!(
            "postgres://me@{address}/x?dbname=app&connect_timeout=20&sslmode=no-verify&channel_binding=require"
        ),
        format!("postgres://me@{address}/app?schema=shop&connection_limit=5&target_session_attrs=read-write"),
    ];
    let more = [
        Hold::named("postgres://me@127.0.0.1")
            .env("PGPORT", port)
            .env("PGDATABASE", "app"),
        Hold::of("postgres:///app?lock=job")
            .env("PGHOST", &socket)
            .env("PGPORT", port)
            .env("PGUSER", "me"),
        Hold::named("postgres://?service=shop").env("PGSERVICEFILE", services.display()),
        original(database)
            .env("PGPORT", 1)
            .env("PGDATABASE", "postgres")
            .env("PGHOSTADDR", "127.0.0.1"),
    ];
    urls.iter().map(|url| Hold::named(url)).chain(more).collect()
}

fn assert_checks_certificates(database: &Database, pki: &Pki) {
    let (url, ca, stranger) = (url(database), pki.show("ca.pem"), Pki::new());
    Hold::of(&format!("{url}?sslmode=require&lock=job"))
        .env("SSL_CERT_FILE", stranger.show("ca.pem"))
        .assert_refused("TLS fails");
    Hold::named(&format!(
        "{url}?sslmode=require&sslrootcert={}",
        stranger.show("ca.pem")
    ))
    .assert_refused("TLS fails");
    Hold::named(&format!("{url}?sslrootcert=system"))
        .env("SSL_CERT_FILE", &ca)
        .number();
    let misnamed = format!(
        "{}?hostaddr=127.0.0.1&sslrootcert={ca}",
        url.replace("127.0.0.1", "db.invalid")
    );
    Hold::named(&format!("{misnamed}&sslmode=verify-ca&uselibpqcompat=true")).number();
    Hold::named(&format!("{misnamed}&sslmode=verify-ca")).assert_refused("uselibpqcompat=true");
    // The server would also take a login without TLS.
    Hold::named(&misnamed).assert_refused("not valid for name");
    Hold::named(&format!("{url}?sslmode=require")).assert_refused("sslmode=no-verify");
    Hold::named(&format!("{misnamed}&sslmode=verify-full")).assert_refused("not valid for name");
}

fn assert_logs_in(database: &Database, pki: &Pki) {
    let own = String::from_utf8(
        std::process::Command::new("id")
            .arg("-un")
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap();
    database.sql(&format!(
        "CREATE USER secure PASSWORD 'sé same' IN ROLE me; CREATE USER plain PASSWORD '{PASSWORD}' IN ROLE me;
         CREATE USER shown IN ROLE me;
         DO $$ BEGIN CREATE USER \"{}\" IN ROLE me; EXCEPTION WHEN duplicate_object THEN END $$",
        own.trim()
    ));
    let rules = "local all all peer\nhostssl all shown all cert\nhostssl all secure all scram-sha-256\n\
        hostnossl all plain,me,postgres all scram-sha-256\n";
    fs::write(database.path("data/pg_hba.conf"), rules).unwrap();
    database.sql("SELECT pg_reload_conf()");
    database.wait_for("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()", "f");
    let of = |login: &str, options: &str| {
        Hold::of(&format!(
            "postgres://{login}@{}/app?lock=job{options}",
            database.address()
        ))
    };
    of("secure:s%C3%A9%20same", "").number();
    fs::write(pki.path(".pgpass"), "*:*:app:secure:sé same\n").unwrap();
    fs::set_permissions(pki.path(".pgpass"), Permissions::from_mode(0o600)).unwrap();
    of("secure", "&sslmode=allow")
        .env("PGPASSWORD", "")
        .env("HOME", pki.show(""))
        .number();
    of("plain", "&sslmode=prefer").number();
    pki.issue("shown", &[]);
    of(
        "shown",
        &format!("&sslcert={0}.pem&sslkey={0}.key", pki.show("shown")),
    )
    .number();
    Hold::named(&format!(
        "postgres:///app?host={}&port={}",
        database.path("data"),
        database.port()
    ))
    .number();
    of("secure", "").assert_refused("password authentication failed");
    of("secure", "&sslmode=disable").assert_refused("pg_hba.conf");
    of("plain", "").env("PGPASSWORD", "").assert_refused("PGPASSWORD");
}

fn assert_uses_the_schema_if_it_must(database: &Database) {
    database.sql("DROP TABLE fencegate_locks; ALTER DATABASE app OWNER TO postgres");
    // In PostgreSQL 14, everybody has this right.
    database.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC");
    original(database).assert_refused("as an administrator");
    let holder = Hold::named(&format!("{}?currentSchema=shop", url(database))).start();
    original(database).assert_busy(Some(holder.number));
    assert_eq!(holder.finish().0, 0);
    original(database).assert_says("");
    database.sql("CREATE TABLE fencegate_locks (LIKE shop.fencegate_locks INCLUDING ALL)");
    database.sql("GRANT ALL ON fencegate_locks TO me");
    original(database).assert_says("public and shop each have a table");
}

#[test]
fn no_setting_of_the_server_ends_a_hold() {
    assert_withstands_settings(&Database::primary(Kind::Postgres), "");
}

#[test]
#[ignore = "needs PostgreSQL 17 or newer"]
fn transaction_timeout_does_not_end_a_hold() {
    if let Some(database) = Database::postgres_from_conda() {
        assert_withstands_settings(&database, "transaction_timeout=1000");
    }
}

fn assert_withstands_settings(database: &Database, more: &str) {
    let settings = "statement_timeout=1000 lock_timeout=1000 idle_session_timeout=1000 \
        idle_in_transaction_session_timeout=1000 default_transaction_isolation=serializable \
        default_transaction_read_only=on exit_on_error=on";
    let each = settings.split(' ').chain(more.split_terminator(' '));
    database.sql(
        &each
            .map(|setting| format!("ALTER ROLE me SET {setting};"))
            .collect::<String>(),
    );
    let end = |how: &str| {
        drop(database.sql(&format!(
            "SELECT pg_{how}_backend(pid) FROM pg_locks WHERE objsubid = 2"
        )))
    };
    assert_outlasts_limits(database, &[&|| end("cancel"), &|| end("terminate")]);
    database.sql("ALTER ROLE me RESET ALL");
    assert_outlasts_a_cancelled_renewal(database);
    assert_knows_other_programs(database);
    waiting::assert_postgres_waits_well(database);
    database.sql("ALTER TABLE fencegate_locks SET UNLOGGED");
    original(database).assert_says("is unlogged");
    database.sql("ALTER SYSTEM SET fsync = off");
    database.sql("SELECT pg_reload_conf(); UPDATE fencegate_locks SET epoch = epoch * 2");
    database.wait_for("SHOW fsync", "off");
    original(database).assert_says("fsync=off");
    original(database).assert_says("ahead of the server's clock");
}

/// A renewal reads `pg_locks`, so a lock on that view stops it until it is cancelled.
fn assert_outlasts_a_cancelled_renewal(database: &Database) {
    let holder = original(database).ttl("9s").start();
    database.sql(
        "BEGIN; ALTER VIEW pg_locks RESET (security_barrier); DO $$ BEGIN
            FOR turn IN 1..400 LOOP
                PERFORM pg_cancel_backend(pid), pg_sleep(0.1) FROM pg_lock_status() WHERE NOT granted;
                IF FOUND THEN RETURN; END IF;
                PERFORM pg_sleep(0.05);
            END LOOP;
            RAISE 'no renewal has come';
        END $$; ROLLBACK",
    );
    original(database).assert_busy(Some(holder.number));
    assert_eq!(holder.finish(), (0, String::new()));
}

fn assert_knows_other_programs(database: &Database) {
    for function in [
        "pg_advisory_lock",
        "pg_advisory_lock_shared",
        "pg_advisory_xact_lock",
    ] {
        let statement =
            format!("BEGIN; SELECT pg_backend_pid() FROM {function}(hashtextextended('job', 0));");
        let other = Running::client(database, &statement);
        // As if the system had given out the last holder's process id again.
        database.sql(&format!("UPDATE fencegate_locks SET pid = {}", other.number));
        original(database).assert_busy(None);
        other.finish();
        database.wait_for("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'", "0");
    }
}

#[test]
fn a_server_that_is_far_away_gives_locks() {
    let pki = Pki::new();
    let database = Database::postgres_with_tls(&pki);
    let options = format!("sslmode=verify-full&sslrootcert={}", pki.show("ca.pem"));
    assert_works_from_afar(&database, &options, Duration::from_millis(600));
}

fn assert_gate_asks_through_a_socket(database: &Database) {
    let (socket, port) = (database.path("data"), database.port());
    let service = format!("postgresql+psycopg://me:{PASSWORD}@/app?host={socket}&port={port}");
    let locks = format!(
        "locks: [{{ name: jobs, url: '{service}', lock: job, resource: 'bucket/{{bucket}}', confirm: true }}]"
    );
    let (_stub, gate) = start_with(Setup::rules(RULE).top(&locks));
    let holder = original(database).start();
    let write = |token: u64| gate.send(ask("PUT", "/docs/report").token(token).body("text"));
    wait_until("the holder's write", || write(holder.number).status < 300);
    write(holder.number + 1).assert_status(403, "unknown-token");
    assert_eq!(holder.finish().0, 0);
}
