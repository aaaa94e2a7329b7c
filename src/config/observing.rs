//! Reads a listener's key `mode`. With `mode: observe`, the listener forwards the requests that it would otherwise
//! refuse, so that an operator can try rules out. This file also has the checks and warnings that go with that mode.
//!
//! The key is read before the protocol's own keys, because some of those depend on it.

use std::sync::Arc;

use super::key::{ConfigSection, ValueKind};
use super::kinds::{Choice, List, MaybeEmpty};
use super::reader::{ConfigItem, ConfigReader, KeyMap, KeyPlaces};
use super::shape::{KeyDefinition, ValueShape};
use super::tree::YamlValue;
use crate::decide::rules::{AnyRule, ListenerTerms, RuleAction, RuleMode, UnmatchedPolicy};
use crate::section;

section! {
    /// Whether a listener refuses requests.
    struct ModeKeys = "a listener" {
        /// With observe, the listener forwards the requests that enforce would refuse, and `fencegate traffic` shows them.
        /// All its rules observe then. Logins, read_only, the listener's allow and destinations still apply.
        mode: Choice<RuleMode> = "enforce",
    }
}

/// The kind of the key `rules`. The list may be empty only if the listener observes.
#[derive(Debug)]
pub struct ListOfRules<K>(K);

impl<K: ValueKind> ValueKind for ListOfRules<K> {
    type Value = Vec<K::Value>;

    fn shape() -> ValueShape {
        List::<K>::shape()
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        match item.node.value {
            YamlValue::Nothing if reader.only_observes() => Some(Vec::new()),
            _ if reader.only_observes() => MaybeEmpty::<K>::read(reader, item),
            _ => List::<K>::read(reader, item),
        }
    }

    fn left_out() -> Option<Self::Value> {
        Some(Vec::new())
    }
}

/// The key `mode`, if this protocol is built in. A protocol of an embedding program may use that name itself.
pub(super) fn keys(protocol: &str) -> Vec<KeyDefinition> {
    match protocol {
        "http" | "redis" | "postgres" | "mysql" | "tcp" => ModeKeys::keys(),
        _ => Vec::new(),
    }
}

/// Reads the current listener's `mode`. This runs before the protocol reads its own keys, which depend on the mode.
pub(super) fn read(reader: &mut ConfigReader, map: &KeyMap<'_>) {
    if !keys(reader.protocol()).is_empty() {
        let mode = ModeKeys::read_keys(reader, map).map(|keys| keys.mode);
        reader.listener_mode = mode.unwrap_or_default();
    }
}

/// The effective mode of a rule whose own key says `mode`. If the listener observes, all its rules observe.
pub(super) fn mode_of_rule(reader: &mut ConfigReader, rule: &KeyPlaces, mode: RuleMode) -> RuleMode {
    if !reader.only_observes() {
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

/// Reports a problem if an observing listener has the gate's own secrets for the store, because every request would get
/// the gate's rights. `upstream` has the positions of the keys under the listener's `upstream`.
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
    /// Whether the listener that is being read has `mode: observe`.
    pub(crate) fn only_observes(&self) -> bool {
        self.listener_mode == RuleMode::Observe
    }

    /// The settings that apply to all rules of the listener that is being read.
    pub(crate) fn listener_terms(&self) -> ListenerTerms {
        ListenerTerms {
            guards: Arc::clone(&self.guards),
            only_observes: self.only_observes(),
        }
    }

    /// Warns if all fencing rules observe, but the listener itself enforces and so still refuses some requests.
    /// `always` describes the requests that the protocol refuses under any rules.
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
        if self.only_observes() || !has_fences || fencing.any(|rule| rule.mode == RuleMode::Enforce) {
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
