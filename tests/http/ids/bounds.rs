//! When the gate reads a body, how much of it, and whom a slow one delays.

use super::captures::gzipped;
use super::{JSON, SHOP, Shop, batch, post};
use crate::harness::gate::{Conn, Gate, Setup, put, start_with};

/// Sends the head of a batch, and waits until the gate asks for its body.
fn begin_batch(gate: &Gate, token: u64, len: usize) -> Conn {
    let mut client = Conn::open(gate.port);
    client.send(format!(
        "POST /orders/batch HTTP/1.1\r\nHost: a\r\nFencing-Token: {token}\r\nExpect: 100-continue\r\nContent-Length: {len}\r\n\r\n"
    ));
    assert!(client.read_head().unwrap().starts_with("HTTP/1.1 100"));
    client
}

fn padded(len: usize) -> String {
    let json = r#"{"orders":[{"id":7}]}"#;
    json.to_owned() + &" ".repeat(len - json.len())
}

#[test]
fn a_body_that_is_still_arriving_delays_no_holder_and_is_compared_at_its_end() {
    let (store, gate) = start_with(Setup::rules(SHOP).settle_after("60s"));
    let body = padded(100);
    let mut old = begin_batch(&gate, 33, 100);
    old.send(&body[..99]);
    gate.send(put("/orders/7", 34)).assert_ok();
    old.send(&body[99..]).reply().assert_status(412, "stale-token");
    // The store's own 100 would be a second one.
    begin_batch(&gate, 34, 100).send(&body).reply().assert_ok();
    assert_eq!(store.tokens(), [34, 34]);
}

#[test]
fn a_reload_during_a_body_lets_no_write_past_the_new_rules() {
    let under_batch = |line: &str| SHOP.replace("- name: batch", &format!("- name: batch\n        {line}"));
    let own_names = SHOP.replacen(
        "type: int } }\n        resource: \"order/",
        "type: int } }\n        resource: \"batch/",
        1,
    );
    for before in [
        own_names.clone(),
        own_names.replace("- name: batch", "- name: batch\n        mode: observe"),
        SHOP.replace("json: \"$.orders[*].id\", type: int", "json: \"$.orders[*].id\""),
    ] {
        let (store, mut gate) = start_with(Setup::rules(&before));
        let body = r#"{"orders":[{"id":"07"}]}"#;
        let mut old = begin_batch(&gate, 33, body.len());
        gate.setup.rules = SHOP.into();
        gate.reload();
        gate.send(put("/orders/7", 34)).assert_ok();
        old.send(body).reply().assert_status(503, "draining");
        assert_eq!(store.tokens(), [34]);
    }
    // A reload that makes nothing stricter lets the request finish.
    let (_store, mut gate) = start_with(Setup::rules(SHOP));
    let mut healthy = begin_batch(&gate, 34, 100);
    gate.setup.rules = under_batch("drain_timeout: 9s");
    gate.reload();
    healthy.send(padded(100)).reply().assert_ok();
}

#[test]
fn a_reload_during_a_body_lets_no_write_pass_as_a_read() {
    let (store, mut gate) = start_with(Setup::rules(&SHOP.replace("order.get*", "order.*")));
    let body = r#"{"method":"order.close","params":{"id":7}}"#;
    let mut old = Conn::open(gate.port);
    old.send(format!(
        "POST /rpc HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n",
        body.len()
    ));
    old.read_head().unwrap();
    gate.setup.rules = SHOP.into();
    gate.reload();
    old.send(body).reply().assert_status(503, "draining");
    assert!(store.journal().is_empty());
}

#[test]
fn max_body_bytes_bounds_only_the_bodies_that_a_rule_reads() {
    let shop = Shop::new(Setup::rules(SHOP).listener("limits: { max_body_bytes: 2KiB }"));
    let request = |len| post("/orders/batch", JSON, padded(len));
    shop.assert_raises(request(2048), &["order/7"]);
    shop.assert_raises(request(2048).chunked(1), &["order/7"]);
    let packed =
        post("/orders/batch", JSON, gzipped(padded(100_000).as_bytes())).field("Content-Encoding", "gzip");
    for request in [request(2049), request(2049).chunked(500), packed] {
        let refusal = shop.gate.send(request.token(200));
        assert!(
            refusal.assert_status(413, "bad-request").json()["detail"]
                .to_string()
                .contains("max_body_bytes")
        );
    }
    let head =
        "POST /orders/batch HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 9999\r\n\r\n";
    Conn::open(shop.gate.port)
        .send(head)
        .reply()
        .assert_status(413, "bad-request");
    shop.gate
        .send(put("/orders/7", 200).body(padded(3_000_000)))
        .assert_ok();
}

#[test]
fn depth_and_the_number_of_ids_are_limited() {
    let shop = Shop::with(SHOP);
    shop.assert_refuses(
        post("/orders/batch", JSON, "[".repeat(100_000)),
        "bad-request",
        "128",
    );
    shop.assert_refuses(batch(&["7"; 10_001]), "bad-request", "10000");
    shop.assert_raises(batch(&["7"; 10_000]), &["order/7"]);
}

#[test]
fn a_full_budget_ends_the_oldest_unfinished_body() {
    let (_store, gate) = start_with(Setup::rules(SHOP).top("max_buffered_body_bytes: 1MiB"));
    let body = padded(900_000);
    // An announced length takes nothing.
    let mut idle = begin_batch(&gate, 1, body.len());
    let mut stalled = begin_batch(&gate, 1, body.len());
    stalled.send(&body[..600_000]);
    let mut young = begin_batch(&gate, 1, body.len());
    young.send(&body[..600_000]);
    let refusal = stalled.reply();
    assert!(
        refusal.assert_status(503, "overloaded").json()["detail"]
            .to_string()
            .contains("max_buffered_body_bytes")
    );
    young.send(&body[600_000..]).reply().assert_ok();
    young.send(put("/orders/7", 1).bytes()).reply().assert_ok();
    idle.send(&body).reply().assert_ok();
}

#[test]
fn a_body_that_pauses_for_too_long_is_refused() {
    let (_store, gate) = start_with(Setup::rules(SHOP).listener("limits: { idle_timeout: 2s }"));
    begin_batch(&gate, 1, 100)
        .send("{")
        .reply()
        .assert_status(408, "bad-request");
}

#[test]
fn a_rule_that_observes_lets_each_body_through() {
    let rules = SHOP
        .replace("- name:", "- mode: observe\n        name:")
        .replace("{ name:", "{ mode: observe, name:");
    let shop = Shop::new(Setup::rules(&rules).listener("limits: { max_body_bytes: 2KiB }"));
    for request in [
        batch(&["null"]),
        post("/rpc", JSON, "{"),
        post("/order.php", super::FORM, "id=7&_method=DELETE"),
        post("/orders/batch", JSON, padded(300_000)),
        post("/orders/batch", JSON, padded(300_000)).chunked(700),
    ] {
        shop.assert_raises(request, &[]);
    }
    let lengths: Vec<_> = shop.store.journal().iter().map(|write| write.len).collect();
    assert_eq!(lengths[3..], [300_000, 300_000]);
    shop.gate.send(batch(&["7"]).token(34)).assert_ok();
    shop.gate.send(batch(&["8", "7"]).token(33)).assert_ok();
    for words in ["is null", "as json", "_method", "over a limit", "stale-token"] {
        shop.gate.wait_for_log(words);
    }
}

#[test]
fn a_rule_that_observes_and_cannot_read_a_body_hides_no_rule_that_enforces() {
    let shop = Shop::with(
        "
      - { name: seen, mode: observe, match: { path: /a, json: { $.kind: x } }, resource: seen, token: { header: Fencing-Token } }
      - { name: a, match: { path: /a }, resource: a, token: { header: Fencing-Token } }",
    );
    shop.assert_raises(post("/a", JSON, "{"), &["a"]);
    shop.assert_raises(post("/a", JSON, padded(2_000_000)), &["a"]);
}
