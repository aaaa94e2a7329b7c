//! `fencegate bypass` with real stores: it leaves nothing behind, and calls no store closed that is open.

use std::fs;

use crate::harness::backends::{Apache, Nginx, ProgramOutput, program, run};
use crate::harness::gate::{self, Pki, Setup};
use crate::harness::locks::{PASSWORD, Service, postgres_program};
use crate::harness::redis;

#[test]
fn an_open_folder_is_left_as_it_was() {
    let apache = Apache::start();
    fs::write(apache.file("/orders/a"), "old").unwrap();
    let attempt = |port: u16, path: &str| bypass(&format!("http://127.0.0.1:{port}{path}"), &[]);
    assert_verdict(&attempt(apache.port, "/orders/"), "open", "removed again");
    assert_verdict(&attempt(apache.port, "/orders/a"), "can't tell", "PUT");
    assert_verdict(&attempt(apache.port, "/missing"), "can't tell", "409");
    assert_is_gate(&attempt(Setup::default().start(apache.port).port, "/orders"));
    let passing = Setup::rules(&gate::rule_with(gate::RULE, "missing: pass")).start(apache.port);
    assert_is_gate(&attempt(passing.port, "/orders"));
    assert_eq!(fs::read_dir(apache.file("/orders")).unwrap().count(), 1);
    assert_eq!(fs::read_to_string(apache.file("/orders/a")).unwrap(), "old");
}

#[test]
fn http_is_tried_with_the_password_and_a_file_that_stays_is_named() {
    let nginx = Nginx::with(
        "if ($http_authorization !~ '^(Basic bWU6czNjcmV0|Bearer s3cret)$') { return 401; }
         if ($request_method = DELETE) { return 403; }",
    );
    let url = |login: &str| format!("http://{login}127.0.0.1:{}", nginx.port);
    assert_verdict(&bypass(&url(""), &[]), "can't tell", "--anonymous");
    assert_verdict(&bypass(&url("me:wrong@"), &[]), "closed", "401");
    assert_verdict(
        &bypass(&url("me:s3cret@"), &[]),
        "open",
        "Remove /fencegate_bypass_",
    );
    assert_verdict(
        &bypass(&url(""), &[("FENCEGATE_STORE_PASSWORD", PASSWORD)]),
        "open",
        "Remove",
    );
}

#[test]
fn a_store_that_wants_another_kind_of_login_is_not_closed() {
    let nginx = Nginx::with("add_header WWW-Authenticate 'Digest realm=dav' always; return 401;");
    let url = format!("http://me:s3cret@127.0.0.1:{}", nginx.port);
    assert_verdict(&bypass(&url, &[]), "can't tell", "kind of login");
}

#[test]
fn s3_is_tried_with_the_keys_of_the_job() {
    use crate::harness::backends::{ACCESS_KEY, S3, SECRET_KEY};
    let s3 = S3::start();
    let url = format!("http://127.0.0.1:{}/orders --prefix a+b:", s3.port);
    let with = |secret| {
        bypass(
            &url,
            &[
                ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
                ("AWS_SECRET_ACCESS_KEY", secret),
            ],
        )
    };
    assert_verdict(&with(SECRET_KEY), "open", "removed again");
    assert_verdict(&with(PASSWORD), "can't tell", "SignatureDoesNotMatch");
    assert_verdict(&bypass(&url, &[]), "can't tell", "AWS_ACCESS_KEY_ID");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("[default]\naws_access_key_id=no\n[job]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n")).unwrap();
    let profile = [
        ("AWS_PROFILE", "job"),
        ("AWS_SHARED_CREDENTIALS_FILE", file.path().to_str().unwrap()),
    ];
    assert_verdict(&bypass(&url, &profile), "open", "removed again");
    assert_eq!(fs::read_dir(s3.file("")).unwrap().count(), 0);
}

#[test]
fn a_redis_user_with_other_keys_or_commands_is_not_closed() {
    let server = redis::Server::with(&[
        "user default off",
        "user keys on >s3cret ~orders:* +@all",
        "user lists on >s3cret ~* +lpush",
    ]);
    let attempt = |user: &str, more: &str| {
        bypass(
            &format!("redis://{user}:{PASSWORD}@127.0.0.1:{} {more}", server.port),
            &[],
        )
    };
    assert_verdict(&attempt("keys", ""), "can't tell", "--prefix");
    assert_verdict(&attempt("keys", "--prefix orders:"), "open", "removed again");
    assert_verdict(&attempt("lists", ""), "can't tell", "commands");
}

#[test]
fn a_refused_login_does_not_hide_an_open_default_user() {
    let (server, gate) = redis::start();
    assert_verdict(
        &bypass(&format!("redis://gone:{PASSWORD}@127.0.0.1:{}", server.port), &[]),
        "open",
        "without a login",
    );
    assert_is_gate(&bypass(&format!("redis://127.0.0.1:{}", gate.port), &[]));
    assert!(!server.client().ask("KEYS *").contains("fencegate"));
}

#[test]
fn a_postgres_user_that_can_only_change_existing_tables_is_open() {
    let server = Service::postgres();
    let attempt = |user: &str, port: u16| {
        bypass(
            &format!("postgres://{user}@127.0.0.1:{port}/app"),
            &[("PGPASSWORD", PASSWORD)],
        )
    };
    assert_verdict(&attempt("me", server.port), "open", "rolled back");
    let variables = [("PGPASSWORD", PASSWORD), ("PGPORT", &server.port.to_string())];
    assert_verdict(
        &bypass("postgres://me@127.0.0.1/app", &variables),
        "open",
        "rolled back",
    );
    assert_verdict(&attempt("me:wrong", server.port), "can't tell", "password");
    assert_eq!(
        psql(
            &server,
            "app",
            "SELECT count(*) FROM pg_class WHERE relname LIKE 'fencegate%'"
        ),
        "0\n"
    );
    psql(
        &server,
        "app",
        "CREATE USER job NOINHERIT PASSWORD 's3cret'; CREATE TABLE orders (n int); REVOKE CREATE ON SCHEMA public FROM PUBLIC",
    );
    for (sql, verdict, why) in [
        ("GRANT SELECT ON orders TO job", "closed", "no table"),
        ("CREATE SCHEMA own AUTHORIZATION job", "open", "schema own"),
        (
            "DROP SCHEMA own; ALTER USER job CREATEROLE",
            "can't tell",
            "CREATEROLE",
        ),
        ("ALTER USER job NOCREATEROLE", "closed", "no table"),
        (
            "CREATE FUNCTION wipe() RETURNS void SECURITY DEFINER LANGUAGE sql AS 'DELETE FROM orders'",
            "can't tell",
            "wipe",
        ),
        ("GRANT UPDATE (n) ON orders TO job", "open", "orders"),
        (
            "REVOKE ALL ON orders FROM job; GRANT DELETE ON orders TO me; GRANT me TO job",
            "open",
            "orders",
        ),
    ] {
        psql(&server, "app", sql);
        assert_verdict(&attempt("job", server.port), verdict, why);
    }
    let gate = database_gate("postgres", "startup_option: fencegate.token").start(server.port);
    assert_is_gate(&attempt("me", gate.port));
}

#[test]
fn a_postgres_that_only_wants_tls_is_not_closed() {
    let pki = Pki::new();
    fs::write(pki.path("pg_hba.conf"), "hostssl all all all scram-sha-256\n").unwrap();
    let files = ["server.pem", "server.key", "pg_hba.conf"].map(|name| pki.path(name));
    let server = Service::postgres_with(&["--ssl=on", "--ssl_cert_file=server.pem"], &files);
    let url = format!("postgres://me:{PASSWORD}@localhost:{}/app", server.port);
    assert_verdict(&bypass(&url, &[]), "can't tell", "sslrootcert");
    assert_verdict(
        &bypass(&format!("{url}?sslrootcert={}", pki.show("ca.pem")), &[]),
        "open",
        "rolled back",
    );
}

#[test]
fn a_mysql_user_that_can_only_change_existing_tables_or_needs_tls_is_open() {
    const USERS: &str = "CREATE TABLE app.orders (n int, m int);
        GRANT SELECT ON app.* TO reader IDENTIFIED BY 's3cret', member IDENTIFIED BY 's3cret';
        GRANT ALL ON other.* TO reader;
        GRANT UPDATE (n, m) ON app.orders TO narrow IDENTIFIED BY 's3cret';
        GRANT INSERT ON `a%`.* TO wide IDENTIFIED BY 's3cret';
        GRANT ALL ON app.* TO secure IDENTIFIED BY 's3cret' REQUIRE SSL;
        GRANT SELECT ON app.* TO sly IDENTIFIED BY 's3cret';
        GRANT UPDATE ON mysql.* TO sly;
        CREATE ROLE writers WITH ADMIN member;\n";
    let pki = Pki::new();
    let files = ["server.pem", "server.key"].map(|name| pki.path(name));
    let server = Service::mariadb_with(&["--ssl-cert=server.pem", "--ssl-key=server.key"], &files, USERS);
    let attempt = |user: &str, port: u16| {
        bypass(
            &format!(
                "mysql://{user}@localhost:{port}/app?ssl-ca={}",
                pki.show("ca.pem")
            ),
            &[("MYSQL_PWD", PASSWORD)],
        )
    };
    assert_verdict(&attempt("reader", server.port), "closed", "only read");
    assert_verdict(&attempt("narrow", server.port), "open", "UPDATE");
    assert_verdict(&attempt("wide", server.port), "open", "INSERT");
    assert_verdict(&attempt("secure", server.port), "open", "DROP TABLE");
    assert_verdict(&attempt("sly", server.port), "can't tell", "UPDATE");
    assert_verdict(&attempt("member", server.port), "can't tell", "writers");
    let gate = database_gate("mysql", "connection_attribute: fencing_token").start(server.port);
    assert_is_gate(&attempt("me", gate.port));
}

#[test]
fn a_wrong_url_is_refused_without_its_password() {
    for url in [
        "me:s3cret@db",
        "ftp://me:s3cret@db",
        "tcp://me:s3cret@db",
        "redis://me:1/s3cret@db",
        "mysql://me:s3cret@db",
        "mysql://db?password=s3cret",
    ] {
        assert_eq!(bypass(url, &[]).code, Some(2), "{url}");
    }
}

/// Runs the command with a URL and the words after it. No run may show the password.
#[track_caller]
pub fn bypass(words: &str, variables: &[(&str, &str)]) -> ProgramOutput {
    let home = tempfile::tempdir().unwrap();
    let mut command = program(gate::program().to_str().unwrap(), home.path());
    let output = run(command
        .args(["bypass", "--store"])
        .args(words.split_whitespace())
        .envs(variables.iter().copied()));
    assert!(!format!("{output:?}").contains(PASSWORD), "{output:?}");
    output
}

#[track_caller]
pub fn assert_verdict(output: &ProgramOutput, verdict: &str, why: &str) {
    assert!(
        output.out.starts_with(verdict) && output.out.contains(why),
        "{output:?}"
    );
    assert_eq!(output.code, Some(i32::from(verdict != "closed")));
}

/// Runs SQL as the administrator.
#[track_caller]
fn psql(server: &Service, database: &str, sql: &str) -> String {
    let url = format!(
        "postgres://postgres:{PASSWORD}@127.0.0.1:{}/{database}",
        server.port
    );
    run(program(&postgres_program("psql"), server.folder.path()).args(["-Atc", sql, &url]))
        .assert_success()
        .out
        .clone()
}

#[track_caller]
fn assert_is_gate(output: &ProgramOutput) {
    assert!(
        output.code == Some(2) && output.err.contains("is a gate"),
        "{output:?}"
    );
}

fn database_gate(protocol: &str, token: &str) -> Setup {
    Setup::rules(&format!(
        "\n      - {{ name: all, resource: app, token: {{ {token} }} }}\n"
    ))
    .url("tcp://{host}:{port}")
    .listener(&format!("protocol: {protocol}"))
}
