//! Rules with conditions on host, header fields and query fields.

use super::{TOKEN, ask, ask_at, field, refusal_binds, request, rule, set, xorshift};
use crate::decide::rules::{
    AnyRule, HeadMatch, HostPattern, HttpRule, HttpRules, RequestConditions, RuleAction, RuleMode,
    UnmatchedPolicy, ValuePattern,
};

fn conditions(hosts: &[&str], headers: &[(&str, &str)], query: &[(&str, &str)]) -> RequestConditions {
    let pairs = |pairs: &[(&str, &str)]| {
        let read = |(name, value): &(&str, &str)| ((*name).into(), ValuePattern::parse(value).unwrap());
        pairs.iter().map(read).collect()
    };
    RequestConditions {
        hosts: hosts.iter().map(|h| HostPattern::parse(h).unwrap()).collect(),
        headers: pairs(headers),
        query: pairs(query),
    }
}

fn on_query(query: &[(&str, &str)]) -> RequestConditions {
    conditions(&[], &[], query)
}

fn with(rule: HttpRule, conditions: RequestConditions) -> HttpRule {
    HttpRule { conditions, ..rule }
}

/// Resources are `first/…` if the conditions hold, and otherwise `second/…`.
fn two(conditions: RequestConditions) -> HttpRules {
    set(vec![
        with(rule("/{a}", "first/{a}"), conditions),
        rule("/{a}", "second/{a}"),
    ])
}

#[test]
fn a_rule_takes_only_its_hosts() {
    let rules = two(conditions(&["store.test", "*.b.test", "c.test:81"], &[], &[]));
    for (host, verdict) in [
        ("store.test", "first/x=7"),
        ("STORE.test.:8080", "first/x=7"),
        ("a.b.test", "first/x=7"),
        ("b.test", "second/x=7"),
        ("c.test:81", "first/x=7"),
        ("c.test", "second/x=7"),
        ("other.test", "second/x=7"),
        ("?", "bad-request"),
    ] {
        assert_eq!(ask_at(host, &rules, "PUT", "/x", &[TOKEN]), verdict, "{host}");
    }
    for (name, value, verdict) in [
        ("X-Forwarded-Host", "store.test", "first/x=7"),
        ("X-Forwarded-Host", "a.b.test:80", "first/x=7"),
        ("X-Forwarded-Host", "other.test", "bad-request"),
        ("x_forwarded_host", "other.test", "bad-request"),
        ("X-Forwarded-Host", "a, b", "bad-request"),
    ] {
        let fields = [TOKEN, (name, value)];
        assert_eq!(
            ask_at("store.test", &rules, "PUT", "/x", &fields),
            verdict,
            "{value}"
        );
    }
}

#[test]
fn a_name_by_host_is_refused_if_a_field_names_another_host() {
    let rules = set(vec![rule("/{*all}", "h/{host}")]);
    for (value, verdict) in [("store.TEST", "h/store.test=7"), ("other.test", "ambiguous-path")] {
        let fields = [TOKEN, ("X-Forwarded-Host", value)];
        assert_eq!(ask(&rules, "PUT", "/a", &fields), verdict);
    }
    assert_eq!(ask_at("[0::1]:80", &rules, "PUT", "/a", &[TOKEN]), "h/[::1]=7");
}

#[test]
fn a_rule_takes_only_requests_with_its_header_fields() {
    let rules = two(conditions(&[], &[("X-Kind", "order-*"), ("X-Copy", "")], &[]));
    for (fields, verdict) in [
        (&[("x-kind", "order-1"), ("x-copy", "")][..], "first/x=7"),
        (&[("X-Kind", " order- "), ("X-COPY", "v")], "first/x=7"),
        (&[("X-Kind", "order-1")], "second/x=7"),
        (&[("X-Kind", "user-1"), ("X-Copy", "v")], "second/x=7"),
        (&[], "second/x=7"),
        // X-Kind is unclear, but without X-Copy the rule can't match anyway.
        (&[("X_Kind", "order-1")], "second/x=7"),
        (&[("X-Kind", "ORDER-1"), ("X-Copy", "v")], "bad-request"),
        (&[("X-Kind", "a, order-1"), ("X-Copy", "v")], "bad-request"),
        (
            &[("X-Kind", "order-1"), ("X-Kind", "order-1"), ("X-Copy", "v")],
            "bad-request",
        ),
        (
            &[("X-Kind", "order-1"), ("X_Kind", "u"), ("X-Copy", "v")],
            "bad-request",
        ),
        (&[("X_Kind", "order-1"), ("X-Copy", "v")], "bad-request"),
        (
            &[("X-Kind", "order-1"), ("X-Copy", "v"), ("Connection", "x-copy")],
            "bad-request",
        ),
        (&[("X-Kind", "user-1"), ("Connection", "x-kind")], "bad-request"),
    ] {
        let all = [&[TOKEN][..], fields].concat();
        assert_eq!(ask(&rules, "PUT", "/x", &all), verdict, "{fields:?}");
    }
    assert!(rules.reads_header("x-KIND"), "so it is refused in trailers");
}

#[test]
fn a_rule_takes_only_requests_with_its_query_fields() {
    let rules = two(on_query(&[("delete", ""), ("type", "a*")]));
    for (query, verdict) in [
        ("delete&type=a", "first/x=7"),
        ("type=%61b&x=%zz&delete=", "first/x=7"),
        ("d%65lete=yes&type=a%2Bb", "first/x=7"),
        ("type=a", "second/x=7"),
        ("delete&type=b", "second/x=7"),
        ("delete&type=b+a", "second/x=7"),
        ("", "second/x=7"),
        ("deleted&type=a", "second/x=7"),
        ("delete&delete&type=a", "bad-request"),
        ("delete&Delete&type=a", "bad-request"),
        ("DELETE&type=a", "bad-request"),
        ("delete[]&type=a", "bad-request"),
        ("delete&type=A", "bad-request"),
        ("x;delete&type=a", "bad-request"),
        ("delete;x&type=a", "bad-request"),
        ("%zz&delete&type=a", "bad-request"),
        ("delete&type=%zz", "bad-request"),
    ] {
        let verdict_now = ask(&rules, "PUT", &format!("/x?{query}"), &[TOKEN]);
        assert_eq!(verdict_now, verdict, "{query}");
    }
    let plus = two(on_query(&[("type", "a b")]));
    assert_eq!(ask(&plus, "PUT", "/x?type=a%20b", &[TOKEN]), "first/x=7");
    assert_eq!(ask(&plus, "PUT", "/x?type=a+b", &[TOKEN]), "bad-request");
}

#[test]
fn conditions_hold_for_reads_too() {
    let rules = two(on_query(&[("list", "")]));
    assert_eq!(ask(&rules, "GET", "/x?list", &[TOKEN]), "read first/x=7");
    assert_eq!(ask(&rules, "GET", "/x", &[TOKEN]), "read second/x=7");
    assert_eq!(ask(&rules, "GET", "/x?list&list", &[]), "bad-request");
    // A rule can only match an ambiguous path if its conditions hold.
    let mut alone = set(vec![with(rule("/locked/{a}", "x"), on_query(&[("list", "")]))]);
    alone.unmatched.writes = UnmatchedPolicy::Pass;
    for (target, verdict) in [
        ("/locked//a", "pass"),
        ("/locked//a?list", "ambiguous-path"),
        ("/locked//a?LIST", "ambiguous-path"),
    ] {
        assert_eq!(ask(&alone, "GET", target, &[]), verdict, "{target}");
    }
    assert_eq!(ask(&alone, "PUT", "/locked/a", &[]), "pass");
}

#[test]
fn a_rule_with_fold_case_ignores_the_letter_case_of_values() {
    let mut folding = with(
        rule("/{a}", "first/{a}"),
        conditions(&[], &[("X-Share", "Docs")], &[]),
    );
    folding.terms.fold_case = true;
    let rules = set(vec![folding]);
    let fields = [TOKEN, ("X-Share", "dOCS")];
    assert_eq!(ask(&rules, "PUT", "/x", &fields), "first/x=7");
}

#[test]
fn a_denying_rule_refuses_writes_and_leaves_reads_to_the_next_rule() {
    let mut denying = with(rule("/{a}", "x"), on_query(&[("delete", "")]));
    denying.terms.action = RuleAction::Deny;
    denying.fences = [].into();
    denying.methods = Some(["POST".into()].into());
    let mut rules = set(vec![denying, rule("/{a}", "second/{a}")]);
    for (method, target, verdict) in [
        ("POST", "/x?delete", "not-allowed"),
        ("POST", "/x", "second/x=7"),
        ("PUT", "/x?delete", "second/x=7"),
        ("GET", "/x?delete", "read second/x=7"),
        ("POST", "/x?delete&delete", "bad-request"),
        ("post", "/x?delete", "bad-request"),
    ] {
        assert_eq!(
            ask(&rules, method, target, &[TOKEN]),
            verdict,
            "{method} {target}"
        );
    }
    rules.unmatched.writes = UnmatchedPolicy::Pass;
    assert_eq!(ask(&rules, "POST", "/x?delete", &[]), "not-allowed");
}

#[test]
fn an_unclear_request_is_refused_even_by_an_observing_rule() {
    let mut observing = with(rule("/{a}", "first/{a}"), on_query(&[("list", "")]));
    observing.terms.mode = RuleMode::Observe;
    observing.methods = Some(["PUT".into()].into());
    let rules = set(vec![observing, rule("/{a}", "second/{a}")]);
    for (method, target) in [("PUT", "/x?list&list"), ("put", "/x?list")] {
        assert!(refusal_binds(&rules, method, target, &[]), "{method} {target}");
    }
}

#[test]
fn a_trace_names_the_first_condition_that_does_not_hold() {
    let rules = set(vec![with(
        rule("/{a}", "x"),
        conditions(&["store.test"], &[("A", ""), ("B", "b")], &[("q", "")]),
    )]);
    let both = [("A", ""), ("B", "b")].map(field);
    for (host, fields, target, wanted) in [
        ("other", &both[..], "/x?q", HeadMatch::OtherHost),
        ("store.test", &both[..1], "/x?q", HeadMatch::OtherHeader(1)),
        ("store.test", &both, "/x", HeadMatch::OtherQuery(0)),
        ("store.test", &both, "/x?q", HeadMatch::Matches),
        ("store.test", &both, "/y/x", HeadMatch::OtherPath),
    ] {
        let request = request("PUT", host, target, fields);
        assert_eq!(
            super::head_matches(&rules, &request)[0],
            wanted,
            "{host} {target}"
        );
    }
}

#[test]
fn a_rule_with_conditions_covers_only_rules_with_narrower_ones() {
    let plain = || rule("/{a}", "x");
    let asks = |hosts, headers, query| with(plain(), conditions(hosts, headers, query));
    let host = asks(&["*.test"], &[], &[]);
    assert!(!host.covers(&plain()) && plain().covers(&host));
    assert!(host.covers(&asks(&["a.test", "*.b.test"], &[], &[("q", "")])));
    assert!(!host.covers(&asks(&["a.test", "a.org"], &[], &[])));
    assert!(!asks(&["a.test:81"], &[], &[]).covers(&asks(&["a.test"], &[], &[])));
    let header = asks(&[], &[("A", "x*")], &[]);
    assert!(header.covers(&asks(&[], &[("a", "xy"), ("B", "")], &[])));
    assert!(header.covers(&asks(&[], &[("a", "x*")], &[])));
    assert!(!header.covers(&asks(&[], &[("A", "")], &[])));
    assert!(!header.covers(&asks(&[], &[("A", "y")], &[])));
    assert!(!header.covers(&asks(&[], &[("B", "x")], &[])));
    let query = asks(&[], &[], &[("delete", "")]);
    assert!(query.covers(&asks(&[], &[], &[("delete", "1")])));
    assert!(!query.covers(&asks(&[], &[], &[("Delete", "1")])) && !query.covers(&plain()));
    let mut denying = plain();
    denying.terms.action = RuleAction::Deny;
    denying.fences = [].into();
    assert!(!denying.covers(&plain()), "reads go past it");
}

/// The value of `kind` as a backend reads it. Each bit of `backend` is one thing that some backends do.
fn backend_takes(query: &str, backend: u32) -> Option<String> {
    let takes = |bit: u32| backend & (1 << bit) != 0;
    let decode = |text: &str| {
        let plus = if takes(0) { " " } else { "+" };
        let bytes = super::decode(text.replace('+', plus).as_bytes());
        let mut text = String::from_utf8_lossy(&bytes).into_owned();
        if takes(1) {
            text.truncate(text.find('\0').unwrap_or(text.len()));
            text = text.trim().to_owned();
        }
        if takes(2) {
            text.make_ascii_lowercase();
        }
        text
    };
    let separators: &[char] = if takes(3) { &['&', ';'] } else { &['&'] };
    let fields = query.split(separators).map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let key = decode(key);
        let key = match key.split_once('[') {
            Some((stem, _)) if takes(4) => stem.to_owned(),
            _ => key,
        };
        (key, decode(value))
    });
    let mut found = fields.filter(|(key, _)| key == "kind").map(|(_, value)| value);
    if takes(5) { found.next() } else { found.next_back() }
}

/// Tries many odd queries with 64 kinds of backends.
#[test]
fn every_backend_agrees_whether_the_condition_on_a_query_field_holds() {
    const PARTS: [&str; 22] = [
        "kind", "kind", "kind=", "kind=", "Kind=", "k%69nd=", "kind%00=", "+kind=", "kind[]=", "ab", "ab",
        "AB", "a%62", "%41b", "%00", "%20", "+", "&", "&", ";", "x", "%zz",
    ];
    let rules = two(on_query(&[("kind", "ab")]));
    let mut random = xorshift(0x9e37_79b9_7f4a_7c15);
    let mut first = 0;
    let mut second = 0;
    let mut refused = 0;
    for round in 0..12_000 {
        let mut query = String::from(["", "kind=ab&"][round % 2]);
        for _ in 0..=random(5) {
            query.push_str(PARTS[random(PARTS.len())]);
        }
        let verdict = ask(&rules, "PUT", &format!("/x?{query}"), &[TOKEN]);
        let wanted = match verdict.as_str() {
            "bad-request" => {
                refused += 1;
                continue;
            }
            "first/x=7" => {
                first += 1;
                true
            }
            "second/x=7" => {
                second += 1;
                false
            }
            other => panic!("{query:?}: {other}"),
        };
        for backend in 0..64 {
            let taken = backend_takes(&query, backend);
            let holds = taken.as_deref() == Some("ab");
            assert_eq!(holds, wanted, "{query:?}: backend {backend} takes {taken:?}");
        }
    }
    assert!(
        first > 500 && second > 2_000 && refused > 2_000,
        "{first} {second} {refused}"
    );
}
