//! Connections that belong to one client: the backend has authenticated the connection itself, or it speaks
//! another protocol after an upgrade.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

use crate::harness::gate::{Conn, OK, RawBackend, Setup, Stub, ask, ends_by_reset, read_request};

/// A backend that authenticates connections as NTLM does: after three requests, the connection belongs to a
/// user.
fn ntlm() -> RawBackend {
    RawBackend::start(|number, mut reader, mut stream| {
        let mut user = String::new();
        while let Ok(Some((request, _))) = read_request(&mut reader) {
            let response = match request.field("authorization") {
                Some("NTLM one") => "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: NTLM challenge\r\n\
                     Content-Length: 0\r\n\r\n"
                    .into(),
                Some(authorization) if authorization.starts_with("NTLM two-") => {
                    user = authorization["NTLM two-".len()..].to_owned();
                    answer(&format!("{number} {user}"))
                }
                _ if user.is_empty() => {
                    "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: NTLM\r\nContent-Length: 0\r\n\r\n".into()
                }
                _ => answer(&format!("{number} {user}")),
            };
            stream.write_all(response.as_bytes()).unwrap();
        }
    })
}

fn answer(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn get(authorization: Option<&str>) -> Vec<u8> {
    let ask = ask("GET", "/share/1");
    match authorization {
        Some(authorization) => ask.field("Authorization", authorization).bytes(),
        None => ask.bytes(),
    }
}

/// Logs in on a new connection. Returns it, and the response, which names the connection to the backend.
fn log_in(port: u16, user: &str) -> (Conn, String) {
    let mut client = Conn::open(port);
    assert_eq!(client.send(get(None)).reply().status, 401);
    assert_eq!(client.send(get(Some("NTLM one"))).reply().status, 401);
    let reply = client.send(get(Some(&format!("NTLM two-{user}")))).reply();
    reply.assert_ok();
    (client, String::from_utf8(reply.body).unwrap())
}

#[test]
fn a_connection_that_was_authenticated_as_a_whole_serves_its_client_alone() {
    let backend = ntlm();
    let gate = Setup::default().start(backend.port);
    let (mut alice, as_alice) = log_in(gate.port, "alice");
    let (mut bob, as_bob) = log_in(gate.port, "bob");
    assert!(as_alice.ends_with("alice") && as_bob.ends_with("bob"));
    assert_ne!(as_alice, as_bob);
    // Later requests have no Authorization field. The backend knows the user by the connection.
    for _ in 0..3 {
        assert_eq!(alice.send(get(None)).reply().body, as_alice.as_bytes());
        assert_eq!(bob.send(get(None)).reply().body, as_bob.as_bytes());
        // Another client must not get one of their connections.
        assert_eq!(ask("GET", "/share/1").send(gate.port).status, 401);
    }
    drop(alice);
    assert_eq!(ask("GET", "/share/1").send(gate.port).status, 401);
    assert_eq!(bob.send(get(None)).reply().body, as_bob.as_bytes());
}

#[test]
fn a_write_on_an_authenticated_connection_is_fenced_like_any_other() {
    let backend = ntlm();
    let gate = Setup::default().start(backend.port);
    let (mut alice, as_alice) = log_in(gate.port, "alice");
    let put = |token: u64| ask("PUT", "/share/1").token(token).body("v").bytes();
    assert_eq!(alice.send(put(34)).reply().body, as_alice.as_bytes());
    alice.send(put(33)).reply().assert_status(412, "stale-token");
    assert_eq!(alice.send(get(None)).reply().body, as_alice.as_bytes());
}

#[test]
fn a_tab_behind_the_scheme_shares_no_connection_either() {
    let backend = RawBackend::start(|number, mut reader, mut stream| {
        let mut user = String::from("nobody");
        while let Ok(Some((request, _))) = read_request(&mut reader) {
            if let Some(authorization) = request.field("authorization") {
                user = authorization.split_whitespace().last().unwrap().to_owned();
            }
            stream
                .write_all(answer(&format!("{number} {user}")).as_bytes())
                .unwrap();
        }
    });
    let gate = Setup::default().start(backend.port);
    let reply = ask("GET", "/share/1")
        .field("Authorization", "NTLM\tbob")
        .send(gate.port);
    assert!(reply.body.ends_with(b"bob"));
    let reply = ask("GET", "/share/1").send(gate.port);
    assert!(reply.body.ends_with(b"nobody"), "{reply:?}");
}

#[test]
fn a_client_that_only_claims_to_authenticate_holds_no_connection() {
    let stub = Stub::start();
    let gate = Setup::default().upstream("max_connections: 2").start(stub.port);
    let mut clients: Vec<Conn> = (0..4).map(|_| Conn::open(gate.port)).collect();
    for client in &mut clients {
        client.send(get(Some("NTLM x"))).reply();
    }
    // The four clients are still connected, and idle.
    ask("PUT", "/share/1")
        .token(34)
        .body("v")
        .send(gate.port)
        .assert_ok();
    ask("GET", "/share/1").send(gate.port).assert_ok();
}

#[test]
fn an_upgrade_without_its_connection_option_is_no_upgrade() {
    let gate = Setup::default().listener("upgrades: pass").start(echo().port);
    let mut client = Conn::open(gate.port);
    client
        .send(ask("GET", "/share/1").field("Upgrade", "echo").bytes())
        .reply()
        .assert_ok();
}

/// A backend that can upgrade to the protocol `echo`. It then sends back what it reads.
fn echo() -> RawBackend {
    RawBackend::start(|_, mut reader, mut stream| {
        while let Ok(Some((request, _))) = read_request(&mut reader) {
            if request.field("upgrade") != Some("echo") {
                stream.write_all(OK).unwrap();
                continue;
            }
            stream
                .write_all(
                    b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: echo\r\nConnection: Upgrade\r\n\r\nhello:",
                )
                .unwrap();
            return send_back(&mut reader, &mut stream);
        }
    })
}

fn send_back(reader: &mut BufReader<TcpStream>, stream: &mut TcpStream) {
    let mut bytes = [0; 65536];
    while let Ok(len @ 1..) = reader.read(&mut bytes) {
        if stream.write_all(&bytes[..len]).is_err() {
            return;
        }
    }
    let _ = stream.write_all(b":bye");
}

fn upgrade(protocol: &str) -> Vec<u8> {
    ask("GET", "/share/1")
        .field("Connection", "Upgrade")
        .field("Upgrade", protocol)
        .bytes()
}

#[test]
fn an_upgraded_connection_carries_bytes_both_ways_to_their_end() {
    let gate = Setup::default().listener("upgrades: pass").start(echo().port);
    let mut client = Conn::open(gate.port);
    let mut first = upgrade("echo");
    // These bytes come at once. They belong to the new protocol, so the gate must not read them as a request.
    first.extend_from_slice(b"DELETE /share/1 HTTP/1.1\r\n\r\n");
    client.send(first);
    let head = client.read_head().unwrap();
    assert!(
        head.starts_with("HTTP/1.1 101 ") && head.contains("Upgrade: echo"),
        "{head}"
    );
    assert_eq!(client.read_exactly(6).unwrap(), b"hello:");
    assert_eq!(
        client.read_exactly(28).unwrap(),
        b"DELETE /share/1 HTTP/1.1\r\n\r\n"
    );
    let large: Vec<u8> = (0..3_000_000u32).map(|n| (n / 7) as u8).collect();
    let mut writer = client.stream.try_clone().unwrap();
    let sent = large.clone();
    let sending = std::thread::spawn(move || writer.write_all(&sent));
    assert!(client.read_exactly(large.len()).unwrap() == large);
    sending.join().unwrap().unwrap();
    client.end();
    assert_eq!(client.read_to_end().unwrap(), b":bye");
}

#[test]
fn an_upgrade_that_the_backend_does_not_take_is_a_request_like_others() {
    let gate = Setup::default().listener("upgrades: pass").start(echo().port);
    let mut client = Conn::open(gate.port);
    client.send(upgrade("other")).reply().assert_ok();
    client.send(upgrade("h2c")).reply().assert_ok();
    client.send(ask("GET", "/share/1").bytes()).reply().assert_ok();
}

#[test]
fn a_switch_that_nobody_asked_for_is_a_lost_response() {
    let backend = RawBackend::start(|_, mut reader, mut stream| {
        let _ = read_request(&mut reader);
        stream
            .write_all(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: echo\r\nConnection: Upgrade\r\n\r\n")
            .unwrap();
        assert!(ends_by_reset(&mut reader));
    });
    let gate = Setup::default().listener("upgrades: pass").start(backend.port);
    let mut client = Conn::open(gate.port);
    client
        .send(ask("GET", "/share/1").bytes())
        .reply()
        .assert_status(502, "upstream-failed");
}

#[test]
fn upgrades_are_refused_unless_the_listener_passes_them() {
    let backend = echo();
    let gate = Setup::default().start(backend.port);
    let mut client = Conn::open(gate.port);
    client
        .send(upgrade("echo"))
        .reply()
        .assert_status(403, "upgrade-refused");
    assert_eq!(backend.connections(), 0);
}
