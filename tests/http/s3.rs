//! A listener with the key `s3` fences the objects that a request touches: by the host, by the keys in the body
//! of a `DeleteObjects`, and by the prefix of a listing.

use crate::harness::gate::{
    Ask, Conn, Gate, RawBackend, Reply, Setup, Stub, ask, fences, h2, put, start_with,
};

const RULES: &str = r#"
      - { name: trial, match: { path: "/lake/trial/{*key}" }, resource: trial, token: { header: Fencing-Token }, mode: observe }
      - { name: tables, match: { path: "/lake/{table}/{*key}" }, resource: "table/{table}", token: { header: Fencing-Token } }
"#;

fn setup() -> Setup {
    Setup::rules(RULES).listener("s3: { domains: [s3.test, store.test] }")
}

fn start() -> (Stub, Gate) {
    start_with(setup())
}

fn body(keys: &[&str]) -> String {
    let objects = keys
        .iter()
        .map(|key| format!("<Object><Key>{key}</Key></Object>"));
    format!("<Delete>{}</Delete>", objects.collect::<Vec<_>>().concat())
}

fn delete(keys: &[&str], token: u64) -> Ask {
    ask("POST", "/lake?delete").token(token).body(body(keys))
}

fn delete_head(length: usize, more: &str) -> String {
    format!(
        "POST /lake?delete HTTP/1.1\r\nHost: s3.test\r\nFencing-Token: 34\r\nContent-Length: {length}\r\n{more}\r\n"
    )
}

#[test]
fn a_bucket_in_the_host_name_is_the_same_resource() {
    let (stub, gate) = start();
    gate.send(put("/lake/t/a", 34)).assert_ok();
    let at = |host: &str, token: u64| {
        let request = format!(
            "PUT /t/a HTTP/1.1\r\nHost: {host}\r\nFencing-Token: {token}\r\nContent-Length: 0\r\n\r\n"
        );
        Conn::open(gate.port).send(request).reply()
    };
    let stale = at("lake.s3.test:9000", 33);
    assert_eq!(
        stale.assert_status(412, "stale-token").field("content-type"),
        Some("application/xml")
    );
    at("lake.elsewhere.test", 33).assert_status(400, "bad-request");
    at("lake.s3.test:9000", 34).assert_ok();
    assert_eq!(stub.tokens(), [34, 34]);
    let explained = gate.explain(&["PUT", "http://lake.s3.test/t/a", "-H", "Fencing-Token: 1"]);
    assert!(
        explained.contains("/lake/t/a") && explained.contains("table/t"),
        "{explained}"
    );
}

#[test]
fn a_delete_objects_passes_with_all_keys_or_with_none() {
    let (stub, gate) = start();
    gate.send(put("/lake/u/a", 35)).assert_ok();
    gate.send(delete(&["t/a", "u/a"], 34))
        .assert_status(412, "stale-token");
    gate.send(delete(&["t/a", "loose", "t/b"], 34))
        .assert_status(403, "unmatched-write");
    gate.wait_for_log("loose");
    gate.send(delete(&["t/a<!-- -->"], 34))
        .assert_status(400, "bad-request");
    gate.send(ask("POST", "/lake?delete").token(34))
        .assert_status(400, "bad-request");
    assert_eq!((stub.tokens(), fences(&gate).len()), (vec![35], 1));
    gate.send(delete(&["t/a", "u/a"], 36)).assert_ok();
    gate.send(put("/lake/t/b", 35)).assert_status(412, "stale-token");
}

#[test]
fn the_store_gets_the_body_as_it_came_in_every_framing() {
    let (backend, requests) = RawBackend::answering("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
    let gate = setup().start(backend.port);
    let names: Vec<String> = (0..1000).map(|index| format!("t/{index:01000}")).collect();
    let keys: Vec<&str> = names.iter().map(String::as_str).collect();
    let (large, client) = (|| delete(&keys, 34), h2::Client::open(gate.port));
    let sends: [&dyn Fn() -> Reply; 4] = [
        &|| gate.send(large()),
        &|| gate.send(large().chunked(777)),
        &|| client.send(large()),
        &|| client.send(large().chunked(777)),
    ];
    for send in sends {
        send().assert_ok();
        assert!(requests.recv().unwrap().1 == body(&keys).as_bytes());
    }
    let (mut conn, small) = (Conn::open(gate.port), body(&["t/a"]));
    conn.send(delete_head(small.len(), "Expect: 100-continue\r\n"));
    assert!(conn.read_head().unwrap().starts_with("HTTP/1.1 100"));
    conn.send(&small).reply().assert_ok();
    conn.send(delete(&["t/a"], 33).bytes())
        .reply()
        .assert_status(412, "stale-token");
    conn.send(delete(&["t/a"], 34).bytes()).reply().assert_ok();
}

#[test]
fn a_body_that_is_too_large_or_too_slow_is_refused() {
    let (stub, gate) = start_with(setup().listener("limits: { idle_timeout: 3s }"));
    let mut conn = Conn::open(gate.port);
    conn.send(delete_head((2 << 20) + 1, ""))
        .reply()
        .assert_status(413, "bad-request");
    let mut conn = Conn::open(gate.port);
    conn.send(delete_head(100, "") + "<Delete>")
        .reply()
        .assert_status(408, "bad-request");
    assert!(stub.journal().is_empty() && fences(&gate).is_empty());

    let (_stub, gate) = start();
    let padded = " ".repeat(2 << 20) + &body(&["t/a"]);
    gate.send(delete(&[], 34).body(padded).chunked(50_000))
        .assert_status(413, "bad-request");
}

#[test]
fn a_token_is_compared_when_the_body_has_come() {
    let (stub, gate) = start();
    let (mut conn, keys) = (Conn::open(gate.port), body(&["t/a"]));
    conn.send(delete_head(keys.len(), "Expect: 100-continue\r\n"))
        .read_head()
        .unwrap();
    gate.send(put("/lake/t/a", 35)).assert_ok();
    conn.send(keys).reply().assert_status(412, "stale-token");
    assert_eq!(stub.tokens(), [35]);
}

#[test]
fn a_listing_waits_for_an_older_delete_and_shuts_its_holder_out() {
    let (stub, gate) = start();
    let old = delete(&["t/a"], 33).field("x-stub-hold", "old").spawn(gate.port);
    stub.wait_for_head(33);
    let listing = ask("GET", "/lake?list-type=2&prefix=t%2F")
        .token(34)
        .spawn(gate.port);
    gate.wait_until_stale("/lake/t/a", 33);
    assert!(!listing.is_finished());
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
    assert_eq!(listing.join().unwrap().unwrap().field("fencegate-reason"), None);
    gate.send(delete(&["t/b"], 33)).assert_status(412, "stale-token");
}

#[test]
fn a_rule_that_observes_neither_refuses_nor_raises_beside_one_that_enforces() {
    let (_stub, gate) = start();
    gate.send(put("/lake/trial/a", 40)).assert_ok();
    gate.send(put("/lake/t/a", 34)).assert_ok();
    gate.send(delete(&["trial/a", "t/a"], 34)).assert_ok();
    gate.send(delete(&["trial/a", "t/a"], 33))
        .assert_status(412, "stale-token");
    assert_eq!(fences(&gate).len(), 1);
    gate.wait_for_log("lower than 40");
}

#[test]
fn errors_for_s3_without_the_key_get_a_warning() {
    let (_stub, gate) = start_with(Setup::rules(RULES).listener("errors: s3"));
    gate.wait_for_log("add s3: { domains:");
}

#[test]
fn the_domains_may_be_left_out_and_no_rule_may_ask_for_a_bucket_in_the_host() {
    let read = |s3: &str, host: &str| {
        let text = format!(
            "listeners:\n  - {{ name: a, bind: '127.0.0.1:1', s3: {s3}, upstream: {{ url: 'http://a:2' }}, \
             rules: [{{ name: r, match: {{ host: '{host}' }}, resource: r, token: {{ header: T }} }}] }}"
        );
        fencegate::internals::protocols::parse("gate.yaml", &text, &|_| None)
            .map(drop)
            .map_err(|problems| problems.to_string())
    };
    for s3 in [
        "{}",
        "{ domains: [] }",
        "{ domains: S3.test }",
        "{ domains: [127.0.0.1, 's3.test:9000'] }",
    ] {
        assert_eq!(read(s3, "s3.test"), Ok(()), "{s3}");
    }
    for host in ["lake.s3.test", "*.s3.test"] {
        let problem = read("{ domains: [s3.test] }", host).unwrap_err();
        assert!(problem.contains("begin the path with the bucket"), "{problem}");
    }
}
