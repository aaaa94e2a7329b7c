//! TLS on one side, on both sides and passed through, and PostgreSQL's channel binding in each case.

use std::io::{Write, copy};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use crate::databases::client::{CANCEL_REQUEST, SSL_REQUEST, message, opening};
use crate::databases::database::{
    BLOCKED, BY_TLV, BY_USER, Database, PKI, assert_error, insert, output, raise,
};
use crate::harness::gate::{Conn, Gate, Pki, Setup, fences, sessions};
use crate::harness::locks::postgres_program;

for_both!(
    listener_with_tls_refuses_plain_clients,
    server_with_an_unknown_certificate_gets_no_login,
    url_alone_turns_tls_on_and_its_spelling_ends_no_session,
    old_holder_is_stopped_over_tls_to_the_server,
);

fn listener_with_tls_refuses_plain_clients(db: &Database) {
    let gate = with_tls(db.setup(""), Some("gate"), false).start(db.port);
    assert_error(db.login(gate.port).token(1).try_open(), "TLS");
    assert!(fences(&gate).is_empty());
}

fn server_with_an_unknown_certificate_gets_no_login(db: &Database) {
    let strangers = Pki::new();
    let gate = db.setup("").upstream(&strangers.upstream()).start(db.port);
    db.assert_outage(
        &gate,
        db.login(gate.port).token(1).try_open(),
        "upstream-unreachable",
    );
}

fn url_alone_turns_tls_on_and_its_spelling_ends_no_session(db: &Database) {
    let is_postgres = db.setup("").listener.iter().any(|line| line.contains("postgres"));
    let url = |pki: &Pki| match is_postgres {
        true => format!(
            "postgresql://{{host}}:{{port}}?sslmode=require&sslrootcert={}",
            pki.show("ca.pem")
        ),
        false => format!("jdbc:mysql://{{host}}:{{port}}?ssl-ca={}", pki.show("ca.pem")),
    };
    let mut gate = with_tls(db.setup(""), None, true).start(db.port);
    let mut holder = db.holder(&gate, 33);
    gate.setup.upstream.retain(|line| !line.starts_with("tls"));
    gate.setup.url = url(&PKI);
    gate.reload();
    assert!(holder.run("SELECT 1") == ["1"]);
    db.holder(&gate, 34);
    db.assert_refused(holder.ask("SELECT 1"), "stale-token");
    let strangers = Pki::new();
    gate.setup.url = url(&strangers);
    gate.reload();
    db.assert_outage(
        &gate,
        db.login(gate.port).token(34).try_open(),
        "upstream-unreachable",
    );
}

fn old_holder_is_stopped_over_tls_to_the_server(db: &Database) {
    let gate = with_tls(db.setup(""), None, true).start(db.port);
    let [mut running, mut uploading, mut paused] = [(); 3].map(|()| db.holder(&gate, 33));
    let large = "x".repeat(2 << 20);
    assert!(paused.run(&format!("BEGIN; {}; SELECT '{large}'", insert(33))) == [large]);
    uploading.begin_upload("33\n").unwrap();
    let _lock = db.block(&mut running);
    db.holder(&gate, 34);
    for response in [running.answer(), uploading.end_upload(), paused.ask("COMMIT")] {
        db.assert_refused(response, "stale-token");
    }
    assert!(db.final_writes().is_empty());
}

#[test]
fn scram_always_works_and_channel_binding_needs_the_certificate_of_the_server() {
    let db = Database::postgres();
    for (certificate, to_server) in [
        (Some("server"), true),
        (Some("gate"), true),
        (Some("gate"), false),
        (None, true),
    ] {
        let gate = with_tls(db.setup(""), certificate, to_server).start(db.port);
        let psql = |token, options| db.psql(gate.port, token, options, USES_TLS);
        assert_error(psql(99, "password=wrong"), "password authentication failed");
        for options in ["channel_binding=prefer", "channel_binding=disable"] {
            assert_eq!(psql(34, options).unwrap(), to_server.to_string());
        }
        assert_error(psql(33, "channel_binding=prefer"), "stale-token");
        match (certificate, psql(34, "channel_binding=require")) {
            (Some("server"), result) => assert_eq!(result.unwrap(), "true"),
            (_, result) => assert_error(result, "channel binding"),
        }
    }
}

#[test]
fn gate_that_may_not_ask_for_the_password_refuses_the_client() {
    let db = Database::postgres();
    let gate = with_tls(db.setup(""), Some("gate"), true)
        .listener("ask_for_password: false")
        .start(db.port);
    assert_error(db.psql(gate.port, 1, "sslmode=require", USES_TLS), "fencegate: ");
}

#[test]
fn tls_that_is_passed_through_keeps_channel_binding_and_is_fenced() {
    let db = Database::postgres();
    let gate = db.setup_with(&[BY_TLV]).settle_after("1s").start(db.port);
    let psql = |token| {
        db.psql(
            proxy(&gate, token),
            0,
            "sslmode=require channel_binding=require",
            USES_TLS,
        )
    };
    assert_eq!(psql(33).unwrap(), "true");
    assert_eq!(psql(34).unwrap(), "true");
    psql(33).unwrap_err();
}

#[test]
fn plain_bytes_ahead_of_the_handshake_end_the_connection() {
    let db = Database::postgres();
    let gate = with_tls(db.setup(""), Some("gate"), false).start(db.port);
    let login = db.login(gate.port).token(1);
    let bytes = [
        opening(SSL_REQUEST, &[]),
        login.startup(),
        message(b'Q', insert(1) + "\0"),
    ]
    .concat();
    db.assert_refused(login.connect().unwrap().write(&bytes).answer(), "bad-request");
}

#[test]
fn client_may_begin_with_the_tls_handshake() {
    let db = Database::postgres();
    let gate = with_tls(db.setup(""), Some("gate"), false).start(db.port);
    let mut config = PKI.client(None);
    Arc::make_mut(&mut config).alpn_protocols = vec![b"postgresql".to_vec()];
    let mut client = Conn::open_tls(gate.port, &config);
    assert_eq!(
        client
            .send(db.login(gate.port).token(1).startup())
            .read_exactly(1)
            .unwrap(),
        b"R"
    );
    assert_eq!(
        client.tls.as_ref().unwrap().alpn_protocol().unwrap(),
        b"postgresql"
    );
}

#[test]
fn cancel_request_needs_no_tls() {
    let db = Database::postgres();
    let mut gate = db.gate();
    let mut client = db.holder(&gate, 33);
    let _lock = db.block(&mut client);
    gate.setup = with_tls(db.setup(""), Some("gate"), false);
    gate.reload();
    db.login(gate.port)
        .connect()
        .unwrap()
        .write(&opening(CANCEL_REQUEST, &client.key));
    assert_error(client.answer(), "57014");
}

#[test]
fn psql_reads_over_tls_why_its_statement_was_stopped() {
    let db = Database::postgres();
    let gate = with_tls(db.setup(""), Some("server"), true).start(db.port);
    let _lock = db.lock_latch();
    let mut psql = db.program(&postgres_program("psql"), gate.port, 33);
    let old = thread::spawn(move || output(psql.args(["-Xc", BLOCKED])));
    db.wait_until_blocked();
    raise(&gate, 34);
    assert_error(old.join().unwrap(), "fencegate: stale-token");
}

#[test]
fn mariadb_client_is_fenced_with_tls_on_any_side() {
    let db = Database::mysql();
    for (certificate, to_server) in [
        (Some("gate"), true),
        (Some("gate"), false),
        (None, true),
        (None, false),
    ] {
        let gate = with_tls(db.setup_with(&[BY_USER]), certificate, to_server).start(db.port);
        // With another plugin, the login needs one more exchange of packets.
        for plugin in ["", "--default-auth=caching_sha2_password"] {
            let options = format!("{} {plugin}", certificate.map_or("--skip-ssl", |_| "--ssl"));
            let mariadb = |token| db.mariadb(gate.port, token, &options, "SHOW STATUS LIKE 'Ssl_version'");
            assert_eq!(mariadb(34).unwrap().contains("TLS"), to_server);
            assert_error(mariadb(33), "ERROR 1644 (45000): fencegate: stale-token");
        }
    }
}

pub fn with_tls(mut setup: Setup, certificate: Option<&str>, to_server: bool) -> Setup {
    setup.listener.extend(certificate.map(|name| PKI.listener(name)));
    setup.upstream.extend(to_server.then(|| PKI.upstream()));
    // Before a server with TLS, a login may wait while the gate makes an RSA key. That takes a random time, and many
    // seconds without optimisation.
    let limits = "limits: { login_timeout: 2m }";
    setup.listener.extend(to_server.then(|| limits.into()));
    setup
}

/// Starts a proxy for one connection, which sends this token in a PROXY header. Returns its port.
fn proxy(gate: &Gate, token: u64) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (own, port) = (listener.local_addr().unwrap().port(), gate.port);
    thread::spawn(move || {
        let (client, _) = listener.accept().unwrap();
        let mut gate = TcpStream::connect(("127.0.0.1", port)).unwrap();
        gate.write_all(&sessions::holder("db", token)).unwrap();
        thread::scope(|scope| {
            for (mut from, mut to) in [(&client, &gate), (&gate, &client)] {
                scope.spawn(move || (copy(&mut from, &mut to), to.shutdown(Shutdown::Write)));
            }
        });
    });
    own
}

const USES_TLS: &str = "SELECT ssl::text FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
