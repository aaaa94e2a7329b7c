//! A store reports success while the upload goes on. The client gets that only if the store has all data.

use std::io::{BufRead, BufReader, Write};
use std::time::Duration;

use super::own_ends::{CHUNKED, assert_new_holder_waits, begin_json, start, without_translator};
use crate::harness::gate::{self, Conn, OK, RULE, Reply, Setup, TIMEOUT, h2, head, put, rule_with};

const STREAMED: &[u8] =
    b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n";
const THREE_BYTES: (&str, &str) = ("x-amz-decoded-content-length", "3");

#[track_caller]
fn assert_no_success(reply: &Reply) {
    assert_eq!(
        reply.assert_status(502, "upstream-failed").json()["applied"],
        "unknown"
    );
}

/// The gate should see the store's response before the client's next bytes.
fn let_the_response_arrive() {
    std::thread::sleep(Duration::from_millis(200));
}

#[test]
fn a_success_for_a_part_of_the_data_fails_and_leaves_a_doubt() {
    let (gate, at_work) = start(without_translator(), "a");
    let mut doubts = 0.0;
    for response in [OK, STREAMED] {
        for (method, length, fields, part) in [
            ("PUT", Some(1000), &[][..], "ab"),
            ("POST", Some(1000), &[], "ab"),
            ("PUT", None, &[CHUNKED], "2\r\nab\r\n"),
            ("POST", None, &[CHUNKED], "2\r\nab\r\n"),
        ] {
            let mut client = Conn::open(gate.port);
            client.send(head(method, "/orders/1", Some(33), length, fields) + part);
            let mut store = at_work.recv_timeout(TIMEOUT).unwrap();
            store.write_all(response).unwrap();
            assert_no_success(&client.reply());
            assert!(gate::ends_by_reset(&mut store));
            doubts += 1.0;
            assert_eq!(gate.metric("fencegate_in_doubt_writes", &[]), doubts);
        }
    }
    gate.wait_for_log("reported success before it had the whole body");
    assert_new_holder_waits(&gate, "an early success");
}

#[test]
fn it_fails_over_http2_and_under_a_rule_that_only_observes() {
    let setup = Setup::rules(&rule_with(RULE, "mode: observe")).front(gate::Front::Http1);
    let (gate, at_work) = start(setup, "a");
    let client = h2::Client::open(gate.port);
    let mut upload = client.begin(&put("/orders/1", 33).body("abcd"));
    upload.queue("ab", false);
    let mut store = at_work.recv_timeout(TIMEOUT).unwrap();
    store.write_all(STREAMED).unwrap();
    assert_no_success(&upload.reply());
}

#[test]
fn data_that_waits_in_the_kernel_has_not_reached_the_store() {
    let (gate, at_work) = start(without_translator(), "a");
    let mut client = Conn::open(gate.port);
    client.send(head("PUT", "/orders/1", Some(33), Some(600_000), &[]) + &"a".repeat(600_000));
    let mut store = at_work.recv_timeout(TIMEOUT).unwrap();
    let_the_response_arrive();
    store.write_all(OK).unwrap();
    assert_no_success(&client.reply());
}

#[test]
fn a_success_stands_if_only_framing_follows() {
    let (gate, at_work) = start(without_translator(), "!");
    for (fields, first, rest) in [
        (&[CHUNKED][..], "3\r\nab!\r\n", "0\r\nChecksum: 1\r\n\r\n"),
        (&[THREE_BYTES], "3\r\nab!", "\r\n0;chunk-signature=00\r\n\r\n"),
        (
            &[CHUNKED, THREE_BYTES],
            "8\r\n3\r\nab!\r\n\r\n",
            "5\r\n0\r\n\r\n\r\n0\r\n\r\n",
        ),
    ] {
        let length = (!fields.contains(&CHUNKED)).then_some(first.len() + rest.len());
        let mut client = Conn::open(gate.port);
        client.send(head("POST", "/orders/1", Some(33), length, fields) + first);
        let mut store = at_work.recv_timeout(TIMEOUT).unwrap();
        store
            .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\no")
            .unwrap();
        let_the_response_arrive();
        client.send(rest);
        // This store ends its response only after the last chunk.
        assert!(
            BufReader::new(&store)
                .lines()
                .any(|line| line.unwrap().starts_with('0'))
        );
        store.write_all(b"k").unwrap();
        assert_eq!(client.reply().body, b"ok", "{rest:?}");
    }
    gate.send(put("/orders/1", 34)).assert_ok();
}

#[test]
fn a_success_fails_if_data_comes_with_the_end() {
    let (gate, at_work) = start(without_translator(), "!");
    for (fields, first, rest) in [
        (&[CHUNKED][..], "2\r\na!\r\n", "1\r\n0\r\n0\r\n\r\n"),
        (&[THREE_BYTES], "3\r\na!", "0\r\n0\r\n\r\n"),
        (
            &[CHUNKED, THREE_BYTES],
            "5\r\n3\r\na!\r\n",
            "8\r\n0\r\n0\r\n\r\n\r\n0\r\n\r\n",
        ),
    ] {
        let length = (!fields.contains(&CHUNKED)).then_some(first.len() + rest.len());
        let fields = [fields, &[("Expect", "100-continue")]].concat();
        let mut client = Conn::open(gate.port);
        client.send(head("POST", "/orders/1", Some(33), length, &fields) + first);
        let mut store = at_work.recv_timeout(TIMEOUT).unwrap();
        store.write_all(STREAMED).unwrap();
        // The 100 shows that the gate has read the response.
        client.read_head().unwrap();
        assert_no_success(&client.send(rest).reply());
    }
}

#[test]
fn a_store_need_not_ask_for_the_chunks_of_an_empty_object() {
    let (gate, at_work) = start(without_translator(), "");
    let fields = [("X-Amz-Decoded-Content-Length", "0"), ("Expect", "100-continue")];
    let mut client = Conn::open(gate.port);
    client.send(head("PUT", "/orders/1", Some(33), Some(86), &fields));
    at_work.recv_timeout(TIMEOUT).unwrap().write_all(OK).unwrap();
    client.reply().assert_ok();
    gate.send(put("/orders/1", 34)).assert_ok();
}

#[test]
fn a_small_body_that_follows_its_head_leaves_with_it() {
    let backend = gate::RawBackend::start(|_, mut reader, mut writer| {
        while let Ok(Some(request)) = gate::read_head(&mut reader) {
            let _is_reset = writer
                .write_all(OK)
                .and_then(|()| gate::read_rest(&mut reader, &request));
        }
    });
    let gate = without_translator().start(backend.port);
    let successes = (0..20).filter(|_| {
        let mut client = Conn::open(gate.port);
        client.send(head("DELETE", "/orders/1", Some(33), Some(2), &[]));
        std::thread::sleep(Duration::from_millis(20));
        client.send("{}").reply().status == 200
    });
    // On a busy machine, a pause can outlast the gate's wait.
    assert!(successes.count() >= 10);
}

#[test]
fn an_error_that_waits_for_the_rest_of_the_upload_does_not_hang() {
    let (gate, at_work) = start(without_translator().upstream("response_timeout: 1h"), "}");
    let _client = begin_json(&gate);
    let mut store = at_work.recv_timeout(TIMEOUT).unwrap();
    store
        .write_all(b"HTTP/1.1 400 No\r\nContent-Length: 2\r\n\r\nn")
        .unwrap();
    gate.wait_for_log("began its answer before it had the whole write");
    assert!(gate::ends_by_reset(&mut store));
}
