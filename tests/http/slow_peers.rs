//! A peer that reads slowly keeps its connection, one that has stopped loses it, and each cut is logged.

use std::io::{self, Read, Write};
use std::thread::sleep;

use crate::harness::gate::h2::{Client, wait};
use crate::harness::gate::slow::{
    LARGE, LIMITS, PAUSE, SHORT_TIMEOUT, STEP, UPLOAD, cuts, read_steadily, small_buffer,
};
use crate::harness::gate::{
    Conn, Front, Gate, OK, Pki, RawBackend, Setup, TIMEOUT, ask, head, put, read_head,
};

fn setup() -> Setup {
    Setup::default().front(Front::Http1)
}

/// A gate whose backend announces [`LARGE`] bytes to each request, and sends `sent` of them.
fn downloads(setup: Setup, sent: usize) -> Gate {
    let backend = RawBackend::start(move |_, mut reader, mut writer| {
        read_head(&mut reader).unwrap();
        write!(writer, "HTTP/1.1 200 OK\r\nContent-Length: {LARGE}\r\n\r\n").unwrap();
        let _may_be_cut = writer.write_all(&vec![0; sent]);
        let _ended = io::copy(&mut reader, &mut io::sink());
    });
    setup.start(backend.port)
}

fn begin(mut conn: Conn, target: &str) -> Conn {
    small_buffer(&conn.stream);
    conn.send(ask("GET", target).bytes()).read_head().unwrap();
    conn
}

fn read_in_two_steps(mut conn: Conn) {
    conn.read_exactly(STEP).unwrap();
    sleep(PAUSE);
    conn.read_exactly(LARGE - STEP).unwrap();
}

#[test]
fn a_client_that_reads_in_large_steps_gets_everything_and_one_that_stops_is_logged() {
    let gate = downloads(setup().listener(LIMITS), LARGE);
    let (_stopped, _idle) = (begin(Conn::open(gate.port), "/a/stopped"), Conn::open(gate.port));
    read_in_two_steps(begin(Conn::open(gate.port), "/a/slow"));
    let cuts = cuts(&gate, "limits.idle_timeout");
    assert!(cuts.len() == 1 && cuts[0].contains("/a/stopped"), "{cuts:?}");
}

#[test]
fn a_client_that_reads_in_large_steps_gets_everything_over_tls() {
    let pki = Pki::new();
    pki.issue("gate", &["localhost"]);
    let gate = downloads(setup().listener(LIMITS).listener(&pki.listener("gate")), LARGE);
    read_in_two_steps(begin(Conn::open_tls(gate.port, &pki.client(None)), "/a/slow"));
}

#[test]
fn a_stream_whose_window_opens_in_large_steps_gets_everything_and_one_that_stops_is_logged() {
    let gate = downloads(setup().listener(LIMITS), LARGE);
    let other = Client::open(gate.port);
    let _stopped = other.start(&ask("GET", "/a/stopped")).head();
    let client = Client::with(gate.port, |builder| {
        builder.initial_window_size(STEP as u32);
        builder.initial_connection_window_size(STEP as u32);
    });
    let (_, mut body, _send) = client.start(&ask("GET", "/a/slow")).head();
    for step in 0..LARGE / STEP {
        let mut left = STEP;
        while left > 0 {
            left -= wait(body.data()).unwrap().unwrap().len();
        }
        if step == 0 {
            sleep(PAUSE);
        }
        body.flow_control().release_capacity(STEP).unwrap();
    }
    let cuts = cuts(&gate, "limits.idle_timeout");
    assert!(cuts.len() == 1 && cuts[0].contains("/a/stopped"), "{cuts:?}");
}

#[test]
fn a_stream_whose_last_bytes_have_waited_for_the_window_ends_without_a_cut() {
    const LEN: usize = 300_000;
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        read_head(&mut reader).unwrap();
        write!(
            writer,
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {LEN}\r\n\r\n"
        )
        .unwrap();
        let _may_be_cut = writer.write_all(&vec![0; LEN]);
    });
    let gate = setup().listener(LIMITS).start(backend.port);
    let [client, other] = [(); 2].map(|()| Client::open(gate.port));
    let (_, mut body, _send) = client.start(&ask("GET", "/a/whole")).head();
    let mut left = LEN;
    while left > 0 {
        let len = wait(body.data()).unwrap().unwrap().len();
        body.flow_control().release_capacity(len).unwrap();
        left -= len;
    }
    let _stopped = other.start(&ask("GET", "/a/stopped")).head();
    let cuts = cuts(&gate, "/a/stopped");
    assert_eq!(cuts.len(), 1, "{cuts:?}");
}

#[test]
fn a_store_that_reads_an_upload_steadily_may_take_longer_than_response_timeout() {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        small_buffer(&writer);
        let stops = read_head(&mut reader)
            .unwrap()
            .unwrap()
            .field("x-stops")
            .is_some();
        if stops {
            return sleep(TIMEOUT);
        }
        read_steadily(&mut reader, UPLOAD);
        writer.write_all(OK).unwrap();
    });
    let gate = setup()
        .upstream(&format!("response_timeout: {SHORT_TIMEOUT}"))
        .start(backend.port);
    let upload = |target| put(target, 1).body(vec![b'x'; UPLOAD]);
    let stopped = upload("/b/stopped").field("x-stops", 1).spawn(gate.port);
    gate.send(upload("/a/slow")).assert_ok();
    stopped
        .join()
        .unwrap()
        .unwrap()
        .assert_status(504, "upstream-timeout");
}

#[test]
fn a_tunnel_lasts_while_its_client_reads_and_its_end_is_logged() {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        read_head(&mut reader).unwrap();
        let switched =
            b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
        writer
            .write_all(&[&switched[..], &vec![0; LARGE]].concat())
            .unwrap();
        let _ended = reader.read(&mut [0]);
    });
    let gate = setup()
        .listener(LIMITS)
        .listener("upgrades: pass")
        .start(backend.port);
    let mut conn = Conn::open(gate.port);
    small_buffer(&conn.stream);
    let upgrade = ask("GET", "/a/socket")
        .field("Connection", "upgrade")
        .field("Upgrade", "websocket");
    conn.send(upgrade.bytes()).read_head().unwrap();
    let _open = conn.stream.try_clone().unwrap();
    read_in_two_steps(conn);
    assert_eq!(cuts(&gate, "neither side sent or read data").len(), 1);
}

#[test]
fn a_response_that_stops_in_its_body_is_logged() {
    let gate = downloads(setup().upstream("response_timeout: 2s"), 10);
    let _waiting = begin(Conn::open(gate.port), "/a/half");
    assert_eq!(cuts(&gate, "within upstream.response_timeout").len(), 1);
}

#[test]
fn a_client_that_is_cut_for_a_new_holder_is_logged() {
    let gate = downloads(setup(), LARGE);
    let mut old = Conn::open(gate.port);
    small_buffer(&old.stream);
    old.send(head("POST", "/a/old", Some(1), Some(0), &[]))
        .read_head()
        .unwrap();
    gate.raise("bucket/a", 2);
    assert_eq!(cuts(&gate, "too slowly for a new holder").len(), 1);
}

#[test]
fn a_handshake_and_a_head_of_http2_that_do_not_end_are_logged() {
    let (pki, limits) = (Pki::new(), "limits: { header_timeout: 2s }");
    pki.issue("gate", &["localhost"]);
    let secure = downloads(setup().listener(limits).listener(&pki.listener("gate")), 0);
    let plain = downloads(setup().listener(limits), 0);
    let (_silent, mut late) = (Conn::open(secure.port), Conn::open(plain.port));
    late.send("PRI * HTTP/2.0\r\n\r\n");
    assert_eq!(
        cuts(&secure, "TLS handshake did not end within limits.header_timeout").len(),
        1
    );
    assert_eq!(cuts(&plain, "did not come within limits.header_timeout").len(), 1);
}
