//! The patterns of rules: captures inside segments and keys, and warnings about patterns that never match.

mod captures;
mod random;
mod real_stores;
mod warnings;

use std::net::Ipv4Addr;

use fencegate::internals::decide::rules::redis::{
    CommandKey, ConnectionTokens, RedisRuleInput, RedisRules, RedisScratch,
};
use fencegate::internals::decide::rules::verdict::Verdict;
use fencegate::internals::decide::rules::{
    ClientIdentity, HttpRuleInput, HttpRules, RequestContent, RuleScratch,
};
use fencegate::internals::gate::GateConfig;
use fencegate::internals::protocols::{self, http, redis};
use fencegate::internals::wire::http1::Header;

/// The line of the first rule in a [`file`].
const FIRST_RULE_LINE: usize = 9;

/// A configuration with one listener. The rules are named `r0`, `r1`, …, and each has a line of its own. A rule
/// without a resource denies. `keys` is one more line of the listener.
fn file(protocol: &str, keys: &str, rules: &[&str]) -> String {
    let (scheme, token) = match protocol {
        "http" => ("http", "{ header: Fencing-Token }"),
        "redis" => ("tcp", "{ connection: true }"),
        _ => ("tcp", "{ connection_attribute: token }"),
    };
    let rule = |(index, rule): (usize, &&str)| {
        let rest = match (rule.contains("resource:"), rule.contains("token:")) {
            (true, true) => String::new(),
            (true, false) => format!(", token: {token}, missing: pass"),
            (false, _) => ", action: deny".into(),
        };
        format!("      - {{ name: r{index}, {rule}{rest} }}\n")
    };
    let rules: String = rules.iter().enumerate().map(rule).collect();
    format!(
        "store: {{ kind: file, path: ./data }}\nlisteners:\n  - name: store\n    bind: 127.0.0.1:8080\n    \
         protocol: {protocol}\n    upstream: {{ url: '{scheme}://127.0.0.1:9000' }}\n    {keys}\n    rules:\n{rules}"
    )
}

/// The configuration and its warnings, or its problems.
fn parse(text: &str) -> Result<(GateConfig, Vec<String>), String> {
    let (config, warnings) =
        protocols::parse("f", text, &|_| None).map_err(|problems| problems.to_string())?;
    Ok((config, warnings.iter().map(ToString::to_string).collect()))
}

fn http_rules(config: &GateConfig) -> &HttpRules {
    let settings = config.listeners[0].settings.as_any();
    &settings.downcast_ref::<http::HttpSettings>().unwrap().rules
}

fn redis_rules(config: &GateConfig) -> &RedisRules {
    let settings = config.listeners[0].settings.as_any();
    &settings.downcast_ref::<redis::RedisSettings>().unwrap().rules
}

/// The resource of a request with a token, or the reason of its refusal, or `pass`.
fn judge(rules: &HttpRules, method: &str, target: &str, destination: Option<&str>) -> String {
    let fields = [
        Some(("Fencing-Token", "7")),
        destination.map(|path| ("Destination", path)),
    ];
    let fields = fields.into_iter().flatten().map(|(name, value)| Header {
        name,
        value: value.as_bytes(),
    });
    let request = HttpRuleInput {
        method,
        target,
        host: "store.test",
        fields: &fields.collect::<Vec<_>>(),
        from: ClientIdentity::at(Ipv4Addr::LOCALHOST.into()),
    };
    let mut scratch = RuleScratch::default();
    rules.extract(&request, RequestContent::Unread, &mut scratch);
    match (scratch.claims.objection(), scratch.claims.verdict()) {
        (Some(objection), _) => objection.reason().as_str().into(),
        (None, Verdict::Pass) => "pass".into(),
        (None, _) => scratch.claims.all().map(|claim| claim.resource).collect(),
    }
}

/// The resource of a key that is written. `None` if no rule takes it.
fn resource_of_key(rules: &RedisRules, key: &str) -> Option<String> {
    let act = RedisRuleInput {
        name: "set",
        write: true,
        undeclared: false,
        identity: &ConnectionTokens::default(),
        from: ClientIdentity::at(Ipv4Addr::LOCALHOST.into()),
    };
    let (name, mut notes) = (key.as_bytes(), RedisScratch::default());
    rules.extract(&act, [CommandKey { name, write: true }].into_iter(), &mut notes);
    notes.claims.get(0).map(|claim| claim.resource.to_owned())
}
