//! The *declaration* of a gate: the part of its configuration that decides the names of its resources and the kinds
//! of its tokens. With `store.active: all`, each gate publishes it in etcd as JSON. The other gates compare it with
//! their own (`agreement.rs`), because a fence only works if all gates use the same resource names.
//!
//! A declaration has each listener's name, port, backend and [`RequestParsing`], and the keys in [`RULE_KEYS`] of each
//! rule. These hold no password and no file's content. After a reload that renames resources, a listener also fences
//! under the names from its *earlier rules*, so those rules are declared too.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::succession::ConfiguredListener;
use crate::base::TokenFormat;
use crate::decide::rules::{FenceSummary, NameShape, RuleMode, ShapePart};
use crate::gate::GateConfig;

/// The declaration of one gate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GateDeclaration {
    /// The version of the JSON format: [`FORMAT`].
    format: u64,
    /// The listeners. During a reload there are two states: those before it, and those after it.
    pub(super) states: Vec<Vec<DeclaredListener>>,
    /// The lists of rules by their digests. The published text leaves out those that don't fit into it.
    pub(super) lists: BTreeMap<String, DeclaredRules>,
}

/// One listener in a declaration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct DeclaredListener {
    pub(super) name: String,
    pub(super) protocol: String,
    pub(super) port: u16,
    pub(super) upstream: String,
    /// The digest of its rules.
    pub(super) rules: String,
    /// The digests of the earlier rules under whose resource names the listener also fences.
    pub(super) earlier: Vec<String>,
    #[serde(rename = "reading")]
    pub(super) parsing: RequestParsing,
}

/// The keys outside of the rules that decide how a listener reads a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct RequestParsing {
    /// `s3.domains` for the present rules, and then for each of the earlier ones.
    pub(super) s3: Vec<Option<Vec<String>>>,
    /// The `resource` and the `lock` of each entry of `locks`.
    pub(super) locks: Vec<[String; 2]>,
    /// Keys that don't affect resource names, but should be the same at all gates.
    pub(super) others: BTreeMap<String, Value>,
}

/// The settings that are needed to compute a listener's resource names again later.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct RulesDescription {
    pub(super) list: DeclaredRules,
    pub(super) s3: Option<Vec<String>>,
}

/// The rules of one listener.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct DeclaredRules {
    pub(super) protocol: String,
    /// The rules in the syntax of a configuration, reduced to [`RULE_KEYS`].
    pub(super) rules: Vec<Value>,
    /// The enforced resources, for gates that have no listener of this protocol and so can't parse the rules.
    names: Vec<DeclaredResource>,
}

/// The resources that a rule enforces tokens for.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
struct DeclaredResource {
    resource: String,
    parts: Vec<DeclaredNamePart>,
    /// Whether the case of letters in the name is ignored.
    fold_case: bool,
    /// Whether the tokens are pairs, and not single numbers.
    pairs: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum DeclaredNamePart {
    Text(String),
    Segment,
    Any,
}

impl GateDeclaration {
    /// The declaration of a configuration. Its listeners must have inherited their earlier rules already. `shown` is the
    /// configuration as JSON.
    pub(super) fn of(config: &GateConfig, shown: &Value) -> GateDeclaration {
        let mut lists = BTreeMap::new();
        let locks = locks_of(config, shown);
        let entries = shown["locks"].as_array().into_iter().flatten();
        let required = entries.filter(|entry| entry["required"] == true);
        let required = required.filter_map(|entry| entry["resource"].as_str()).collect();
        let declare = |(index, configured): (usize, &ConfiguredListener)| {
            let shown = &shown["listeners"][index];
            let all = RulesDescription::all_of(configured, shown);
            let parsing = RequestParsing {
                s3: all.iter().map(|description| description.s3.clone()).collect(),
                locks: locks.clone(),
                others: other_keys(configured, shown, &required),
            };
            let mut digests = all.into_iter().map(|RulesDescription { list, .. }| {
                let digest = digest_of(&json!(list).to_string());
                lists.insert(digest.clone(), list);
                digest
            });
            DeclaredListener {
                name: configured.listener.name.to_string(),
                protocol: configured.listener.protocol.to_owned(),
                port: configured.listener.bind.port(),
                upstream: configured.listener.upstream.to_string(),
                rules: digests.next().unwrap_or_default(),
                earlier: digests.collect(),
                parsing,
            }
        };
        let listeners = config.listeners.iter().enumerate().map(declare).collect();
        GateDeclaration {
            format: FORMAT,
            states: vec![listeners],
            lists,
        }
    }

    /// The declaration during a reload from `before` to `self`. It has both states.
    pub(super) fn after(&self, before: &GateDeclaration) -> GateDeclaration {
        let mut both = self.clone();
        both.states.extend(before.states.iter().cloned());
        both.states.dedup();
        both.lists.extend(before.lists.clone());
        both
    }

    /// The JSON for the other gates. Its lists have a size limit, and the present rules get room first.
    pub(super) fn text(&self) -> String {
        let listeners = self.states.iter().flatten();
        let present = listeners.clone().map(|listener| &listener.rules);
        let mut lists = BTreeMap::new();
        let mut room = LISTS_BYTES_MAX;
        for digest in present.chain(listeners.flat_map(|listener| &listener.earlier)) {
            if let Some(list) = self.lists.get(digest).filter(|_| !lists.contains_key(digest))
                && let Some(left) = room.checked_sub(json!(list).to_string().len())
            {
                room = left;
                lists.insert(digest, list);
            }
        }
        json!({ "format": self.format, "states": self.states, "lists": lists }).to_string()
    }

    /// Parses another gate's JSON. `None` if it is not in the format of this version.
    pub(super) fn read(text: &str) -> Option<GateDeclaration> {
        let read = serde_json::from_str::<GateDeclaration>(text).ok()?;
        (read.format == FORMAT && !read.states.is_empty()).then_some(read)
    }
}

impl RulesDescription {
    /// Describes the listener's present rules, and then the earlier ones whose names it keeps. `shown` is the listener
    /// as JSON.
    pub(super) fn all_of(configured: &ConfiguredListener, shown: &Value) -> Vec<RulesDescription> {
        let present = || {
            let list = DeclaredRules::of(configured, &shown["rules"]);
            let s3 = configured.settings.s3_domains();
            json!(RulesDescription { list, s3 }).to_string()
        };
        let texts = configured.settings.descriptions(&present).into_iter();
        texts
            .map(|text| serde_json::from_str(&text).expect("it was written from this type"))
            .collect()
    }
}

/// The `resource` and the `lock` of each entry of `locks`, sorted. `shown` is the configuration as JSON.
pub(super) fn locks_of(config: &GateConfig, shown: &Value) -> Vec<[String; 2]> {
    let entries = shown["locks"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|entry| {
            let resource = entry["resource"].as_str()?;
            // The resource's template is passed as if it were a resource name, and a template matches itself. So the
            // result is the template of the lock's name, in the form that the lock service uses.
            Some([
                resource.to_owned(),
                config.listeners.first()?.settings.lock_of(resource)?,
            ])
        });
    entries.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The values for [`RequestParsing::others`]. `required` has the resources of the entries of `locks` with `required: true`.
fn other_keys(
    configured: &ConfiguredListener,
    shown: &Value,
    required: &BTreeSet<&str>,
) -> BTreeMap<String, Value> {
    let methods = shown["safe_methods"].as_array().into_iter().flatten();
    let methods: BTreeSet<_> = methods.filter_map(Value::as_str).collect();
    let hex = configured
        .fences
        .iter()
        .filter(|(_, fence)| fence.format == TokenFormat::Hex);
    let hex: BTreeSet<_> = hex.map(|(_, fence)| fence.shape.as_str()).collect();
    let hex = (!hex.is_empty()).then(|| digest_of(&json!(hex).to_string()));
    let all = [
        ("paths", shown["paths"].clone()),
        ("safe_methods", json!(methods)),
        ("format: hex", json!(hex)),
    ];
    // The gates should agree on `forget_after`, because the oldest gate deletes unused marks for all of them.
    let durations: BTreeSet<_> = configured
        .fences
        .iter()
        .filter_map(|(_, fence)| Some((fence.shape.as_str(), fence.forget_after?)))
        .collect();
    let forgetting =
        (!durations.is_empty()).then(|| ("forget_after", json!(digest_of(&json!(durations).to_string()))));
    // A key that is missing here has its default.
    let if_set = |key: &'static str, word: &str| (shown[key] == word).then(|| (key, json!(word)));
    let in_use = [
        if_set("encoded_slashes", "keep"),
        if_set("method_override", "allow"),
        (!required.is_empty()).then(|| ("required", json!(digest_of(&json!(required).to_string())))),
    ];
    all.into_iter()
        .chain(forgetting)
        .chain(in_use.into_iter().flatten())
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}

impl DeclaredRules {
    fn of(configured: &ConfiguredListener, rules: &Value) -> DeclaredRules {
        let fences = configured.fences.iter().map(|(_, fence)| fence);
        let names = fences
            .filter(|fence| fence.mode == RuleMode::Enforce)
            .map(DeclaredResource::of);
        let mut seen = HashSet::new();
        DeclaredRules {
            protocol: configured.listener.protocol.to_owned(),
            rules: rules.as_array().into_iter().flatten().map(naming_keys).collect(),
            names: names.filter(|names| seen.insert(names.clone())).collect(),
        }
    }

    /// Builds the text of a configuration with one listener that has these rules, so that they can be parsed. The
    /// text names no file.
    pub(super) fn configuration(&self, s3: Option<&[String]>) -> String {
        let named = |(index, rule): (usize, &Value)| {
            let mut rule = rule.as_object().cloned().unwrap_or_default();
            rule.insert("name".into(), format!("rule-{index}").into());
            escape_variables(rule.into())
        };
        let mut listener = json!({
            "name": "declared",
            "protocol": self.protocol,
            "bind": "127.0.0.1:1",
            "upstream": { "url": "unix:/declared" },
        });
        if let Some(domains) = s3 {
            listener["s3"] = json!({ "domains": domains });
        }
        if !self.rules.is_empty() {
            listener["rules"] = self.rules.iter().enumerate().map(named).collect();
        } else if matches!(&*self.protocol, "postgres" | "mysql") {
            // A listener for these databases may lack rules only if it observes.
            listener["mode"] = RuleMode::Observe.as_str().into();
        }
        let whole = json!({ "store": { "kind": "memory" }, "listeners": [listener] });
        format!("{whole:#}")
    }

    /// The token format for each resource template. The key `None` stands for resources that the client names itself.
    fn formats(&self) -> HashMap<Option<&str>, TokenFormat> {
        let listed = self.rules.iter().filter_map(|rule| rule["fences"].as_array());
        let fences = self.rules.iter().chain(listed.flatten());
        let formats = fences.filter(|fence| !fence["resource"].is_null()).map(|fence| {
            let format = fence["token"]["format"].as_str().and_then(TokenFormat::named);
            (fence["resource"].as_str(), format.unwrap_or_default())
        });
        formats
            .filter(|(_, format)| *format != TokenFormat::Pair)
            .collect()
    }

    /// The fences that the rules enforce. Each gets `listener` as the name of its rule.
    pub(super) fn fences(&self, listener: &str) -> impl Iterator<Item = FenceSummary> {
        let rule = Arc::<str>::from(listener);
        let formats = self.formats();
        self.names.iter().map(move |names| {
            let parts = names.parts.iter().map(|part| match part {
                DeclaredNamePart::Text(text) => ShapePart::Text(text.as_str().into()),
                DeclaredNamePart::Segment => ShapePart::Segment,
                DeclaredNamePart::Any => ShapePart::Any,
            });
            let format = formats
                .get(&Some(&*names.resource))
                .or_else(|| formats.get(&None));
            FenceSummary {
                rule: Arc::clone(&rule),
                mode: RuleMode::Enforce,
                shape: NameShape::new(&names.resource, parts),
                format: match names.pairs {
                    true => TokenFormat::Pair,
                    false => format.copied().unwrap_or_default(),
                },
                fold_case: names.fold_case,
                max_step: None,
                forget_after: None,
            }
        })
    }
}

impl DeclaredResource {
    fn of(fence: &FenceSummary) -> DeclaredResource {
        let parts = fence.shape.parts(false).map(|part| match part {
            ShapePart::Text(text) => DeclaredNamePart::Text(text.into()),
            ShapePart::Segment => DeclaredNamePart::Segment,
            ShapePart::Any => DeclaredNamePart::Any,
        });
        DeclaredResource {
            resource: fence.shape.as_str().to_owned(),
            parts: parts.collect(),
            fold_case: fence.fold_case,
            pairs: fence.format == TokenFormat::Pair,
        }
    }
}

/// The keys of a rule that decide which requests it fences, and under which names.
fn naming_keys(rule: &Value) -> Value {
    let kept = RULE_KEYS.map(|key| Some((key.to_owned(), rule.get(key)?.clone())));
    let mut naming_keys = Value::Object(kept.into_iter().flatten().collect());
    drop_defaults(&mut naming_keys);
    if let Some(Value::Array(fences)) = naming_keys.get_mut("fences") {
        fences.iter_mut().for_each(drop_defaults);
        fences.sort_by_cached_key(Value::to_string);
    }
    naming_keys
}

/// Removes the keys with default values, so that a new key doesn't change the digests of saved rules.
fn drop_defaults(keys: &mut Value) {
    let Value::Object(keys) = keys else { return };
    keys.retain(|key, value| {
        let is_default = [("mode", "enforce"), ("action", "fence"), ("format", "integer")]
            .iter()
            .any(|(name, default)| key == name && value == default);
        !is_default && *value != false && key != "max_step"
    });
    for key in ["match", "token", "resource"] {
        // Recurse only into these keys, because the keys inside `match.headers` are the user's own.
        if let Some(below) = keys.get_mut(key) {
            drop_defaults(below);
        }
    }
}

/// Escapes what a configuration would take for an environment variable.
fn escape_variables(value: Value) -> Value {
    match value {
        Value::String(text) => text.replace('$', "$$").into(),
        Value::Array(all) => all.into_iter().map(escape_variables).collect(),
        Value::Object(all) => {
            let members = all.into_iter();
            members
                .map(|(key, configured)| (key, escape_variables(configured)))
                .collect()
        }
        other => other,
    }
}

pub(super) fn digest_of(text: &str) -> String {
    crate::base::hex(&digest(&SHA256, text.as_bytes()).as_ref()[..16])
}

const FORMAT: u64 = 1;
/// The keys of a rule that decide which requests it fences, and under which names.
const RULE_KEYS: [&str; 9] = [
    "match",
    "safe_methods",
    "captures",
    "action",
    "mode",
    "fold_case",
    "resource",
    "token",
    "fences",
];
/// The size limit of the lists in a declaration. It has room for about a thousand rules.
pub(super) const LISTS_BYTES_MAX: usize = 256 << 10;
