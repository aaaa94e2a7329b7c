//! Detects an HTTP write whose token is never checked, for example because of a typing error in a rule. The client
//! believes that it is fenced, so the gate explains which rule was probably meant (a [`NearMiss`]).

use super::path::PathSegments;
use super::request::{HeadMatch, HttpRuleInput, RequestView, split_target};
use super::special_fields::TOKENS;
use super::{HttpRule, HttpRules};
use crate::base::field::same_variable;
use crate::decide::rules::RuleScratch;
use crate::decide::rules::near_miss::{NearMiss, distance, nearest};

impl HttpRules {
    /// Whether the request has a token under a usual name, or where any rule would read one.
    pub(crate) fn carries_token(&self, request: &HttpRuleInput<'_>) -> bool {
        let is_usual = |name| {
            ["fencing-token", "x-fencing-token", TOKENS]
                .iter()
                .any(|usual| same_variable(name, usual))
        };
        let mut fences = self.samples().flat_map(|rule| &rule.fences);
        let mut lists = request.fields.iter().filter(|field| {
            ["user-agent", "cookie"]
                .iter()
                .any(|list| field.name.eq_ignore_ascii_case(list))
        });
        request.fields.iter().any(|field| is_usual(field.name))
            || lists.any(|field| contains_token(field.value))
            || request
                .target
                .split_once('?')
                .is_some_and(|(_, query)| contains_token(query.as_bytes()))
            || fences.any(|fence| fence.token.find_token(request).looks_like_token())
    }

    /// Says why the token is not checked. The closure `extract` must run the rules on the request once more.
    pub(crate) fn near_miss(
        &self,
        request: &HttpRuleInput<'_>,
        extract: impl FnOnce(&mut RuleScratch),
    ) -> NearMiss {
        let mut scratch = RuleScratch {
            wants_near_miss: true,
            ..RuleScratch::default()
        };
        extract(&mut scratch);
        // The query is left out, because it can hold a signature.
        let subject = format!("{} {}", request.method, split_target(request.target).0);
        match (scratch.near_miss, scratch.claims.rule()) {
            (Some(miss), _) => *miss,
            (None, Some(rule)) => NearMiss::token_not_read(subject, &self.rules[rule]),
            (None, None) => NearMiss::without_rule(subject),
        }
    }

    /// Finds the most similar rule for a path that no rule matches.
    #[cold]
    pub(super) fn near_miss_of_path(&self, view: &RequestView<'_>, path: &PathSegments) -> NearMiss {
        let subject = format!("{} {}", view.request.method, path.text);
        let measure = |rule: &HttpRule, limit| {
            let by_path = match rule.match_head(view, path) {
                HeadMatch::OtherPath => distance(rule.path.as_str(), path.text.as_bytes(), limit).max(1),
                _ => 0,
            };
            let others = [
                rule.match_method(view),
                rule.conditions.evaluate(view, rule.fold_case),
            ];
            by_path
                + 2 * others
                    .iter()
                    .filter(|head_match| head_match.is_ruled_out())
                    .count()
        };
        match nearest(self.rules.iter().filter(|rule| !rule.fences.is_empty()), measure) {
            Some((rule, distance)) => NearMiss::near(
                subject,
                rule,
                distance,
                rule.describe_match(&rule.fit(view, path), view, path),
            ),
            None => NearMiss::without_rule(subject),
        }
    }
}

/// Whether the text has `fencing-token=N` or `fencing-token.N`.
fn contains_token(text: &[u8]) -> bool {
    text.windows("fencing-token=1".len()).any(|window| {
        matches!(window, [name @ .., b'=' | b'.', b'0'..=b'9']
            if str::from_utf8(name).is_ok_and(|name| same_variable(name, "fencing-token")))
    })
}
