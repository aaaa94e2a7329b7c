//! Keeps the response of the admin API's `GET /api/v1/config` compatible with the first release. That release showed
//! fields that a configuration file doesn't have: `null` for each key that is left out, and `fences` for every rule.
//! Programs that were written for it still read these fields.
//!
//! This module only adds fields. It changes no existing one, because programs for later releases read those.

use serde_json::{Value, json};

/// Adds the first release's fields to the JSON of a configuration.
pub(super) fn add_legacy_fields(config: &mut Value) {
    if let Some(store) = config.get_mut("store").filter(|store| store["kind"] == "etcd") {
        add_to_etcd(store);
    }
    if let Some(admin) = config.get_mut("admin") {
        add_nulls(admin, &["token_file"]);
        add_tls(admin, &SERVER_TLS);
    }
    entries(config, "listeners").for_each(add_to_listener);
}

fn add_to_etcd(store: &mut Value) {
    if let Some(file) = store.get("password_file").cloned() {
        add(store, "password", json!({ "file": file }));
    }
    add_nulls(store, &["username", "password"]);
    add(store, "tls", json!({}));
    add_tls(store, &CLIENT_TLS);
}

fn add_to_listener(listener: &mut Value) {
    add_tls(listener, &SERVER_TLS);
    if let Some(upstream) = listener.get_mut("upstream") {
        add_to_upstream(upstream);
    }
    if let Some(limits) = listener.get_mut("limits") {
        add_nulls(limits, &["idle_timeout"]);
    }
    let conditions = match listener["protocol"].as_str() {
        Some("http") => vec![("path", json!("(any path)")), ("methods", Value::Null)],
        Some("redis") => vec![("keys", Value::Null), ("commands", Value::Null)],
        _ => Vec::new(),
    };
    add(listener, "rules", json!([]));
    entries(listener, "rules").for_each(|rule| add_to_rule(rule, &conditions));
}

fn add_to_upstream(upstream: &mut Value) {
    add_tls(upstream, &CLIENT_TLS);
    if upstream.get("password_file").is_some() {
        add_nulls(upstream, &["username"]);
    }
}

/// `conditions` are the keys of `match`, each with the value to show if it is left out.
fn add_to_rule(rule: &mut Value, conditions: &[(&str, Value)]) {
    if let Some(matching) = rule.get_mut("match") {
        for (name, left_out) in conditions {
            add(matching, name, left_out.clone());
        }
    }
    if let Some(allow) = rule.get_mut("allow") {
        add(allow, "cidr", json!([]));
        add_nulls(allow, &["client_cert"]);
    }
    add_nulls(rule, &["allow"]);
    let fences = rule_as_fence_entry(rule).into_iter().collect();
    add(rule, "fences", fences);
}

/// The `resource` and the `token` of a rule, as an entry of `fences`.
fn rule_as_fence_entry(rule: &Value) -> Option<Value> {
    let resource = rule.get("resource")?;
    let token = rule.get("token")?;
    Some(json!({ "resource": to_legacy_format(resource), "token": to_legacy_format(token) }))
}

/// Converts to the format of the first release: a single header without a list, and a TLV's type as a number.
fn to_legacy_format(source: &Value) -> Value {
    let mut older = source.clone();
    if let Some([header]) = source["header"].as_array().map(Vec::as_slice) {
        older["header"] = header.clone();
    }
    let digits = source["proxy_tlv"]
        .as_str()
        .and_then(|text| text.strip_prefix("0x"));
    if let Some(Ok(number)) = digits.map(|digits| u8::from_str_radix(digits, 16)) {
        older["proxy_tlv"] = number.into();
    }
    older
}

/// Makes `tls` either `null`, or a map that has all these keys.
fn add_tls(map: &mut Value, keys: &[&str]) {
    match map.get_mut("tls") {
        Some(tls) => add_nulls(tls, keys),
        None => add_nulls(map, &["tls"]),
    }
}

fn add_nulls(map: &mut Value, names: &[&str]) {
    for name in names {
        add(map, name, Value::Null);
    }
}

/// Inserts the field, unless `map` has it already.
fn add(map: &mut Value, name: &str, value: Value) {
    if let Some(members) = map.as_object_mut() {
        members.entry(name).or_insert(value);
    }
}

/// The elements of the array in the field `name`.
fn entries<'m>(map: &'m mut Value, name: &str) -> impl Iterator<Item = &'m mut Value> + use<'m> {
    map.get_mut(name)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}

const SERVER_TLS: [&str; 3] = ["cert_file", "key_file", "client_ca_file"];
const CLIENT_TLS: [&str; 4] = ["ca_file", "cert_file", "key_file", "server_name"];

#[cfg(test)]
mod tests {
    use serde_json::json;

    /// `tests/released/` compares the other fields with the release itself. The etcd in those tests has no users, so
    /// the password is tested here.
    #[test]
    fn the_file_of_etcds_password_is_shown_in_both_forms() {
        let mut config =
            json!({ "store": { "kind": "etcd", "username": "gate", "password_file": "secret" } });
        super::add_legacy_fields(&mut config);
        assert_eq!(config["store"]["password"], json!({ "file": "secret" }));
        assert_eq!(config["store"]["password_file"], "secret");
        assert_eq!(config["store"]["username"], "gate");
    }
}
