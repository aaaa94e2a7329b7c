//! Caught connections in which `hold` reads the protocol.

use super::{assert_ends, hold, run};
use crate::harness::gate::sessions::database;
use crate::harness::gate::{Front, RULE, RawBackend, Setup};
use crate::harness::locks::{PASSWORD, Service, oracle_program, postgres_program};
use crate::harness::redis;

#[test]
fn http_gets_the_token_and_keeps_its_host() {
    let (store, requests) = RawBackend::answering("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
    let gate = Setup::rules(RULE).start(store.port);
    let host = format!("localhost:{}", store.port);
    let catch = format!("{host}=http://127.0.0.1:{}", gate.port);
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let put = format!("curl -s {version} -XPUT -d x http://{host}/orders/1");
        assert_eq!(run(&mut hold(2, &catch, &put)), (0, String::new()));
        assert_eq!(requests.try_recv().unwrap().0.field("host"), Some(&*host));
        assert_ends(run(&mut hold(1, &catch, &put)), 76, "PUT /orders/1");
    }
    assert_ends(
        run(&mut hold(2, &catch, &format!("! curl -s https://{host}"))),
        0,
        "tcp://",
    );
    assert!(requests.try_recv().is_err());
}

#[test]
fn redis_gets_the_token() {
    let (server, gate) = redis::start();
    let catch = format!("127.0.0.1:{}=redis://127.0.0.1:{}", server.port, gate.port);
    let set = format!("redis-cli -p {} SET orders:1 $FENCING_TOKEN", server.port);
    assert_ends(run(&mut hold(2, &catch, &set)), 0, "OK");
    assert_ends(run(&mut hold(1, &catch, &set)), 76, "stale");
    assert_eq!(server.client().ask("GET orders:1"), "2");
    let with_tls = format!("redis-cli --tls -p {} PING", server.port);
    assert_ends(run(&mut hold(2, &catch, &with_tls)), 1, "tcp://");
}

#[test]
fn databases_get_the_token_from_clients_without_a_url() {
    let psql = postgres_program("psql") + " 'host=localhost port=PORT user=me dbname=app TLS' -XAtc";
    let mariadb = "mariadb --no-defaults -h 127.0.0.1 -P PORT -u me --skip-ssl TLS app -Ne";
    for (server, protocol, client, tls) in [
        (Service::postgres(), "postgres", &*psql, "sslmode=require"),
        (
            Service::mariadb(),
            "mysql",
            mariadb,
            "--ssl --ssl-verify-server-cert",
        ),
    ] {
        let gate = database(protocol).start(server.port);
        let catch = format!("localhost:{}={protocol}://127.0.0.1:{}", server.port, gate.port);
        let job = |token, tls| {
            let client = client
                .replace("PORT", &server.port.to_string())
                .replace("TLS", tls);
            let mut job = hold(token, &catch, &format!("{client} 'SELECT 42' || true"));
            run(job.envs([("PGPASSWORD", PASSWORD), ("MYSQL_PWD", PASSWORD)]))
        };
        assert_eq!(job(2, ""), (0, "42\n".into()));
        assert_ends(job(1, ""), 76, "stale-token");
        assert_ends(job(2, tls), 0, "tcp://");
    }
}

const STRANGER: &str = "CREATE USER stranger;";

#[test]
fn mariadb_admin_drops_and_creates_the_database_of_the_url() {
    assert_drops_and_creates(
        &Service::mariadb_with(&[], &[], STRANGER),
        ["mariadb", "mariadb-admin"].map(|name| format!("{name} --no-defaults --skip-ssl")),
    );
}

#[test]
#[ignore = "repeats the scene of MariaDB with a slower server"]
fn oracles_mysql_drops_and_creates_the_database_of_the_url() {
    if let Some(server) = Service::oracle_with(&[], &[], STRANGER) {
        let clients = ["mysql", "mysqladmin"].map(|name| oracle_program(name).unwrap() + " --no-defaults");
        assert_drops_and_creates(&server, clients);
    }
}

fn assert_drops_and_creates(server: &Service, clients: [String; 2]) {
    let [shell, admin] = &clients;
    let rules = " [{ name: all, match: { database: app }, resource: 'db/{database}', token: { connection_attribute: fencing_token } }]\n";
    let gate = Setup::rules(rules)
        .listener("protocol: mysql")
        .url("tcp://{host}:{port}")
        .front(Front::Http1)
        .start(server.port);
    let catch = format!("127.0.0.1:{}=mysql://127.0.0.1:{}/app", server.port, gate.port);
    let job = |token: u64, client: &str, words: &str| {
        // These clients write an error in pieces, so on standard error a message of `hold` could split it.
        let script = format!("{client} -h 127.0.0.1 -P {} -u me {words} 2>&1", server.port);
        run(hold(token, &catch, &script).env("MYSQL_PWD", PASSWORD))
    };
    // A user without rights in the database must not raise its mark, whether it exists or not.
    let stranger = || job(9, shell, "-u stranger --password= -e 'SELECT 1'");
    assert_ends(stranger(), 1, "ERROR 1044");
    assert_ends(job(2, admin, "-f drop app"), 0, "dropped");
    assert_ends(stranger(), 1, "ERROR 1044");
    assert_ends(job(2, shell, "app -e 'SELECT 1'"), 1, "Unknown database");
    assert_ends(job(1, admin, "create app || true"), 76, "stale-token");
    assert_eq!(job(3, admin, "create app"), (0, String::new()));
    assert_eq!(job(3, shell, "-Ne 'SELECT DATABASE()'"), (0, "app\n".into()));
}
