//! What `fencegate traffic` shows, and when it exits with 0.

use std::io::Write;
use std::process::Command;
use std::time::Duration;

use super::{ORDERS, assert_shows, kinds, observing, slowest_write_ms, traffic};
use crate::harness::gate::{
    Conn, Front, Gate, OK, RawBackend, Setup, api, ask, is_long_run, program, put, read_request, start_with,
    wait_until,
};

#[test]
fn it_exits_with_0_only_after_writes_with_tokens_and_without_other_refusals() {
    let (_store, gate) = start_with(observing(ORDERS));
    assert_shows(
        &gate,
        1,
        &[
            "no request was observed",
            "no write with a valid token",
            "floors, confirm",
        ],
    );
    gate.send(ask("GET", "/orders/7").token(5));
    assert_shows(&gate, 1, &["1 GET /orders/{id} order admits its token 127.0.0.1"]);
    for token in [5, 5, 4] {
        gate.send(put("/orders/7", token)).assert_ok();
    }
    assert_shows(
        &gate,
        0,
        &[
            "2 PUT /orders/{id} order admits",
            "1 PUT /orders/{id} order would refuse: stale-token",
        ],
    );
    gate.send(ask("POST", "/login")).assert_ok();
    assert_shows(
        &gate,
        1,
        &["1 POST /login - would refuse: unmatched-write", "--suggest"],
    );
    let (code, json) = gate.command("traffic --json");
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(code, Some(1));
    assert_eq!(json["ready"], false);
    assert_eq!(
        json["listeners"][0]["kinds"],
        api(&gate, "traffic")["listeners"][0]["kinds"]
    );
    assert_eq!(gate.command("traffic --reset").0, Some(0));
    gate.send(put("/orders/7", 5)).assert_ok();
    assert_shows(&gate, 0, &["ready to enforce"]);
}

#[test]
fn stale_writes_alone_are_not_enough_and_a_reset_forgets_a_wrong_token() {
    let (_store, gate) = start_with(observing(ORDERS));
    gate.send(ask("GET", "/orders/7").token(999_999));
    gate.send(put("/orders/7", 5));
    assert_shows(
        &gate,
        1,
        &["would refuse: stale-token", "no write with a valid token"],
    );
    gate.command("traffic --reset");
    gate.send(put("/orders/7", 5));
    assert_shows(&gate, 0, &["admits its token"]);
}

#[test]
fn an_enforcing_listener_names_what_no_rule_matches_and_leaves_out_what_it_admits() {
    let setup = Setup::rules(ORDERS).listener("unmatched: { writes: pass }");
    let (_store, gate) = start_with(setup);
    gate.send(put("/orders/7", 5)).assert_ok();
    gate.send(ask("GET", "/orders/7"));
    assert!(kinds(&gate).is_empty());
    for id in 0..3 {
        gate.send(ask("POST", &format!("/carts/{id}/items"))).assert_ok();
    }
    gate.send(ask("GET", "/cancel?order=7"));
    gate.send(put("/orders/7", 4)).assert_status(412, "stale-token");
    let rows = [
        "3 POST /carts/{id:int}/items - passes without a fence",
        "1 GET /cancel - passes as a read",
        "1 PUT /orders/{id} order has refused: stale-token",
        "no rule matches 3 requests that may write",
    ];
    assert_shows(&gate, 0, &rows);
}

#[test]
fn resources_that_look_unlike_the_others_are_named() {
    let (_store, gate) = start_with(observing(ORDERS));
    for id in ["7", "8"] {
        gate.send(put(&format!("/orders/{id}"), 5));
    }
    assert!(!traffic(&gate).1.contains("unlike"));
    for id in ["batch", "update", "007"] {
        gate.send(put(&format!("/orders/{id}"), 5));
    }
    assert_shows(
        &gate,
        0,
        &["look unlike order/7: order/batch, order/update, order/007."],
    );
    // If most ids are words, the numbers are the odd ones.
    for letter in 'a'..='z' {
        gate.send(put(&format!("/orders/{letter}"), 5));
    }
    assert_shows(&gate, 0, &[": order/7, order/8, order/007."]);
}

#[test]
fn the_slowest_write_stands_beside_settle_after() {
    let store = RawBackend::start(|_, mut reader, mut stream| {
        while let Ok(Some((request, _))) = read_request(&mut reader) {
            if request.target.ends_with("slow") {
                // On a busy machine, the gate's clock may start well after this one.
                std::thread::sleep(Duration::from_secs(1));
            }
            stream.write_all(OK).unwrap();
        }
    });
    let gate = observing(ORDERS).settle_after("200ms").start(store.port);
    gate.send(ask("GET", "/orders/slow"));
    assert_shows(&gate, 1, &["slowest write: none was timed; settle_after: 200ms"]);
    gate.send(put("/orders/slow", 5));
    wait_until("the time of the slow write", || {
        slowest_write_ms(&gate) >= Some(300)
    });
    assert_shows(&gate, 0, &["set upstream.settle_after above that"]);
}

#[test]
fn only_a_reload_that_changes_the_listener_begins_a_new_report() {
    let (_store, mut gate) = start_with(observing(ORDERS));
    gate.send(ask("POST", "/login"));
    gate.setup.top.push("shutdown_timeout: 7s".into());
    gate.reload();
    assert_eq!(kinds(&gate).len(), 1);
    gate.setup.rules += "      - { name: login, match: { path: /login, methods: [POST] }, action: pass }\n";
    gate.reload();
    assert!(kinds(&gate).is_empty());
    gate.send(ask("POST", "/login"));
    assert_shows(&gate, 1, &["1 POST /login login passes without a fence"]);
}

#[test]
fn the_reports_of_several_gates_are_joined() {
    let behind_proxy = || observing(ORDERS).listener("trusted_proxies: [127.0.0.1]");
    let (_first_store, first) = start_with(behind_proxy());
    let (_second_store, second) = start_with(behind_proxy());
    let joined = |ports: &[u16]| {
        let addresses = ports.iter().map(|port| format!("--admin=127.0.0.1:{port}"));
        let output = Command::new(program())
            .arg("traffic")
            .args(addresses)
            .output()
            .unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (
            output.status.code(),
            said.split_whitespace().collect::<Vec<_>>().join(" "),
        )
    };
    first.send(put("/orders/7", 5));
    std::thread::sleep(Duration::from_millis(2));
    second.send(put("/orders/8", 5).field("X-Forwarded-For", "192.0.2.7"));
    let (code, said) = joined(&[second.admin, first.admin, second.admin]);
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains("2 PUT /orders/{id} order admits its token 192.0.2.7"),
        "{said}"
    );
    assert!(said.contains("stale by one that came to another gate"), "{said}");
    second.send(ask("POST", "/login"));
    assert_eq!(joined(&[first.admin, second.admin]).0, Some(1));
    let (code, said) = joined(&[first.admin, crate::harness::ports::free_port()]);
    assert!(code == Some(1) && !said.contains("ready"), "{said}");
}

#[test]
fn no_value_of_a_query_or_field_or_body_is_kept() {
    let rules = r#"
      - { name: refund, match: { path: /refunds }, captures: { id: { json: "$.order", type: int } }, resource: "order/{id}", token: { query: token } }
"#;
    let (_store, gate) = start_with(observing(rules));
    for target in [
        "/login?key=secret",
        "/refunds?token=secret",
        "/refunds?token=5",
        "//a?secret",
    ] {
        let request = ask("POST", target).field("Fencing-Holder", "secret");
        gate.send(
            request
                .field("Content-Type", "application/json")
                .body(r#"{"order": "secret"}"#),
        );
    }
    let report = api(&gate, "traffic").to_string();
    assert!(
        report.contains("/refunds") && !report.contains("secret"),
        "{report}"
    );
}

fn send_different_paths(gate: &Gate, numbers: std::ops::Range<u32>) {
    let word = |number: u32| -> String {
        let digits = number.to_string().into_bytes().into_iter();
        digits.map(|digit| char::from(digit - b'0' + b'a')).collect()
    };
    let mut client = Conn::open(gate.port);
    for number in numbers {
        assert_eq!(
            client
                .send(ask("GET", &format!("/{}", word(number))).bytes())
                .reply()
                .status,
            200
        );
    }
}

/// A long run sends a million.
#[test]
fn many_different_paths_keep_the_memory_bounded_and_are_counted() {
    let paths = if is_long_run() { 1_000_000 } else { 12_000 };
    let store = RawBackend::start(|_, mut reader, mut stream| {
        while let Ok(Some(_)) = read_request(&mut reader) {
            stream.write_all(OK).unwrap();
        }
    });
    let gate = observing(ORDERS).front(Front::Http1).start(store.port);
    gate.send(put("/orders/7", 5));
    let before = gate.memory_kib("VmRSS");
    send_different_paths(&gate, 0..paths);
    let growth = gate.growth_kib("VmRSS", before);
    assert!(growth < 16 << 10, "{growth} KiB");
    let listener = &api(&gate, "traffic")["listeners"][0];
    let kinds = listener["kinds"].as_array().unwrap();
    let counted: u64 = kinds.iter().map(|kind| kind["count"].as_u64().unwrap()).sum();
    assert_eq!(kinds.len(), 2048);
    assert_eq!(
        counted + listener["left_out"].as_u64().unwrap(),
        u64::from(paths) + 1
    );
    assert_shows(&gate, 1, &["did not fit", "1 PUT /orders/{id} order admits"]);
}
