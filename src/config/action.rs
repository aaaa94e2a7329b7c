//! Reads the key `action` of a rule for HTTP or Redis. Besides `fence` and `deny`, it can be `pass`, which forwards
//! the rule's requests without a token check.
//!
//! The enum [`RuleAction`] is public API, where a new variant would break callers. So a rule with `action: pass` is
//! stored as [`RuleAction::Fence`], with no resource to check.

use super::key::ValueKind;
use super::reader::{ConfigItem, ConfigReader, KeyPlaces};
use super::rule::{ParsedRule, refuse_keys_of_fences};
use super::shape::ValueShape;
use super::warnings::EARLIER_RULES_MAX;
use crate::decide::rules::{AnyRule, RuleAction, earlier_overlaps};

/// Reads `fence`, `deny` or `pass`. Both `fence` and `pass` give [`RuleAction::Fence`]; [`ConfigReader::passes`] tells them
/// apart.
#[derive(Debug)]
pub struct ActionOrPass;

impl ValueKind for ActionOrPass {
    type Value = RuleAction;

    fn shape() -> ValueShape {
        ValueShape::Words(WORDS.map(|(word, _)| word).into())
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<RuleAction> {
        let action = reader.choose(item, &WORDS)?;
        reader.last_rule_passes = action.is_none();
        Some(action.unwrap_or(RuleAction::Fence))
    }
}

impl ConfigReader {
    /// Whether the rule that was just read with [`ActionOrPass`] has `action: pass`. Such a rule must list the methods
    /// or commands that it passes. `list` names that key of its `match`; a problem is reported if the key is missing.
    pub(crate) fn passes(&mut self, rule: &KeyPlaces, matches: &KeyPlaces, list: &str) -> bool {
        if !(self.last_rule_passes && rule.has("action")) {
            return false;
        }
        refuse_keys_of_fences(self, rule, "pass");
        if !matches.has(list) {
            let message = format!("pass takes only the {list} that the rule lists; add {list} to its match");
            self.problem_at_value(rule, "action", &message);
        }
        true
    }
}

/// Warns if an earlier rule with `action: pass` shadows a later rule for some method or command. The callback `hidden`
/// gets the earlier rule and the later rule, and returns the name of the shadowed method or command, if there is any.
pub(crate) fn warn_of_hidden_rules<K, F, R: AnyRule>(
    reader: &mut ConfigReader,
    read: &[ParsedRule<K, F>],
    rules: &[R],
    hidden: impl Fn(&R, &R) -> Option<String>,
) {
    if !rules.iter().any(AnyRule::passes) {
        return;
    }
    for (rule, earlier) in rules.iter().zip(earlier_overlaps(rules, EARLIER_RULES_MAX)) {
        let passing = earlier.iter().filter(|first| first.passes() && !rule.passes());
        // `build_rules` already warns of a rule that a single earlier rule covers completely.
        let mut found = passing
            .filter(|first| !first.covers(rule))
            .filter_map(|first| Some((first, hidden(first, rule)?)));
        if let Some((first, what)) = found.next() {
            let message = format!(
                "rule {:?} has action: pass, and hides rule {:?} for each {what}; narrow its match, or let the later rule \
                 list what it takes",
                first.name, rule.name
            );
            reader.warn(read[first.index].terms.places.at, message);
        }
    }
}

/// The values of `action`. `None` stands for `pass`.
const WORDS: [(&str, Option<RuleAction>); 3] = [
    ("fence", Some(RuleAction::Fence)),
    ("deny", Some(RuleAction::Deny)),
    ("pass", None),
];
