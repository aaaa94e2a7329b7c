//! The key `mode` of a listener. It is read beside the protocol's own keys, whose public types can't grow.

use super::key::{ConfigSection, ValueKind};
use super::kinds::{Choice, List, MaybeEmpty};
use super::reader::{ConfigItem, ConfigReader, KeyMap, KeyPlaces};
use super::shape::{KeyDefinition, ValueShape};
use super::tree::YamlValue;
use crate::decide::rules::{AnyRule, RuleAction, RuleMode, UnmatchedPolicy};
use crate::section;

section! {
    /// Whether a listener refuses requests.
    struct ModeKeys = "a listener" {
        /// With observe, the listener forwards the requests that enforce would refuse, and `fencegate traffic` shows them.
        /// All its rules observe then. Logins, read_only, the listener's allow and destinations still apply.
        mode: Choice<RuleMode> = "enforce",
    }
}

/// The rules of a listener. One that only observes needs none yet, so its list may be empty.
#[derive(Debug)]
pub struct ListOfRules<K>(K);

impl<K: ValueKind> ValueKind for ListOfRules<K> {
    type Value = Vec<K::Value>;

    fn shape() -> ValueShape {
        List::<K>::shape()
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        match item.node.value {
            YamlValue::Nothing if reader.added.only_observes => Some(Vec::new()),
            _ if reader.added.only_observes => MaybeEmpty::<K>::read(reader, item),
            _ => List::<K>::read(reader, item),
        }
    }

    fn left_out() -> Option<Self::Value> {
        Some(Vec::new())
    }
}

/// The keys for a listener of this protocol. Another program's protocol may use the name itself.
pub(super) fn keys(protocol: &str) -> Vec<KeyDefinition> {
    match protocol {
        "http" | "redis" | "postgres" | "mysql" | "tcp" => ModeKeys::keys(),
        _ => Vec::new(),
    }
}

/// Reads the key, before the protocol reads its own.
pub(super) fn read(reader: &mut ConfigReader, map: &KeyMap<'_>) {
    if !keys(reader.protocol()).is_empty() {
        let mode = ModeKeys::read_keys(reader, map).map(|keys| keys.mode);
        reader.added.only_observes = mode == Some(RuleMode::Observe);
    }
}

/// The mode of a rule whose own key has this `mode`. At a listener that only observes, each rule does.
pub(super) fn mode_of_rule(reader: &mut ConfigReader, rule: &KeyPlaces, mode: RuleMode) -> RuleMode {
    if !reader.added.only_observes {
        return mode;
    }
    if rule.has("mode") && mode == RuleMode::Enforce {
        let message = "the listener has mode: observe, so no rule can enforce; remove this key, or let the listener \
             enforce and give mode: observe to its other rules";
        reader.problem_at_value(rule, "mode", message);
    }
    reader.imply(rule, "mode", RuleMode::Observe.as_str());
    RuleMode::Observe
}

/// Refuses a secret of the gate at a listener that only observes. `upstream` is the map of its store.
pub(super) fn refuse_gate_credentials(
    reader: &mut ConfigReader,
    listener: &KeyPlaces,
    upstream: &KeyPlaces,
    has_certificate: bool,
) {
    let lent = upstream.first_of(&["credentials", "referer_file"]);
    let Some(key) = lent.or(has_certificate.then_some("tls.cert_file")) else {
        return;
    };
    let message = format!(
        "a listener that only observes can't have upstream.{key}, because each request would get the gate's rights at the \
         store; let the clients log in themselves, or give mode: observe only to the rules"
    );
    reader.problem_at_value(listener, "mode", &message);
}

impl ConfigReader {
    /// Warns of what a listener still refuses, if it enforces and none of its fences do. `always` is what the protocol
    /// refuses whatever the rules are.
    pub(crate) fn warn_of_observing_rules<R: AnyRule>(
        &mut self,
        listener: &KeyPlaces,
        rules: &[R],
        unmatched: &[(&str, UnmatchedPolicy)],
        always: Option<&str>,
    ) {
        let mut fencing = rules
            .iter()
            .filter(|rule| rule.fences().next().is_some())
            .peekable();
        let has_fences = fencing.peek().is_some();
        if self.added.only_observes || !has_fences || fencing.any(|rule| rule.mode == RuleMode::Enforce) {
            return;
        }
        let denied = unmatched
            .iter()
            .filter(|(_, policy)| *policy == UnmatchedPolicy::Deny);
        let mut refused: Vec<String> = denied
            .map(|(requests, _)| format!("{requests} that no rule matches"))
            .collect();
        let denies = |rule: &&R| rule.action == RuleAction::Deny && rule.mode == RuleMode::Enforce;
        refused.extend(
            rules
                .iter()
                .find(denies)
                .map(|rule| format!("what rule {:?} denies", rule.name)),
        );
        refused.extend(always.map(str::to_owned));
        if !refused.is_empty() {
            let message = format!(
                "{}: only the rules observe, so the listener still refuses {}; to forward these too, set mode: observe at the \
                 listener",
                listener.name(),
                refused.join(", and ")
            );
            self.warn(listener.at, message);
        }
    }
}
