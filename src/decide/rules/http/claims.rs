//! Builds the claims of an HTTP rule that has matched a request. A *claim* is a resource with the token that the
//! request presents for it. A request whose resource or token can't be read gets an *objection*: a reason to refuse it.

use super::ids::{CapturedIds, IdCombination};
use super::path::PathSegments;
use super::request::{HttpRuleInput, RequestView};
use super::special_fields::TOKENS;
use super::{HttpRule, HttpTokenCarrier, TokenSource};
use crate::base::Reason;
use crate::base::field::same_variable;
use crate::decide::rules::verdict::{ExtractedClaim, ObjectionKind, RequestClaims, RuleObjection};

impl HttpRule {
    /// Adds the claims of the rule's fence with this index. If `path` gives no resource name, the request gets an
    /// objection. `unnamed`, if set, is the text of that objection.
    #[inline]
    pub(super) fn claim(
        &self,
        index: usize,
        (view, path): (&RequestView<'_>, &PathSegments),
        unnamed: Option<&'static str>,
        claims: &mut RequestClaims,
    ) {
        let fence = &self.fences[index];
        let claim = ExtractedClaim {
            rule: self,
            fence: index,
            format: fence.format,
            max_step: fence.max_step,
            token: view
                .locks
                .default_token(&fence.token.find_token(&view.request), fence.format),
            locks: &view.locks,
            write: view.write,
            from: &view.request.from,
        };
        let captures = fence.resource.captures();
        if captures.is_empty() {
            return self.claim_name(&claim, (view, path, IdCombination::EMPTY), unnamed, claims);
        }
        if claim.is_read_without_token() {
            return;
        }
        match CapturedIds::of(captures, view) {
            Ok(ids) => ids
                .combinations()
                .for_each(|ids| self.claim_name(&claim, (view, path, ids), unnamed, claims)),
            Err(invalid) => claims.add_detailed_objection(*self.unreadable_objection(invalid)),
        }
    }

    /// Claims the resource that one combination of ids names. A `+` in the query can mean a space or itself, so there
    /// may be a claim for each meaning.
    #[inline(always)] // a call costs the usual request more than the work
    fn claim_name(
        &self,
        claim: &ExtractedClaim<'_>,
        (view, path, ids): (&RequestView<'_>, &PathSegments, IdCombination<'_>),
        unnamed: Option<&'static str>,
        claims: &mut RequestClaims,
    ) {
        let template = &self.fences[claim.fence].resource;
        for plus in template.plus_readings(view) {
            claims.claim(claim, |name| {
                let filled = template.fill(view, (path, ids, *plus), self.fold_case, name);
                filled
                    .map_err(|(reason, detail)| ObjectionKind::Unreadable(reason, unnamed.unwrap_or(detail)))
            });
        }
    }

    /// Refuses a write that would pass without a token, although it has a header field that looks like a token. Its
    /// client expects to be fenced by that token.
    pub(super) fn refuse_unread_token(&self, request: &HttpRuleInput<'_>, claims: &mut RequestClaims) {
        if claims.all().any(|claim| claim.token.is_some()) || claims.objection().is_some() {
            return;
        }
        let is_misspelt = |name: &str, source: &TokenSource| match &source.carrier {
            HttpTokenCarrier::Header(known) => {
                !source.reads_header(name) && known.iter().any(|known| same_variable(name, known))
            }
            HttpTokenCarrier::Query(_) | HttpTokenCarrier::Cookie(_) => false,
        };
        let is_meant_as_token = |name: &str| {
            same_variable(name, "fencing-token")
                || same_variable(name, TOKENS)
                || self.fences.iter().any(|fence| is_misspelt(name, &fence.token))
        };
        if request.fields.iter().any(|field| is_meant_as_token(field.name)) {
            claims.add_objection(deny(Reason::MalformedToken, UNREAD_TOKEN, Some(self)));
        }
    }
}

/// The objection of this rule, or of the listener, to a request that it can't read.
pub(super) fn deny(reason: Reason, detail: &'static str, rule: Option<&HttpRule>) -> RuleObjection {
    RuleObjection::new(
        ObjectionKind::Unreadable(reason, detail),
        rule.map(|rule| &rule.terms),
    )
}

const UNREAD_TOKEN: &str = "the request has a token in a header field that its rule doesn't read; send the token where the \
    rule looks for it, or change the rule";
