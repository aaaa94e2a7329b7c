//! Requests that ask the store for another method, in a header field or in `_method`. Nobody knows whether the store
//! obeys. So such a request is refused, or with `method_override: allow` judged under each of its methods.

use std::sync::LazyLock;

use super::claims::deny;
use super::content::Content;
use super::find::Taken;
use super::fit::OVER_LIMIT;
use super::path::Segments;
use super::request::{Asked, Request, Tried};
use super::select::InvalidValue;
use super::special_fields::SpecialFields;
use super::{Rule, RuleSet, is_field_name};
use crate::base::Reason;
use crate::base::field::{Override, overridden_by};
use crate::decide::rules::verdict::{Fault, Objection, Worded};
use crate::decide::rules::{AnyRule, Mode, Scratch};
use crate::wire::body::{Body, Format, Selector, Value};

impl RuleSet {
    /// False if [`RuleSet::take_overrides`] has nothing to do.
    #[inline]
    pub(super) fn may_be_overridden(&self, found: Option<&Rule>) -> bool {
        let options = &self.former.http;
        options.allows_override || options.reads_forms || found.is_some_and(Rule::looks_further)
    }

    /// Adds the claims under the request's other methods. `taken` is the result for its own method.
    #[inline(never)]
    pub(super) fn take_overrides<'r>(
        &'r self,
        mut taken: Taken<'r>,
        asked: &Asked<'_>,
        special: &SpecialFields<'_>,
        scratch: &mut Scratch,
    ) -> Result<Taken<'r>, Objection> {
        let methods = self.other_methods(taken.rule, asked, scratch);
        taken.write |= methods.is_none();
        for method in methods.unwrap_or_default() {
            let request = Request {
                method: &method,
                ..asked.request
            };
            let (_, other) = self.ask(&request, special, asked.content);
            let other = self.find_and_take(&other, special, scratch)?;
            taken.write |= other.write;
            if !taken.rule.is_some_and(|rule| rule.enforces() && !rule.passes()) {
                taken.rule = other.rule.or(taken.rule);
            }
        }
        Ok(taken)
    }

    /// Objects to them unless the listener allows them. They are judged anyway, because the objection may come from a rule
    /// that only observes. `None` if the gate can't tell which they are.
    fn other_methods(
        &self,
        found: Option<&Rule>,
        asked: &Asked<'_>,
        scratch: &mut Scratch,
    ) -> Option<Vec<String>> {
        let is_allowed = self.former.http.allows_override;
        let form_rule = self.rule_with_form(found, asked, &scratch.segments);
        let minding = form_rule.or(found.filter(|rule| rule.spares(asked)));
        if minding.is_none() && !is_allowed {
            return Some(Vec::new());
        }
        let methods = read_methods(asked, form_rule);
        let methods = methods
            .map_err(|worded| scratch.claims.object_in_words(*worded))
            .ok()?;
        if !is_allowed && !methods.is_empty() {
            scratch.claims.object(refuse_field(IN_FIELD, minding));
        }
        Some(methods)
    }

    /// A rule that fits the head, and reads forms or takes a form's POST for a read. For a POST its methods don't count, because `_method` may name one.
    fn rule_with_form(&self, found: Option<&Rule>, asked: &Asked<'_>, segments: &Segments) -> Option<&Rule> {
        if !self.former.http.reads_forms {
            return None;
        }
        let tried = &self.rules[..found.map_or(self.rules.len(), |rule| rule.index + 1)];
        let is_posted_form =
            asked.request.method == "POST" && Body::is_labelled_as_form(asked.request.fields);
        let minds_forms = |rule: &&Rule| rule.reads_form() || is_posted_form && rule.reads_by_post();
        let fitting = tried.iter().filter(minds_forms).filter(|rule| {
            let head_fits = match rule.try_on(asked, segments) {
                Tried::OtherMethod => {
                    asked.request.method == "POST"
                        && !rule.conditions.ask(asked, rule.fold_case).is_ruled_out()
                }
                tried => !tried.is_ruled_out(),
            };
            head_fits && rule.path.misfit(segments, rule.fold_case).is_none()
        });
        fitting.min_by_key(|rule| rule.mode == Mode::Observe)
    }
}

/// The other methods that the request names, in capitals. The body counts only for a `form_rule`.
fn read_methods(asked: &Asked<'_>, form_rule: Option<&Rule>) -> Result<Vec<String>, Box<Worded>> {
    let unclear = || refuse_field(NO_METHOD, form_rule);
    let values = match (form_rule, asked.content) {
        (Some(_), Content::Whole(body)) if body.may_hide_part(FIELD.as_str()) => return Err(unclear().into()),
        (Some(rule), Content::Unread) => return Err(Objection::new(Fault::NeedsBody, Some(rule)).into()),
        (Some(rule), Content::OverLimit) => return Err(rule.unreadable(InvalidValue(OVER_LIMIT.into()))),
        (Some(_), Content::Whole(_)) => asked.select(&FIELD, FIELD.as_str()),
        (Some(_), Content::Keys(_) | Content::InQuery) | (None, _) => asked.select_in_query(&FIELD, true),
    };
    let fields = asked.request.fields.iter();
    let in_head = fields
        .filter(|field| overridden_by(field.name) == Some(Override::Method))
        .map(|field| Value::Text(String::from_utf8_lossy(field.value)));
    let mut methods = Vec::new();
    for value in values.map_err(|_| unclear())?.into_iter().chain(in_head) {
        let Value::Text(text) = value else {
            return Err(unclear().into());
        };
        let method = text.trim().to_ascii_uppercase();
        if method.is_empty() || method == asked.request.method || methods.contains(&method) {
            continue;
        }
        if !is_field_name(&method) || NEVER_FORWARDED.contains(&&*method) || methods.len() == METHODS_MAX {
            return Err(unclear().into());
        }
        methods.push(method);
    }
    Ok(methods)
}

fn refuse_field(detail: &'static str, rule: Option<&Rule>) -> Objection {
    let fault = Fault::Invalid(Reason::MethodOverride, detail);
    Objection::new(fault, rule.map(|rule| &rule.terms))
}

/// The objection to a header field that names another method.
pub(super) fn refuse_header(rule: Option<&Rule>) -> Objection {
    deny(Reason::MethodOverride, IN_HEADER, rule)
}

static FIELD: LazyLock<Selector> =
    LazyLock::new(|| Selector::parse(Format::Form, "_method").expect("it is the name of a field"));

const METHODS_MAX: usize = 4;
/// They would open a tunnel, or show the gate's own credentials.
const NEVER_FORWARDED: [&str; 3] = ["CONNECT", "TRACE", "TRACK"];
const IN_HEADER: &str = "a header field asks the store for another method; with method_override: allow at the listener, \
    the request is fenced under both methods";
const IN_FIELD: &str = "the field _method asks the store for another method; with method_override: allow at the listener, \
    the request is fenced under both methods";
const NO_METHOD: &str = "the request asks the store for another method, and must name one method, which is none of CONNECT, TRACE and TRACK";
