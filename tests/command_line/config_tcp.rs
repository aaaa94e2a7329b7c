//! The keys of a TCP listener: valid and invalid values, and the places of the problems.

use std::time::Duration;

use fencegate::internals::config::ConfigProblem;
use fencegate::internals::decide::rules::{MissingTokenPolicy, RuleMode, TcpResource, TcpToken};
use fencegate::internals::gate::GateConfig;
use fencegate::internals::protocols;
use fencegate::internals::protocols::tcp::{ProxyProtocol, TcpSettings};
use fencegate::internals::server::admin::EffectiveConfig;

const SMALL: &str = r#"store: { kind: memory }
listeners:
  - name: any
    protocol: tcp
    bind: "127.0.0.1:7001"
    upstream: { url: "tcp://127.0.0.1:7000", settle_after: 30s }
    rules:
      - { name: r, resource: { proxy_tlv: 0xE0 }, token: { proxy_tlv: 0xE1 } }
"#;

const RULE: &str = "resource: { proxy_tlv: 0xE0 }, token: { proxy_tlv: 0xE1 }";

fn parse(text: &str) -> Result<(GateConfig, Vec<ConfigProblem>), Vec<String>> {
    protocols::parse("f", text, &|_| None)
        .map_err(|problems| problems.0.iter().map(ToString::to_string).collect())
}

fn small_with(from: &str, to: &str) -> String {
    assert!(SMALL.contains(from), "{from}");
    SMALL.replacen(from, to, 1)
}

fn tcp(config: &GateConfig) -> &TcpSettings {
    config.listeners[0].settings.as_any().downcast_ref().unwrap()
}

#[track_caller]
fn assert_refused(from: &str, to: &str, words: &str) {
    let found = parse(&small_with(from, to)).unwrap_err();
    assert!(found.len() == 1 && found[0].contains(words), "{to}: {found:#?}");
}

#[test]
fn what_is_left_out_has_its_default() {
    let (config, _) = parse(SMALL).unwrap();
    let (listener, settings) = (&config.listeners[0].listener, tcp(&config));
    let keys = &settings.keys;
    assert!(settings.accept_proxy && listener.tls.is_none());
    assert_eq!(keys.upstream.proxy_protocol, ProxyProtocol::None);
    assert_eq!(listener.upstream.to_string(), "tcp://127.0.0.1:7000");
    assert_eq!(keys.limits.idle_timeout, None);
    assert_eq!(
        (
            keys.limits.header_timeout,
            keys.limits.max_header_bytes,
            keys.limits.max_waiting
        ),
        (Duration::from_secs(10), 65_536, 1024)
    );
    let rule = &settings.rule;
    assert_eq!(
        (rule.missing, rule.mode, rule.drain_timeout),
        (
            MissingTokenPolicy::Deny,
            RuleMode::Enforce,
            Duration::from_secs(30 + 5)
        )
    );
    assert_eq!(rule.fences[0].resource, TcpResource::Tlv(0xe0));
    assert_eq!(rule.fences[0].token, TcpToken::Tlv(0xe1));
    let (config, _) = parse(&small_with(", settle_after: 30s", "")).unwrap();
    assert_eq!(config.settle_after_max(), Duration::from_secs(60));
}

#[test]
fn a_resource_is_a_name_a_tlv_or_the_preface() {
    let (config, _) = parse(&small_with(
        RULE,
        "resource: db/main, token: { preface: true, max_step: 5 }",
    ))
    .unwrap();
    let listener = tcp(&config);
    assert!(!listener.accept_proxy);
    assert_eq!(
        listener.rule.fences[0].resource,
        TcpResource::Fixed("db/main".into())
    );
    assert_eq!(listener.rule.fences[0].max_step, Some(5));
    let (config, _) = parse(&small_with(
        RULE,
        "resource: { preface: true }, token: { preface: true, format: pair }",
    ))
    .unwrap();
    assert_eq!(tcp(&config).rule.fences[0].resource, TcpResource::Preface);
    let (config, _) = parse(&small_with(
        RULE,
        "fences: [{ resource: a, token: { proxy_tlv: 0xE1 } }, { resource: { proxy_tlv: 0xE2 }, token: { proxy_tlv: 0xE3 } }]",
    ))
    .unwrap();
    assert_eq!(tcp(&config).rule.fences.len(), 2);
}

#[test]
fn keys_of_another_protocol_are_refused_by_its_name() {
    for (from, to, words) in [
        (
            "bind:",
            "errors: s3\n    bind:",
            "f:5:5: unknown key \"listeners[0].errors\"; it is for protocol: http, and this listener's is tcp",
        ),
        (
            "settle_after",
            "response_timeout: 3s, settle_after",
            "it is for protocol: http",
        ),
        (
            "name: r",
            "name: r, match: { path: /a }",
            "it is for protocol: http",
        ),
        (
            "proxy_tlv: 0xE1",
            "proxy_tlv: 0xE1, header: X",
            "it is for protocol: http",
        ),
        (
            "proxy_tlv: 0xE1",
            "proxy_tlv: 0xE1, connection: true",
            "it is for protocol: redis",
        ),
        ("tcp://", "http://", "write it as tcp://HOST:PORT or unix:/PATH"),
        (
            "settle_after",
            "proxy_protocol: v2, tls: {}, settle_after",
            "f:6:46: listeners[0].upstream.proxy_protocol can't be v2",
        ),
        (
            "\"tcp://127.0.0.1:7000\"",
            "\"unix:/run/s\", tls: {}",
            "tls is for a store with https:// or tcp://",
        ),
        (
            "tcp://127.0.0.1:7000",
            "tcp://127.0.0.1",
            "is not the URL of a store",
        ),
        (
            "tcp://127.0.0.1:7000",
            "tcp://127.0.0.1:7001",
            "the listener's own address",
        ),
    ] {
        assert_refused(from, to, words);
    }
    let http = SMALL
        .replace("protocol: tcp", "protocol: http")
        .replace("tcp://", "http://")
        .replace(
            RULE,
            "match: { path: /a }, resource: a, token: { header: X, proxy_tlv: 0xE1 }",
        );
    let found = parse(&http).unwrap_err();
    assert!(
        found.len() == 1
            && found[0].contains("it is for protocol: tcp or postgres or mysql, and this listener's is http"),
        "{found:?}"
    );
}

#[test]
fn what_could_not_be_meant_is_refused() {
    for (to, words) in [
        (
            "resource: { proxy_tlv: 0xE0 }, token: { proxy_tlv: 0xE0 }",
            "the same TLV",
        ),
        (
            "resource: { proxy_tlv: 0xE0 }, token: { preface: true }",
            "take both from TLVs, or both from the preface",
        ),
        (
            "resource: { preface: true }, token: { proxy_tlv: 0xE0 }",
            "take both from TLVs, or both from the preface",
        ),
        (
            "resource: { proxy_tlv: 0xE0, preface: true }, token: { proxy_tlv: 0xE1 }",
            "together with proxy_tlv; keep one of them",
        ),
        (
            "resource: { proxy_tlv: 0x100 }, token: { proxy_tlv: 0xE1 }",
            "not the kind of a TLV",
        ),
        (
            "resource: { proxy_tlv: 3 }, token: { proxy_tlv: 0xE1 }",
            "checksum",
        ),
        (
            "resource: \"{a}\", token: { proxy_tlv: 0xE1 }",
            "nothing is captured here",
        ),
        (
            "resource: \"\", token: { proxy_tlv: 0xE1 }",
            "not the name of a resource",
        ),
        ("resource: a", "lacks the key \"token\""),
        ("token: { proxy_tlv: 0xE1 }", "lacks the key \"resource\""),
        (
            "resource: a, token: { preface: false }",
            "write true, or leave the key out",
        ),
        (
            "resource: a, token: { format: hex }",
            "lacks the key \"proxy_tlv\", or preface: true",
        ),
        ("resource: [a], token: { preface: true }", "must be a name"),
        (
            "fences: [{ resource: a, token: { preface: true } }, { resource: b, token: { preface: true } }]",
            "a session has only one preface",
        ),
        ("missing: pass", "names nothing to fence"),
    ] {
        assert_refused(RULE, to, words);
    }
    assert_refused("bind:", "accept_proxy: false\n    bind:", "the rule reads a TLV");
    let second = "      - { name: s, resource: a, token: { proxy_tlv: 0xE1 } }\n";
    let found = parse(&(SMALL.to_owned() + second)).unwrap_err();
    assert!(
        found.len() == 1 && found[0].contains("protocol: tcp can have only one"),
        "{found:?}"
    );
    let none = SMALL.split_once("    rules:").unwrap().0;
    assert!(parse(none).unwrap_err()[0].contains("lacks the key \"rules\""));
}

#[test]
fn a_resource_of_two_protocols_has_one_format() {
    let other = r#"  - name: web
    bind: "127.0.0.1:8080"
    upstream: { url: "http://127.0.0.1:9000" }
    rules:
      - { name: w, match: { path: "/{a}" }, resource: "x/{a}", token: { header: T, format: hex } }
"#;
    let found = parse(&(SMALL.to_owned() + other)).unwrap_err();
    assert!(
        found.len() == 1 && found[0].contains("the token formats differ"),
        "{found:?}"
    );
    let fixed = small_with(RULE, "resource: y, token: { preface: true }");
    assert!(parse(&(fixed + other)).is_ok());
}

#[test]
fn what_it_runs_with_is_shown_as_it_is_written() {
    let text = small_with(
        RULE,
        "resource: db, token: { preface: true, format: hex }, missing: pass, mode: observe",
    )
    .replace("settle_after: 30s", "settle_after: 30s, proxy_protocol: v2");
    let (config, _) = parse(&text).unwrap();
    let json = EffectiveConfig::of(&config).json;
    let listener = &json["listeners"][0];
    assert_eq!(listener["protocol"], "tcp");
    assert_eq!(listener["upstream"]["url"], "tcp://127.0.0.1:7000");
    assert_eq!(listener["upstream"]["proxy_protocol"], "v2");
    let rule = &listener["rules"][0];
    assert_eq!(
        (&rule["missing"], &rule["mode"]),
        (&"pass".into(), &"observe".into())
    );
    assert_eq!(rule["resource"], "db");
    assert_eq!(rule["token"]["preface"], true);
    assert_eq!(rule["token"]["format"], "hex");
}
