//! With `accept_proxy`, a proxy names the client of each connection in a PROXY header.

use std::sync::Arc;

use rustls::ClientConnection;
use rustls::pki_types::ServerName;

use super::{JOB, Scene, UNKNOWN, behind_proxy, only_for_job, write_for};
use crate::harness::gate::sessions::header;
use crate::harness::gate::{Conn, Front, Pki, Setup, ask, put};

const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x00";

fn accepting() -> Setup {
    behind_proxy().listener("accept_proxy: true")
}

fn line_for(client: &str) -> Vec<u8> {
    format!("PROXY TCP4 {client} 198.51.100.1 4711 80\r\n").into_bytes()
}

fn open(scene: &Scene, header: &[u8]) -> Conn {
    let mut conn = Conn::open(scene.gate.port);
    conn.send(header);
    conn
}

#[test]
fn forwarded_for_counts_only_if_the_header_names_a_trusted_proxy() {
    let scene = Scene::start(accepting());
    for (header, client) in [
        (line_for(JOB), JOB),
        (header(&[]), JOB),
        (b"PROXY TCP6 ::ffff:192.0.2.7 ::1 4711 80\r\n".to_vec(), JOB),
        (line_for("10.0.0.1"), "192.0.2.8"),
        (LOCAL.to_vec(), UNKNOWN),
        (b"PROXY UNKNOWN\r\n".to_vec(), UNKNOWN),
    ] {
        let mut conn = open(&scene, &header);
        for _request in 0..2 {
            let found = scene.client_of(&["192.0.2.8"], |request| conn.send(request.bytes()).reply());
            assert_eq!(found, client, "{}", header.escape_ascii());
        }
    }
}

#[test]
fn a_health_check_without_an_address_is_answered() {
    let scene = Scene::start(only_for_job(accepting()));
    open(&scene, LOCAL)
        .send(ask("GET", "/").bytes())
        .reply()
        .assert_ok();
}

#[test]
fn the_store_gets_the_headers_address_once_and_then_the_proxys() {
    let scene = Scene::start(accepting());
    for (header, request, hops) in [
        (line_for(JOB), put("/b/k", 5), "192.0.2.7, 127.0.0.1"),
        (line_for(JOB), write_for(JOB), "192.0.2.7, 127.0.0.1"),
        (
            line_for(JOB),
            write_for("192.0.2.8"),
            "192.0.2.8, 192.0.2.7, 127.0.0.1",
        ),
        (LOCAL.to_vec(), write_for(JOB), "192.0.2.7, 0.0.0.0, 127.0.0.1"),
    ] {
        open(&scene, &header).send(request.bytes()).reply().assert_ok();
        assert_eq!(scene.next_hops(), hops);
    }
}

#[test]
fn tls_follows_the_header() {
    let pki = Pki::new();
    let scene = Scene::start(only_for_job(accepting().listener(&pki.listener("server"))));
    let config = pki.client(None);
    for (client, status) in [(JOB, 200), ("192.0.2.8", 403)] {
        let mut conn = open(&scene, &line_for(client));
        let name = ServerName::try_from("localhost").unwrap();
        let mut tls = ClientConnection::new(Arc::clone(&config), name).unwrap();
        while tls.is_handshaking() {
            tls.complete_io(&mut conn.stream).unwrap();
        }
        conn.tls = Some(tls);
        assert_eq!(conn.send(write_for(JOB).bytes()).reply().status, status);
    }
}

#[test]
fn a_peer_outside_the_list_needs_no_header_and_may_send_none() {
    let setup = Setup::default()
        .front(Front::Http1)
        .listener("accept_proxy: true");
    let scene = Scene::start(setup.listener("trusted_proxies: [10.0.0.0/8]"));
    assert_eq!(
        scene.client_of(&[JOB], |request| scene.gate.send(request)),
        "127.0.0.1"
    );
    for header in [line_for(JOB), header(&[])] {
        let bytes = [header, put("/b/k", 5).bytes()].concat();
        open(&scene, &bytes).reply().assert_status(400, "bad-request");
    }
}

#[test]
fn a_trusted_proxy_without_a_whole_header_is_closed() {
    for (bytes, why) in [
        (write_for(JOB).bytes(), "this is not a PROXY header"),
        (
            b"PROXY TCP4 192.".to_vec(),
            "did not arrive within limits.header_timeout",
        ),
    ] {
        let scene = Scene::start(accepting().listener("limits: { header_timeout: 2s }"));
        assert!(open(&scene, &bytes).try_reply(false).is_err());
        scene.gate.wait_for_log(why);
        assert!(scene.arrived.try_recv().is_err());
    }
}

#[test]
fn a_stop_does_not_wait_for_a_header() {
    let mut scene = Scene::start(accepting().listener("limits: { header_timeout: 10m }"));
    let _silent = Conn::open(scene.gate.port);
    open(&scene, LOCAL)
        .send(ask("GET", "/").bytes())
        .reply()
        .assert_ok();
    assert_eq!(scene.gate.stop(), Some(0));
}
