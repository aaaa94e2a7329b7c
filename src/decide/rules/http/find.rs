//! Finds the rule of a request: the first one that takes it. A request that a rule can't read never goes on to a laxer
//! rule, or to `unmatched`.

use std::ptr;

use super::fit::Fit;
use super::path::Segments;
use super::pattern::Capture;
use super::request::{Asked, Tried};
use super::select::InvalidValue;
use super::{Rule, RuleSet, demands};
use crate::base::Reason;
use crate::decide::rules::index::Field;
use crate::decide::rules::verdict::{Fault, Objection, Worded};
use crate::decide::rules::{AnyRule, Mode};

/// The rule that the verdict on a request belongs to, and whether the request is a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Taken<'r> {
    pub(crate) rule: Option<&'r Rule>,
    pub(crate) write: bool,
}

/// The rules that would refuse a request, unless a later rule takes it.
#[derive(Default)]
struct Doubts<'r> {
    /// Each with the capture of its path whose value has another type.
    other_types: Vec<(&'r Rule, &'r Capture)>,
    /// The first rule that only observes, and can't read the body. It must not hide a rule that enforces.
    observer: Option<(&'r Rule, InvalidValue)>,
}

impl RuleSet {
    /// The first rule that takes the request. Objects if stores could differ on that, or if the rule can't read it.
    pub(super) fn find<'r>(
        &'r self,
        asked: &Asked<'_>,
        segments: &Segments,
    ) -> Result<Option<&'r Rule>, Box<Worded>> {
        let see = |field: &Field| demands::see(asked, segments, field);
        let found = self.former.shortcuts.first(&self.rules, see, |rule| {
            let tried = rule.try_on(asked, segments);
            (!tried.is_ruled_out()).then_some((rule, tried))
        });
        match found {
            None => Ok(None),
            Some((rule, Tried::Matches)) if !rule.looks_further() => Ok(Some(rule)),
            Some((rule, _)) => self.find_from(rule, asked, segments),
        }
    }

    /// Tries the rules one by one, from the first one whose head may fit.
    #[inline(never)]
    fn find_from<'r>(
        &'r self,
        first: &'r Rule,
        asked: &Asked<'_>,
        segments: &Segments,
    ) -> Result<Option<&'r Rule>, Box<Worded>> {
        let mut doubts = Doubts::default();
        // The index of a rule that another crate has built may be wrong.
        let is_first = |rule: &&Rule| ptr::eq(*rule, first);
        let start = self
            .rules
            .get(first.index)
            .filter(is_first)
            .map_or(0, |rule| rule.index);
        for rule in &self.rules[start..] {
            match rule.fit(asked, segments) {
                Fit::Head(Tried::Matches) => return doubts.resolve(Some(rule), asked, segments),
                Fit::Head(tried) if !tried.is_ruled_out() => return Err(rule.uncertain(tried, asked)),
                Fit::Head(_) | Fit::OtherSpelling | Fit::OtherBody(_) => {}
                Fit::OtherType(capture) => doubts.other_types.push((rule, capture)),
                Fit::NeedsBody => return Err(Objection::new(Fault::NeedsBody, Some(rule)).into()),
                Fit::BadBody(invalid) if rule.mode == Mode::Observe => {
                    doubts.observer.get_or_insert((rule, invalid));
                }
                Fit::BadBody(invalid) => return Err(rule.unreadable(invalid)),
            }
        }
        doubts.resolve(None, asked, segments)
    }
}

impl<'r> Doubts<'r> {
    /// `taker` is the first rule that takes the request.
    fn resolve(
        self,
        taker: Option<&'r Rule>,
        asked: &Asked<'_>,
        segments: &Segments,
    ) -> Result<Option<&'r Rule>, Box<Worded>> {
        let is_enforced = taker.is_some_and(|rule| rule.mode == Mode::Enforce && !rule.passes());
        let observer = self.observer.filter(|_| !is_enforced);
        let next = observer.as_ref().map(|(rule, _)| *rule).or(taker);
        let refusing = self.other_types.into_iter().filter(|(rule, capture)| {
            let writes = rule.writes(asked) || next.is_some_and(|next| next.writes(asked));
            let is_expected = next.is_some_and(|next| next.path.expects_other_than(capture));
            writes && !is_expected && (rule.mode == Mode::Enforce || !is_enforced)
        });
        if let Some((rule, capture)) = refusing.min_by_key(|(rule, _)| rule.mode == Mode::Observe) {
            return Err(rule.unreadable(rule.path.misfit_in_words(capture, segments, rule.fold_case)));
        }
        observer.map_or(Ok(taker), |(rule, invalid)| Err(rule.unreadable(invalid)))
    }
}

impl Rule {
    /// The objection of this rule to a value or a body.
    #[cold]
    pub(super) fn unreadable(&self, InvalidValue(words): InvalidValue) -> Box<Worded> {
        let fault = Fault::Invalid(Reason::BadRequest, UNREADABLE);
        Objection::new(fault, Some(self)).with_words(words)
    }

    #[cold]
    fn uncertain(&self, tried: Tried, asked: &Asked<'_>) -> Box<Worded> {
        let (reason, detail) = match tried {
            Tried::Parameters => (Reason::AmbiguousPath, PARAMETERS),
            Tried::Shifted => (Reason::AmbiguousPath, SHIFTED),
            Tried::Unclear(detail) => (Reason::BadRequest, detail),
            _ => (Reason::BadRequest, METHOD_CASE),
        };
        let objection = Objection::new(Fault::Uncertain(reason, detail), Some(self));
        match self.conditions.field_that_gives(tried, asked, self.fold_case) {
            Some(field) => objection.with_words(format!("{detail}: {field}")),
            None => objection.into(),
        }
    }
}

const METHOD_CASE: &str =
    "methods are case-sensitive, and this one differs from a method of the rule only in letter case";
const PARAMETERS: &str = "a segment has a ; and the rule would match the path without the text after it";
const SHIFTED: &str =
    "whether a rule matches depends on how the store reads an empty segment or an encoded slash";
const UNREADABLE: &str = "the rule can't read an id, or the body";
