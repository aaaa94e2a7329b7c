//! Finds the first rule that matches an HTTP request.
//!
//! If a rule might match but can't read the request, the request is refused. It never falls through to a laxer rule
//! or to the `unmatched` policy, because a client could then bypass the fence with an odd spelling.

use super::fit::RuleMatch;
use super::path::PathSegments;
use super::pattern::PathCapture;
use super::request::{HeadMatch, RequestView};
use super::select::InvalidValueError;
use super::{HttpRule, HttpRules, index_fields};
use crate::base::Reason;
use crate::decide::rules::RuleMode;
use crate::decide::rules::index::IndexField;
use crate::decide::rules::verdict::{DetailedObjection, ObjectionKind, RuleObjection};

/// The rule that decides about a request, and whether the request is a write.
#[derive(Clone, Copy, Debug)]
pub struct MatchedRule<'r> {
    pub rule: Option<&'r HttpRule>,
    pub write: bool,
}

/// The rules that would refuse a request, unless a later rule matches it.
#[derive(Default)]
struct DeferredRefusals<'r> {
    /// The rules whose path has a typed capture, such as `{id:int}`, for which the request has a value of another type.
    type_mismatches: Vec<(&'r HttpRule, &'r PathCapture)>,
    /// The first rule with `mode: observe` that can't read the body. It must not hide a later rule that enforces.
    observer: Option<(&'r HttpRule, InvalidValueError)>,
}

impl HttpRules {
    /// The first rule that matches. Fails if the match depends on the store, or if the rule can't read the request.
    pub(super) fn find<'r>(
        &'r self,
        view: &RequestView<'_>,
        segments: &PathSegments,
    ) -> Result<Option<&'r HttpRule>, Box<DetailedObjection>> {
        let value_of = |field: &IndexField| index_fields::field_value(view, segments, field);
        let found = self.shortcuts.first(&self.rules, value_of, |rule| {
            let head_match = rule.match_head(view, segments);
            (!head_match.is_ruled_out()).then_some((rule, head_match))
        });
        match found {
            None => Ok(None),
            Some((rule, HeadMatch::Matches)) if !rule.needs_more_checks() => Ok(Some(rule)),
            Some((rule, _)) => self.find_from(rule, view, segments),
        }
    }

    /// Tries the rules one by one, from `first` on. The earlier rules are known not to match the request's head.
    #[inline(never)]
    fn find_from<'r>(
        &'r self,
        first: &'r HttpRule,
        view: &RequestView<'_>,
        segments: &PathSegments,
    ) -> Result<Option<&'r HttpRule>, Box<DetailedObjection>> {
        let mut deferred = DeferredRefusals::default();
        for rule in &self.rules[first.index..] {
            match rule.fit(view, segments) {
                RuleMatch::Head(HeadMatch::Matches) => return deferred.resolve(Some(rule), view, segments),
                RuleMatch::Head(head_match) if !head_match.is_ruled_out() => {
                    return Err(rule.uncertain_objection(head_match, view));
                }
                RuleMatch::Head(_) | RuleMatch::OtherSpelling | RuleMatch::OtherBody(_) => {}
                RuleMatch::OtherType(capture) => deferred.type_mismatches.push((rule, capture)),
                RuleMatch::NeedsBody => {
                    return Err(RuleObjection::new(ObjectionKind::NeedsBody, Some(rule)).into());
                }
                RuleMatch::BadBody(invalid) if rule.mode == RuleMode::Observe => {
                    deferred.observer.get_or_insert((rule, invalid));
                }
                RuleMatch::BadBody(invalid) => return Err(rule.unreadable_objection(invalid)),
            }
        }
        deferred.resolve(None, view, segments)
    }
}

impl<'r> DeferredRefusals<'r> {
    /// Decides whether a deferred refusal applies. `matching` is the first rule that matches the request.
    fn resolve(
        self,
        matching: Option<&'r HttpRule>,
        view: &RequestView<'_>,
        segments: &PathSegments,
    ) -> Result<Option<&'r HttpRule>, Box<DetailedObjection>> {
        let is_enforced = matching.is_some_and(|rule| rule.mode == RuleMode::Enforce && !rule.passes());
        let observer = self.observer.filter(|_| !is_enforced);
        let next = observer.as_ref().map(|(rule, _)| *rule).or(matching);
        let refusing = self.type_mismatches.into_iter().filter(|(rule, capture)| {
            let writes = rule.writes(view) || next.is_some_and(|next| next.writes(view));
            let is_expected = next.is_some_and(|next| next.path.expects_other_than(capture));
            writes && !is_expected && (rule.mode == RuleMode::Enforce || !is_enforced)
        });
        if let Some((rule, capture)) = refusing.min_by_key(|(rule, _)| rule.mode == RuleMode::Observe) {
            return Err(rule.unreadable_objection(rule.path.type_mismatch_error(
                capture,
                segments,
                rule.fold_case,
            )));
        }
        observer.map_or(Ok(matching), |(rule, invalid)| {
            Err(rule.unreadable_objection(invalid))
        })
    }
}

impl HttpRule {
    /// This rule's refusal of an id or a body that it can't read.
    #[cold]
    pub(super) fn unreadable_objection(
        &self,
        InvalidValueError(words): InvalidValueError,
    ) -> Box<DetailedObjection> {
        let fault = ObjectionKind::Invalid(Reason::BadRequest, UNREADABLE);
        RuleObjection::new(fault, Some(self)).with_detail(words)
    }

    #[cold]
    /// This rule's refusal of a request that matches it only as some stores read the request.
    fn uncertain_objection(&self, head_match: HeadMatch, view: &RequestView<'_>) -> Box<DetailedObjection> {
        let (reason, detail) = match head_match {
            HeadMatch::Parameters => (Reason::AmbiguousPath, PARAMETERS),
            HeadMatch::Shifted => (Reason::AmbiguousPath, SHIFTED),
            HeadMatch::Unclear(detail) => (Reason::BadRequest, detail),
            _ => (Reason::BadRequest, METHOD_CASE),
        };
        let objection = RuleObjection::new(ObjectionKind::Uncertain(reason, detail), Some(self));
        match self
            .conditions
            .field_with_result(head_match, view, self.fold_case)
        {
            Some(field) => objection.with_detail(format!("{detail}: {field}")),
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
