//! Answers of old servers. The gate takes what both haproxy and nginx pass on, and names the defect of the others.

use std::io::{Read, Write};
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;

use crate::harness::backends::run;
use crate::harness::gate::{Conn, Gate, RawBackend, Setup, h2, program, put, read_head, read_request};
use crate::harness::programs::with_clients;

/// In each of these, `<S>`, `<L>` and `<T>` are what [`expand`] says. The body is `ok`.
const REPAIRED: &[&str] = &[
    "HTTP/1.1 200 OK\nContent-Length: 2\n\nok",
    "HTTP/1.1 200 OK\n<L>",
    "<S>Content-Length: 2\n\r\nok",
    "<S>Content-Length: 2\r\n\nok",
    "HTTP/1.1 100 Continue\n\n<S><L>",
    "HTTP/1.1 200\n<L>",
    "HTTP/1.1  200  OK\r\n<L>",
    "HTTP/1.1 200\tOK\r\n<L>",
    "HTTP/1.1 200 O\x01K\r\n<L>",
    "HTTP/1.2 200 OK\r\n<L>",
    "HTTP/2.0 200 OK\r\n<L>",
    "<S>X: a\x1b\x7fb\r\n<L>",
    "<S>Connection: close;\r\n<L>",
    "<S>Connection: content-length\r\n<L>",
    "<S>Content-Length: 2\r\n<L>",
    "<S>Content-Length: 2, 02\r\n\r\nok",
    "<S>Content-Length: 0000000000000000000000002\r\n\r\nok",
    "<S>Transfer-Encoding: \r\n<L>",
    "<S>Content-Length: 12\r\n<T>2\r\nok\r\n0\r\n\r\n",
    "HTTP/1.0 200 OK\r\n<T>2\r\nok\r\n0\r\n\r\n",
    "<S><T>2\nok\n0\n\n",
    "<S><T>2\r\nok\n0\r\n\r\n",
    "<S><T>2\r\nok\r\n0\r\n\n",
    "<S><T>2 \t\r\nok\r\n0 \r\n\r\n",
    "<S><T>2 ;a=\x01ä\nok\r\n0\r\n\r\n",
    "<S><T>00000000000000000002\r\nok\r\n0\r\n\r\n",
    "<S><T>2\r\nok\r\n0\r\nX: a\n\n",
    "<S><T>2\r\nok\r\n0\r\nX : a\r\n b\r\nContent-Length: 2\r\n\r\n",
];

/// Each head with the words that name its defect.
const REFUSED: &[(&str, &str)] = &[
    ("\r\n<S><L>", "blank lines before the status line"),
    ("SSH-2.0-OpenSSH\r\n\r\n", "doesn't begin with HTTP/1.1"),
    ("HTTP/1.1 200OK\r\n<L>", "three digits"),
    ("HTTP/1.1 099 OK\n<L>", "a status below 100"),
    ("HTTP/1.1 200 O\rK\r\n<L>", "a CR without its LF"),
    ("<S>X : a\r\n<L>", "a blank before its colon"),
    ("<S>X: a\r\n b\r\n<L>", "folded"),
    ("<S>X\r\n<L>", "no colon"),
    ("<S>X(: a\r\n<L>", "a forbidden character"),
    ("<S>X: a\rb\r\n<L>", "a CR without its LF"),
    ("<S>X: a\0b\r\n<L>", "a NUL"),
    ("<S>Content-Length: 3\r\n<L>", "Content-Length differ"),
    ("<S>Content-Length: 2, 3\r\n\r\nok", "Content-Length differ"),
    ("<S>Content-Length: +2\r\n\r\nok", "not a plain number"),
    ("<S>Content-Length: 2\x01\r\n\r\nok", "not a plain number"),
    ("<S>Transfer-Encoding: gzip\r\n\r\nok", "other than chunked"),
    (
        "<S>Transfer-Encoding: chunked\r\n<T>0\r\n\r\n",
        "other than chunked",
    ),
    ("HTTP/1.1 101 Switching\nUpgrade: x\n\n", "did not ask for that"),
];

fn expand(response: &str) -> String {
    response
        .replace("<S>", "HTTP/1.1 200 OK\r\n")
        .replace("<L>", "Content-Length: 2\r\n\r\nok")
        .replace("<T>", "Transfer-Encoding: chunked\r\n\r\n")
}

/// The store answers with the request's body, and keeps its connection. With `X-Slow`, it sends single bytes.
fn start(setup: Setup) -> (RawBackend, Gate) {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        writer.set_nodelay(true).unwrap();
        while let Ok(Some((request, response))) = read_request(&mut reader) {
            let piece_len = request.field("x-slow").map_or(response.len(), |_| 1);
            for piece in response.chunks(piece_len) {
                let _gate_may_have_left = writer.write_all(piece);
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    });
    let gate = setup.settle_after("10m").start(backend.port);
    (backend, gate)
}

fn doubts(gate: &Gate) -> f64 {
    gate.metric("fencegate_in_doubt_writes", &[])
}

#[test]
fn a_response_with_one_reading_is_repaired_and_settles_its_write() {
    let (backend, gate) = start(Setup::default());
    let mut client = Conn::open(gate.port);
    let mut token = 0;
    for response in REPAIRED {
        for pace in ["X-Slow", "X-Fast"] {
            token += 1;
            let write = put("/orders/1", token).field(pace, 1).body(expand(response));
            let reply = client.send(write.bytes()).reply();
            assert_eq!((reply.status, &reply.body[..]), (200, &b"ok"[..]), "{response:?}");
            let fields = format!("{}\r\n{}", reply.head, reply.trailers).to_lowercase();
            assert!(
                !fields.replace("\r\n", "").contains(char::is_control),
                "{fields:?}"
            );
            let framing_fields = fields
                .matches("content-length")
                .chain(fields.matches("transfer-encoding"));
            assert_eq!(framing_fields.count(), 1, "{fields:?}");
            assert_eq!(
                backend.connections() as u64,
                token,
                "a connection was used again before {response:?}"
            );
        }
    }
    assert_eq!(doubts(&gate), 0.0);
}

#[test]
fn a_client_of_http_2_gets_a_repaired_answer() {
    let (_backend, gate) = start(Setup::default());
    let client = h2::Client::open(gate.port);
    for (token, response) in (1..).zip(REPAIRED) {
        let reply = client.send(put("/orders/1", token).body(expand(response)));
        assert_eq!((reply.status, &reply.body[..]), (200, &b"ok"[..]), "{response:?}");
    }
}

#[test]
fn a_repaired_answer_counts_as_a_success_under_hold() {
    let (_backend, gate) = start(Setup::default());
    let script = r#"for answer; do test "$(curl -fs --data-binary "$answer" $STORE/orders/1)" = ok; done"#;
    let via = format!("STORE=http://127.0.0.1:{}", gate.port);
    let mut hold = Command::new(program());
    hold.args(["hold", "--lock", "exec:echo 7", "--strict", "--via", &via])
        .args(["--", "sh", "-exc", with_clients(script), "sh"])
        .args(REPAIRED.iter().map(|response| expand(response)));
    run(&mut hold).assert_success();
}

#[test]
fn a_repaired_answer_keeps_its_fields_and_trailers() {
    let (_backend, gate) = start(Setup::default().upstream("host: store.test"));
    let response = "HTTP/1.0  201 Made\nLocation: http://store.test/a\nFencegate-Reason: stale-token\n\
        Connection: x-hop\nX-Hop: 1\n<T>0\nX-Sum : a\n b\nHost: h\n\n";
    let reply = gate.send(
        put("/orders/1", 1)
            .field("X-Forwarded-Host", "shop")
            .body(expand(response)),
    );
    assert_eq!(
        reply.assert_status(201, "").field("location"),
        Some("http://shop/a")
    );
    assert_eq!(reply.field("x-hop"), None);
    assert_eq!(reply.trailers.trim_end(), "X-Sum: a b");
}

#[test]
fn a_repaired_redirect_does_not_lead_a_write_past_the_gate() {
    let (_backend, gate) = start(Setup::default());
    let response = "HTTP/1.1 307 There\nLocation: http://other.test/a\n<L>";
    let reply = gate.send(put("/orders/1", 1).body(expand(response)));
    assert_eq!(reply.field("location"), None);
    reply.assert_status(403, "not-allowed");
}

#[test]
fn a_repaired_answer_settles_a_write_that_was_cut() {
    let (began, has_begun) = channel();
    let backend = RawBackend::start(move |_, mut reader, mut writer| {
        read_head(&mut reader).unwrap();
        reader.read_exact(&mut [0]).unwrap();
        began.send(()).unwrap();
        reader.read_to_end(&mut Vec::new()).unwrap();
        writer
            .write_all(expand("HTTP/1.0 400 Cut\n<T>2\nno\n0\n\n").as_bytes())
            .unwrap();
    });
    let gate = Setup::default().settle_after("10m").start(backend.port);
    let mut old = Conn::open(gate.port);
    old.send("POST /orders/1 HTTP/1.1\r\nHost: a\r\nFencing-Token: 1\r\nContent-Length: 99999\r\n\r\n{}");
    has_begun.recv().unwrap();
    gate.raise("bucket/orders", 2);
    assert_eq!(doubts(&gate), 0.0);
}

#[test]
fn a_head_that_is_refused_names_its_defect() {
    let (_backend, gate) = start(Setup::default());
    for (response, defect) in REFUSED {
        let reply = gate.send(put("/orders/1", 1).body(expand(response)));
        let problem = reply.assert_status(502, "upstream-failed").json();
        assert!(
            problem["detail"].as_str().unwrap().contains(defect),
            "{response:?}: {problem}"
        );
        assert_eq!(problem["applied"], "unknown");
    }
    assert_eq!(doubts(&gate), REFUSED.len() as f64);
    gate.wait_for_log(REFUSED[0].1);
}

#[test]
fn a_body_that_is_refused_names_its_defect_in_the_log() {
    for (body, defect) in [
        ("2 3\r\nok\r\n0\r\n\r\n", "not hexadecimal"),
        ("2\r\nok\r\n\r\n0\r\n\r\n", "no size"),
        ("2\r\nok \r\n0\r\n\r\n", "CRLF expected"),
        ("00008000000000000000\r\n", "too large"),
        ("0\r\nX\r\n\r\n", "a line that is no field"),
    ] {
        let (_backend, gate) = start(Setup::default());
        let write = put("/orders/1", 1).body(expand("<S><T>") + body);
        assert!(write.try_send(gate.port).is_err(), "{body:?}");
        gate.wait_for_log(defect);
        assert_eq!(doubts(&gate), 1.0);
    }
}
