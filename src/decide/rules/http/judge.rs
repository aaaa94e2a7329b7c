//! The entry point of the HTTP rules. It finds the rule of a request, and extracts the request's *claims*: the
//! resources that it names, each with its token. The gate then compares these with the marks (each resource's highest
//! token). A reason to refuse the request is recorded as an *objection*.
//!
//! [`HttpRules::extract`] runs for every request. It works in the *scratch*, a [`RuleScratch`] with reusable buffers.
//! Once these have grown, it allocates only for ambiguous paths and for case folding of non-ASCII names.

use httparse::Header;

use super::claims::deny;
use super::content::RequestContent;
use super::find::MatchedRule;
use super::overrides::refuse_header;
use super::path::{self, PathTail};
use super::request::{HttpRuleInput, RequestView, split_target};
use super::special_fields::SpecialFields;
use super::{HttpRule, HttpRules};
use crate::base::Reason;
use crate::decide::rules::verdict::{RequestClaims, RuleObjection, Verdict};
use crate::decide::rules::{ClientLocks, RawToken, RuleScratch, UnmatchedPolicy};

impl HttpRules {
    /// Puts the claims of a request into the scratch.
    pub fn extract(
        &self,
        request: &HttpRuleInput<'_>,
        content: RequestContent<'_>,
        scratch: &mut RuleScratch,
    ) -> MatchedRule<'_> {
        scratch.claims.clear();
        let taken = self.try_extract(request, content, scratch);
        MatchedRule {
            write: taken.map_or_else(|_| self.could_write(request), |taken| taken.write),
            rule: self.conclude(taken.map(|taken| taken.rule), scratch),
        }
    }

    /// Whether a request may be a write, if its rule is not known.
    #[cold]
    fn could_write(&self, request: &HttpRuleInput<'_>) -> bool {
        self.may_write(request.method) || SpecialFields::of(request.fields).method_override
    }

    /// Records the objection that has ended the extraction, if any. Returns the rule that the verdict belongs to.
    #[inline]
    pub(super) fn conclude<'r>(
        &'r self,
        found: Result<Option<&'r HttpRule>, RuleObjection>,
        scratch: &mut RuleScratch,
    ) -> Option<&'r HttpRule> {
        let found = found.unwrap_or_else(|objection| {
            scratch.claims.add_objection(objection);
            None
        });
        match scratch.claims.verdict() {
            Verdict::Refuse(objection) => objection.rule.map(|index| &self.rules[index]),
            Verdict::Pass | Verdict::Observe | Verdict::Compare => found,
        }
    }

    /// Fails only with an objection that refuses the request in every mode. After any other objection the checks go on,
    /// because a rule that only observes must not hide a `Destination` that falls under an enforcing rule.
    fn try_extract(
        &self,
        request: &HttpRuleInput<'_>,
        content: RequestContent<'_>,
        scratch: &mut RuleScratch,
    ) -> Result<MatchedRule<'_>, RuleObjection> {
        let special = SpecialFields::of(request.fields);
        let (path, view) = self.request_view(request, &special, content);
        let write = view.write;
        let claims = &mut scratch.claims;
        if request.target == "*" && !write {
            // `OPTIONS *` asks about the server as a whole, so it has no path that a rule could match.
            refuse_override(&special, true)?;
            self.record_unmatched(write, claims);
            return Ok(MatchedRule { rule: None, write });
        }
        if let Err(detail) = self.read_path(path, &mut scratch.segments) {
            self.check_ambiguous(&view, &special, path, detail)?;
            self.record_unmatched(write, claims);
            return Ok(MatchedRule { rule: None, write });
        }
        let taken = self.find_and_apply_rule(&view, &special, scratch)?;
        match self.may_be_overridden(taken.rule) {
            true => self.apply_overrides(taken, &view, &special, scratch),
            false => Ok(taken),
        }
    }

    /// Finds and applies the rule for the path in the scratch and the method in `view`.
    #[inline(always)] // the request's usual way calls it only once
    pub(super) fn find_and_apply_rule(
        &self,
        view: &RequestView<'_>,
        special: &SpecialFields<'_>,
        scratch: &mut RuleScratch,
    ) -> Result<MatchedRule<'_>, RuleObjection> {
        let (rule, write) = match self.find(view, &scratch.segments) {
            Ok(found) => (found, found.map_or(view.write, |rule| rule.writes(view))),
            Err(detailed) => {
                let objection = scratch.claims.record_detail(*detailed);
                let observer = objection.observer().ok_or(objection)?;
                scratch.claims.add_objection(objection);
                // It is uncertain whether this rule matches, so its `safe_methods` must not turn a write into a read.
                let rule = &self.rules[observer];
                (Some(rule), view.write || rule.writes(view))
            }
        };
        let under_rule;
        let view = if write == view.write {
            view
        } else {
            under_rule = RequestView { write, ..*view };
            &under_rule
        };
        self.apply_rule(rule, view, special, scratch)?;
        Ok(MatchedRule { rule, write })
    }

    /// Claims what the rule `found` names for the path in the scratch, or applies `unmatched`.
    #[inline]
    pub(super) fn apply_rule(
        &self,
        found: Option<&HttpRule>,
        view: &RequestView<'_>,
        special: &SpecialFields<'_>,
        scratch: &mut RuleScratch,
    ) -> Result<(), RuleObjection> {
        let write = view.write;
        let claims = &mut scratch.claims;
        let wants_claims = match found {
            Some(rule) if rule.passes() => {
                rule.apply_pass(view, &scratch.segments, claims);
                false
            }
            Some(rule) => claims.record_match(rule, write, &view.request.from, DENIED),
            None => false,
        };
        self.check_fields(view, special, found, claims)?;
        if matches!(claims.verdict(), Verdict::Refuse(_)) {
            return Ok(());
        }
        let may_have_second_path = write && (special.destination || !self.path_fields().is_empty());
        let Some(rule) = found else {
            if may_have_second_path && self.unmatched.writes == UnmatchedPolicy::Pass {
                self.check_second_paths(view, None, special.destination, scratch);
            }
            if write && std::mem::take(&mut scratch.wants_near_miss) {
                scratch.near_miss = Some(Box::new(self.near_miss_of_path(view, &scratch.segments)));
            }
            self.record_unmatched(write, &mut scratch.claims);
            return Ok(());
        };
        for (index, fence) in rule.fences.iter().enumerate() {
            if wants_claims && fence.path_from.is_none() {
                rule.claim(index, (view, &scratch.segments), None, claims);
            }
        }
        if may_have_second_path || write && rule.has_second_path() {
            self.check_second_paths(view, found, special.destination, scratch);
        }
        if write && rule.may_pass_without_token() && !rule.passes() {
            rule.refuse_unread_token(&view.request, &mut scratch.claims);
        }
        if !self.former.is_empty() && scratch.claims.wants_former_names(rule) {
            self.add_former_names(rule, view, scratch)?;
        }
        Ok(())
    }

    /// Refuses header fields that would make the backend execute another request than the one that the rules have seen.
    #[inline]
    pub(super) fn check_fields(
        &self,
        view: &RequestView<'_>,
        special: &SpecialFields<'_>,
        found: Option<&HttpRule>,
        claims: &mut RequestClaims,
    ) -> Result<(), RuleObjection> {
        let is_relevant = view.write || found.is_some() || self.has_token(view);
        if special.method_override && !self.allows_override {
            return Err(refuse_header(found));
        }
        refuse_other_path(special, found, is_relevant)?;
        if special.connection && is_relevant && self.drops_field_used_by_rules(view.request.fields, found) {
            claims.add_objection(deny(Reason::BadRequest, HOP_BY_HOP, found));
        }
        Ok(())
    }

    /// The request's path, and the rest of the request in the form that the rules read.
    pub(super) fn request_view<'a>(
        &'a self,
        request: &HttpRuleInput<'a>,
        special: &SpecialFields<'a>,
        content: RequestContent<'a>,
    ) -> (&'a str, RequestView<'a>) {
        let (path, query) = split_target(request.target);
        let write = !self.is_safe(request.method);
        let view = RequestView {
            request: *request,
            is_listeners_write: write,
            write,
            content,
            query,
            locks: ClientLocks {
                guards: &self.listener.guards,
                name: special.lock,
                list: special.tokens,
            },
        };
        (path, view)
    }

    /// Checks a request with an ambiguous path. The request passes only if it is a read without a token, and no rule
    /// matches any interpretation of the path.
    fn check_ambiguous(
        &self,
        view: &RequestView<'_>,
        special: &SpecialFields<'_>,
        path: &str,
        detail: &'static str,
    ) -> Result<(), RuleObjection> {
        let readings = path::readings(path);
        let could_match = |rule: &HttpRule| {
            (rule.matches_reads() || rule.writes(view))
                && !rule.conditions.evaluate(view, rule.fold_case).is_ruled_out()
                && readings.iter().any(|reading| {
                    let segment = |i: usize| &*reading[i];
                    let fit =
                        rule.path
                            .fit_segments(reading.len(), PathTail::default(), segment, rule.fold_case);
                    !fit.is_ruled_out()
                })
        };
        if view.write || self.has_token(view) || self.rules.iter().any(could_match) {
            return Err(deny(Reason::AmbiguousPath, detail, None));
        }
        refuse_override(special, false)
    }

    /// Whether the request carries the token of some rule.
    fn has_token(&self, view: &RequestView<'_>) -> bool {
        let mut fences = self.samples().flat_map(|rule| &rule.fences);
        view.locks.has_list()
            || fences.any(|fence| fence.token.find_token(&view.request) != RawToken::Nothing)
    }

    /// Whether `Connection` names a field that some rule matches on, or that the rule `found` reads. Such a field is
    /// hop-by-hop, so the backend would not get it.
    fn drops_field_used_by_rules(&self, fields: &[Header<'_>], found: Option<&HttpRule>) -> bool {
        fields
            .iter()
            .filter(|f| f.name.eq_ignore_ascii_case("connection"))
            .flat_map(|f| f.value.split(|b| *b == b','))
            .filter_map(|name| std::str::from_utf8(name.trim_ascii()).ok())
            .any(|name| {
                found.is_some_and(|rule| rule.reads_header(name))
                    || self.samples().any(|rule| rule.conditions.reads_header(name))
            })
    }

    fn record_unmatched(&self, write: bool, claims: &mut RequestClaims) {
        let detail = match write {
            true => "no rule matches this write",
            false => "no rule matches this read",
        };
        claims.record_unmatched(self.unmatched, write, detail);
    }
}

/// Refuses a request without a rule if a field asks the backend for another method. A read could otherwise write.
fn refuse_override(special: &SpecialFields<'_>, is_relevant: bool) -> Result<(), RuleObjection> {
    match special.method_override {
        true => Err(deny(Reason::MethodOverride, OTHER_METHOD, None)),
        false => refuse_other_path(special, None, is_relevant),
    }
}

/// Refuses a request that asks the backend for another path, if `is_relevant` is true. A request is relevant if it
/// writes, carries a token, or matches a rule.
fn refuse_other_path(
    special: &SpecialFields<'_>,
    rule: Option<&HttpRule>,
    is_relevant: bool,
) -> Result<(), RuleObjection> {
    match special.path_override && is_relevant {
        true => Err(deny(Reason::AmbiguousPath, OTHER_PATH, rule)),
        false => Ok(()),
    }
}

const OTHER_METHOD: &str = "a header field asks the store for another method, and no rule can read this path";
const OTHER_PATH: &str = "a header field asks the store for another path";
const HOP_BY_HOP: &str = "Connection names a field that the rule reads";
const DENIED: &str = "the rule denies this write";
