//! The checks of a rule's key `action`. With `pass`, a rule for HTTP or Redis forwards its requests without a token
//! check. A rule for a database can only fence or deny.

use super::key::ValueKind;
use super::reader::{ConfigItem, ConfigReader, KeyPlaces};
use super::rule::ParsedRule;
use super::shape::ValueShape;
use super::warnings::EARLIER_RULES_MAX;
use crate::decide::rules::{AnyRule, RuleAction, earlier_overlaps};

/// The `action` of a rule that matches whole sessions, and so can't have `pass`.
#[derive(Debug)]
pub struct FenceOrDeny;

impl FenceOrDeny {
    const WORDS: [(&str, RuleAction); 2] = [("fence", RuleAction::Fence), ("deny", RuleAction::Deny)];
}

impl ValueKind for FenceOrDeny {
    type Value = RuleAction;

    fn shape() -> ValueShape {
        ValueShape::Words(Self::WORDS.map(|(word, _)| word).into())
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<RuleAction> {
        reader.choose(item, &Self::WORDS)
    }
}

impl ConfigReader {
    /// Checks that a rule with `action: pass` lists the methods or commands that it passes. `list` names that key of
    /// its `match`.
    pub(crate) fn check_passed_list(&mut self, rule: &KeyPlaces, matches: &KeyPlaces, list: &str) {
        if !matches.has(list) {
            let message = format!("pass takes only the {list} that the rule lists; add {list} to its match");
            self.problem_at_value(rule, "action", &message);
        }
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
    if !rules.iter().any(|rule| rule.passes()) {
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
