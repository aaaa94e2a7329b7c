//! The conditions `json`, `xml` and `form` in an HTTP rule's `match`. Each selects values in the request's body and
//! compares them with a pattern. This lets rules distinguish the calls of an API that has only one URL.

use super::condition::ValuePattern;
use super::query::TextMatch;
use super::request::RequestView;
use super::select::{InvalidValueError, source_name};
use crate::decide::rules::IdType;
use crate::wire::body::{BodySelector, BodyValue};

/// Holds if the selector finds at least one value, and all of them fit the pattern.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BodyCondition {
    pub(crate) selector: BodySelector,
    pub(crate) pattern: ValuePattern,
}

/// How many of the selected values match the pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BodyMatch {
    All,
    /// Only some values match, or a value matches only as some stores read it.
    Partly,
    Nothing,
}

impl BodyCondition {
    pub(super) fn evaluate(
        &self,
        view: &RequestView<'_>,
        fold_case: bool,
    ) -> Result<BodyMatch, InvalidValueError> {
        let values = view.select(&self.selector, self.selector.as_str())?;
        let mut matches = values.iter().map(|value| self.compare(value, fold_case));
        Ok(match matches.next().unwrap_or(TextMatch::Other) {
            TextMatch::Same if matches.all(|next| next == TextMatch::Same) => BodyMatch::All,
            TextMatch::Other if matches.all(|next| next == TextMatch::Other) => BodyMatch::Nothing,
            TextMatch::Same | TextMatch::Near | TextMatch::Other => BodyMatch::Partly,
        })
    }

    fn compare(&self, value: &BodyValue<'_>, fold_case: bool) -> TextMatch {
        let compare = |text: &str| self.pattern.compare(text, fold_case);
        let fits = |name: Option<&str>| name == Some(self.pattern.as_str());
        match value {
            BodyValue::Absent => TextMatch::Other,
            _ if self.pattern.matches_all() => TextMatch::Same,
            BodyValue::Number(number) if fits(IdType::Int.name_of_number(number).as_deref()) => {
                TextMatch::Same
            }
            BodyValue::Number(text) | BodyValue::Text(text) => match compare(text) {
                // A store may trim the text, or read it as a number.
                TextMatch::Other if compare(text.trim()) != TextMatch::Other => TextMatch::Near,
                TextMatch::Other if fits(IdType::Int.name_of_text(text).as_deref()) => TextMatch::Near,
                other => other,
            },
            BodyValue::Bool(value) => compare(if *value { "true" } else { "false" }),
            BodyValue::Null => compare("null"),
            // JavaScript treats a list with one string as that string.
            BodyValue::Nested => TextMatch::Near,
        }
    }

    /// Whether this condition holds for every request for which `later` holds.
    pub(super) fn covers(&self, later: &BodyCondition) -> bool {
        self.selector == later.selector && self.pattern.covers(&later.pattern)
    }

    /// The condition as messages show it: `json $.method with "order.*"`.
    pub(super) fn description(&self) -> String {
        match self.pattern.matches_all() {
            true => source_name(&self.selector),
            false => format!("{} with {:?}", source_name(&self.selector), self.pattern.as_str()),
        }
    }
}
