//! The queries on [`RequestClaims`], after a protocol has recorded all claims and objections of a request. A *claim* is
//! a resource with its token, and an *objection* is a reason to refuse the request. The main query is
//! [`RequestClaims::verdict`]: pass, refuse, or compare the tokens with the marks (each resource's highest token).
//!
//! A rule either *enforces*, or only *observes*: then it counts what it would refuse, and lets the request pass.

use std::time::Duration;

use super::{MergedClaim, ObjectionKind, ObservingRule, RequestClaims, RuleObjection, Verdict, most_severe};
use crate::base::Token;
use crate::decide::rules::RuleMode;

impl RequestClaims {
    /// The verdict on everything that was recorded so far.
    #[inline]
    pub fn verdict(&self) -> Verdict {
        if (self.refusal.is_some() || self.has_conflict)
            && let Some(objection) = self.with_conflicts(self.refusal, None)
        {
            return Verdict::Refuse(objection);
        }
        match (self.drain_timeout, self.is_observed()) {
            (Some(_), _) => Verdict::Compare,
            (None, true) => Verdict::Observe,
            (None, false) => Verdict::Pass,
        }
    }

    /// Why the request is refused, or why the first rule that observes would refuse it.
    pub fn objection(&self) -> Option<RuleObjection> {
        match self.verdict() {
            Verdict::Refuse(objection) => Some(objection),
            Verdict::Pass | Verdict::Observe | Verdict::Compare => {
                self.observers().find_map(|observer| observer.objection)
            }
        }
    }

    /// Whether the request has to be judged again with its body.
    #[inline]
    pub(crate) fn needs_body(&self) -> bool {
        self.refusal
            .is_some_and(|objection| objection.kind == ObjectionKind::NeedsBody)
    }

    /// An objection in words, with the parts of the request that it is about.
    pub(crate) fn detail(&self, objection: RuleObjection) -> &str {
        let detailed = self.details.iter().find(|(recorded, _)| *recorded == objection);
        detailed.map_or(objection.detail(), |(_, words)| words)
    }

    /// Whether a read passes without a comparison, because the client's tokens come from other locks.
    pub(crate) fn has_foreign_read(&self) -> bool {
        self.has_foreign_read
    }

    /// The rules that only observe, and have a claim or an objection.
    pub(crate) fn observers(&self) -> impl Iterator<Item = ObservingRule> {
        self.observers.iter().map(|observer| ObservingRule {
            objection: self.with_conflicts(observer.objection, observer.rule),
            ..*observer
        })
    }

    /// The claims that one of [`RequestClaims::observers`] compares.
    pub(crate) fn observed_by(&self, observer: ObservingRule) -> impl Iterator<Item = MergedClaim<'_>> {
        let is_alone = self.observers.len() == 1;
        self.all().filter(move |claim| {
            claim.mode == RuleMode::Observe && (is_alone || Some(claim.rule) == observer.rule)
        })
    }

    /// Whether enforcing rules match everything that the request writes, and no rule observes it.
    #[inline]
    pub(crate) fn is_only_enforced(&self) -> bool {
        self.matches_enforcing_rule && !self.writes_unmatched && !self.is_observed()
    }

    /// Whether there are any [`RequestClaims::observers`].
    #[inline]
    pub(crate) fn is_observed(&self) -> bool {
        !self.observers.is_empty()
    }

    /// Whether an enforcing rule matches the request, or the request is refused without a rule.
    pub(crate) fn is_enforced(&self) -> bool {
        self.matches_enforcing_rule || self.refusal.is_some()
    }

    /// Whether rules with `action: pass` say that the request needs no fence.
    #[inline]
    pub(crate) fn is_exempt(&self) -> bool {
        self.matches_passing_rule
            && !self.matches_enforcing_rule
            && !self.writes_unmatched
            && self.verdict() == Verdict::Pass
    }

    /// Whether the request may write something for which no enforcing rule compares a token.
    pub(crate) fn writes_without_token(&self) -> bool {
        let is_loose = |claim: MergedClaim<'_>| {
            claim.write && (claim.token.is_none() || claim.mode == RuleMode::Observe)
        };
        self.writes_unmatched || self.writes_exempt || self.all().any(is_loose) || self.objection().is_some()
    }

    /// Whether the request may change something that no rule matches.
    pub(crate) fn writes_unmatched(&self) -> bool {
        self.writes_unmatched
    }

    /// Whether the write, or a part of it, would pass even if its token were stale. Rules that only observe don't
    /// count.
    #[inline]
    pub(crate) fn is_uncompared(&self) -> bool {
        self.writes_unmatched
            || self.lacks_token && self.all().all(|claim| !claim.write || claim.token.is_none())
    }

    /// The index of the first of the listener's rules that matches a part of the request.
    pub(crate) fn rule(&self) -> Option<usize> {
        self.rule
    }

    /// How long the request may wait for older writes.
    pub(crate) fn drain_timeout(&self) -> Duration {
        self.drain_timeout.unwrap_or_default()
    }

    /// One claim for each resource, in the order in which the request names them. A resource has two claims if both
    /// an enforcing and an observing rule name it.
    #[inline]
    pub fn all(&self) -> impl ExactSizeIterator<Item = MergedClaim<'_>> + Clone {
        self.resources.iter().map(|(name, terms)| terms.claim_on(name))
    }

    /// The claim with this index in [`RequestClaims::all`].
    #[inline]
    pub fn get(&self, index: usize) -> Option<MergedClaim<'_>> {
        self.resources
            .get(index)
            .map(|(name, terms)| terms.claim_on(name))
    }

    /// The claims that are compared with the durable marks.
    #[inline]
    pub(crate) fn enforced(&self) -> impl Iterator<Item = MergedClaim<'_>> + Clone {
        self.all().filter(|claim| claim.mode == RuleMode::Enforce)
    }

    /// The highest token that came for the claim with this index. The claim itself holds the lowest token.
    pub(crate) fn highest(&self, index: usize) -> Option<Token> {
        self.resources.get(index).map(|(_, terms)| terms.highest)
    }

    /// The most severe of `recorded` and the conflicts between claims, for the enforcing rules or for one `observer`.
    /// Conflicts are collected only now, because a later claim can change which rule they belong to.
    fn with_conflicts(
        &self,
        recorded: Option<RuleObjection>,
        observer: Option<usize>,
    ) -> Option<RuleObjection> {
        if !self.has_conflict {
            return recorded;
        }
        let resources = self.resources.iter().enumerate();
        let conflicts = resources.filter_map(|(index, (_, terms))| {
            Some(RuleObjection::to_claim(
                terms.conflict()?,
                (terms.rule, terms.mode),
                terms.fence,
                index,
            ))
        });
        let own = conflicts.filter(|conflict| conflict.observer() == observer);
        most_severe(&self.resources, recorded.into_iter().chain(own))
    }
}
