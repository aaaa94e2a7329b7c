//! Captures inside segments and keys, quoted text, and methods in small letters.

use super::{file, http_rules, judge, parse, redis_rules, resource_of_key};

const PASS: &str = "pass";
const UNCLEAR: &str = "ambiguous-path";

/// Asserts what a rule with this path and resource makes of each target. Other writes pass.
#[track_caller]
fn assert_paths(path: &str, resource: &str, more: &str, cases: &[(&str, &str)]) {
    let rule = format!("match: {{ path: \"{path}\" }}, resource: '{resource}'{more}");
    let (config, warnings) = parse(&file(
        "http",
        "unmatched: { writes: pass }\n    paths: lenient",
        &[&rule],
    ))
    .unwrap();
    assert_eq!(warnings, [""; 0]);
    for (target, wanted) in cases {
        assert_eq!(
            judge(http_rules(&config), "PUT", target, None),
            *wanted,
            "{path} {target}"
        );
    }
}

#[test]
fn a_capture_in_a_segment_ends_where_the_text_after_it_first_appears() {
    let days = [
        ("/t/dt=2026-01-02/a/b", "2026-01-02"),
        ("/t/dt%3D1/a", "1"),
        ("/t/dt=/a", PASS),
        ("/t/x/a", PASS),
    ];
    assert_paths("/t/dt={day}/{*rest}", "{day}", "", &days);
    let states = [
        ("/prod.tfstate", "prod"),
        ("/prod.eu.tfstate/", "prod.eu"),
        ("/a.tfstate.tfstate", "a.tfstate"),
        ("/%70rod%2etfstat%65", "prod"),
        ("/.tfstate", PASS),
        ("/a.tfstate.backup", PASS),
        ("/a.TFSTATE", PASS),
    ];
    assert_paths("/{name}.tfstate", "{name}", "", &states);
    let orders = [
        ("/order_1_a_b", "1/a_b"),
        ("/order___a", "_/a"),
        ("/order_%C3%A4_b", "ä/b"),
        ("/order_1_", PASS),
    ];
    assert_paths("/order_{id}_{part}", "{id}/{part}", "", &orders);
}

#[test]
fn the_rest_can_have_text_before_and_after_it() {
    let tables = [
        ("/a/x.csv", "x"),
        ("/a/b.csv/c/x.csv", "b.csv/c/x"),
        ("/a/x.csv/y", PASS),
        ("/a/b/.csv", UNCLEAR),
    ];
    assert_paths("/a/{*rest}.csv", "{rest}", "", &tables);
    assert_paths(
        "/logs-{*rest}",
        "{rest}",
        "",
        &[("/logs-1/a", "1/a"), ("/logs-", PASS), ("/log/a", PASS)],
    );
}

#[test]
fn a_segment_that_backends_read_in_two_ways_is_refused() {
    let segments = [
        ("/a.csv;x=1", UNCLEAR),
        ("/a.csv%3Bx", UNCLEAR),
        ("/a;.csv", UNCLEAR),
        ("/a%3Bb.csv;x", UNCLEAR),
        ("/a%2Fb.csv", UNCLEAR),
        ("/a.csv//", UNCLEAR),
        ("/a.txt;x", PASS),
    ];
    assert_paths("/{name}.csv", "all", "", &segments);
    assert_paths("/{*name}.csv", "all", "", &segments);
    assert_paths(
        "/{*name}.csv",
        "all",
        "",
        &[
            ("/a/b.csv;x", UNCLEAR),
            ("/a//b.csv", UNCLEAR),
            ("/a;x/b.csv", "all"),
        ],
    );
    assert_paths(
        "/l-{*rest}",
        "all",
        "",
        &[("/l-1//a", "all"), ("/l-//a", UNCLEAR), ("/x//a", PASS)],
    );
    assert_paths(
        "/{name}.csv",
        "{name}",
        "",
        &[("/..csv", UNCLEAR), ("/...csv", UNCLEAR), ("/....csv", "...")],
    );
}

#[test]
fn all_letter_cases_of_a_segment_are_cut_at_the_same_place() {
    // ß folds to ss, and the Kelvin sign, of three bytes, to k.
    let spellings = [
        ("/KaSSb.X", "a/sb"),
        ("/%E2%84%AAa%C3%9Fb.x", "a/sb"),
        ("/k%C3%84s%C3%96.x", "ä/ö"),
    ];
    assert_paths("/k{a}S{b}.x", "{a}/{b}", ", fold_case: true", &spellings);
}

#[test]
fn a_destination_is_cut_like_the_path() {
    let rule = "match: { path: '/{name}.tfstate' }, resource: '{name}'";
    let (config, _) = parse(&file("http", "unmatched: { writes: pass }", &[rule])).unwrap();
    for (target, destination, wanted) in [
        ("/a.tfstate", "/a.backup", "a"),
        ("/a.tfstate", "/b%2Etfstate", "unmatched-write"),
        ("/a.backup", "/a.tfstate", "unmatched-write"),
        ("/a.backup", "/a.tfstate;x", UNCLEAR),
    ] {
        assert_eq!(
            judge(http_rules(&config), "MOVE", target, Some(destination)),
            wanted,
            "{destination}"
        );
    }
}

#[test]
fn quoted_text_is_fixed_text() {
    assert_paths("/{'*'}.csv", "x", "", &[("/*.csv", "x"), ("/a.csv", PASS)]);
    assert_paths("/{'{'}{id}{'}%'}", "{id}", "", &[("/%7B1%7D%25", "1")]);
}

#[test]
fn a_capture_in_a_key_ends_at_the_text_after_it_or_at_a_colon() {
    for (keys, key, wanted) in [
        ("order_{id}_*", "order_42_items_1", Some("42")),
        ("order_{id}_*", "order_42", None),
        ("order/{id}/*", "order/urn:42/items/1", Some("urn:42")),
        ("order.{id}.state", "order.4.2.state", Some("4.2")),
        ("order.{id}.state", "order..state", None),
        ("cart:{{{id}}}:*", "cart:{42}:items", Some("42")),
        ("cart:{{{id}}}:*", "cart:42:items", None),
        ("{{user:{id}}}:*", "{user:42}:cart", Some("42")),
        ("{{{id}}}*", "{user:42}:cart", Some("user:42")),
        ("{{{id}}}.x", "{42}.x", Some("42")),
        ("a{'*?'}{id}", "a*?1", Some("1")),
        ("order:{id}*", "order:4_2:x", Some("4_2")),
        ("order:{id}:x", "order:4:2:x", None),
        ("order:{id}", "order:4:2", None),
    ] {
        let rule = format!("match: {{ keys: \"{keys}\" }}, resource: '{{id}}'");
        let (config, warnings) = parse(&file("redis", "", &[&rule])).unwrap();
        assert_eq!(warnings, [""; 0]);
        assert_eq!(
            resource_of_key(redis_rules(&config), key).as_deref(),
            wanted,
            "{keys} {key}"
        );
    }
}

#[test]
fn methods_in_small_letters_are_the_same_methods() {
    let read = |safe: &str, methods: &str| {
        let rule = format!("match: {{ methods: {methods} }}, resource: x");
        let (config, warnings) = parse(&file("http", &format!("safe_methods: {safe}"), &[&rule])).unwrap();
        let judged = ["PUT", "DELETE", "POST", "put", "GET"]
            .map(|method| judge(http_rules(&config), method, "/", None));
        (judged, config.as_json(), warnings)
    };
    let clean = read("[GET, HEAD]", "[PUT, DELETE]");
    assert_eq!(clean.0, ["x", "x", "unmatched-write", "bad-request", "x"]);
    assert_eq!(read("[get, Head]", "[put, Delete]"), clean);
}
