//! Sorts a listener's keys by what a change of their values means for the connections that are open during a reload.
//!
//! If a key is in none of the lists below, a change of its value closes the open connections. A new key is therefore
//! safe by default. An entry of a list also covers the keys nested below it.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde_json::Value;

/// Keys that are ignored here. Either no write depends on them, or other code compares them: `gate/successors.rs` and
/// `RuleList::is_stricter_than`.
const COMPARED_ELSEWHERE: &[&str] = &[
    "name",
    "bind",
    "protocol",
    "mode",
    "allow",
    "lock_down",
    "advertise",
    "limits",
    "errors",
    "unmatched",
    "ask_for_password",
    "tls.cert_file",
    "tls.key_file",
    "upstream.url",
    "upstream.destinations",
    "upstream.tls",
    "upstream.settle_after",
    "upstream.after_close",
    "upstream.connect_timeout",
    "upstream.response_timeout",
    "upstream.max_connections",
    "upstream.username",
    "upstream.password_file",
    "upstream.sentinel_username",
    "upstream.sentinel_password_file",
    "upstream.sentinel_tls",
    "rules.name",
    "rules.match",
    "rules.captures",
    "rules.safe_methods",
    "rules.resource",
    "rules.fences.resource",
    "rules.action",
    "rules.mode",
    "rules.missing",
    "rules.allow",
    "rules.fold_case",
    "rules.drain_timeout",
    "rules.forget_after",
];

/// Keys that are read again for each request, so an open connection can switch to the new configuration.
/// `trusted_proxies` is not among them: it decides at the start of a connection whether a PROXY header is trusted.
const PER_REQUEST_KEYS: &[&str] = &[
    "clients",
    "s3",
    "paths",
    "safe_methods",
    "encoded_slashes",
    "method_override",
    "upgrades",
    "redirects",
    "forwarded",
    "upstream.commit_point",
    "upstream.in_doubt_statuses",
    "upstream.host",
    "upstream.credentials",
    "upstream.referer_file",
    "upstream.proof",
    "upstream.proof_covers",
];

/// JSON pointers to the keys that also affect a request that is already in flight. Such a request uses the safest
/// value that the key has had since the request began.
const IN_FLIGHT_KEYS: [&str; 5] = [
    "/upstream/settle_after",
    "/upstream/after_close",
    "/upstream/proof",
    "/upgrades",
    "/mode",
];

/// The values of one listener's keys, grouped by what their change means at a reload.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReloadKeys {
    /// The values whose change closes open connections, each as `key: value`.
    pub(crate) connection_values: BTreeSet<String>,
    /// The values of the keys in [`PER_REQUEST_KEYS`], each as `key: value`.
    pub(crate) per_request_values: BTreeSet<String>,
    /// The values of the keys in [`IN_FLIGHT_KEYS`], in the same order.
    pub(crate) in_flight_values: [Option<Value>; IN_FLIGHT_KEYS.len()],
    /// For each rule, its values that are not in [`COMPARED_ELSEWHERE`], such as the token's place and format.
    pub(crate) rule_values: BTreeSet<BTreeSet<String>>,
    /// A hash of all the listener's values.
    pub(crate) digest: u64,
}

impl ReloadKeys {
    /// Sorts the values of `listener`, which is the listener's part of the configuration as JSON.
    pub(crate) fn of(listener: &Value) -> ReloadKeys {
        let mut keys = ReloadKeys {
            in_flight_values: IN_FLIGHT_KEYS.map(|key| listener.pointer(key).cloned()),
            digest: BuildHasherDefault::<DefaultHasher>::default().hash_one(listener),
            ..ReloadKeys::default()
        };
        let members = listener.as_object().into_iter().flatten();
        for (name, value) in members.filter(|(name, _)| *name != "rules") {
            for (key, value) in leaves(name, value) {
                let values = match is_among(&key, PER_REQUEST_KEYS) {
                    true => &mut keys.per_request_values,
                    false => &mut keys.connection_values,
                };
                values.insert(format!("{key}: {value}"));
            }
        }
        for rule in listener["rules"].as_array().into_iter().flatten() {
            let values = leaves("rules", rule).into_iter();
            keys.rule_values
                .insert(values.map(|(key, value)| format!("{key}: {value}")).collect());
        }
        keys
    }
}

/// All single values at and below `key`, each with its dotted path. The items of a list have the list's path.
fn leaves<'v>(key: &str, value: &'v Value) -> Vec<(String, &'v Value)> {
    match value {
        _ if value.is_null() || is_among(key, COMPARED_ELSEWHERE) => Vec::new(),
        Value::Array(items) => items.iter().flat_map(|item| leaves(key, item)).collect(),
        Value::Object(members) => members
            .iter()
            .flat_map(|(name, value)| leaves(&format!("{key}.{name}"), value))
            .collect(),
        _ => vec![(key.to_owned(), value)],
    }
}

/// Whether `key` is one of the `entries`, or is nested below one.
fn is_among(key: &str, entries: &[&str]) -> bool {
    let mut rests = entries.iter().filter_map(|entry| key.strip_prefix(entry));
    rests.any(|rest| rest.is_empty() || rest.starts_with('.'))
}
