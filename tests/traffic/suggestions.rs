//! `fencegate traffic --suggest`: its draft is a list of rules that the gate takes, and that fences what has come.

use super::{ORDERS, adopt_suggestions, enforce, kinds, observing};
use crate::harness::gate::{Conn, Setup, ask, put, start_with};

const NO_RULES: &str = " []\n";

#[test]
fn a_draft_leads_from_no_rules_to_a_refused_late_write() {
    let (_store, mut gate) = start_with(observing(NO_RULES));
    assert_eq!(
        gate.command("traffic --suggest").1,
        "# No write has come that lacks a rule.\n"
    );
    let uuid = "/users/123e4567-e89b-12d3-a456-426614174000";
    let paths = [
        "/orders/7",
        "/orders/8/",
        "/orders/7/items/2",
        "/orders/batch",
        uuid,
        "/logs/day-2027-01-05.csv",
        "/",
    ];
    for path in paths {
        gate.send(put(path, 1)).assert_ok();
    }
    gate.send(ask("DELETE", "/orders/7"));
    gate.send(ask("GET", "/only-read"));
    let draft = adopt_suggestions(&mut gate);
    for part in [
        r#""/orders/{id:int}" }"#,
        "3 requests with DELETE, PUT",
        "/users/{id:uuid}",
        "same data",
        "bodies",
    ] {
        assert!(draft.contains(part), "{part} in {draft}");
    }
    assert!(!draft.contains("pass") && !draft.contains("only-read"), "{draft}");
    enforce(&mut gate);
    for path in paths {
        gate.send(put(path, 5)).assert_ok();
    }
    gate.send(put("/orders/007/items/3", 4))
        .assert_status(412, "stale-token");
}

#[test]
fn a_clients_text_stays_text() {
    let (_store, mut gate) = start_with(observing(ORDERS));
    let matchable = [
        "/order/7",
        "/%3Cimg%20src=x%3E/7",
        "/%22%7D,action:pass,x:%7B%22",
        "/$%7BHOME%7D/$$",
        "/${HOME}",
        "/{id}/{*rest}",
        "/*/:id/%23",
        "/%E2%80%AEevil",
        "/null",
    ];
    let others = [
        "/%1B%5B2J",
        "/%C2%9B2J",
        "/a%0Arules:%20[]",
        "/a'}b",
        "/%FF",
        "/\u{9b}2J\u{202e}",
        "/a%2Fb",
    ];
    let send = |gate: &crate::harness::gate::Gate, path: &str| {
        Conn::open(gate.port).send(put(path, 5).bytes()).reply()
    };
    for path in matchable.iter().chain(&others) {
        send(&gate, path).assert_ok();
    }
    for command in ["traffic", "traffic --json", "traffic --suggest"] {
        let said = gate.command(command).1;
        let is_hidden = |c: char| c != '\n' && c.is_control() || c == '\u{202e}';
        assert!(said.contains("evil") && !said.contains(is_hidden), "{said}");
    }
    let draft = adopt_suggestions(&mut gate);
    assert!(
        draft.contains("name: order-2"),
        "the listener has a rule with the plain name: {draft}"
    );
    for path in matchable {
        send(&gate, path).assert_ok();
    }
    assert!(
        kinds(&gate).iter().all(|kind| kind["enforcing"] == "admit"),
        "{draft}\n{:#?}",
        kinds(&gate)
    );
    send(&gate, "/a/b").assert_ok();
    assert!(
        kinds(&gate)[0]["rule"].is_null(),
        "no text has become a capture: {draft}"
    );
}

#[test]
fn a_bucket_gets_one_rule_wherever_its_name_is() {
    let setup: Setup = observing(NO_RULES).listener("s3: { domains: [s3.test] }");
    let (_store, mut gate) = start_with(setup);
    for (host, path) in [("s3.test", "/data/a/b"), ("data.s3.test", "/c")] {
        let request = format!("PUT {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\n\r\n");
        Conn::open(gate.port).send(request).reply().assert_ok();
    }
    let draft = adopt_suggestions(&mut gate);
    assert!(
        draft.contains("2 requests") && draft.contains("/data/{*rest}"),
        "{draft}"
    );
}

#[test]
fn a_draft_for_ids_of_several_types_takes_all_of_them() {
    let (_store, mut gate) = start_with(observing(NO_RULES));
    let long = format!("/docs/{}", "z".repeat(200));
    let paths = [
        "/docs/7",
        "/docs/507f1f77bcf86cd799439011",
        "/docs/123e4567-e89b-12d3-a456-426614174000/files/1",
        "/docs/draft-7",
        "/docs/bulk",
        &long,
        "/users/7",
        "/users/guest-7",
    ];
    for path in paths {
        gate.send(put(path, 1)).assert_ok();
    }
    let draft = adopt_suggestions(&mut gate);
    assert!(
        draft.contains("/docs/{id}/files/{id2:int}") && draft.contains("/users/{id:int}"),
        "{draft}"
    );
    assert!(!gate.command("check").1.contains("never matches"), "{draft}");
    enforce(&mut gate);
    for path in paths {
        gate.send(put(path, 5)).assert_ok();
    }
    gate.send(put("/docs/8", 1)).assert_ok();
}
