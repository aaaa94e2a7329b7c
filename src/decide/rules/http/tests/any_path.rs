//! `paths: lenient` takes every path if no rule depends on it, and only then.

use std::sync::Arc;

use super::{TOKEN, ask, put, rule, set};
use crate::decide::rules::{HttpRule, HttpRules, PathPattern, PathStrictness, take_over};

const ODD: [&str; 12] = [
    "//",
    "//a",
    "/%2Fa",
    "/a/../b",
    "/a/.",
    "/a/%2e%2e%2Fb",
    "/a/;b",
    "/a%5Cb",
    "/a\\b",
    "/a%0Ab",
    "/100%",
    "/%FF",
];

fn without_path(resource: &str) -> HttpRule {
    HttpRule {
        path: PathPattern::any(),
        ..rule("/", resource)
    }
}

fn lenient(rules: Vec<HttpRule>) -> HttpRules {
    HttpRules {
        paths: PathStrictness::Lenient,
        ..set(rules)
    }
}

#[test]
fn every_path_has_the_one_fence() {
    let rules = lenient(vec![without_path("all")]);
    for target in ODD.into_iter().chain(["/", "/?a", "/a/", "/a;b", "/a%2Fb"]) {
        assert_eq!(put(&rules, target), "all=7", "{target}");
        assert_eq!(ask(&rules, "GET", target, &[TOKEN]), "read all=7", "{target}");
        assert_eq!(ask(&rules, "POST", target, &[]), "missing-token", "{target}");
    }
    assert_eq!(put(&rules, "*"), "ambiguous-path");
}

#[test]
fn a_destination_may_have_any_path_but_no_other_host() {
    let rules = lenient(vec![without_path("all")]);
    for (destination, verdict) in [
        ("/a%5Cb", "all=7"),
        ("http://store.test:8080/a/../b", "all=7"),
        ("//other/a", "ambiguous-path"),
        ("/\\other/a", "ambiguous-path"),
        ("http://other/a", "ambiguous-path"),
        ("ftp://other/a", "ambiguous-path"),
    ] {
        let fields = [TOKEN, ("Destination", destination)];
        assert_eq!(ask(&rules, "MOVE", "/a", &fields), verdict, "{destination}");
    }
}

#[test]
fn odd_paths_are_refused_wherever_their_reading_could_matter() {
    let mut lending = without_path("all");
    lending.terms.lends_credentials = true;
    let renamed = lenient(vec![without_path("all")]);
    take_over(&renamed, [&Arc::new(set(vec![rule("/{a}/{*rest}", "{a}")]))]);
    for rules in [
        set(vec![without_path("all")]),
        lenient(vec![rule("/a/{*rest}", "all")]),
        lenient(vec![rule("/b/{*rest}", "b"), without_path("all")]),
        lenient(vec![without_path("{host}")]),
        lenient(vec![lending]),
        renamed,
    ] {
        for target in ODD {
            assert_eq!(put(&rules, target), "ambiguous-path", "{target}: {rules:?}");
        }
    }
}
