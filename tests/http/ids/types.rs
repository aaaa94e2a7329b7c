//! Types in a path, and `required`.

use super::{SHOP, Shop, batch};
use crate::harness::gate::{Ask, Setup, ask, put, start_with};
use crate::harness::redis::{self, Client, assert_contains};

const LOCKS: &str = "locks: [{ name: orders, lock: 'order/{id}', resource: 'order/{id}', required: true }]";

fn write(target: &str) -> Ask {
    ask("PUT", target).body("v")
}

#[test]
fn all_spellings_of_an_id_in_a_path_have_one_resource() {
    let shop = Shop::with(&format!(
        "{SHOP}
      - {{ name: file, match: {{ path: '/orders/{{id:int}}.json' }}, resource: 'order/{{id}}', token: *token }}
      - {{ name: user, match: {{ path: '/users/{{id:uuid}}' }}, resource: 'user/{{id}}', token: *token }}"
    ));
    for id in ["7", "007", "%37", "+7", "%207", "7/", "07.json"] {
        shop.assert_raises(write(&format!("/orders/{id}")), &["order/7"]);
    }
    let name = "user/0a1b2c3d-0000-4e5f-8a6b-0123456789ab";
    shop.assert_raises(write("/users/0A1B2C3D00004E5F8A6B0123456789AB"), &[name]);
    shop.assert_refuses(write("/users/1-2-3-4-5"), "bad-request", "needs a UUID");
    shop.assert_refuses(write("/orders/7;v=1"), "ambiguous-path", "has a ;");
}

#[test]
fn a_write_with_another_type_goes_on_only_to_fixed_text() {
    let rest = "      - { name: rest, match: { path: '/orders/{*rest}' }, resource: rest, token: *token }";
    for setup in [
        Setup::rules(&format!("{SHOP}{rest}")),
        Setup::rules(SHOP).listener("unmatched: { writes: pass }"),
    ] {
        let shop = Shop::new(setup);
        for id in ["update", "7.0", "0x7", "7abc", "1e1", "%D9%A7"] {
            shop.assert_refuses(
                write(&format!("/orders/{id}")),
                "bad-request",
                "needs a whole number",
            );
        }
        shop.assert_raises(batch(&["7"]), &["order/7"]);
    }
    Shop::with(SHOP).assert_raises(ask("GET", "/orders/search"), &[]);
}

#[test]
fn a_typed_rule_that_observes_refuses_nothing_and_hides_no_rule() {
    let typed = "
      - { name: typed, mode: observe, match: { path: '/o/{id:int}' }, resource: 'seen/{id}', token: { header: Fencing-Token } }";
    let alone = Shop::with(typed);
    alone.assert_raises(write("/o/x"), &[]);
    alone.gate.wait_for_log("needs a whole number");
    let rest = "
      - { name: rest, match: { path: '/o/{*rest}' }, resource: rest, token: { header: Fencing-Token } }";
    Shop::with(&format!("{typed}{rest}")).assert_raises(write("/o/x"), &["rest"]);
}

#[test]
fn a_required_lock_must_be_named_in_its_plain_spelling() {
    let shop = Shop::new(Setup::rules(SHOP).top(LOCKS));
    let under = |lock: &str| write("/orders/007").field("Fencing-Lock", lock);
    shop.assert_raises(under("order/7"), &["order/7"]);
    shop.assert_refuses(
        under("order/007"),
        "wrong-lock",
        "belongs to the lock \"order/7\"",
    );
    shop.assert_refuses(write("/orders/7"), "wrong-lock", "required: true");
    shop.assert_refuses(
        batch(&["7", "8"]).field("Fencing-Lock", "order/7"),
        "wrong-lock",
        "order/8",
    );
    shop.gate
        .send(write("/orders/7"))
        .assert_status(428, "missing-token");
    shop.assert_raises(ask("GET", "/orders/7"), &[]);
    shop.assert_raises(
        ask("GET", "/orders/7").field("Fencing-Lock", "order/7"),
        &["order/7"],
    );

    let with = |tokens: &str| {
        batch(&["7", "8"])
            .token("by-lock")
            .field("Fencing-Tokens", tokens)
    };
    shop.gate.send(with("order/7=200,order/8=5")).assert_ok();
    shop.gate
        .send(with("order/7=200,order/8=4"))
        .assert_status(412, "stale-token");
    shop.gate
        .send(with("order/7=200,order/9=5"))
        .assert_status(403, "wrong-lock");
}

#[test]
fn required_holds_for_writes_without_a_token_and_in_redis() {
    let rule = "
      - { name: o, missing: pass, match: { path: '/{kind}/{id}' }, resource: '{kind}/{id}', token: { header: Fencing-Token } }";
    let (_store, gate) = start_with(Setup::rules(rule).top(LOCKS));
    gate.send(write("/order/7")).assert_status(403, "wrong-lock");
    gate.send(put("/user/7", 1)).assert_ok();

    let rule = "
      - { name: o, match: { keys: '{kind}:{id}' }, resource: '{kind}/{id}', token: { connection: true } }";
    let (_server, gate) = redis::start_with(redis::setup(rule).top(LOCKS));
    let mut client = Client::holder(&gate, 34);
    client.send_all(&["SET user:7 a", "SET user:8 a", "SET order:7 a"]);
    let replies = client.replies(3);
    assert_eq!(replies[..2], ["+OK", "+OK"]);
    assert_contains(&replies[2], &["-FENCED", "required: true"]);
}
