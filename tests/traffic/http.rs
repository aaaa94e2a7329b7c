//! An HTTP listener that only observes forwards each request, and reports what the same listener does if it enforces.

use std::io::{Read, Write};

use super::{OBSERVE, ORDERS, assert_shows, enforce, observing, reasons};
use crate::harness::gate::sessions::wait_for_metric;
use crate::harness::gate::{
    Conn, Front, Gate, OK, RawBackend, Setup, TIMEOUT, api, ask, h2, put, read_head, start_with,
};

const RULES: &str = r#"
      - { name: health, match: { path: /health, methods: [POST] }, action: pass }
      - { name: purge, match: { path: /purge }, action: deny }
      - { name: order, match: { path: "/orders/{id:int}" }, resource: "order/{id}", token: &token { header: Fencing-Token } }
      - name: refund
        match: { path: /refunds }
        captures: { id: { json: "$.order", type: int } }
        resource: "order/{id}"
        token: *token
      - name: rename
        match: { path: "/files/{name}" }
        fences:
          - { resource: "file/{name}", token: *token }
          - { resource: "file/{name}", token: *token, path_from: { header: X-Target } }
"#;

/// A request line, further fields and a body.
const REQUESTS: &[(&str, &str, &str)] = &[
    ("PUT /orders/7", "Fencing-Token: 5", "x"),
    ("PUT /orders/007", "Fencing-Token: 4", "x"),
    ("PUT /orders/7", "", "x"),
    ("PUT /orders/7", "Fencing-Token: five", "x"),
    ("PUT /orders/7", "Fencing-Token: 5\r\nFencing-Token: 6", "x"),
    ("PUT /orders/batch", "Fencing-Token: 5", "x"),
    ("GET /orders/7", "", ""),
    ("POST /login", "", "x"),
    ("GET /secret", "", ""),
    ("POST /health", "", ""),
    ("POST /purge", "", ""),
    ("PUT //orders/7", "Fencing-Token: 9", "x"),
    ("PUT /a/../orders/7", "Fencing-Token: 9", "x"),
    ("PUT /orders/7%2F8", "Fencing-Token: 9", "x"),
    ("PUT /orders/%zz", "Fencing-Token: 9", "x"),
    ("PUT /orders/7;a=1", "Fencing-Token: 9", "x"),
    ("PUT /orders/é?é=é", "Fencing-Token: 9", "x"),
    ("PUT /orders/7#top", "Fencing-Token: 9", "x"),
    ("TRACE /orders/7", "", ""),
    ("GET /orders/7", "X-HTTP-Method-Override: DELETE", ""),
    (
        "PUT /orders/7",
        "Fencing-Token: 9\r\nX-Original-URL: /orders/8",
        "x",
    ),
    (
        "PUT /orders/7",
        "Fencing-Token: 9\r\nConnection: Fencing-Token",
        "x",
    ),
    ("GET /orders/7", "Connection: Upgrade\r\nUpgrade: websocket", ""),
    ("PUT /orders/7", "Fencing-Token: 5\r\nX-Target: /files/a", "x"),
    ("MOVE /files/a", "Fencing-Token: 5\r\nDestination: /elsewhere", ""),
    (
        "POST /refunds",
        "Fencing-Token: 4\r\nContent-Type: application/json",
        r#"{"order": 7}"#,
    ),
    (
        "POST /refunds",
        "Fencing-Token: 9\r\nContent-Type: application/json",
        r#"{"order": "#,
    ),
    (
        "POST /refunds",
        "Fencing-Token: 9\r\nContent-Type: application/json",
        LARGE,
    ),
    // No refused request has raised the mark.
    ("PUT /orders/7", "Fencing-Token: 5", "x"),
];
const LARGE: &str = concat!(r#"{"order": 7, "text": ""#, include_str!("mod.rs"), r#""}"#);

fn send(gate: &Gate, (line, fields, body): (&str, &str, &str)) -> crate::harness::gate::Reply {
    let end = if fields.is_empty() { "" } else { "\r\n" };
    let length = body.len();
    let request =
        format!("{line} HTTP/1.1\r\nHost: store.test\r\n{fields}{end}Content-Length: {length}\r\n\r\n{body}");
    Conn::open(gate.port).send(request).reply()
}

/// Sends each request to both listeners. Returns how many the enforcing one has refused.
fn compare(setup: &Setup, requests: &[(&str, &str, &str)]) -> usize {
    let (strict_store, _arrived) = RawBackend::answering(OK);
    let (store, arrived) = RawBackend::answering(OK);
    let enforcing = setup.clone().start(strict_store.port);
    let observing = setup.clone().listener(OBSERVE).start(store.port);
    let mut refused = Vec::new();
    for request in requests {
        let strict = send(&enforcing, *request);
        refused.extend((strict.status != 200).then(|| strict.reason().to_owned()));
        refused.sort();
        assert_eq!(send(&observing, *request).status, 200, "{request:?}");
        let (head, body) = arrived.recv_timeout(TIMEOUT).unwrap();
        // The store reads each byte as a character.
        let line: String = request.0.bytes().map(char::from).collect();
        assert_eq!(format!("{} {}", head.method, head.target), line);
        assert_eq!(body, request.2.as_bytes());
        assert_eq!(reasons(&observing), refused, "{request:?}");
        assert_eq!(reasons(&enforcing), refused, "{request:?}");
    }
    refused.len()
}

#[test]
fn each_request_is_forwarded_and_gets_the_reason_of_an_enforcing_listener() {
    let setup = Setup::rules(RULES)
        .front(Front::Http1)
        .listener("unmatched: { reads: deny }")
        .listener("limits: { max_body_bytes: 1KiB }");
    assert_eq!(compare(&setup, REQUESTS), REQUESTS.len() - 4);
}

#[test]
fn the_same_holds_for_s3() {
    let delete = |keys: &str| format!("<Delete>{keys}</Delete>");
    let mixed = delete("<Object><Key>a/1</Key></Object><Object><Key>other</Key></Object>");
    let both = delete("<Object><Key>a/1</Key></Object><Object><Key>b/1</Key></Object>");
    let huge = delete(&" ".repeat(3 << 20));
    let rules = r#"
      - { name: a, match: { path: "/data/a/{*key}" }, resource: a, token: { header: Fencing-Token } }
      - { name: b, match: { path: "/data/b/{*key}" }, resource: b, token: { header: Fencing-Token } }
"#;
    let setup = Setup::rules(rules)
        .front(Front::Http1)
        .listener("s3: { domains: [store.test] }")
        .listener("errors: problem");
    let requests = [
        ("PUT /data/b/1", "Fencing-Token: 5", "x"),
        ("PUT /other/key", "", "x"),
        ("POST /data?delete", "Fencing-Token: 9", &*mixed),
        ("POST /data?delete", "Fencing-Token: 4", &*both),
        ("POST /data?delete", "Fencing-Token: 9", "no XML"),
        ("POST /data?delete", "Fencing-Token: 9", &*huge),
        // Neither resource was raised by the refused requests.
        ("PUT /data/a/1", "Fencing-Token: 1", "x"),
    ];
    assert_eq!(compare(&setup, &requests), 5);
}

#[test]
fn http2_and_trailers_go_through() {
    let (store, gate) = start_with(observing(ORDERS));
    let client = h2::Client::open(gate.port);
    client.send(ask("POST", "/login").body("x")).assert_ok();
    let with_trailer = "PUT /orders/7 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nFencing-Token: 5\r\n\r\n";
    Conn::open(gate.port).send(with_trailer).reply().assert_ok();
    assert_eq!(store.journal().len(), 2);
    assert_eq!(reasons(&gate), ["missing-token", "unmatched-write"]);
}

#[test]
fn unclear_framing_and_tunnels_are_still_refused() {
    let (store, gate) = start_with(observing(ORDERS));
    for head in [
        "PUT /orders/7 HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        "CONNECT a:80 HTTP/1.1\r\nHost: a\r\n\r\n",
    ] {
        assert_eq!(Conn::open(gate.port).send(head).reply().reason(), "bad-request");
    }
    assert!(store.journal().is_empty());
    assert_shows(&gate, 1, &["2 - - has refused: bad-request"]);
}

#[test]
fn logins_and_read_only_and_the_allow_of_a_pass_rule_still_apply() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    std::fs::write(&file, "a-long-token-of-the-reader").unwrap();
    let rules = r#"
      - { name: inside, match: { path: /inside, methods: [GET] }, action: pass, allow: { cidr: [10.0.0.0/8] } }
      - { name: cancel, match: { path: /cancel }, safe_methods: [], resource: order, token: { header: Fencing-Token } }
"#;
    let clients =
        format!("clients: [{{ name: reader, read_only: true, bearer: {{ token_file: {file:?} }} }}]");
    let (store, gate) = start_with(observing(rules).listener(&clients));
    let as_reader = |method, path| {
        gate.send(ask(method, path).field("Authorization", "Bearer a-long-token-of-the-reader"))
    };
    assert_eq!(gate.send(ask("POST", "/login")).status, 401);
    for (method, path) in [
        ("POST", "/login"),
        ("GET", "/cancel"),
        ("GET", "//cancel"),
        ("TRACE", "/a"),
        ("GET", "/inside"),
    ] {
        as_reader(method, path).assert_status(403, "not-allowed");
    }
    assert_ne!(as_reader("GET", "/a").status, 403);
    assert!(store.journal().is_empty());
}

#[test]
fn a_redirect_past_the_gate_reaches_the_client_and_is_reported() {
    let redirect =
        "HTTP/1.1 307 Elsewhere\r\nLocation: http://node.test/orders/7\r\nContent-Length: 0\r\n\r\n";
    let (store, _arrived) = RawBackend::answering(redirect);
    let gate = observing(ORDERS).start(store.port);
    assert_eq!(gate.send(put("/orders/7", 5)).status, 307);
    crate::harness::gate::wait_until("the report", || reasons(&gate) == ["not-allowed"]);
}

#[test]
fn an_upgraded_connection_works_until_the_listener_enforces() {
    let store = RawBackend::start(|_, mut reader, mut stream| {
        read_head(&mut reader).unwrap();
        let switched = b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n";
        stream.write_all(switched).unwrap();
        let mut byte = [0];
        while reader.read_exact(&mut byte).is_ok() && stream.write_all(&byte).is_ok() {}
    });
    let mut gate = observing(ORDERS).start(store.port);
    let mut client = Conn::open(gate.port);
    client.send("GET /chat HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n");
    assert!(client.read_head().unwrap().contains("101"));
    assert_eq!(client.send("a").read_exactly(1).unwrap(), b"a");
    enforce(&mut gate);
    let _may_be_reset = client.try_send("b");
    assert!(client.read_exactly(1).is_err());
}

#[test]
fn a_kept_connection_is_fenced_once_the_listener_enforces() {
    let (_store, mut gate) = start_with(observing(ORDERS));
    let mut client = Conn::open(gate.port);
    for token in [5, 4] {
        client.send(put("/orders/7", token).bytes()).reply().assert_ok();
    }
    enforce(&mut gate);
    client.send(put("/orders/7", 5).bytes()).reply().assert_ok();
    client
        .send(put("/orders/7", 4).bytes())
        .reply()
        .assert_status(412, "stale-token");
    gate.setup.listener.push(OBSERVE.into());
    let said = gate.try_reload(&[]);
    assert!(
        format!("{said:?}").contains("old holders can write there again"),
        "{said:?}"
    );
}

#[test]
fn explain_and_a_claim_say_that_the_listener_only_observes() {
    let (_store, gate) = start_with(observing(ORDERS));
    for request in [["POST", "/login"], ["TRACE", "/a"], ["PUT", "//orders/7"]] {
        let said = gate.explain(&request);
        assert!(
            said.contains("refused (") && said.contains("only observes"),
            "{said}"
        );
    }
    let claim = ask("HEAD", "/login").field("Fencegate-Claim", "POST").bytes();
    let reply = Conn::open(gate.port).send(claim).reply_to_head();
    assert_eq!(reply.field("fencegate-mode"), Some("observe"));
}

#[test]
fn an_unmatched_write_counts_as_observed_and_unfenced() {
    let (_store, gate) = start_with(observing(ORDERS));
    gate.send(ask("POST", "/login")).assert_ok();
    let labels = r#"rule="",mode="observe""#;
    wait_for_metric(&gate, "fencegate_requests_total", &[labels, "unmatched"], 1.0);
    wait_for_metric(&gate, "fencegate_unfenced_writes_total", &[labels], 1.0);
    assert_eq!(api(&gate, "rules")["rules"][1]["mode"], "observe");
}
