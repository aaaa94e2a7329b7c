//! Tests of which gates may be active at the same time. Two gates must give the same requests a resource name in
//! common, and their tokens must be comparable.

use super::{AgreementOccasion, RulesProposal};
use crate::config;
use crate::gate::{GateConfig, entry};
use crate::protocols::http::Http;
use crate::protocols::redis::Redis;
use crate::protocols::sql::SqlProtocol;
use crate::protocols::sql::mysql::Mysql;
use crate::protocols::sql::postgres::Postgres;
use crate::protocols::tcp::Tcp;
use crate::server::declaration::{GateDeclaration, LISTS_BYTES_MAX};
use crate::server::succession::inherit;

fn parse(text: &str) -> config::LoadResult<Box<dyn crate::gate::AnySettings>> {
    let protocols = [
        entry::<Http>(),
        entry::<Tcp>(),
        entry::<Redis>(),
        entry::<SqlProtocol<Postgres>>(),
        entry::<SqlProtocol<Mysql>>(),
    ];
    config::parse("test.yaml", text, &|_| None, &protocols.each_ref())
}

fn gate(listeners: &[String]) -> GateConfig {
    let text = format!("store: {{ kind: memory }}\nlisteners: [{}]", listeners.join(", "));
    let config = parse(&text).unwrap_or_else(|problems| panic!("{problems}")).0;
    declared(&config);
    config
}

fn listener(name: &str, port: u16, backend: u16, rules: &[String]) -> String {
    format!(
        "{{ name: {name}, bind: '127.0.0.1:{port}', upstream: {{ url: 'http://store:{backend}' }}, rules: [{}] }}",
        rules.join(", ")
    )
}

fn rule(folder: &str, resource: &str) -> String {
    format!(
        "{{ name: {folder}, match: {{ path: '/{folder}/{{id}}' }}, resource: '{resource}/{{id}}', token: {{ header: T }} }}"
    )
}

fn with_rules(rules: &[String]) -> GateConfig {
    gate(&[listener("main", 80, 9000, rules)])
}

fn reloaded(before: &GateConfig, listeners: &[String]) -> GateConfig {
    let after = gate(listeners);
    inherit(&after.listeners, &before.listeners);
    after
}

fn declared(config: &GateConfig) -> GateDeclaration {
    GateDeclaration::of(config, &config.as_json())
}

fn objection(config: &GateConfig, text: &str) -> Option<String> {
    let proposal = RulesProposal::new(declared(config), config, AgreementOccasion::Start);
    proposal.objection(text).map(|objection| objection.to_string())
}

/// Whether the gates can run together. The result must not depend on which gate makes the comparison.
#[track_caller]
fn agree(one: &GateConfig, other: &GateConfig) -> bool {
    let asked = |(new, old): (&GateConfig, &GateConfig)| {
        RulesProposal::new(declared(new), new, AgreementOccasion::Reload).objection(&declared(old).text())
    };
    let responses = [(one, other), (other, one)].map(asked);
    assert_eq!(responses[0].is_none(), responses[1].is_none(), "{responses:?}");
    responses[0].is_none()
}

#[test]
fn harmless_differences_are_no_objection() {
    let a = rule("a", "a");
    let b = rule("b", "b");
    let first = with_rules(&[a.clone(), b.clone()]);
    let with = |keys: &str| a.replace("name: a,", &format!("name: other, {keys},"));
    for rules in [
        vec![b.clone(), a.clone()],
        vec![a.clone(), b.clone(), rule("c", "c")],
        vec![a.clone()],
        vec![with(
            "missing: pass, drain_timeout: 5m, allow: { cidr: [10.0.0.0/8] }",
        )],
        vec![with("mode: observe")],
        vec![a.replace("header: T", "header: [T, U], max_step: 5")],
        vec![a.replace("header: T", "header: T, format: hex")],
    ] {
        assert!(agree(&first, &with_rules(&rules)), "{rules:?}");
    }
    let both = [a, b];
    for listeners in [
        vec![listener("main", 81, 9001, &both)],
        vec![listener("renamed", 81, 9000, &both)],
        vec![
            listener("new", 81, 9000, &[rule("a", "other")]),
            listener("main", 80, 9000, &both),
        ],
        vec![listener("unrelated", 81, 9001, &[rule("a", "other")])],
    ] {
        assert!(agree(&first, &gate(&listeners)), "{listeners:?}");
    }
}

#[test]
fn a_new_rule_for_a_folder_is_harmless_only_with_the_resource_of_its_keys() {
    let keys = rule("a", "a")
        .replace("/a/{id}", "/a/{id}/{*key}")
        .replace("name: a", "name: keys");
    let first = with_rules(std::slice::from_ref(&keys));
    assert!(agree(&first, &with_rules(&[rule("a", "a"), keys.clone()])));
    assert!(!agree(&first, &with_rules(&[rule("a", "other"), keys])));
}

#[test]
fn other_names_for_the_same_requests_are_an_objection() {
    let a = rule("a", "a");
    let renamed = [rule("a", "other")];
    let first = with_rules(std::slice::from_ref(&a));
    let narrower = rule("b", "b").replace("/b/{id}", "/a/x{id}");
    for listeners in [
        vec![listener("main", 80, 9000, &renamed)],
        vec![listener("main", 81, 9001, &renamed)],
        vec![listener("same-port", 80, 9001, &renamed)],
        vec![listener("same-backend", 81, 9000, &renamed)],
        vec![listener("main", 80, 9000, &[narrower, a.clone()])],
        vec![listener(
            "main",
            80,
            9000,
            &[a.replace("name: a,", "name: a, fold_case: true,")],
        )],
    ] {
        assert!(!agree(&first, &gate(&listeners)), "{listeners:?}");
        assert!(agree(&first, &reloaded(&first, &listeners)), "{listeners:?}");
    }
    let two = with_rules(&[a, rule("b", "b")]);
    let moved = [
        listener("main", 80, 9000, &[rule("b", "b")]),
        listener("new", 81, 9000, &renamed),
    ];
    assert!(!agree(&two, &gate(&moved)) && agree(&two, &reloaded(&two, &moved)));
    let why = objection(&first, &declared(&with_rules(&renamed)).text()).unwrap();
    assert!(
        why.contains("listener \"main\"") && why.contains("reload"),
        "{why}"
    );
}

#[test]
fn a_gate_with_both_names_agrees_with_either_but_not_with_a_third() {
    let rules = |resource| [listener("main", 80, 9000, &[rule("a", resource)])];
    let old = gate(&rules("old"));
    let new = gate(&rules("new"));
    let both = reloaded(&old, &rules("new"));
    let still_both = reloaded(&both, &rules("new"));
    for other in [&old, &new, &both] {
        assert!(agree(&both, other) && agree(&still_both, other));
    }
    let text = declared(&both).text();
    assert!(objection(&old, &text).is_none(), "a start with the old names");
    assert!(objection(&new, &text).is_none(), "the memo has the old names");
    let mut without_lists = declared(&both);
    without_lists.lists.remove(&without_lists.states[0][0].earlier[0]);
    let objected = objection(&new, &without_lists.text());
    assert!(objected.unwrap().contains("earlier names"));
    assert!(!agree(&both, &gate(&rules("third"))));
    assert!(!agree(&both, &reloaded(&old, &rules("third"))));
}

#[test]
fn earlier_names_count_only_if_they_are_for_all_requests_of_the_other_gate() {
    let old = with_rules(&[rule("a", "a")]);
    let rules = [rule("a", "new-a"), rule("b", "new-b")];
    let both = reloaded(&old, &[listener("main", 80, 9000, &rules)]);
    assert!(!agree(&both, &with_rules(&[rule("a", "a"), rule("b", "b")])));
    assert!(!agree(&both, &with_rules(&[rule("b", "b")])));
}

#[test]
fn during_a_reload_both_states_count() {
    let old = with_rules(&[rule("a", "a")]);
    let new = with_rules(&[rule("b", "b")]);
    let text = declared(&new).after(&declared(&old)).text();
    for folder in ["a", "b"] {
        assert!(objection(&with_rules(&[rule(folder, folder)]), &text).is_none());
        assert!(objection(&with_rules(&[rule(folder, "other")]), &text).is_some());
    }
}

#[test]
fn another_kind_of_token_is_an_objection_in_every_protocol() {
    let numbers = with_rules(&[rule("a", "a")]);
    let pairs = "{ name: raw, protocol: tcp, bind: '127.0.0.1:81', upstream: { url: 'tcp://store:1' }, \
        rules: [{ name: r, resource: a/1, token: { preface: true, format: pair } }] }";
    assert!(agree(&numbers, &gate(&[pairs.replace("a/1", "b/1")])));
    let pairs = gate(&[pairs.to_owned()]);
    assert!(!agree(&numbers, &pairs));
    let why = objection(&numbers, &declared(&pairs).text()).unwrap();
    assert!(why.contains("\"raw\" has pairs"), "{why}");
}

#[test]
fn a_text_that_is_not_understood_is_an_objection() {
    let config = with_rules(&[rule("a", "a")]);
    let text = declared(&with_rules(&[rule("b", "b")])).text();
    assert!(objection(&config, &text).is_none());
    for wrong in [
        String::new(),
        "{}".into(),
        r#"{"format":1,"states":[],"lists":{}}"#.into(),
        text.replace("\"format\":1", "\"format\":2"),
        text.replace("\"path\"", "\"key_of_a_newer_version\""),
        text[..text.len() - 1].into(),
    ] {
        assert!(objection(&config, &wrong).is_some(), "{wrong}");
    }
}

#[test]
fn rules_that_do_not_fit_into_the_text_can_still_be_reloaded() {
    let rules = |last: &str| {
        let long = |n| rule(&format!("f{n}"), &format!("{n}{}", "x".repeat(400)));
        let rules: Vec<_> = (0..300).map(long).chain([rule("a", last)]).collect();
        [listener("main", 80, 9000, &rules)]
    };
    let old = gate(&rules("old"));
    let new = gate(&rules("new"));
    let text = declared(&old).text();
    assert!(text.len() < LISTS_BYTES_MAX);
    assert_eq!(objection(&old, &text), None);
    assert!(objection(&new, &text).unwrap().contains("KiB"));
    let both = reloaded(&old, &rules("new"));
    let proposal = RulesProposal::new(
        declared(&both).after(&declared(&old)),
        &both,
        AgreementOccasion::Reload,
    );
    assert_eq!(proposal.objection(&text), None);
    assert_eq!(proposal.objection(&declared(&both).text()), None);
    let forgetting = RulesProposal::new(declared(&new), &new, AgreementOccasion::ForgetOldNames);
    assert_eq!(forgetting.objection(&declared(&both).text()), None);
}

/// Gates of other versions read this text. So a new key of `match` or `token` must be left out at its default.
#[test]
fn the_text_has_no_default_and_nothing_that_names_do_not_depend_on() {
    let rule = rule("a", "a").replace("name: a,", "name: a, allow: { cidr: [10.0.0.0/8] },");
    let text: serde_json::Value = serde_json::from_str(&declared(&with_rules(&[rule])).text()).unwrap();
    let digest = text["states"][0][0]["rules"].as_str().unwrap();
    let expected = serde_json::json!({
        "format": 1,
        "states": [[{
            "name": "main", "protocol": "http", "port": 80, "upstream": "http://store:9000", "rules": digest, "earlier": [],
            "reading": { "s3": [null], "locks": [], "others": {
                "paths": "strict", "format: hex": null, "safe_methods": ["GET", "HEAD", "OPTIONS", "PROPFIND", "REPORT", "SEARCH"],
            } },
        }]],
        "lists": { digest: {
            "protocol": "http",
            "rules": [{ "match": { "path": "/a/{id}" }, "resource": "a/{id}", "token": { "header": "T" } }],
            "names": [{ "resource": "a/{id}", "parts": [{ "text": "a/" }, "segment"], "fold_case": false, "pairs": false }],
        } },
    });
    assert_eq!(text, expected);
}

#[test]
fn declared_rules_are_read_back_with_the_same_names_in_every_protocol() {
    let odd = r#"
store: { kind: memory }
listeners:
  - { name: none, bind: ":1", upstream: { url: "http://a:9" } }
  - name: http
    bind: ":2"
    upstream: { url: "http://a:9" }
    rules:
      - { name: deny, match: { methods: [POST], query: { delete: "", mode: enforce } }, action: deny }
      - name: odd
        match: { path: "/$${x}/é/{*rest}", host: [a.test, "*.b.test"], headers: { X-A: "\"a\" #: $${B} 😀", X-B: "false" } }
        fences:
          - { resource: "$${x}", token: { cookie: t, pattern: '^t=(\d+)$', max_step: 4 } }
          - { resource: "to/{x}", token: { query: t, format: pair }, path_from: { header: Destination } }
  - name: tcp
    protocol: tcp
    bind: ":3"
    upstream: { url: "tcp://a:9" }
    rules: [{ name: r, resource: { proxy_tlv: 0xE0 }, token: { proxy_tlv: 225 } }]
  - name: mysql
    protocol: mysql
    bind: ":4"
    upstream: { url: "tcp://a:9" }
    rules:
      - { name: no, match: { user: root }, action: deny }
      - { name: r, resource: "m/{database}", token: { user: true, pattern: '\.(\d+)$', strip: true }, fold_case: true }
  - name: postgres
    protocol: postgres
    bind: ":5"
    upstream: { url: "tcp://a:9" }
    rules: [{ name: r, resource: { startup_option: a.b }, token: { startup_option: a.c, format: pair }, scope: transaction, mode: observe }]
"#;
    let mut configs = Vec::new();
    for listener in odd.split("\n  - ").skip(1) {
        let text = format!("store: {{ kind: memory }}\nlisteners:\n  - {listener}");
        configs.push(parse(&text).unwrap_or_else(|problems| panic!("{problems}")).0);
    }
    let examples = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/config")).unwrap();
    let examples = examples.filter_map(|file| std::fs::read_to_string(file.unwrap().path()).ok());
    configs.extend(examples.filter_map(|text| Some(parse(&text).ok()?.0)));
    assert!(configs.len() > 12);
    for config in configs {
        let declaration = declared(&config);
        for (one, listener) in config.listeners.iter().zip(&declaration.states[0]) {
            let text = declaration.lists[&listener.rules].configuration(None);
            let read = parse(&text)
                .unwrap_or_else(|problems| panic!("{problems}\n{text}"))
                .0;
            let rules = |config: &GateDeclaration, digest: &str| {
                serde_json::json!(config.lists[digest])["rules"].clone()
            };
            let again = declared(&read);
            assert_eq!(
                rules(&again, &again.states[0][0].rules),
                rules(&declaration, &listener.rules)
            );
            assert!(one.settings.parser()(&text).is_some());
        }
    }
}

#[test]
fn a_gate_that_observes_a_database_without_rules_runs_beside_one_with_rules() {
    for protocol in ["postgres", "mysql"] {
        let with = |keys: &str| {
            gate(&[format!(
                "{{ name: db, protocol: {protocol}, bind: '127.0.0.1:1', upstream: {{ url: 'tcp://db:2' }}, mode: observe, {keys} }}"
            )])
        };
        let rules = "rules: [{ name: all, resource: db, token: { user: true, pattern: '-(.+)' } }]";
        assert!(agree(&with("rules: []"), &with(rules)), "{protocol}");
    }
}
