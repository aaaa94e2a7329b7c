//! Locks in MariaDB and MySQL.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::{Hold, Running, assert_outlasts_limits, original, url, waiting};
use crate::harness::gate::{Pki, wait_until};
use crate::harness::locks::{Database, PASSWORD};

#[test]
fn mariadb_takes_the_urls_of_applications_and_no_setting_ends_a_hold() {
    let pki = Pki::new();
    pki.issue("server", &["localhost"]);
    let database = Database::mariadb_with_tls(&pki);
    assert_urls_name_the_same_lock(&database);
    assert_checks_certificates(&database, &pki);
    assert_logs_in(&database, &pki);
    original(&database).ttl("1h").assert_refused("wait_timeout");
    assert_knows_other_programs(&database);
    assert_takes_no_lock_on_a_read_only_server(&database);
    assert_withstands_settings(&database, "max_statement_time = 1, tx_read_only = ON");
}

#[test]
#[ignore = "needs Oracle's MySQL"]
fn mysql_takes_the_urls_of_applications_and_no_setting_ends_a_hold() {
    let Some(database) = Database::mysql_from_conda() else {
        return;
    };
    assert_urls_name_the_same_lock(&database);
    assert_knows_other_programs(&database);
    assert_takes_no_lock_on_a_read_only_server(&database);
    let holder = Hold::of(&format!("{}?lock=J%C3%96B", url(&database))).start();
    Hold::of(&format!("{}?lock=j%C3%B6b", url(&database))).assert_busy(Some(holder.number));
    database.sql("SET GLOBAL require_secure_transport = ON");
    original(&database).number();
    assert_withstands_settings(&database, "max_execution_time = 1000, transaction_read_only = ON");
}

fn assert_urls_name_the_same_lock(database: &Database) {
    let (address, port, socket) = (database.address(), database.port(), database.path("socket"));
    let urls = [
        format!("mariadb://me@{address}/app?charset=latin1&connect_timeout=20"),
        format!("mysql+pymysql://me@/app?unix_socket={socket}&charset=utf8mb4"),
        format!("mysql://me@localhost/app?socket=({socket})&connection_limit=5"),
        format!(
            "jdbc:mysql://{address}/app?user=me&useSSL=false&serverTimezone=UTC&allowPublicKeyRetrieval=true"
        ),
        format!("jdbc:mariadb://{address}/app?user=me&sslMode=trust&connectTimeout=20000"),
    ];
    let more = [
        Hold::named("mysql://me@127.0.0.1/app").env("MYSQL_TCP_PORT", port),
        Hold::of("mysql://me@/app?lock=job").env("MYSQL_UNIX_PORT", &socket),
        original(database).env("MYSQL_TCP_PORT", 1),
    ];
    let holder = original(database).start();
    for hold in urls.iter().map(|url| Hold::named(url)).chain(more) {
        hold.assert_busy(Some(holder.number));
    }
    assert_eq!(holder.finish(), (0, String::new()));
}

/// The last release takes the lock of a URL with `?lock=` wherever the account can write. So no later host may stand in.
fn assert_takes_no_lock_on_a_read_only_server(database: &Database) {
    database.sql(&format!(
        "CREATE USER boss IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON *.* TO boss; SET GLOBAL read_only = ON"
    ));
    let url = format!("mysql://boss@{}/app", database.address());
    Hold::of(&format!("{url}?lock=job")).assert_fails("replica");
    let with_later_host = url.replace("/app", ",127.0.0.1:1/app?lock=job");
    Hold::of(&with_later_host).assert_refused("lets this account write");
    Hold::named(&url).assert_fails("replica");
    original(database).assert_fails("replica");
    database.sql("SET GLOBAL read_only = OFF");
}

/// The server's certificate is for `localhost` alone.
fn assert_checks_certificates(database: &Database, pki: &Pki) {
    let (url, ca, stranger) = (url(database), pki.show("ca.pem"), Pki::new());
    Hold::of(&format!("{url}?ssl-mode=REQUIRED&lock=job")).assert_refused("TLS fails");
    Hold::named(&format!("{url}?ssl-mode=REQUIRED")).assert_refused("trustServerCertificate=true");
    Hold::named(&format!("{url}?ssl-mode=REQUIRED&trustServerCertificate=true")).number();
    let by_authority = format!("{url}?sslMode=VERIFY_CA&ssl_ca={ca}");
    Hold::named(&by_authority).assert_refused("not valid for name");
    Hold::named(&format!("{by_authority}&ssl_verify_identity=false")).number();
    // The server would also take a login without TLS.
    Hold::named(&format!(
        "{url}?ssl-mode=PREFERRED&ssl-ca={}",
        stranger.show("ca.pem")
    ))
    .assert_refused("TLS fails");
    Hold::named(&format!("{url}?ssl_ca={}", stranger.show("ca.pem"))).assert_refused("TLS fails");
    let strict = format!("{url}?ssl_ca={ca}&ssl_verify_identity=true");
    Hold::named(&strict).assert_refused("not valid for name");
    Hold::named(&strict.replace("127.0.0.1", "localhost")).number();
}

fn assert_logs_in(database: &Database, pki: &Pki) {
    database.sql(&format!(
        "GRANT ALL ON app.* TO secure IDENTIFIED BY 'sé same' REQUIRE SSL;
         GRANT ALL ON app.* TO shown IDENTIFIED BY '{PASSWORD}' REQUIRE X509;
         GRANT SELECT ON app.* TO reader IDENTIFIED BY '{PASSWORD}'"
    ));
    let of = |login: &str, options: &str| {
        Hold::of(&format!(
            "mysql://{login}@{}/app?lock=job{options}",
            database.address()
        ))
    };
    of("secure:s%C3%A9%20same", "").number();
    let text = format!(
        "[client]\nuser = secure\npassword = \"sé same\" # new\nport = {}\n",
        database.port()
    );
    fs::write(pki.path(".my.cnf"), text).unwrap();
    fs::set_permissions(pki.path(".my.cnf"), Permissions::from_mode(0o600)).unwrap();
    Hold::named("mysql://127.0.0.1/app")
        .env("MYSQL_PWD", "")
        .env("HOME", pki.show(""))
        .number();
    pki.issue("shown", &[]);
    of(
        "shown",
        &format!("&ssl-cert={0}.pem&ssl-key={0}.key", pki.show("shown")),
    )
    .number();
    of("secure", "").assert_refused("MYSQL_PWD");
    of("reader", "").assert_refused("GRANT SELECT, INSERT, UPDATE ON fencegate_locks TO 'reader'");
}

fn assert_knows_other_programs(database: &Database) {
    let other = Running::client(
        database,
        "SELECT GET_LOCK('job', 10) * GET_LOCK('é''\\\\', 10) * CONNECTION_ID();",
    );
    original(database).assert_busy(None);
    Hold::of(&format!("{}?lock=%C3%A9'%5C", url(database))).assert_busy(None);
    // As if the last holder had had this id before a restart.
    database.sql(&format!(
        "UPDATE fencegate_locks SET epoch = epoch - 3600e6, connection = {}",
        other.number
    ));
    original(database).assert_busy(None);
    other.finish();
    database.wait_for("SELECT IS_FREE_LOCK('job')", "1");
}

fn assert_withstands_settings(database: &Database, more: &str) {
    waiting::assert_mysql_blocks_no_migration(database);
    database.sql(&format!(
        "SET GLOBAL autocommit = 0, wait_timeout = 1, sql_select_limit = 0, sql_safe_updates = 1, \
         sql_mode = 'ANSI,TRADITIONAL,NO_BACKSLASH_ESCAPES', time_zone = '+05:00', completion_type = 'RELEASE', \
         max_prepared_stmt_count = 0, {more}"
    ));
    database.sql("SET GLOBAL init_connect = 'START TRANSACTION'");
    let end = |how: &str| {
        let mut waiter = String::new();
        // The waiter may be between two statements, where `KILL QUERY` does nothing.
        wait_until("a statement of the waiter", || {
            waiter = database
                .sql("SELECT id FROM information_schema.processlist WHERE state = 'User lock' LIMIT 1");
            !waiter.is_empty()
        });
        wait_until("the end of its connection", || {
            database.try_sql(&format!("KILL {how} {waiter}")).is_err()
        });
    };
    assert_outlasts_limits(database, &[&|| end("QUERY"), &|| end("CONNECTION")]);
    let number = original(database).number();
    assert_eq!(
        database.sql("SELECT epoch FROM fencegate_locks WHERE name = 'job' LIMIT 1"),
        number.to_string()
    );
    database.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 0");
    original(database).assert_says("innodb_flush_log_at_trx_commit=0");
    database.sql("SET SESSION TRANSACTION READ WRITE; ALTER TABLE fencegate_locks ENGINE=MEMORY");
    original(database).assert_says("engine MEMORY");
}
