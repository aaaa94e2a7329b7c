//! Writes with a second path in a header field: fences with `path_from`.

use super::{ask, fence, rule, set};
use crate::base::TokenFormat;
use crate::decide::rules::{AnyRule, HttpRule, HttpRules, MissingTokenPolicy, PathFrom, UnmatchedPolicy};

/// A rule with two fences: one for the request's path, and one for the path in a header field.
fn rename(pattern: &str, field: &str) -> HttpRule {
    let mut both = rule(pattern, "share/{share}");
    let mut there = both.fences[0].clone();
    there.path_from = Some(PathFrom::Header(field.into()));
    both.fences = [both.fences[0].clone(), there].into();
    both
}

fn shares() -> HttpRules {
    let mut moves = rename("/{share}/{*rest}", "Destination");
    moves.methods = Some(["MOVE".into(), "COPY".into()].into());
    set(vec![
        rule("/locked/{*rest}", "locked"),
        moves,
        rule("/{share}/{*rest}", "share/{share}"),
    ])
}

fn moved(rules: &HttpRules, target: &str, destinations: &[&str]) -> String {
    let mut fields = vec![("Fencing-Token", "7")];
    fields.extend(destinations.iter().map(|value| ("destination", *value)));
    ask(rules, "MOVE", target, &fields)
}

#[test]
fn a_move_claims_the_resources_of_both_paths() {
    let rules = shares();
    for (destination, verdict) in [
        ("/b/k", "share/a=7 share/b=7"),
        ("http://store.test.:8080/b/k", "share/a=7 share/b=7"),
        ("HTTP://STORE.test:8080/%62/k/", "share/a=7 share/b=7"),
        ("/a/l", "share/a=7"),
        // The destination matches another rule, or no rule.
        ("/locked/k", "unmatched-write"),
        ("/b", "unmatched-write"),
        ("/", "unmatched-write"),
        // Backends could read the destination in different ways.
        ("/b/../locked/k", "ambiguous-path"),
        ("/b//k", "ambiguous-path"),
        ("/b;x/k", "ambiguous-path"),
        ("http://other.test/b/k", "ambiguous-path"),
        ("http://store.test/b/k", "ambiguous-path"),
        ("http://store.test:8080", "ambiguous-path"),
        ("b/k", "ambiguous-path"),
        ("", "ambiguous-path"),
    ] {
        assert_eq!(moved(&rules, "/a/k", &[destination]), verdict, "{destination}");
    }
    assert_eq!(moved(&rules, "/a/k", &[]), "bad-request");
    assert_eq!(moved(&rules, "/a/k", &["/b/k", "/b/k"]), "ambiguous-path");
    // The first rule matches these requests, and it has no fence for a second path.
    assert_eq!(moved(&rules, "/locked/k", &["/b/k"]), "unmatched-write");
    assert_eq!(moved(&rules, "/locked/k", &["/locked/l"]), "locked=7");
    let gone = [
        ("Fencing-Token", "7"),
        ("Destination", "/b/k"),
        ("Connection", "destination"),
    ];
    assert_eq!(ask(&rules, "MOVE", "/a/k", &gone), "bad-request");
}

#[test]
fn a_second_path_is_checked_even_if_unmatched_writes_pass() {
    let mut rules = shares();
    rules.unmatched.writes = UnmatchedPolicy::Pass;
    assert_eq!(moved(&rules, "/a/k", &["/b"]), "unmatched-write");
    assert_eq!(moved(&rules, "/b", &["/a/k"]), "unmatched-write");
    assert_eq!(moved(&rules, "/b", &["/c"]), "pass");
}

#[test]
fn a_second_path_does_not_count_for_reads() {
    let mut moves = rename("/{share}/{*rest}", "Destination");
    let rules = set(vec![rename("/{share}/{*rest}", "Destination")]);
    let token = [("Fencing-Token", "7")];
    assert_eq!(ask(&rules, "GET", "/a/k", &token), "read share/a=7");
    assert_eq!(ask(&rules, "GET", "/a/k", &[]), "pass");
    moves.fences = [moves.fences[1].clone()].into();
    let next = rule("/{share}/{*rest}", "share/{share}");
    assert!(!moves.covers(&next));
    let rules = set(vec![moves, next]);
    let read = ask(&rules, "GET", "/a/k", &token);
    assert_eq!(read, "read share/a=7", "the next rule takes the read");
    assert_eq!(
        moved(&rules, "/a/k", &["/b/k"]),
        "share/b=7",
        "only the destination is written"
    );
}

#[test]
fn every_resource_of_the_second_path_must_be_claimed() {
    let mut rule = rename("/{share}/{dir}/{*rest}", "Destination");
    let dir = fence("dir/{dir}", "Dir-Token", TokenFormat::Integer, &rule.path);
    rule.fences = [rule.fences[0].clone(), dir, rule.fences[1].clone()].into();
    rule.terms.missing = MissingTokenPolicy::Pass;
    let rules = set(vec![rule]);
    assert_eq!(
        moved(&rules, "/a/d/k", &["/b/d/k"]),
        "share/a=7 dir/d=none share/b=7"
    );
    assert_eq!(moved(&rules, "/a/d/k", &["/b/e/k"]), "unmatched-write");
}

#[test]
fn other_fields_can_have_the_second_path_too() {
    let rules = set(vec![rename("/{share}/{*rest}", "X-Copy-To")]);
    let to = |fields: &[(&str, &str)]| {
        let all = [&[("Fencing-Token", "7")][..], fields].concat();
        ask(&rules, "PUT", "/a/k", &all)
    };
    assert_eq!(to(&[("x-copy-to", "/b/k")]), "share/a=7 share/b=7");
    assert_eq!(to(&[("X_Copy_To", "/b/k")]), "ambiguous-path");
    assert_eq!(
        to(&[("X-Copy-To", "/b/k"), ("X_Copy_To", "/c/k")]),
        "ambiguous-path"
    );
    assert_eq!(to(&[]), "bad-request");
    // The Destination is checked too.
    assert_eq!(
        to(&[("X-Copy-To", "/b/k"), ("Destination", "/c/k")]),
        "unmatched-write"
    );
    assert_eq!(
        to(&[("X-Copy-To", "/b/k"), ("Destination", "/b/l")]),
        "share/a=7 share/b=7"
    );
}
