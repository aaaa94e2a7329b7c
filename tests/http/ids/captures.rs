//! Ids in bodies, queries and header fields.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::{FORM, JSON, SHOP, Shop, batch, post};
use crate::harness::gate::h2::Client;
use crate::harness::gate::{Conn, Setup, ask, put, start_with};

pub(super) fn gzipped(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn a_stale_token_is_refused_wherever_the_id_stands() {
    let (store, gate) = start_with(Setup::rules(SHOP));
    gate.send(put("/orders/7", 34)).assert_ok();
    let multipart = "--b\r\nContent-Disposition: form-data; name=\"id\"\r\n\r\n7\r\n--b--\r\n";
    let requests = || {
        [
            batch(&["9", "\"007\""]),
            batch(&["7.0"]).chunked(3),
            post("/orders/batch", JSON, gzipped(br#"{"orders":[{"id":7}]}"#))
                .field("Content-Encoding", "gzip"),
            post("/order.php", FORM, "note=M%FCller&id%5B%5D=+7"),
            post("/order.php?id=9", "multipart/form-data; boundary=b", multipart),
            ask("GET", "/order.php?id=7"),
            post(
                "/rpc",
                "text/plain",
                r#"{"method":"order.close","params":{"id":7}}"#,
            ),
            post(
                "/soap",
                "text/xml",
                "<s:E xmlns:s='s'><s:OrderId> 7 </s:OrderId></s:E>",
            ),
        ]
    };
    let http2 = Client::open(gate.port);
    for (one, other) in requests().into_iter().zip(requests()) {
        gate.send(one.token(33)).assert_status(412, "stale-token");
        http2.send(other.token(33)).assert_status(412, "stale-token");
    }
    assert_eq!(store.look(|state| state.arrived.len()), 1);
    // All of a batch's resources pass, or none is raised.
    gate.send(put("/orders/9", 1)).assert_ok();
    for (one, other) in requests().into_iter().zip(requests()) {
        assert_eq!(gate.send(one.token(34)).field("Fencegate-Reason"), None);
        assert_eq!(http2.send(other.token(34)).field("Fencegate-Reason"), None);
    }
}

#[test]
fn the_store_gets_the_same_bytes() {
    let (store, gate) = start_with(Setup::rules(
        &SHOP.replace("/orders/batch }", "'/orders/batch/{n}' }"),
    ));
    let body = format!(
        r#"{{ "orders": [{{"id":"07"}}], "note": "{}" }}"#,
        "é".repeat(400_000)
    );
    let request = |n: u8| put(&format!("/orders/batch/{n}"), 1).body(body.clone());
    gate.send(request(1)).assert_ok();
    gate.send(request(2).chunked(1000)).assert_ok();
    Client::open(gate.port).send(request(3)).assert_ok();
    for n in 1..=3 {
        assert!(
            store.content(&format!("/orders/batch/{n}")).unwrap() == body,
            "{n}"
        );
    }
}

#[test]
fn a_value_that_is_no_id_is_refused_with_its_place() {
    let shop = Shop::new(Setup::rules(SHOP).listener("unmatched: { writes: pass }"));
    for (id, words) in [
        ("null", "is null"),
        ("true", "is true"),
        ("[7]", "has values inside"),
        ("7.9", "\"7.9\", and must be a whole number"),
        ("\"7.0\"", "must be a whole number"),
        ("9007199254740993.0", "must be a whole number"),
        ("9,\"Id\":7", "json $.orders[*].id"),
    ] {
        shop.assert_refuses(batch(&["8", id]), "bad-request", words);
    }
    for (body, words) in [
        (r#"{"orders":[{"id":7},{}]}"#, "is missing in one of the elements"),
        (r#"{"orders":[]}"#, "has no value there"),
        ("", "has no value there"),
        (r#"{"orders":[{"id":7}]"#, "can't read the body as json"),
    ] {
        shop.assert_refuses(post("/orders/batch", JSON, body), "bad-request", words);
    }
    shop.assert_refuses(
        post("/order.php?id=9", JSON, r#"{"id":7}"#),
        "bad-request",
        "as form",
    );
    shop.assert_refuses(
        post("/soap", "text/xml", "<!DOCTYPE a><OrderId>7</OrderId>"),
        "bad-request",
        "as xml",
    );
    shop.assert_raises(
        batch(&["123456789012345678901234567890"]),
        &["order/123456789012345678901234567890"],
    );
    shop.assert_raises(ask("GET", "/orders/batch"), &[]);
}

#[test]
fn the_values_of_all_sources_name_resources() {
    let shop = Shop::with(
        r#"
      - name: any
        match: { path: /any }
        captures: { id: { json: ["$.id", "$.ids[*]"], form: id, header: X-Order, type: int } }
        resource: "order/{id}"
        token: &token { header: Fencing-Token }
      - { name: text, match: { path: /text }, captures: { sku: { query: sku } }, resource: "sku/{sku}", token: *token }
"#,
    );
    let request = post("/any?id=1", JSON, r#"{"id":2,"ids":[3,2]}"#).field("X-Order", "04");
    shop.assert_raises(request, &["order/1", "order/2", "order/3", "order/4"]);
    shop.assert_raises(post("/any", FORM, "id=5&id=6"), &["order/5", "order/6"]);
    shop.assert_refuses(
        post("/any?id=1", FORM, r#"{"id":2} x"#),
        "bad-request",
        "can't read the body",
    );
    shop.assert_refuses(
        post("/any?id=1", FORM, "").field("X_Order", 4),
        "bad-request",
        "X-Order",
    );
    let dropped = post("/any", JSON, r#"{"id":2}"#).field("Connection", "content-type");
    shop.assert_refuses(dropped, "bad-request", "Connection names");
    shop.assert_raises(
        post("/text?sku=a+b&sku=007", JSON, "not read"),
        &["sku/007", "sku/a b", "sku/a+b"],
    );
    shop.assert_refuses(post("/text?sku=a/../b", JSON, ""), "bad-request", "two ways");
}

#[test]
fn one_url_can_take_a_single_call_or_a_list_of_calls() {
    let shop = Shop::with(
        r#"
      - name: rpc
        match: { path: /rpc }
        captures: { id: { json: ["$.params.id", "$[*].params.id"], type: int } }
        resource: "order/{id}"
        token: { header: Fencing-Token }
"#,
    );
    let call = |id: u8| format!(r#"{{"id":1,"method":"pay","params":{{"id":{id}}}}}"#);
    shop.assert_raises(post("/rpc", JSON, call(7)), &["order/7"]);
    shop.assert_raises(
        post("/rpc", JSON, format!("[{},{}]", call(8), call(9))),
        &["order/8", "order/9"],
    );
    // PHP would go through this object as through a list.
    let keyed = format!(r#"{{"params":{{"id":7}},"a":{}}}"#, call(8));
    shop.assert_refuses(post("/rpc", JSON, keyed), "bad-request", "expects a list");
}

#[test]
fn the_body_of_a_claim_is_never_taken_for_a_request() {
    let (store, gate) = start_with(Setup::rules(SHOP));
    let inner = put("/orders/8", 1).bytes();
    let mut client = Conn::open(gate.port);
    client.send(format!(
        "HEAD /orders/7 HTTP/1.1\r\nHost: a\r\nFencegate-Claim: PUT\r\nFencing-Token: 1\r\nContent-Length: {}\r\n\r\n",
        inner.len()
    ));
    assert_eq!(client.reply_to_head().status, 204);
    let _may_be_closed = client.try_send(inner);
    assert!(client.try_reply(false).is_err() && store.journal().is_empty());
}

#[test]
fn two_captures_in_one_list_pair_and_others_combine() {
    let rule = |shop: &str| {
        format!(
            "
      - name: lines
        match: {{ path: /lines }}
        captures: {{ shop: {{ json: '{shop}' }}, id: {{ json: '$.lines[*].id' }} }}
        resource: '{{shop}}/{{id}}'
        token: {{ header: Fencing-Token }}"
        )
    };
    let body = r#"{"shops":["x","y"],"lines":[{"shop":"a","id":1},{"shop":"b","id":2}]}"#;
    Shop::with(&rule("$.lines[*].shop")).assert_raises(post("/lines", JSON, body), &["a/1", "b/2"]);
    Shop::with(&rule("$.shops[*]")).assert_raises(post("/lines", JSON, body), &["x/1", "x/2", "y/1", "y/2"]);
}

#[test]
fn a_claim_names_its_ids_in_a_body_or_in_its_query() {
    let (store, gate) = start_with(Setup::rules(SHOP));
    let claim = |target: &str, body: &str| {
        let request = ask("HEAD", target)
            .field("Fencegate-Claim", "POST")
            .token(34)
            .body(body);
        Conn::open(gate.port).send(request.bytes()).reply_to_head()
    };
    let claimed =
        |target: &str, body: &str| claim(target, body).field("Fencegate-Resource").map(str::to_owned);
    assert_eq!(
        claimed("/orders/batch", r#"{"orders":[{"id":7}]}"#).unwrap(),
        "order/7"
    );
    assert_eq!(
        claimed("/orders/batch?id=8&id=09", "").unwrap(),
        "order/8, order/9"
    );
    assert_eq!(claimed("/rpc?$.method=order.close&id=6", "").unwrap(), "order/6");
    for (target, hint) in [("/orders/batch", "as ?id=7"), ("/rpc?id=6", "as ?$.method=VALUE")] {
        let refusal = claim(target, "");
        assert!(
            refusal.field("Fencegate-Detail").unwrap().contains(hint),
            "{refusal:?}"
        );
    }
    // In a real request, the query stands for nothing.
    gate.send(ask("POST", "/orders/batch?id=8").token(35))
        .assert_status(400, "bad-request");
    gate.send(put("/orders/9", 33)).assert_status(412, "stale-token");
    assert_eq!(store.look(|state| state.arrived.len()), 0);
}

#[test]
fn explain_says_where_it_has_found_each_id() {
    let (_store, gate) = start_with(Setup::rules(SHOP));
    std::fs::write(
        gate.folder.path().join("call"),
        r#"{"method":"order.get","params":{"id":7}}"#,
    )
    .unwrap();
    for (words, lines) in [
        (
            &["PUT", "/orders/007"][..],
            &["id        7, from the path's {id}", "resource  order/7"][..],
        ),
        (
            &[
                "POST",
                "/orders/batch",
                "--body",
                r#"{"orders":[{"id":7},{"id":"08"}]}"#,
            ],
            &[
                "id        8, from json $.orders[*].id",
                "resource  order/8",
                "needs a whole number",
            ],
        ),
        (
            &["POST", "/rpc", "-d", "@call"],
            &["POST /rpc, a read", "json $.method with \"order.get*\""],
        ),
        (
            &["GET", "/order.php?id=7"],
            &["id=7, a write", "id        7, from form id"],
        ),
        (
            &["POST", "/soap"],
            &["give one with --body", "refused (bad-request)"],
        ),
    ] {
        let said = gate.explain(&[words, &["--token", "34"]].concat());
        assert!(lines.iter().all(|line| said.contains(line)), "{said}");
    }
    let question = r#"{"listener":"store","words":["POST","/soap"],"body":"<OrderId>07</OrderId>"}"#;
    let head = "POST /api/v1/explain HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json";
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{question}", question.len());
    let findings = Conn::open(gate.admin).send(request).reply().json().to_string();
    assert!(findings.contains("7, from xml //OrderId"), "{findings}");
}
