//! A new type or a new capture gives resources other names. No old token gets in under these.

use super::{FORM, JSON, SHOP, batch, post};
use crate::harness::gate::{Gate, Setup, put, start_with};

const LOCKS: &str = "locks: [{ name: orders, lock: 'order/{id}', resource: 'order/{id}' }]";

fn untyped() -> String {
    let rules = SHOP.replace("/orders/{id:int}", "/o/{id}");
    rules.replace(", type: int", "")
}

fn change(gate: &mut Gate, rules: &str, by_restart: bool) {
    gate.setup.rules = rules.into();
    if by_restart {
        gate.stop();
        gate.start();
    } else {
        gate.reload();
    }
}

#[test]
fn a_new_type_lets_no_old_token_in() {
    for by_restart in [false, true] {
        let (_store, mut gate) = start_with(Setup::rules(&untyped()));
        gate.send(put("/o/007", 34)).assert_ok();
        gate.send(batch(&["\"08\"", "6.0"]).token(34)).assert_ok();
        change(
            &mut gate,
            &SHOP.replace("/orders/{id:int}", "/o/{id:int}"),
            by_restart,
        );
        for spelling in ["007", "7", "+07"] {
            gate.send(put(&format!("/o/{spelling}"), 33))
                .assert_status(412, "stale-token");
        }
        for ids in [&["7"][..], &["8"], &["6"], &["\"08\"", "\"9\\n\""]] {
            gate.send(batch(ids).token(33)).assert_status(412, "stale-token");
        }
        gate.send(batch(&["1", "\"08\""]).token(33))
            .assert_status(412, "stale-token");
        gate.send(batch(&["1", "\"08\""]).token(33).chunked(4))
            .assert_status(412, "stale-token");
        gate.send(batch(&["1", "\"08\""]).token(34)).assert_ok();
        gate.send(put("/o/8", 33)).assert_status(412, "stale-token");
    }
}

#[test]
fn a_value_that_the_earlier_rule_refused_takes_no_other_id_its_old_name() {
    let (_store, mut gate) = start_with(Setup::rules(&SHOP.replace("\"order/", "\"old/")));
    gate.send(batch(&["7"]).token(34)).assert_ok();
    change(&mut gate, &untyped().replace("order.*", "*"), false);
    gate.send(batch(&["7", "\"x\""]).token(33))
        .assert_status(412, "stale-token");
    let calls =
        "{\"method\":\"order.close\",\"params\":{\"id\":7}}\n{\"method\":\"user.add\",\"params\":{\"id\":1}}";
    gate.send(post("/rpc", JSON, calls).token(33))
        .assert_status(412, "stale-token");
}

#[test]
fn an_earlier_rule_still_reads_the_body_for_its_names() {
    for by_restart in [false, true] {
        let (_store, mut gate) = start_with(Setup::rules(SHOP));
        gate.send(batch(&["7"]).token(34)).assert_ok();
        change(
            &mut gate,
            "\n      - { name: all, match: {}, resource: all, token: { header: Fencing-Token } }",
            by_restart,
        );
        gate.send(batch(&["7"]).token(33).chunked(4))
            .assert_status(412, "stale-token");
        gate.send(post("/order.php", FORM, "id=7").token(33))
            .assert_status(412, "stale-token");
        // The earlier rules have refused these, so they had no name.
        gate.send(post("/orders/batch", JSON, "{").token(34)).assert_ok();
        gate.send(put("/orders/export", 34)).assert_ok();
    }
}

#[test]
fn in_a_renamed_batch_each_id_keeps_the_token_of_its_lock() {
    let (_store, mut gate) = start_with(Setup::rules(&SHOP.replace("\"order/", "\"old/")));
    gate.send(put("/orders/7", 34)).assert_ok();
    gate.send(put("/orders/8", 5)).assert_ok();
    gate.setup.top.push(LOCKS.into());
    change(&mut gate, SHOP, false);
    let with = |tokens: &str| {
        batch(&["7", "8"])
            .token("by-lock")
            .field("Fencing-Tokens", tokens)
    };
    gate.send(with("order/7=33,order/8=50"))
        .assert_status(412, "stale-token");
    gate.send(with("order/7=50,order/8=4"))
        .assert_status(412, "stale-token");
    gate.send(with("order/7=34,order/8=5")).assert_ok();
}

#[test]
fn the_same_rules_and_a_new_route_rename_nothing() {
    let (_store, mut gate) = start_with(Setup::rules(SHOP));
    let route = "      - { name: more, match: { path: /orders/export }, resource: export, token: *token }\n";
    for by_restart in [false, true] {
        change(&mut gate, &format!("{SHOP}{route}"), by_restart);
        assert!(!gate.log().contains("forget-old-names"), "{}", gate.log());
    }
}

#[test]
fn check_against_warns_that_the_names_of_locks_stay() {
    let (_store, mut gate) = start_with(Setup::rules(&untyped()).top(LOCKS));
    let folder = gate.folder.path().to_owned();
    std::fs::copy(folder.join("fencegate.yaml"), folder.join("old.yaml")).unwrap();
    gate.setup.rules = untyped().replace("/o/{id}", "/o/{id:int}");
    let (code, said) = gate.command("check --against old.yaml");
    assert!(
        code == Some(0) && said.contains("gets wrong-lock") && said.contains("other names"),
        "{said}"
    );
}
