//! Handles method overrides: HTTP requests that ask the store to use another method, in a header field or in the form
//! field `_method`. The gate can't know whether the store obeys, so a read could become a write. Such a request is
//! refused, or with `method_override: allow` it is judged under each of its methods.

use std::sync::LazyLock;

use super::claims::deny;
use super::content::RequestContent;
use super::find::MatchedRule;
use super::fit::OVER_LIMIT;
use super::path::PathSegments;
use super::request::{HeadMatch, HttpRuleInput, RequestView};
use super::select::InvalidValueError;
use super::special_fields::SpecialFields;
use super::{HttpRule, HttpRules, is_field_name};
use crate::base::Reason;
use crate::base::field::{OverrideKind, overridden_by};
use crate::decide::rules::verdict::{DetailedObjection, ObjectionKind, RuleObjection};
use crate::decide::rules::{RuleMode, RuleScratch};
use crate::wire::body::{BodyFormat, BodySelector, BodyValue, LazyBody};

impl HttpRules {
    /// False if [`HttpRules::apply_overrides`] has nothing to do.
    #[inline]
    pub(super) fn may_be_overridden(&self, found: Option<&HttpRule>) -> bool {
        self.allows_override || self.needs.reads_forms || found.is_some_and(HttpRule::needs_more_checks)
    }

    /// Adds the claims (resources with their tokens) that the request makes under its override methods. `taken` is the
    /// result for its own method.
    #[inline(never)]
    pub(super) fn apply_overrides<'r>(
        &'r self,
        mut taken: MatchedRule<'r>,
        view: &RequestView<'_>,
        special: &SpecialFields<'_>,
        scratch: &mut RuleScratch,
    ) -> Result<MatchedRule<'r>, RuleObjection> {
        let methods = self.override_methods(taken.rule, view, scratch);
        taken.write |= methods.is_none();
        for method in methods.unwrap_or_default() {
            let request = HttpRuleInput {
                method: &method,
                ..view.request
            };
            let (_, other) = self.request_view(&request, special, view.content);
            let other = self.find_and_apply_rule(&other, special, scratch)?;
            taken.write |= other.write;
            if !taken.rule.is_some_and(|rule| rule.enforces()) {
                taken.rule = other.rule.or(taken.rule);
            }
        }
        Ok(taken)
    }

    /// The override methods of the request; `None` if the gate can't read them. Unless the listener allows overrides,
    /// this also records an objection (a reason to refuse the request). The methods are returned anyway, because the
    /// objection has no effect if its rule has `mode: observe`.
    fn override_methods(
        &self,
        found: Option<&HttpRule>,
        view: &RequestView<'_>,
        scratch: &mut RuleScratch,
    ) -> Option<Vec<String>> {
        let is_allowed = self.allows_override;
        let form_rule = self.rule_with_form(found, view, &scratch.segments);
        let objecting_rule = form_rule.or(found.filter(|rule| rule.exempts(view)));
        if objecting_rule.is_none() && !is_allowed {
            return Some(Vec::new());
        }
        let methods = read_methods(view, form_rule);
        let methods = methods
            .map_err(|detailed| scratch.claims.add_detailed_objection(*detailed))
            .ok()?;
        if !is_allowed && !methods.is_empty() {
            scratch
                .claims
                .add_objection(refuse_field(IN_FIELD, objecting_rule));
        }
        Some(methods)
    }

    /// A rule that matches the request's head and needs its form checked for `_method`. Such a rule reads forms, or
    /// treats POST as a read. For a POST the rule's methods are ignored, because `_method` may name one of them.
    fn rule_with_form(
        &self,
        found: Option<&HttpRule>,
        view: &RequestView<'_>,
        segments: &PathSegments,
    ) -> Option<&HttpRule> {
        if !self.needs.reads_forms {
            return None;
        }
        let head_match = &self.rules[..found.map_or(self.rules.len(), |rule| rule.index + 1)];
        let is_posted_form =
            view.request.method == "POST" && LazyBody::is_labelled_as_form(view.request.fields);
        let checks_forms =
            |rule: &&HttpRule| rule.reads_form() || is_posted_form && rule.treats_post_as_read();
        let fitting = head_match.iter().filter(checks_forms).filter(|rule| {
            let head_fits = match rule.match_head(view, segments) {
                HeadMatch::OtherMethod => {
                    view.request.method == "POST"
                        && !rule.conditions.evaluate(view, rule.fold_case).is_ruled_out()
                }
                head_match => !head_match.is_ruled_out(),
            };
            head_fits && rule.path.type_mismatch(segments, rule.fold_case).is_none()
        });
        fitting.min_by_key(|rule| rule.mode == RuleMode::Observe)
    }
}

/// The override methods that the request names, in upper case. The body is read only if there is a `form_rule`.
fn read_methods(
    view: &RequestView<'_>,
    form_rule: Option<&HttpRule>,
) -> Result<Vec<String>, Box<DetailedObjection>> {
    let unclear = || refuse_field(NO_METHOD, form_rule);
    let values = match (form_rule, view.content) {
        (Some(_), RequestContent::Whole(body)) if body.may_hide_part(METHOD_FIELD.as_str()) => {
            return Err(unclear().into());
        }
        (Some(rule), RequestContent::Unread) => {
            return Err(RuleObjection::new(ObjectionKind::NeedsBody, Some(rule)).into());
        }
        (Some(rule), RequestContent::OverLimit) => {
            return Err(rule.unreadable_objection(InvalidValueError(OVER_LIMIT.into())));
        }
        (Some(_), RequestContent::Whole(_)) => view.select(&METHOD_FIELD, METHOD_FIELD.as_str()),
        (Some(_), RequestContent::Keys(_) | RequestContent::InQuery) | (None, _) => {
            view.select_in_query(&METHOD_FIELD, true)
        }
    };
    let fields = view.request.fields.iter();
    let in_head = fields
        .filter(|field| overridden_by(field.name) == Some(OverrideKind::Method))
        .map(|field| BodyValue::Text(String::from_utf8_lossy(field.value)));
    let mut methods = Vec::new();
    for value in values.map_err(|_| unclear())?.into_iter().chain(in_head) {
        let BodyValue::Text(text) = value else {
            return Err(unclear().into());
        };
        let method = text.trim().to_ascii_uppercase();
        if method.is_empty() || method == view.request.method || methods.contains(&method) {
            continue;
        }
        if !is_field_name(&method) || NEVER_FORWARDED.contains(&&*method) || methods.len() == METHODS_MAX {
            return Err(unclear().into());
        }
        methods.push(method);
    }
    Ok(methods)
}

fn refuse_field(detail: &'static str, rule: Option<&HttpRule>) -> RuleObjection {
    let fault = ObjectionKind::Invalid(Reason::MethodOverride, detail);
    RuleObjection::new(fault, rule.map(|rule| &rule.terms))
}

/// The objection to a header field that names another method.
pub(super) fn refuse_header(rule: Option<&HttpRule>) -> RuleObjection {
    deny(Reason::MethodOverride, IN_HEADER, rule)
}

static METHOD_FIELD: LazyLock<BodySelector> =
    LazyLock::new(|| BodySelector::parse(BodyFormat::Form, "_method").expect("it is the name of a field"));

const METHODS_MAX: usize = 4;
/// These methods would open a tunnel, or echo the gate's own credentials.
const NEVER_FORWARDED: [&str; 3] = ["CONNECT", "TRACE", "TRACK"];
const IN_HEADER: &str = "a header field asks the store for another method; with method_override: allow at the listener, \
    the request is fenced under both methods";
const IN_FIELD: &str = "the field _method asks the store for another method; with method_override: allow at the listener, \
    the request is fenced under both methods";
const NO_METHOD: &str = "the request asks the store for another method, and must name one method, which is none of CONNECT, TRACE and TRACK";
