//! After its start, the gate checks each backend once. If a backend can't be reached, or is not what the
//! configuration says, the gate writes a warning. It starts and answers requests all the same. If the backend
//! is plain TCP, the check leaves no trace there.

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};

use crate::harness::backends::free_port;
use crate::harness::gate::sessions::{BY_TLV, Backend, Manners, assert_reads, session, tcp};
use crate::harness::gate::{Gate, ListenOn, Pki, Setup, Stub, ask};
use crate::harness::redis::{Client, RULES, Server, setup};

/// Asserts that one line of the log has the warning and all these words.
#[track_caller]
fn assert_warned(gate: &Gate, words: &[&str]) {
    const WARNING: &str = "the store can't be used as it is configured";
    gate.wait_for_log(WARNING);
    let log = gate.log();
    let line = log.lines().find(|line| line.contains(WARNING)).unwrap();
    for word in ["WARN", "listener=\"store\"", "backend="].iter().chain(words) {
        assert!(line.contains(word), "{word:?} is missing in {line:?}");
    }
}

/// Asserts that the check has found the backend and no problem.
#[track_caller]
fn assert_found(gate: &Gate) {
    gate.wait_for_log("the store is reachable");
    assert!(!gate.log().contains("can't be used"), "{}", gate.log());
}

fn with_debug_log(setup: Setup) -> Setup {
    setup.top("log: { level: debug }")
}

#[test]
fn a_backend_that_is_not_there_is_told_and_stops_no_start() {
    let port = free_port();
    let gate = Setup::default().start(port);
    let address = format!("http://127.0.0.1:{port}");
    assert_warned(&gate, &[&address, "nothing listens there", "upstream.url"]);
    gate.send(ask("PUT", "/orders/1").token(1).body("x"))
        .assert_status(502, "upstream-unreachable");
    let gate = tcp(BY_TLV).start(port);
    assert_warned(&gate, &["nothing listens there"]);
    let gate = setup(RULES).start(port);
    assert_warned(&gate, &["nothing listens there"]);
}

#[test]
fn a_backend_that_is_there_is_not_troubled() {
    let stub = Stub::start();
    let gate = with_debug_log(Setup::default()).start(stub.port);
    assert_found(&gate);
    gate.send(ask("PUT", "/orders/1").token(1).body("x")).assert_ok();
    assert_eq!(stub.look(|state| state.connections), 1);

    let backend = Backend::start(Manners {
        echoes: true,
        ..Manners::default()
    });
    let gate = with_debug_log(tcp(BY_TLV)).start(backend.port);
    assert_found(&gate);
    assert_reads(&mut session(&gate, "a", 1, b"x"), b"x");
    assert_eq!(backend.came().len(), 1);

    let server = Server::start();
    let gate = with_debug_log(setup(RULES)).start(server.port);
    assert_found(&gate);
    assert_eq!(Client::holder(&gate, 1).ask("SET orders:1 a"), "+OK");
}

#[test]
fn a_backend_behind_tls_that_is_there_is_none_to_speak_of() {
    let pki = Pki::new();
    let stub = Stub::start_on(ListenOn::Tls(
        Ipv4Addr::LOCALHOST.into(),
        pki.server("server", false),
    ));
    let gate = with_debug_log(
        Setup::default()
            .url("https://{host}:{port}")
            .upstream(&pki.upstream()),
    );
    assert_found(&gate.start(stub.port));
    let (_server, port) = Server::behind_tls(&pki);
    assert_found(&with_debug_log(setup(RULES).upstream(&pki.upstream())).start(port));
}

#[test]
fn another_protocol_than_redis_is_told() {
    let web = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = web.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in web.incoming().flatten() {
            let _sent = stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n");
        }
    });
    let gate = setup(RULES).start(port);
    assert_warned(&gate, &["upstream.url has to lead to a Redis server"]);
}

#[test]
fn a_redis_server_that_wants_another_password_is_told() {
    let server = Server::with(&["requirepass sesame"]);
    assert_warned(
        &setup(RULES).start(server.port),
        &[
            "COMMAND",
            "NOAUTH",
            "give upstream a username and a password_file",
        ],
    );
    let password = server.folder.path().join("password");
    std::fs::write(&password, "mustard\n").unwrap();
    let file = format!("password_file: \"{}\"", password.display());
    assert_warned(
        &setup(RULES).upstream(&file).start(server.port),
        &["AUTH", "WRONGPASS", "check the gate's username and password_file"],
    );
    std::fs::write(&password, "sesame\n").unwrap();
    assert_found(&with_debug_log(setup(RULES).upstream(&file)).start(server.port));
}

#[test]
fn a_backend_that_speaks_no_tls_where_it_should_and_one_that_does_where_it_should_not_are_told() {
    let pki = Pki::new();
    let (server, secure) = Server::behind_tls(&pki);
    let gate = setup(RULES).upstream(&pki.upstream()).start(server.port);
    assert_warned(&gate, &["is it a port for TLS"]);
    let gate = setup(RULES).start(secure);
    assert_warned(&gate, &["upstream.tls"]);
    let stranger = Pki::new();
    let gate = setup(RULES).upstream(&stranger.upstream()).start(secure);
    assert_warned(&gate, &["certificate", "upstream.tls.ca_file"]);
}

/// The backend accepts connections, but never answers. The gate must be ready long before the check has
/// ended.
#[test]
fn a_backend_that_says_nothing_holds_up_no_start() {
    let silent = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = silent.local_addr().unwrap().port();
    let mut gate = setup(RULES).upstream("response_timeout: 1s").start(port);
    assert_warned(&gate, &["has not answered", "within 1s"]);
    let log = gate.log();
    assert!(log.find(" ready ") < log.find("can't be used"), "{log}");
    assert_eq!(gate.stop(), Some(0));
}
