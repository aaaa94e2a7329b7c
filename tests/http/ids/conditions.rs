//! Conditions on bodies, and rules that say themselves what a write is.

use std::io::Write;

use super::{FORM, JSON, SHOP, Shop, post};
use crate::harness::gate::{
    Ask, Conn, RawBackend, Setup, ask, put, read_head, start_with, wait_until, waiting,
};

fn calls(methods: &[&str]) -> Ask {
    let call = |method| format!("{{\"method\":{method},\"params\":{{\"id\":7}}}}\n");
    post("/rpc", JSON, methods.iter().map(call).collect::<String>())
}

#[test]
fn a_read_by_post_needs_no_token_unless_a_write_is_beside_it() {
    let (_store, gate) = start_with(Setup::rules(SHOP));
    gate.send(calls(&["\"order.get\"", "\"order.getAll\""]))
        .assert_ok();
    gate.send(calls(&["\"order.get\"", "\"order.close\""]))
        .assert_status(428, "missing-token");
    gate.send(calls(&["\"order.GET\""]))
        .assert_status(428, "missing-token");
    gate.send(calls(&["\"order.get\""]).token(34)).assert_ok();
    gate.send(calls(&["\"order.close\""]).token(33))
        .assert_status(412, "stale-token");
    gate.send(post("/rpc?_method=DELETE", JSON, r#"{"method":"order.get"}"#))
        .assert_status(400, "method-override");
}

#[test]
fn a_form_cannot_turn_a_read_by_post_into_a_write() {
    let rules = "
      - { name: read, match: { path: '/o/{id}', methods: [POST] }, safe_methods: [POST], resource: o, token: { header: Fencing-Token } }
      - { name: write, match: { path: '/o/{id}' }, resource: o, token: { header: Fencing-Token } }";
    for (line, status, reason) in [
        ("", 400, "method-override"),
        ("method_override: allow", 428, "missing-token"),
    ] {
        let (_store, gate) = start_with(Setup::rules(rules).listener(line));
        gate.send(post("/o/7", FORM, "_method=DELETE"))
            .assert_status(status, reason);
        gate.send(post("/o/7", FORM, "_method=DELETE").chunked(3))
            .assert_status(status, reason);
        gate.send(post("/o/7", FORM, r#"{"q":"a"}"#)).assert_ok();
        gate.send(post("/o/7", JSON, " ".repeat(2_000_000))).assert_ok();
        let part = |name| {
            format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\nDELETE\r\n--b--\r\n")
        };
        for (kind, body) in [
            ("multipart/mixed; boundary=b", part("_method")),
            ("multipart/related; boundary=b", part("_method")),
            ("multipart/form-data", "_method=DELETE".into()),
        ] {
            gate.send(post("/o/7", kind, body))
                .assert_status(400, "method-override");
        }
        gate.send(post(
            "/o/7",
            "multipart/related; boundary=b",
            part("payment_method"),
        ))
        .assert_ok();
    }
}

#[test]
fn a_body_that_fits_only_in_part_never_reaches_a_laxer_rule() {
    let shop = Shop::new(Setup::rules(SHOP).listener("unmatched: { writes: pass }"));
    for methods in [
        &["\"order.close\"", "\"user.add\""][..],
        &["\"ORDER.close\""],
        &["\" order.close\""],
        &["[\"order.close\"]"],
    ] {
        shop.assert_refuses(calls(methods), "bad-request", "only some values fit");
    }
    let without_method = "{\"method\":\"order.close\",\"params\":{\"id\":7}}\n{}";
    shop.assert_refuses(
        post("/rpc", JSON, without_method),
        "bad-request",
        "only some values fit",
    );
    shop.assert_refuses(
        post("/rpc", JSON, "{'method':'order.close'}"),
        "bad-request",
        "as json",
    );
    shop.assert_refuses(
        post("/rpc", JSON, r#"{"Method":"order.close"}"#),
        "bad-request",
        "$.method",
    );
    shop.assert_raises(calls(&["\"user.add\""]), &[]);
}

#[test]
fn rules_that_pass_or_deny_can_ask_for_values() {
    let shop = Shop::with(
        r#"
      - { name: dry, match: { path: /a, methods: [POST], json: { $.dry: "true", $.v: "2" } }, action: pass }
      - { name: a, match: { path: /a }, resource: a, token: &token { header: Fencing-Token } }
      - { name: drop, match: { path: /query, form: { q: "DROP *" } }, safe_methods: [], fold_case: true, action: deny }
      - { name: ping, match: { path: /xmlrpc, methods: [POST], xml: { //methodName: ping } }, action: pass }
      - { name: rest, match: {}, resource: rest, token: *token }
"#,
    );
    shop.assert_raises(post("/a", JSON, r#"{"dry":true,"v":2.0}"#), &[]);
    shop.assert_raises(post("/a", JSON, r#"{"dry":false,"v":2}"#), &["a"]);
    shop.assert_refuses(ask("GET", "/query?q=drop+measurement+m"), "not-allowed", "denies");
    shop.assert_refuses(
        post("/query?q=SELECT+1", FORM, "q=DROP+x"),
        "bad-request",
        "only some",
    );
    shop.assert_raises(ask("GET", "/query?q=SELECT+1"), &["rest"]);
    shop.assert_raises(
        post("/xmlrpc", "text/xml", "<c><methodName>ping</methodName></c>"),
        &[],
    );
    shop.assert_raises(
        post("/xmlrpc", "text/xml", "<c><methodName>put</methodName></c>"),
        &["rest"],
    );
}

#[test]
fn a_get_that_writes_needs_a_token_and_is_awaited() {
    let (store, gate) = start_with(Setup::rules(SHOP));
    for method in ["GET", "HEAD", "OPTIONS"] {
        assert_eq!(gate.send(ask(method, "/order.php?id=7")).status, 428);
    }
    gate.send(ask("GET", "/x/../order.php?id=7"))
        .assert_status(400, "ambiguous-path");
    let slow = ask("GET", "/order.php?id=7")
        .token(33)
        .field("x-stub-hold", "old")
        .spawn(gate.port);
    store.wait_for_head(33);
    let next = put("/orders/7", 34).spawn(gate.port);
    wait_until("the new holder waits", || waiting(&gate) == 1);
    store.release("old");
    slow.join().unwrap().unwrap();
    next.join().unwrap().unwrap().assert_ok();
}

#[test]
fn a_get_that_writes_is_never_sent_twice() {
    let (heads, seen) = std::sync::mpsc::channel();
    let store = RawBackend::start(move |_, mut reader, mut stream| {
        while let Ok(Some(request)) = read_head(&mut reader) {
            heads.send(request.target.clone()).unwrap();
            if request.target.starts_with("/order.php") {
                break;
            }
            stream.write_all(b"HTTP/1.1 204 \r\n\r\n").unwrap();
        }
    });
    let gate = Setup::rules(SHOP).start(store.port);
    let mut client = Conn::open(gate.port);
    client.send(ask("GET", "/warm").bytes()).reply();
    let reply = client
        .send(ask("GET", "/order.php?id=7").token(1).bytes())
        .reply();
    assert_eq!(
        reply.assert_status(502, "upstream-failed").json()["applied"],
        "unknown"
    );
    assert_eq!(seen.try_iter().collect::<Vec<_>>(), ["/warm", "/order.php?id=7"]);
}

#[test]
fn the_rule_says_what_a_read_only_client_may_send() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "a-long-enough-secret-of-the-viewer").unwrap();
    let path = secret.path().display();
    let clients = format!("clients: [{{ name: viewer, bearer: {{ token_file: {path} }}, read_only: true }}]");
    let (_store, gate) = start_with(Setup::rules(SHOP).listener(&clients));
    let send =
        |request: Ask| gate.send(request.field("Authorization", "Bearer a-long-enough-secret-of-the-viewer"));
    send(calls(&["\"order.get\""])).assert_ok();
    send(calls(&["\"order.get\""]).chunked(5)).assert_ok();
    send(calls(&["\"order.close\""]).token(1).chunked(5)).assert_status(403, "not-allowed");
    send(ask("GET", "/order.php?id=7").token(1)).assert_status(403, "not-allowed");
    let observing = "
      - { name: seen, mode: observe, match: { path: /rpc, json: { $.method: get } }, safe_methods: [POST], resource: a, token: { header: T } }";
    let (_other, observer) = start_with(Setup::rules(observing).listener(&clients));
    let unreadable = post("/rpc", JSON, r#"{"method":"set","v":NaN}"#);
    let login = "Bearer a-long-enough-secret-of-the-viewer";
    observer
        .send(unreadable.field("Authorization", login))
        .assert_status(403, "not-allowed");
    let by_post = observing.replace(", json: { $.method: get }", "");
    let (_third, observer) = start_with(
        Setup::rules(&by_post)
            .listener(&clients)
            .listener("limits: { max_body_bytes: 10 }"),
    );
    let too_large = post("/rpc", FORM, "_method=DELETE");
    observer
        .send(too_large.field("Authorization", login))
        .assert_status(403, "not-allowed");
    // No body is awaited before the login.
    let head = "POST /rpc HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n";
    assert_eq!(Conn::open(gate.port).send(head).reply().status, 401);
}
