//! Encoded slashes, other methods, quoted values, and the fixed text of a rule that spares requests a fence.

use super::{FORM, JSON, SHOP, Shop, post};
use crate::harness::gate::{Setup, ask};
use crate::harness::pages;

#[test]
fn a_kept_slash_is_a_character_of_its_segment() {
    let rule = "
      - { name: package, match: { path: '/{name}' }, resource: 'package/{name}', token: { header: Fencing-Token } }";
    let write = |target| ask("PUT", target).body("v");
    Shop::with(rule).assert_refuses(write("/@team%2fx"), "ambiguous-path", "encoded_slashes: keep");
    let shop = Shop::new(Setup::rules(rule).listener("encoded_slashes: keep"));
    for target in ["/@team%2fx", "/%40team%2Fx"] {
        shop.assert_raises(write(target), &["package/@team%2Fx"]);
    }
    assert_eq!(shop.store.journal()[0].target, "/@team%2fx");
    shop.assert_refuses(write("/a%2F..%2Fb"), "ambiguous-path", ".. segment");
}

#[test]
fn the_manuals_rules_give_both_spellings_of_a_package_one_resource() {
    let manual = std::fs::read_to_string(pages::at("docs/rules.md")).unwrap();
    let rules = manual
        .lines()
        .filter(|line| line.starts_with("- { name: package"));
    let rules: String = rules.map(|line| format!("\n      {line}")).collect();
    for rules in [
        rules.clone(),
        rules.replace("{ name:", "{ fold_case: true, name:"),
    ] {
        let shop = Shop::new(Setup::rules(&rules).listener("encoded_slashes: keep"));
        for target in [
            "/@team%2fx",
            "/@team%2Fx/-rev/1",
            "/@team/x",
            "/@team/x/-/x-1.0.0.tgz/-rev/1",
        ] {
            shop.assert_raises(ask("DELETE", target), &["package/@team%2Fx"]);
        }
    }
}

#[test]
fn an_allowed_override_is_fenced_under_both_methods() {
    let rules = "
      - { name: post, match: { path: /a, methods: [POST] }, resource: post, token: &token { header: Fencing-Token } }
      - { name: patch, match: { path: /a, methods: [PATCH] }, resource: patch, token: *token }
      - { name: login, match: { path: /login, methods: [POST] }, action: pass }
      - { name: gone, match: { path: /page, methods: [DELETE] }, captures: { id: { form: id } }, resource: 'gone/{id}', token: *token }
      - { name: page, match: { path: /page }, resource: page, token: *token }";
    let over = |method, target, other| ask(method, target).field("X-HTTP-Method-Override", other);
    let in_form = || post("/page", FORM, "id=7&_method=delete");
    let strict = Shop::with(rules);
    for request in [over("POST", "/a", "PATCH"), in_form(), in_form().chunked(4)] {
        strict.assert_refuses(request, "method-override", "method_override: allow");
    }
    strict.assert_raises(post("/page", FORM, "id=7&_method=post"), &["page"]);

    let shop = Shop::new(Setup::rules(rules).listener("method_override: allow"));
    shop.assert_raises(over("POST", "/a", "patch"), &["patch", "post"]);
    shop.assert_raises(post("/a?_method=PATCH", JSON, "{}"), &["patch", "post"]);
    shop.assert_raises(in_form(), &["gone/7", "page"]);
    shop.assert_raises(in_form().chunked(4), &["gone/7", "page"]);
    shop.assert_refuses(over("POST", "/login", "DELETE"), "unmatched-write", "no rule");
    shop.assert_refuses(
        over("POST", "/a", "PATCH, PUT"),
        "method-override",
        "name one method",
    );
    shop.assert_refuses(over("POST", "/a", "trace"), "method-override", "TRACE");
    for (method, other) in [("GET", "PATCH"), ("POST", "GET")] {
        shop.gate
            .send(over(method, "/a", other))
            .assert_status(428, "missing-token");
    }
}

#[test]
fn a_quoted_value_matches_as_without_its_quotes() {
    // So many rules get an index.
    let many = (0..40).map(|n| {
        format!("\n      - {{ name: r{n}, match: {{ headers: {{ SOAPAction: 'urn:{n}' }} }}, action: deny }}")
    });
    for others in [String::new(), many.collect()] {
        let shop = Shop::with(&format!(
            "{others}
      - {{ name: a, match: {{ headers: {{ SOAPAction: 'urn:close' }} }}, resource: a, token: &token {{ header: Fencing-Token }} }}
      - {{ name: b, match: {{ headers: {{ SOAPAction: '\"urn:open\"' }} }}, resource: b, token: *token }}"
        ));
        let action = |value| ask("POST", "/soap").field("SOAPAction", value);
        for (value, resource) in [
            ("urn:close", "a"),
            ("\"urn:close\"", "a"),
            ("urn:open", "b"),
            ("\"urn:open\"", "b"),
        ] {
            shop.assert_raises(action(value), &[resource]);
        }
        shop.assert_refuses(action("\"URN:close\""), "bad-request", "SOAPAction");
    }
}

#[test]
fn a_rule_that_spares_a_request_takes_only_the_plain_spelling() {
    let shop = Shop::with(&format!(
        "{SHOP}
      - {{ name: quote, match: {{ path: '/orders/{{id}}/quote', methods: [POST] }}, action: pass }}
      - {{ name: price, match: {{ path: '/orders/{{id}}/{{kind}}:preis ä' }}, safe_methods: [POST], reads: ignore, resource: none, token: *token }}
      - {{ name: action, match: {{ path: '/orders/{{id:int}}/{{action}}' }}, resource: 'order/{{id}}', token: *token }}"
    ));
    for target in [
        "/orders/7/quote",
        "/orders/%37/quote",
        "/orders/7/%61:preis%20%C3%A4",
    ] {
        shop.assert_raises(ask("POST", target), &[]);
    }
    for target in [
        "/orders/7/%71uote",
        "/%6Frders/7/quote",
        "/orders/7/a%3Apreis%20%C3%A4",
    ] {
        shop.assert_raises(ask("POST", target), &["order/7"]);
    }
}
