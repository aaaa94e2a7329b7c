//! `fencegate hold` with unchanged clients of PostgreSQL and MariaDB.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::process::Command;

use crate::harness::backends::{free_port, python_with};
use crate::harness::gate::sessions::{database, database_with};
use crate::harness::gate::{Gate, Pki, program, wait_until};
use crate::harness::locks::{PASSWORD, Service, postgres_program};
use crate::harness::programs::with_clients;

#[test]
fn an_unchanged_psql_writes_under_the_lock_and_a_late_one_does_not() {
    let server = Service::postgres();
    let gate = database("postgres").start(server.port);
    let url = url("postgres", &gate);
    let write = format!("{PSQL} '{WRITE}'");
    assert_only_the_holder_writes(&url, &write);
    assert_fails(
        &mut hold(33, &url, &format!("PGOPTIONS='-c fencegate.token=99' {write}")),
        "token 33",
    );
    let own_option = format!("PGOPTIONS='-c work_mem=7MB' {PSQL} 'SHOW work_mem'");
    assert_prints(&mut hold(35, &url, &own_option), "7MB");
    assert_prints(&mut hold(35, &url, "pg_dump \"$DB\" | grep -cx 4711"), "2");
}

#[test]
fn psql_can_cancel_its_statement() {
    let server = Service::postgres();
    let gate = database("postgres").start(server.port);
    let script = format!(
        "{PSQL} 'SELECT pg_sleep(20)' &
         while kill -0 $! && ! {PSQL} 'SELECT wait_event FROM pg_stat_activity' | grep PgSleep; do :; done
         kill -INT $!; wait $!"
    );
    assert_fails(
        &mut hold(34, &url("postgres", &gate), &script),
        "due to user request",
    );
}

#[test]
fn psql_reaches_a_gate_with_tls_that_offers_channel_binding() {
    let (server, pki) = (Service::postgres(), Pki::new());
    turn_tls_on(&server, &pki);
    let gate = database("postgres")
        .listener(&pki.listener("server"))
        .upstream(&pki.upstream())
        .start(server.port);
    let url = url("postgres", &gate) + "?sslmode=require&connect_timeout=20";
    let script = format!("{PSQL} 'SHOW fencegate.token'");
    assert_fails(&mut hold(34, &url, &script), "certificate");
    assert_prints(
        hold(34, &url, &script).env("SSL_CERT_FILE", pki.path("ca.pem")),
        "34",
    );
    let url = format!("{url}&sslrootcert={}", pki.show("ca.pem").replace('/', "%2F"));
    let inner = "\"$0\" hold --lock 'exec:echo 35' --via \"DB=$DB\" -- sh -c \"$1\"";
    let (is_success, printed) = run(hold(34, &url, inner).arg(program()).arg(&script));
    assert!(is_success && printed.starts_with("35\n"), "{printed}");
}

#[test]
fn unchanged_mysql_clients_write_under_the_lock_with_and_without_tls() {
    let (server, pki) = (Service::mariadb(), Pki::new());
    let plain = database("mysql").start(server.port);
    let secure = database("mysql")
        .listener(&pki.listener("server"))
        .start(server.port);
    let tls = format!("?ssl-mode=VERIFY_IDENTITY&ssl-ca={}", pki.show("ca.pem"));
    let write = format!("{MARIADB} '{WRITE}'");
    for url in [url("mariadb", &plain), url("mysql", &secure) + &tls] {
        assert_only_the_holder_writes(&url, &write);
        assert_prints(
            hold(35, &url, &format!("{} -c \"$0\"", python_with(&["pymysql"])))
                .arg(include_str!("pymysql_job.py")),
            "",
        );
        // The server asks this client to change its plugin, so the login has more packets.
        assert_prints(
            &mut hold(
                35,
                &url,
                &format!("{MARIADB} 'DROP TABLE t' --default-auth=client_ed25519"),
            ),
            "",
        );
    }
    assert_fails(
        &mut hold(35, &(url("mysql", &plain) + &tls), &write),
        "does not offer it",
    );
    assert_fails(
        &mut hold(35, &(url("mysql", &secure) + "?ssl-mode=REQUIRED"), &write),
        "ERROR 1644",
    );
}

#[test]
fn a_refusal_of_postgres_fails_a_job_that_hides_it() {
    let server = Service::postgres();
    let gate = database("postgres").start(server.port);
    let url = url("postgres", &gate);
    let look_alike = "DO $$ BEGIN RAISE 'fencegate: stale-token: x' USING ERRCODE = 'ZF001'; END $$";
    assert_code(
        hold(34, &url, &format!("{PSQL} \"$0\"; true")).arg(look_alike),
        0,
        "stale-token: x",
    );
    assert_code(
        &mut hold(33, &url, &format!("{PSQL} 'SELECT 1'; true")),
        76,
        "the login at $DB: stale-token",
    );
    for (token, last, what) in [
        (35, "", "an idle session"),
        (37, "-c BEGIN", "an open transaction"),
    ] {
        let newer = overtake(token + 1, &format!("{PSQL} \"SELECT 1\""));
        let script = format!("{PSQL} 'SELECT 1' {last} -c \"\\\\! $1\"; true");
        let mut job = hold(token, &url, &script);
        assert_code(
            job.arg(program()).arg(newer),
            76,
            &format!("{what} at $DB: stale-token"),
        );
    }
    let waits = format!("until {PSQL} 'SELECT wait_event FROM pg_stat_activity' | grep PgSleep; do :; done");
    let newer = overtake(40, &format!("{PSQL} \"SELECT 1\""));
    let script = format!("{PSQL} '/* a */ select pg_sleep(20)' & {waits}; sh -c \"$1\"; wait");
    assert_code(
        hold(39, &url, &script).arg(program()).arg(newer),
        76,
        "SELECT at $DB: stale-token",
    );
}

#[test]
fn a_refusal_of_mysql_fails_a_job_that_hides_it() {
    let server = Service::mariadb();
    let gate = database("mysql").start(server.port);
    let url = url("mysql", &gate);
    let script = format!("{MARIADB} \"$0\" --compress; true");
    let look_alike = "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'fencegate: stale-token: x'";
    assert_code(hold(34, &url, &script).arg(look_alike), 0, "stale-token: x");
    assert_code(
        hold(33, &url, &script).arg("SELECT 1"),
        76,
        "the login at $DB: stale-token",
    );
    let mut job = hold(34, &url, &script);
    job.arg("SELECT seq FROM seq_1_to_252; \\! sh -c \"$NEWER\"\n CREATE TABLE t (v int)");
    job.env("NEWER", overtake(35, &format!("{MARIADB} \"SELECT 1\"")));
    assert_code(&mut job, 76, "CREATE at $DB: stale-token");
}

#[test]
fn postgres_is_reached_by_the_urls_of_applications() {
    let (server, pki) = (Service::postgres(), Pki::new());
    let gate = database("postgres")
        .listener(&pki.listener("server"))
        .start(server.port);
    let closed = free_port();
    let (port, script) = (gate.port, format!("{PSQL} 'SHOW fencegate.token'"));
    for url in [
        format!("postgres://me@127.0.0.1:{port}/app?sslmode=prefer"),
        format!("postgres://me@127.0.0.1:{closed},127.0.0.1:{port}/app"),
        format!("postgres://me@127.0.0.1:{closed}/app?host=localhost&hostaddr=127.0.0.1&port={port}"),
    ] {
        assert_prints(&mut hold(34, &url, &script), "34");
    }
    let choosy =
        format!("postgres://me@127.0.0.1:{closed},127.0.0.1:{port}/app?target_session_attrs=primary");
    assert_code(&mut hold(34, &choosy, &script), 0, "34\n");
    let mut job = hold(34, &url("postgres", &gate), &script);
    assert_fails(job.env("PGSSLMODE", "verify-full"), "certificate");
    assert_prints(job.env("PGSSLROOTCERT", pki.path("ca.pem")), "34");
}

/// A shell command that runs a script under a newer lock.
fn overtake(token: u64, script: &str) -> String {
    let (program, script) = (program(), script.replace('\'', "\""));
    format!(
        "{} hold --lock 'exec:echo {token}' --via DB=$DB -- sh -c '{script}'",
        program.display()
    )
}

#[track_caller]
fn assert_code(command: &mut Command, code: i32, text: &str) {
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        output.status.code() == Some(code) && printed.contains(text),
        "{}: {printed}",
        output.status
    );
}

#[test]
fn the_option_header_gives_the_token_another_name() {
    let server = Service::postgres();
    let gate = database_with("postgres", "startup_option: app.epoch").start(server.port);
    let (url, script) = (url("postgres", &gate), format!("{PSQL} 'SHOW app.epoch'"));
    assert_fails(&mut hold(34, &url, &script), "missing-token");
    assert_prints(
        &mut hold_with(&["--header", "app.epoch"], 34, &url, &script),
        "34",
    );
}

#[test]
fn a_gate_that_is_down_gives_a_connection_error() {
    for (scheme, client, error) in [
        ("postgres", PSQL, "FATAL:  fencegate hold: the gate"),
        ("mysql", MARIADB, "ERROR 2013"),
    ] {
        let url = format!("{scheme}://me@127.0.0.1:1/app");
        assert_fails(&mut hold(34, &url, &format!("{client} 'SELECT 1'")), error);
    }
}

fn assert_only_the_holder_writes(url: &str, write: &str) {
    assert_prints(&mut hold(34, url, write), "1");
    assert_fails(&mut hold(33, url, write), "fencegate: stale-token");
    assert_fails(
        &mut hold(33, url, write),
        "$DB: the gate refuses a request: stale-token",
    );
    assert_prints(&mut hold(35, url, write), "2");
}

fn url(scheme: &str, gate: &Gate) -> String {
    format!("{scheme}://me@127.0.0.1:{}/app", gate.port)
}

pub fn turn_tls_on(server: &Service, pki: &Pki) {
    let data = server.folder.path().join("data");
    let key = data.join("server.key");
    fs::copy(pki.path("server.pem"), data.join("server.crt")).unwrap();
    fs::copy(pki.path("server.key"), &key).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    chown(&key, Some(data.metadata().unwrap().uid()), None).unwrap();
    fs::write(data.join("postgresql.auto.conf"), "ssl = on\n").unwrap();
    server.signal(libc::SIGHUP);
    let url = format!(
        "postgres://me:{PASSWORD}@127.0.0.1:{}/app?sslmode=require",
        server.port
    );
    wait_until("TLS", || run(Command::new(postgres_program("psql")).arg(&url)).0);
}

/// `hold` with this token, with `$DB` for the gate, and with a shell script as its job.
fn hold(token: u64, url: &str, script: &str) -> Command {
    hold_with(&[], token, url, script)
}

fn hold_with(options: &[&str], token: u64, url: &str, script: &str) -> Command {
    let mut command = Command::new(program());
    command
        .args([
            "hold",
            "--lock",
            &format!("exec:echo {token}"),
            "--via",
            &format!("DB={url}"),
        ])
        .args(options)
        .args(["--", "sh", "-c", with_clients(script)])
        .env("PATH", postgres_program("") + ":/usr/bin:/bin")
        .envs([("PGPASSWORD", PASSWORD), ("MYSQL_PWD", PASSWORD)]);
    command
}

fn run(command: &mut Command) -> (bool, String) {
    let output = command.output().unwrap();
    (
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[track_caller]
fn assert_prints(command: &mut Command, text: &str) {
    let (is_success, printed) = run(command);
    assert!(is_success && printed.trim() == text, "{printed}");
}

#[track_caller]
fn assert_fails(command: &mut Command, text: &str) {
    let (is_success, printed) = run(command);
    assert!(!is_success && printed.contains(text), "{printed}");
}

const PSQL: &str = "psql \"$DB\" -XAtq -c 'SET client_min_messages = error' -c";
/// This client takes no URL. It writes an error in pieces, so on standard error a message of `hold` could split it.
const MARIADB: &str =
    "port=${DB##*:}; mariadb --no-defaults -h 127.0.0.1 -P ${port%%/*} -u me -p$MYSQL_PWD 2>&1 -Ne";
const WRITE: &str =
    "CREATE TABLE IF NOT EXISTS t (v int); INSERT INTO t VALUES (4711); SELECT count(*) FROM t";
