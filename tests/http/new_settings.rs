//! Keys outside the rules change while connections are open. These follow the new value, or are ended.

use std::io::Write;

use crate::harness::gate::sessions::{self, BY_TLV, Backend, End, Manners};
use crate::harness::gate::{Conn, Front, RawBackend, Setup, h2, put, read_request, start_with};
use crate::http::merges::assert_raise_waits;

fn tcp() -> Setup {
    sessions::tcp(BY_TLV).settle_after("100ms")
}

#[test]
fn a_tcp_session_follows_settle_after_and_after_close() {
    for (clings, key) in [(true, "after_close: settled"), (false, "after_close: in_doubt")] {
        let backend = Backend::start(Manners {
            clings,
            ..Manners::default()
        });
        let mut gate = tcp().start(backend.port);
        let mut old = sessions::session(&gate, "db", 33, b"a");
        backend.wait_for(0, b"a");
        gate.setup = tcp().settle_after("10m").upstream(key);
        gate.reload();
        old.write_all(b"b").unwrap();
        backend.wait_for(0, b"ab");
        // That write keeps the safer settings.
        gate.setup = tcp();
        gate.reload();
        drop(old);
        backend.wait_for_end(0, End::Eof);
        assert_raise_waits(&gate, "db", 34);
    }
}

#[test]
fn a_tcp_session_ends_only_for_a_key_that_it_cannot_follow() {
    let other = Backend::start(Manners::default());
    let changes = [
        tcp().listener("allow: { cidr: [10.0.0.0/8] }"),
        tcp().upstream("proxy_protocol: v2"),
        tcp().url(&format!("tcp://127.0.0.1:{}", other.port)),
        sessions::tcp(&BY_TLV.replace("0xE1", "0xE2")),
    ];
    for changed in changes {
        let backend = Backend::start(Manners::default());
        let mut gate = tcp().start(backend.port);
        let mut old = sessions::session(&gate, "db", 33, b"a");
        backend.wait_for(0, b"a");
        gate.setup = sessions::tcp(&BY_TLV.replace("0xE1", "0xE1, max_step: 9"))
            .url("tcp://localhost:{port}")
            .listener("allow: { cidr: [127.0.0.0/8] }")
            .upstream("max_connections: 77");
        gate.reload();
        old.write_all(b"b").unwrap();
        backend.wait_for(0, b"ab");
        gate.setup = changed;
        gate.reload();
        sessions::assert_reset(&mut old);
    }
}

#[test]
fn http_connections_end_when_allow_leaves_their_host_out() {
    let setup = |network| {
        Setup::default()
            .front(Front::Http1)
            .listener(&format!("allow: {{ cidr: [{network}] }}"))
    };
    let (stub, mut gate) = start_with(setup("127.0.0.1/32"));
    let (mut first, second) = (Conn::open(gate.port), h2::Client::open(gate.port));
    let write = "PUT /b/k HTTP/1.1\r\nHost: a\r\nFencing-Token: 1\r\nContent-Length: 1\r\n\r\nx";
    for network in ["127.0.0.0/8", "10.0.0.0/8"] {
        first.send(write).reply().assert_ok();
        second.send(put("/b/k", 1)).assert_ok();
        gate.setup = setup(network);
        gate.reload();
    }
    assert!(first.send(write).try_reply(false).is_err());
    assert!(second.begin(&put("/b/k", 1)).try_reply().is_err());
    assert_eq!(stub.tokens().len(), 4);
}

#[test]
fn an_upgraded_connection_ends_when_upgrades_are_refused() {
    const UPGRADE: &str = "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    let backend = RawBackend::start(|_, mut reader, mut stream| {
        if let Ok(Some(_)) = read_request(&mut reader) {
            write!(stream, "HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}").unwrap();
            let _ended = std::io::copy(&mut reader, &mut stream);
        }
    });
    let setup = || Setup::default().front(Front::Http1);
    let mut gate = setup().listener("upgrades: pass").start(backend.port);
    let mut tunnel = Conn::open(gate.port);
    tunnel
        .send(format!("GET /x HTTP/1.1\r\nHost: a\r\n{UPGRADE}"))
        .read_head()
        .unwrap();
    gate.reload();
    assert_eq!(tunnel.send("a").read_exactly(1).unwrap(), b"a");
    gate.setup = setup();
    gate.reload();
    assert!(tunnel.send("b").read_exactly(1).is_err());
}
