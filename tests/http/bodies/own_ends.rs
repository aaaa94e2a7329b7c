//! A store can have all that it needs before HTTP's end of the request. `tests/lake/cuts.py` shows this with
//! real stores. The store here begins its work when it has read a certain text.

use std::io::{BufRead, Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use socket2::SockRef;

use super::long_settle_after;
use crate::harness::gate::{
    self, Conn, Gate, OK, RawBackend, Reply, Setup, Stub, TIMEOUT, ask, h2, head, pattern, put, read_head,
};

pub(super) const CHUNKED: (&str, &str) = ("Transfer-Encoding", "chunked");

/// The receiver gets the connection of a write with token 33 once its body has had the text `enough`.
pub(super) fn start(setup: Setup, enough: &'static str) -> (Gate, Receiver<TcpStream>) {
    let (sender, at_work) = channel();
    let backend = RawBackend::start(move |_, mut reader, mut writer| {
        while let Ok(Some(request)) = read_head(&mut reader) {
            if request.token != Some(33) {
                gate::read_rest(&mut reader, &request).unwrap();
                writer.write_all(OK).unwrap();
                continue;
            }
            let mut body = Vec::new();
            while !body.ends_with(enough.as_bytes()) {
                let last = enough.bytes().last().unwrap();
                assert!(reader.read_until(last, &mut body).unwrap() > 0);
            }
            drop(reader);
            return sender.send(writer).unwrap();
        }
    });
    (setup.start(backend.port), at_work)
}

/// For a client that speaks HTTP/2 itself.
pub(super) fn without_translator() -> Setup {
    long_settle_after().front(gate::Front::Http1)
}

pub(super) fn begin_json(gate: &Gate) -> Conn {
    let mut old = Conn::open(gate.port);
    old.send(head("POST", "/orders/1", Some(33), None, &[CHUNKED]) + "2\r\n{}\r\n");
    old
}

#[track_caller]
pub(super) fn assert_new_holder_waits(gate: &Gate, what: &str) {
    assert_eq!(
        gate.try_raise("bucket/orders", 34, "100ms").status / 100,
        5,
        "{what}"
    );
}

#[track_caller]
fn assert_answer_settles(gate: &Gate, mut store: TcpStream) {
    assert!(
        !gate::ends_by_reset(&mut store),
        "the store must be able to answer"
    );
    store.write_all(OK).unwrap();
    gate.send(put("/orders/1", 34)).assert_ok();
}

#[track_caller]
fn assert_cut(reply: &Reply, applied: &str) {
    assert_eq!(reply.assert_status(412, "stale-token").json()["applied"], applied);
}

#[test]
fn a_new_holder_waits_until_the_store_has_finished_with_a_cut_write() {
    let large = format!("[{}]", "1,".repeat(500_000));
    let form = ("Content-Type", "multipart/form-data; boundary=b");
    let cases = [
        ("PUT", "", None, "{\"a\": 1}", "}"),
        ("PUT", "", None, "\n<a/>", ">"),
        ("PUT", "", None, &large, "]"),
        ("PUT", "", Some(("content-type", "application/cbor")), "ab", "b"),
        ("PUT", "", Some(("Content-Encoding", "zstd")), "ab", "b"),
        ("PUT", "", Some(("X-Expected-Entity-Length", "2")), "ab", "b"),
        (
            "PUT",
            "",
            Some(("X-Amz-Decoded-Content-Length", "0")),
            "0\r\n",
            "",
        ),
        ("PUT", "", Some(("X-Amz-Copy-Source", "/orders/2")), "x", ""),
        ("PUT", "?op=TRUNCATE", None, "x", ""),
        ("POST", "", Some(form), "--b\r\n\r\nx\r\n--b--", "b--"),
        ("DELETE", "", None, "x", ""),
    ];
    for (method, query, field, body, enough) in cases {
        for is_chunked in [false, true] {
            let (gate, at_work) = start(long_settle_after(), enough);
            let fields: Vec<_> = field.into_iter().chain(is_chunked.then_some(CHUNKED)).collect();
            let length = (!is_chunked).then_some(body.len() + 1_000_000);
            let head = head(method, &format!("/orders/1{query}"), Some(33), length, &fields);
            let mut old = Conn::open(gate.port);
            old.send(&head).send(match is_chunked {
                true => format!("{:x}\r\n{body}\r\n", body.len()),
                false => body.to_owned(),
            });
            let store = at_work.recv_timeout(TIMEOUT).expect(&head);
            assert_new_holder_waits(&gate, &head);
            assert_cut(&old.reply(), "unknown");
            assert_answer_settles(&gate, store);
        }
    }
}

#[test]
fn an_http2_stream_without_its_end_is_followed_in_the_same_way() {
    for (body, is_reset) in [("", false), ("{}", false), ("{}", true)] {
        let (gate, at_work) = start(without_translator(), body);
        let client = h2::Client::open(gate.port);
        let mut old = client.begin(&put("/orders/1", 33).chunked(9));
        old.queue(body, false);
        let store = at_work.recv_timeout(TIMEOUT).unwrap();
        if is_reset {
            old.reset();
            assert_new_holder_waits(&gate, "after a reset");
        } else {
            assert_new_holder_waits(&gate, body);
            assert_cut(&old.reply(), "unknown");
        }
        assert_answer_settles(&gate, store);
    }
}

#[test]
fn a_write_that_its_client_breaks_off_is_followed_too() {
    for how in ["leaves", "malformed", "stops"] {
        let setup = long_settle_after().listener("limits: { idle_timeout: 2s }");
        let (gate, at_work) = start(setup, "}");
        let mut old = begin_json(&gate);
        let mut store = at_work.recv_timeout(TIMEOUT).unwrap();
        match how {
            "leaves" => drop(old),
            "malformed" => assert_eq!(old.send("ZZ\r\n").reply().json()["applied"], "unknown"),
            _ => assert_eq!(
                old.reply().assert_status(408, "bad-request").json()["applied"],
                "unknown"
            ),
        }
        assert!(!gate::ends_by_reset(&mut store), "{how}");
        assert_new_holder_waits(&gate, how);
        drop(store);
        gate.send(put("/orders/1", 34)).assert_ok();
    }
}

#[test]
fn a_cut_write_is_in_doubt_unless_the_store_ends_it_properly() {
    for response in [
        "reset",
        "silence",
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npart",
        "HTTP/1.1 200",
    ] {
        let timeout = if response == "silence" { "1s" } else { "60s" };
        let setup = long_settle_after().upstream(&format!("response_timeout: {timeout}"));
        let (gate, at_work) = start(setup, "}");
        let _old = begin_json(&gate);
        let mut store = at_work.recv_timeout(TIMEOUT).unwrap();
        assert_new_holder_waits(&gate, response);
        gate::ends_by_reset(&mut store);
        match response {
            "reset" => SockRef::from(&store).set_linger(Some(Duration::ZERO)).unwrap(),
            "silence" => {}
            _ => store.write_all(response.as_bytes()).unwrap(),
        }
        let _open = (response == "silence").then_some(store);
        gate::wait_until(response, || gate.metric("fencegate_in_doubt_writes", &[]) == 1.0);
        assert_new_holder_waits(&gate, response);
    }
}

#[test]
fn an_early_answer_settles_such_a_write_only_when_it_is_whole() {
    let (gate, at_work) = start(long_settle_after(), "}");
    let mut old = begin_json(&gate);
    let mut store = at_work.recv_timeout(TIMEOUT).unwrap();
    store
        .write_all(b"HTTP/1.1 409 No\r\nContent-Length: 2\r\n\r\no")
        .unwrap();
    old.read_head().unwrap();
    assert_new_holder_waits(&gate, "half an answer");
    store.write_all(b"k").unwrap();
    gate.send(put("/orders/1", 34)).assert_ok();
}

#[test]
fn a_stop_cuts_such_a_write_and_is_clean() {
    let (stub, mut gate) = gate::start_with(long_settle_after().top("shutdown_timeout: 4s"));
    let mut old = begin_json(&gate);
    stub.wait_for_head(33);
    assert_eq!(gate.stop(), Some(0), "{}", gate.log());
    assert_eq!(
        old.reply().assert_status(502, "upstream-failed").json()["applied"],
        "unknown"
    );
}

/// The gate holds the end of these back, so it can reset their connection.
#[test]
fn the_store_never_gets_the_last_byte_of_a_cut_file() {
    for size in [1, 100, 100_000, 3_000_000] {
        let object = "x".repeat(size - 1) + "!";
        let length = size.to_string();
        let decoded = ("x-amz-decoded-content-length", length.as_str());
        let aws = format!("{size:x}\r\n{object}\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n");
        let chunk = |payload: &str| format!("{:x}\r\n{payload}\r\n", payload.len());
        for (length, fields, sent) in [
            (None, &[CHUNKED][..], chunk(&object)),
            (None, &[CHUNKED, decoded], chunk(&aws)),
            (Some(aws.len()), &[decoded], aws[..aws.len() - 1].to_owned()),
        ] {
            let (sender, received) = channel();
            let backend = RawBackend::start(move |_, mut reader, _| {
                if let Ok(Some(_)) = read_head(&mut reader) {
                    let mut body = vec![0; size - 1];
                    reader.read_exact(&mut body).unwrap();
                    sender.send(None).unwrap();
                    let is_reset = reader.read_to_end(&mut body).is_err();
                    sender.send(Some((is_reset, body.contains(&b'!')))).unwrap();
                }
            });
            let gate = long_settle_after().start(backend.port);
            let mut old = Conn::open(gate.port);
            old.send(head("PUT", "/orders/1", Some(33), length, fields) + &sent);
            received.recv_timeout(TIMEOUT).unwrap();
            gate.raise("bucket/orders", 34);
            assert_cut(&old.reply(), "no");
            let end = received.recv_timeout(TIMEOUT).unwrap();
            assert_eq!(end, Some((true, false)), "{size} bytes, {fields:?}");
        }
    }
}

#[test]
fn an_end_that_is_too_long_to_hold_back_is_followed() {
    let (gate, at_work) = start(long_settle_after(), "!");
    let fields = [("x-amz-decoded-content-length", "1")];
    let mut old = Conn::open(gate.port);
    old.send(head("PUT", "/orders/1", Some(33), Some(1 << 20), &fields))
        .send("!".to_owned() + &" ".repeat(170_000));
    let store = at_work.recv_timeout(TIMEOUT).unwrap();
    assert_new_holder_waits(&gate, "a long end");
    assert_cut(&old.reply(), "unknown");
    assert_answer_settles(&gate, store);
}

#[test]
fn bodies_with_a_length_of_their_own_arrive_whole() {
    let stub = Stub::start();
    let gate = without_translator().start(stub.port);
    let client = h2::Client::open(gate.port);
    for (size, own) in [
        (50, 1),
        (9_000, 8_900),
        (900_000, 899_000),
        (900_000, 500_000),
        (70_000, u64::MAX),
    ] {
        for (chunk, is_h2) in [None, Some(700), Some(200_000)]
            .into_iter()
            .flat_map(|chunk| [(chunk, false), (chunk, true)])
        {
            let mut request = put("/orders/1", 33)
                .field("x-amz-decoded-content-length", own)
                .body(pattern(size));
            request.chunked = chunk;
            if is_h2 {
                client.send(request)
            } else {
                gate.send(request)
            }
            .assert_ok();
            let stored = gate.send(ask("GET", "/orders/1")).body;
            assert!(stored == pattern(size), "{size}, {own}, {chunk:?}, {is_h2}");
        }
    }
}
