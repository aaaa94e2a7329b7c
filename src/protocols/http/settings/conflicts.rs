//! Checks the rules of an HTTP listener against the listener's own keys: `s3`, the limits for bodies, and
//! `safe_methods`.

use super::rule::HttpRuleKeys;
use super::{EncodedSlashes, HttpKeys, MethodOverride};
use crate::config::{ConfigReader, ListenerConfig, ParsedRule};
use crate::decide::rules::{HttpFence, HttpRule, UnmatchedPolicy, earlier_overlaps};

type ReadHttpRule = ParsedRule<HttpRuleKeys, HttpFence>;

pub(super) fn check(
    reader: &mut ConfigReader,
    (listener, keys): (&ListenerConfig, &HttpKeys),
    (read, rules): (&[ReadHttpRule], &[HttpRule]),
) {
    if keys.s3.is_some() {
        refuse_keys_incompatible_with_s3(reader, keys, (read, rules));
    }
    if rules.iter().any(HttpRule::reads_body)
        && keys.limits.max_body_bytes > listener.memory.max_buffered_body_bytes
    {
        let message = "is more than the top-level key max_buffered_body_bytes, which all bodies share; raise that one too";
        reader.problem_at_key(&keys.limits.places, "max_body_bytes", message);
    }
    if rules.iter().any(|rule| rule.safe_methods.is_some()) {
        warn_of_rule_safe_methods(reader, keys, (read, rules));
    }
}

/// Reports keys that can't be used together with `s3`. The gate itself knows which objects an S3 request touches, and
/// S3 compares the keys of objects as text.
fn refuse_keys_incompatible_with_s3(
    reader: &mut ConfigReader,
    keys: &HttpKeys,
    (read, rules): (&[ReadHttpRule], &[HttpRule]),
) {
    let message =
        "is not for a listener with the key s3, which finds the objects of each request itself; remove it";
    for (key, is_set) in [
        ("encoded_slashes", keys.encoded_slashes == EncodedSlashes::Keep),
        ("method_override", keys.method_override == MethodOverride::Allow),
    ] {
        if is_set {
            reader.problem_at_key(&keys.places, key, message);
        }
    }
    for (ParsedRule { keys, .. }, rule) in read.iter().zip(rules) {
        let matches = &keys.r#match.places;
        if let Some(key) = keys.places.first_of(&["captures", "safe_methods"]) {
            reader.problem_at_key(&keys.places, key, message);
        } else if let Some(key) = matches.first_of(&["json", "xml", "form"]) {
            reader.problem_at_key(matches, key, message);
        } else if rule.has_typed_ids() {
            let message = "S3 takes 7 and 007 for two keys, so its rules have no types; remove the type";
            reader.problem_at_value(matches, "path", message);
        }
    }
}

/// Warns about a rule with its own `safe_methods`, if the rule counts a request as a write but that request can still
/// pass as a read.
fn warn_of_rule_safe_methods(
    reader: &mut ConfigReader,
    keys: &HttpKeys,
    (read, rules): (&[ReadHttpRule], &[HttpRule]),
) {
    let at_listener: Vec<&str> = keys.safe_methods.iter().map(|method| &*method.value).collect();
    let reads_pass = keys.unmatched.reads == UnmatchedPolicy::Pass && at_listener.contains(&"GET");
    let all = read
        .iter()
        .zip(rules)
        .zip(earlier_overlaps(rules, EARLIER_RULES_MAX));
    for ((read, rule), earlier) in all.filter(|((_, rule), _)| rule.safe_methods.is_some()) {
        let is_safe = |method| rule.is_safe(method, |_| true);
        let mut warn = |message: &str| reader.warn_at_key(&read.keys.places, "safe_methods", message);
        if !is_safe("GET") && reads_pass && read.keys.r#match.path.is_some() {
            warn(OTHER_SPELLINGS);
        }
        if !is_safe("GET") && is_safe("HEAD") {
            warn("most frameworks run the code of a GET for a HEAD too; if a GET writes here, remove HEAD");
        }
        let hidden = |first: &&HttpRule| Some((first.name.clone(), first.hidden_write(rule, &at_listener)?));
        if let Some((first, method)) = earlier.iter().find_map(hidden) {
            warn(&format!(
                "rule {first:?} takes each {method} here first, as a read; put this rule before it"
            ));
        }
    }
}

/// How many earlier rules each rule is compared with. The bound keeps the time linear.
const EARLIER_RULES_MAX: usize = 64;
const OTHER_SPELLINGS: &str = "a GET is a write here, but one to another spelling of this path, such as /PAGE or /page/x, \
    passes as a read, and the store may take it; set unmatched: { reads: deny }, and give each read a rule";
