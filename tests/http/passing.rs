//! Rules with `action: pass`, a `+` in a query that names a resource, and writes whose clients have left.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use crate::harness::gate::{self, Conn, Gate, Setup, ask, put, start_with, wait_until};

const RULES: &str = "
      - { name: login, match: { path: /_session, methods: [POST] }, action: pass }
      - { name: feed, match: { path: '/{db}/_changes', methods: [POST, GET] }, action: pass }
      - { name: inside, match: { path: /_inside, methods: [POST] }, action: pass, allow: { cidr: [10.0.0.0/8] } }
      - { name: stock, match: { path: /stock }, resource: 'sku/{query.sku}', token: { header: Fencing-Token } }
      - { name: data, match: { path: '/{db}/{*rest}' }, resource: 'db/{db}', token: { header: Fencing-Token } }
";

fn resources(gate: &Gate) -> Vec<String> {
    let name = |fence: serde_json::Value| fence["resource"].as_str().unwrap().to_owned();
    gate::fences(gate).into_iter().map(name).collect()
}

#[test]
fn a_listed_method_passes_with_any_token_and_raises_nothing() {
    let (_store, gate) = start_with(Setup::rules(RULES));
    gate.send(put("/a/1", 34)).assert_ok();
    for (method, path) in [
        ("POST", "/_session"),
        ("POST", "/a/_changes"),
        ("GET", "/a/_changes"),
    ] {
        for token in ["1", "99", "not-a-token"] {
            let reply = gate.send(ask(method, path).token(token));
            assert_eq!(reply.field("Fencegate-Reason"), None, "{method} {path} {token}");
        }
        assert_eq!(gate.send(ask(method, path)).field("Fencegate-Reason"), None);
    }
    gate.send(put("/a/1", 34)).assert_ok();
    assert_eq!(resources(&gate), ["db/a"]);
    for method in ["PUT", "DELETE", "PROPFIND"] {
        gate.send(ask(method, "/a/_changes").token(33))
            .assert_status(412, "stale-token");
    }
    gate.send(ask("POST", "/_inside"))
        .assert_status(403, "not-allowed");
}

#[test]
fn no_other_spelling_lets_a_fenced_write_pass() {
    let (store, gate) = start_with(Setup::rules(RULES).listener("paths: lenient"));
    let feed = || ask("POST", "/a/_changes");
    for (request, status, reason) in [
        (ask("POST", "/a;/_changes"), 400, "ambiguous-path"),
        (ask("POST", "/a/_changes;x"), 400, "ambiguous-path"),
        (ask("POST", "/a/_changes/../1"), 400, "ambiguous-path"),
        (ask("POST", "/a%2F1/_changes"), 400, "ambiguous-path"),
        (ask("post", "/a/_changes"), 400, "bad-request"),
        (ask("POST", "/a/_changes?_method=DELETE"), 400, "method-override"),
        (
            feed().field("X-HTTP-Method-Override", "DELETE"),
            400,
            "method-override",
        ),
        (feed().field("X-Original-URL", "/a/1"), 400, "ambiguous-path"),
        (feed().field("Destination", "/a/1"), 403, "unmatched-write"),
    ] {
        gate.send(request).assert_status(status, reason);
    }
    assert_eq!(store.look(|state| state.arrived.len()), 0);
}

#[test]
fn a_plus_in_the_query_is_fenced_as_a_space_and_as_a_plus() {
    let (_store, gate) = start_with(Setup::rules(RULES));
    gate.send(put("/stock?sku=a%20b", 34)).assert_ok();
    gate.send(put("/stock?sku=c%2Bd", 34)).assert_ok();
    assert_eq!(resources(&gate), ["sku/a b", "sku/c+d"]);
    gate.send(put("/stock?sku=a+b", 33))
        .assert_status(412, "stale-token");
    gate.send(put("/stock?sku=c+d", 33))
        .assert_status(412, "stale-token");
    gate.send(put("/stock?sku=e+f&note+1=x+y", 34)).assert_ok();
    for query in ["e%20f", "e%2Bf"] {
        gate.send(put(&format!("/stock?sku={query}"), 33))
            .assert_status(412, "stale-token");
    }
    let (_store, observer) = start_with(Setup::rules(
        &RULES
            .replace("name: stock,", "name: stock, mode: observe,")
            .replace("'sku/", "'seen/"),
    ));
    observer.send(put("/stock?sku=a+b", 1)).assert_ok();
}

#[test]
fn a_feed_that_passes_delays_no_holder_and_ends_with_its_client() {
    for beats in [true, false] {
        let (port, ends) = store_with_feeds(beats);
        let gate = Setup::rules(RULES).start(port);
        let client = begin_feed(&gate, "/a/_changes");
        gate.send(put("/a/1", 34)).assert_ok();
        drop(client);
        ends.recv_timeout(Duration::from_secs(30)).unwrap();
    }
}

#[test]
fn a_fenced_write_without_its_client_is_awaited_and_named() {
    for beats in [true, false] {
        let (port, _ends) = store_with_feeds(beats);
        let rules = RULES.replace("name: data,", "name: data, drain_timeout: 1s,");
        let gate = Setup::rules(&rules).start(port);
        drop(begin_feed(&gate, "/a/_other?key=secret"));
        gate.wait_for_log("the client of a write has left");
        let refusal = gate.send(put("/a/1", 34));
        let detail = refusal.assert_status(503, "draining").json()["detail"].to_string();
        assert!(detail.contains("whose client has left"), "{detail}");
        for said in [gate.log(), gate.command("fences show db/a").1] {
            let has_all = ["POST", "/a/_other", "action: pass"]
                .iter()
                .all(|part| said.contains(part));
            assert!(has_all && !said.contains("secret"), "{said}");
        }
    }
}

#[test]
fn a_write_is_no_longer_named_after_its_response() {
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    let gate = Setup::rules(RULES).start(store.local_addr().unwrap().port());
    let mut client = Conn::open(gate.port);
    client.send(put("/a/1", 33).bytes());
    let mut at_store = loop {
        let (mut stream, _) = store.accept().unwrap();
        if stream.read(&mut [0; 4096]).unwrap_or(0) > 0 {
            break stream;
        }
    };
    drop(client);
    let is_named = || gate.command("fences show db/a").1.contains("PUT /a/1");
    wait_until("the write is named", is_named);
    at_store.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
    wait_until("the write has ended", || !is_named());
}

fn begin_feed(gate: &Gate, target: &str) -> Conn {
    let mut client = Conn::open(gate.port);
    client
        .send(ask("POST", target).token(33).bytes())
        .read_head()
        .unwrap();
    client
}

/// Each POST gets a response without an end, with or without heartbeats. The receiver learns when the gate closes one.
fn store_with_feeds(beats: bool) -> (u16, Receiver<()>) {
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, (ended, ends)) = (store.local_addr().unwrap().port(), channel());
    thread::spawn(move || {
        for mut stream in store.incoming().flatten() {
            let ended = ended.clone();
            thread::spawn(move || {
                let mut request = [0; 4096];
                while stream.read(&mut request).unwrap_or(0) > 0 && !request.starts_with(b"POST") {
                    drop(stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"));
                }
                if request.starts_with(b"POST") {
                    drop(stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"));
                    while beats && stream.write_all(b"1\r\n\n\r\n").is_ok() {
                        thread::sleep(Duration::from_millis(100));
                    }
                    drop(stream.read(&mut request));
                    let _test_is_over = ended.send(());
                }
            });
        }
    });
    (port, ends)
}
