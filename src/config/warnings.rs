//! Lints for patterns and rules that are valid, but probably don't match what their author means. Examples are a rule
//! that earlier rules shadow, and a capture that is written as `$name` or `:name` in place of `{name}`. The protocols
//! call these lints while they read their rules.

use super::key::{ScalarKind, ValueKind};
use super::reader::{ConfigItem, ConfigReader, KeyPlaces};
use super::rule::ParsedRule;
use super::shape::ValueShape;
use super::tree::YamlValue;
use crate::decide::rules::{AnyRule, ShadowingRules, earlier_overlaps};

/// A kind of single value whose valid texts can still deserve a warning.
pub(crate) trait Lint: ScalarKind {
    /// A warning that says why a valid text is suspicious, and what to write instead.
    fn warning(text: &str) -> Option<String>;
}

/// Reads a value of the kind `K`, and adds the warning of [`Lint`] if there is one.
#[derive(Debug)]
pub struct Linted<K>(K);

impl<K: Lint> ValueKind for Linted<K> {
    type Value = K::Value;

    fn shape() -> ValueShape {
        <K as ValueKind>::shape()
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<K::Value> {
        let value = <K as ValueKind>::read(reader, item)?;
        if let YamlValue::Text(text) = &item.node.value
            && let Some(warning) = K::warning(text)
        {
            reader.warn(item.node.at, format!("{}: {warning}", item.path));
        }
        Some(value)
    }
}

impl ConfigReader {
    /// Warns at the position of a key.
    pub(crate) fn warn_at_key(&mut self, places: &KeyPlaces, name: &str, warning: &str) {
        self.warn(places.key(name), format!("{}: {warning}", places.path(name)));
    }

    /// Warns at the position of a key's value, if there is a warning.
    pub(crate) fn warn_at_value(&mut self, places: &KeyPlaces, name: &str, warning: Option<String>) {
        if let Some(warning) = warning {
            self.warn(places.value(name), format!("{}: {warning}", places.path(name)));
        }
    }

    /// Records a list for display in the form that the gate uses, and not as it is written in the file.
    pub(crate) fn show_list<'w>(
        &mut self,
        places: &KeyPlaces,
        name: &str,
        words: impl Iterator<Item = &'w str>,
    ) {
        self.shown.push((places.path(name), words.collect()));
    }
}

/// Warns of a rule whose writes all match earlier rules. The callback `shadow` gets a rule, and some of the earlier
/// rules that overlap with it. The callback returns the earlier rules that together match all writes of that rule.
pub(crate) fn warn_of_shadows<K, F, R: AnyRule>(
    reader: &mut ConfigReader,
    read: &[ParsedRule<K, F>],
    rules: &[R],
    shadow: impl Fn(&R, &[&R]) -> Option<ShadowingRules>,
) {
    for ((rule, read), earlier) in rules
        .iter()
        .zip(read)
        .zip(earlier_overlaps(rules, EARLIER_RULES_MAX))
    {
        // `build_rules` already warns of a rule that a single earlier rule covers completely.
        let is_unreported = |_: &ShadowingRules| !earlier.iter().any(|first| first.covers(rule));
        let Some(shadow) = shadow(rule, &earlier).filter(is_unreported) else {
            continue;
        };
        let names: Vec<String> = shadow.rules.iter().map(|name| format!("{name:?}")).collect();
        let takers = match &names[..] {
            [one] => format!("rule {one} before it takes"),
            several => format!("the rules {} before it take", several.join(" and ")),
        };
        let (what, taken) = match shadow.leaves_reads {
            true => ("never matches a write", "writes"),
            false => ("never matches", "requests"),
        };
        let message = format!(
            "rule {:?} {what}: {takers} all of its {taken}; move it up, or remove it",
            rule.name
        );
        reader.warn(read.terms.places.at, message);
    }
}

/// The most similar of these words, if the difference is small enough to be a typo.
pub(crate) fn nearest<'w>(word: &str, known: impl Iterator<Item = &'w str>) -> Option<&'w str> {
    let distances = known.map(|known| (strsim::damerau_levenshtein(word, known), known));
    let (distance, known) = distances.min_by_key(|(distance, _)| *distance)?;
    (distance <= (known.len().max(word.len()) / 3).clamp(1, 2)).then_some(known)
}

/// Warns if a resource's name refers to a capture in the syntax of another tool, such as `$1`. That is fixed text
/// here, so all requests would share one resource.
pub(crate) fn warning_about_resource<'c>(
    text: &str,
    captures: impl Iterator<Item = &'c str>,
) -> Option<String> {
    if text.starts_with(['“', '„', '‘']) {
        return Some(format!(
            "the quotation marks in {text} are a part of the name; write plain ones (\")"
        ));
    }
    captures.enumerate().find_map(|(index, name)| {
        let own = format!("{{{name}}}");
        let number = index + 1;
        let signs = [
            format!("${name}"),
            format!("<{name}>"),
            format!("/:{name}"),
            format!("${number}"),
            format!("\\{number}"),
            "%s".to_owned(),
        ];
        let sign = signs
            .iter()
            .find(|sign| text.contains(*sign) && !text.contains(&own))?;
        let sign = sign.trim_start_matches('/');
        let meant = text.replace(sign, &own);
        Some(format!(
            "{sign:?} in {text:?} is fixed text here, not a capture; write {meant:?}"
        ))
    })
}

/// The most overlapping earlier rules with which one rule is compared. The bound keeps the time linear in the number
/// of rules.
pub(super) const EARLIER_RULES_MAX: usize = 64;
