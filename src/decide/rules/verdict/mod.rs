//! Decides about a request of any protocol, before any mark (a resource's highest token) is read. The request passes,
//! is refused, or has its tokens compared with the marks.
//!
//! A protocol matches its own rules, and records the result in [`RequestClaims`]: the matching rules, the *claims* (each a
//! resource with its token) and the *objections* (reasons to refuse). This module applies the settings `locks`,
//! `action`, `reads`, `missing`, `allow`, `mode` and `unmatched`, merges the claims on each resource, and gives one
//! [`Verdict`].
//!
//! The strictest setting wins, and the order of the claims never changes the verdict. A rule that only *observes*
//! counts what it would refuse. Such rules are judged in the same way as the rules that *enforce*, but separately.

mod decision;
mod former;
mod merged;
mod objection;
mod observe_only;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub(super) use self::former::FormerClaim;
use self::merged::{ClaimTerms, ClaimedResources, TooManyResourcesError};
pub(crate) use self::merged::{MergedClaim, RESOURCES_MAX};
pub(crate) use self::objection::{DetailedObjection, ObjectionKind, RuleObjection, TOO_MANY_RESOURCES};
use super::client_locks::TokenChoice;
use super::raw_token::ParsedToken;
use super::{
    ClientIdentity, ClientLocks, MissingTokenPolicy, ReadPolicy, RuleAction, RuleMode, RuleTerms,
    UnmatchedPolicies, UnmatchedPolicy,
};
use crate::base::TokenFormat;

/// What the rules say about a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The request passes without a comparison.
    Pass,
    /// The request passes. Only rules that observe have claims or objections: see [`RequestClaims::observers`].
    Observe,
    /// The request passes if the marks admit [`RequestClaims::enforced`]. Rules that observe may have claims too.
    Compare,
    /// The request must not reach the store, whatever the marks are.
    Refuse(RuleObjection),
}

/// What a protocol has found in a request for one of a rule's fences, each of which names a resource and its token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExtractedClaim<'a> {
    pub(crate) rule: &'a RuleTerms,
    /// The index of the rule's fence.
    pub(crate) fence: usize,
    pub(crate) format: TokenFormat,
    pub(crate) max_step: Option<u64>,
    /// The request's ordinary token, from where the fence looks for it. A list in `locks` can supply another one.
    pub(crate) token: ParsedToken,
    pub(crate) locks: &'a ClientLocks<'a>,
    /// Whether the request may change the resource.
    pub(crate) write: bool,
    pub(crate) from: &'a ClientIdentity<'a>,
}

impl ExtractedClaim<'_> {
    /// Whether the request is a read without a token. Such a read claims nothing, so its resource needs no name.
    #[inline]
    pub(super) fn is_read_without_token(&self) -> bool {
        !self.write && self.token == Ok(None) && !self.locks.has_list()
    }

    /// Whether a lock's `required: true` applies to this claim. It doesn't if the request is refused for a missing or
    /// malformed token anyway, because the client should get that reason.
    fn needs_lock_name(&self) -> bool {
        self.token
            .is_ok_and(|token| token.is_some() || self.rule.missing != MissingTokenPolicy::Deny)
    }
}

/// A rule that only observes, and what it has found. A listener with `mode: observe` has one entry for all its rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ObservingRule {
    /// `None` if a listener that only observes would refuse the request without a rule.
    pub(crate) rule: Option<usize>,
    /// Why the rule would refuse the request. Its claims are not compared then.
    pub(crate) objection: Option<RuleObjection>,
}

/// All that the rules have found in one request. The buffers are used again for each request.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RequestClaims {
    resources: ClaimedResources,
    /// The most severe objection that refuses the request.
    refusal: Option<RuleObjection>,
    /// In the order of their rules.
    observers: Vec<ObservingRule>,
    /// The first of the listener's rules that matches a part of the request.
    rule: Option<usize>,
    /// The shortest `drain_timeout` of the rules that enforce and have a claim.
    drain_timeout: Option<Duration>,
    /// The texts of the objections that name a part of the request. Of equal objections, the first one counts.
    details: Vec<(RuleObjection, String)>,
    /// A read passes without a claim, because the client's tokens come from other locks.
    has_foreign_read: bool,
    /// The claims on some resource contradict each other.
    has_conflict: bool,
    matches_enforcing_rule: bool,
    /// A rule with `action: pass` matches a part of the request.
    matches_passing_rule: bool,
    /// The request writes something under a rule with `action: pass`.
    writes_exempt: bool,
    /// The request writes something that no rule matches.
    writes_unmatched: bool,
    /// A rule that enforces lets a write pass without its token.
    lacks_token: bool,
}

impl RequestClaims {
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.resources.clear();
        self.observers.clear();
        self.details.clear();
        self.has_foreign_read = false;
        self.lacks_token = false;
        self.matches_passing_rule = false;
        self.refusal = None;
        self.rule = None;
        self.drain_timeout = None;
        self.writes_exempt = false;
        self.has_conflict = false;
        self.matches_enforcing_rule = false;
        self.writes_unmatched = false;
    }

    /// Records that a rule matches the request, or one of its keys. Returns whether the caller has to add claims
    /// for the rule's fences. `denied` is the protocol's text for `action: deny`.
    #[inline]
    pub(super) fn record_match(
        &mut self,
        rule: &RuleTerms,
        write: bool,
        from: &ClientIdentity<'_>,
        denied: &'static str,
    ) -> bool {
        self.rule = Some(self.rule.map_or(rule.index, |first| first.min(rule.index)));
        self.matches_enforcing_rule |= rule.mode == RuleMode::Enforce;
        self.refuse_excluded(rule, from);
        if rule.action == RuleAction::Deny {
            self.add_objection(RuleObjection::new(ObjectionKind::Denied(denied), Some(rule)));
            return false;
        }
        write || rule.reads == ReadPolicy::Raise
    }

    /// Records that a rule with `action: pass` matches the request, or one of its keys. Such a rule reads no token,
    /// so its `allow` applies to all requests.
    pub(super) fn record_passing_match(&mut self, rule: &RuleTerms, write: bool, from: &ClientIdentity<'_>) {
        self.rule = Some(self.rule.map_or(rule.index, |first| first.min(rule.index)));
        self.matches_passing_rule = true;
        self.writes_exempt |= write;
        if !rule.allows(from) {
            self.add_objection(RuleObjection::new(ObjectionKind::Excluded, Some(rule)));
        }
    }

    /// Applies `allow` even without a token, if the gate logs in with its own credentials. The store would otherwise
    /// accept every client.
    #[inline]
    pub(super) fn refuse_excluded(&mut self, rule: &RuleTerms, from: &ClientIdentity<'_>) {
        if rule.lends_credentials && !rule.allows(from) {
            self.add_objection(RuleObjection::new(ObjectionKind::Excluded, Some(rule)));
        }
    }

    /// Records that no rule matches the request, or one of its keys. `detail` says that in the protocol's words.
    pub(super) fn record_unmatched(
        &mut self,
        unmatched: UnmatchedPolicies,
        write: bool,
        detail: &'static str,
    ) {
        match if write { unmatched.writes } else { unmatched.reads } {
            UnmatchedPolicy::Pass => self.writes_unmatched |= write,
            UnmatchedPolicy::Deny => self.add_objection(RuleObjection::new(
                ObjectionKind::Unmatched { write, detail },
                None,
            )),
        }
    }

    /// Clears the record of an unmatched write. For S3 keys that rules match once backslashes are read as slashes.
    pub(super) fn forget_unmatched(&mut self) {
        self.writes_unmatched = false;
    }

    /// Claims the resource of a fence. `name` appends the resource's name to a text. A read without a token
    /// claims nothing, and so needs no name.
    #[inline]
    pub(super) fn claim(
        &mut self,
        claim: &ExtractedClaim<'_>,
        name: impl FnOnce(&mut String) -> Result<(), ObjectionKind>,
    ) {
        self.add(claim, false, name);
    }

    /// Claims a name that the resource had under earlier rules. If the current rules have read a token for the same
    /// name, that token wins. A read is skipped if it also touches the resource of another lock, because its token
    /// may not be meant for this name.
    pub(super) fn claim_former(&mut self, claim: &ExtractedClaim<'_>, name: &str) {
        if claim.write || claim.rule.reads == ReadPolicy::Raise && !self.has_foreign_read {
            self.add(claim, true, |names| {
                names.push_str(name);
                Ok(())
            });
        }
    }

    /// Whether earlier names have to be claimed for a request that this rule matches.
    pub(super) fn wants_former_names(&self, rule: &RuleTerms) -> bool {
        rule.enforces() && self.refusal.is_none() && self.drain_timeout.is_some()
    }

    /// Records an objection. Of several, the most severe one counts.
    #[cold]
    pub(crate) fn add_objection(&mut self, objection: RuleObjection) {
        let before = match objection.observer() {
            None => &mut self.refusal,
            Some(rule) => &mut observer(&mut self.observers, rule).objection,
        };
        *before = most_severe(&self.resources, before.iter().copied().chain([objection]));
    }

    pub(super) fn add_detailed_objection(&mut self, detailed: DetailedObjection) {
        let objection = self.record_detail(detailed);
        self.add_objection(objection);
    }

    /// Stores the text of an objection without applying the objection. The caller does that later.
    #[cold]
    pub(super) fn record_detail(&mut self, detailed: DetailedObjection) -> RuleObjection {
        self.details
            .extend(detailed.detail.map(|words| (detailed.objection, words)));
        detailed.objection
    }

    /// Forgets the rules that only observe, and their claims.
    pub(crate) fn forget_observers(&mut self) {
        let all = std::mem::take(self);
        // These claims were within the limit before, so they still are.
        let _never_too_many = self.absorb(&all);
        self.rule = all.rule;
        self.matches_enforcing_rule = all.matches_enforcing_rule;
    }

    /// Treats a read as if it had no tokens. An existing refusal stays, because a refusal about a token may hide
    /// another reason.
    pub(crate) fn forget_tokens(&mut self) {
        if self.refusal.is_none() {
            self.resources.clear();
            self.observers.retain(|observer| observer.rule.is_none());
            self.drain_timeout = None;
            self.has_conflict = false;
        }
    }

    /// Adds the enforced claims of another request, because both take effect together.
    ///
    /// # Errors
    /// Together they name too many resources.
    pub(crate) fn absorb(&mut self, other: &RequestClaims) -> Result<(), RuleObjection> {
        self.drain_timeout = self.drain_timeout.into_iter().chain(other.drain_timeout).min();
        for (name, terms) in other.resources.iter() {
            if terms.mode == RuleMode::Enforce {
                let start = self.resources.begin_name();
                self.resources.names().push_str(name);
                self.merge_claim(start, terms);
            }
        }
        self.refusal.map_or(Ok(()), Err)
    }

    #[inline]
    fn add(
        &mut self,
        claim: &ExtractedClaim<'_>,
        is_former: bool,
        name: impl FnOnce(&mut String) -> Result<(), ObjectionKind>,
    ) {
        let rule = claim.rule;
        if claim.is_read_without_token() {
            return;
        }
        let start = self.resources.begin_name();
        if let Err(fault) = name(self.resources.names()) {
            self.resources.names().truncate(start);
            return self.add_objection(RuleObjection::new(fault, Some(rule)));
        }
        if claim.locks.has_no_choice() {
            return self.add_named(claim, is_former, false, start);
        }
        let resource = &self.resources.names()[start..];
        if claim.locks.names_no_lock()
            && !(claim.locks.guards.is_required_for(resource) && claim.needs_lock_name())
        {
            return self.add_named(claim, is_former, false, start);
        }
        match claim.locks.choose(resource, claim.token, claim.format) {
            TokenChoice::Token(token) if claim.write || token != Ok(None) => {
                let is_own_read = !claim.write && claim.locks.guards.of(resource).is_some();
                self.add_named(&ExtractedClaim { token, ..*claim }, is_former, is_own_read, start);
            }
            TokenChoice::Foreign if claim.write => self.add_foreign_write(claim, start),
            choice => {
                self.resources.names().truncate(start);
                self.has_foreign_read |= choice == TokenChoice::Foreign;
            }
        }
    }

    /// Refuses a write whose tokens all come from other locks. The resource's name begins at `start`.
    #[cold]
    fn add_foreign_write(&mut self, claim: &ExtractedClaim<'_>, start: usize) {
        // The token counts as malformed, so that the rule's `missing` can't let the write pass.
        let token = Err("");
        let Some(index) =
            self.merge_claim(start, &ClaimTerms::of(&ExtractedClaim { token, ..*claim }, false))
        else {
            return;
        };
        let of_rule = (claim.rule.index, claim.rule.mode);
        let objection = RuleObjection::to_claim(ObjectionKind::WrongLock, of_rule, claim.fence, index);
        self.add_objection(objection);
        let mut recorded = self.observers.iter().map(|observer| observer.objection);
        if (self.refusal == Some(objection) || recorded.any(|recorded| recorded == Some(objection)))
            && let Some((resource, _)) = self.resources.get(index)
        {
            let others = |(other, _): &(RuleObjection, String)| other.observer() != objection.observer();
            self.details.retain(others);
            let why = claim.locks.why_foreign(resource);
            self.details.push((objection, why));
        }
    }

    /// Adds a claim on the resource whose name begins at `start`.
    #[inline]
    fn add_named(&mut self, claim: &ExtractedClaim<'_>, is_former: bool, is_own_read: bool, start: usize) {
        let rule = claim.rule;
        match rule.mode {
            RuleMode::Enforce => {
                let shortest = self
                    .drain_timeout
                    .map_or(rule.drain_timeout, |other| other.min(rule.drain_timeout));
                self.drain_timeout = Some(shortest);
            }
            RuleMode::Observe => _ = observer(&mut self.observers, rule.index),
        }
        let mut terms = ClaimTerms::of(claim, is_former);
        terms.is_own_read = is_own_read;
        let Some(index) = self.merge_claim(start, &terms) else {
            return;
        };
        let fault = match claim.token {
            Err(detail) => ObjectionKind::Malformed(detail),
            Ok(None) if rule.missing == MissingTokenPolicy::Deny => ObjectionKind::Missing,
            Ok(Some(_)) if !rule.allows(claim.from) => ObjectionKind::MayNotPresent,
            Ok(Some(_)) => return,
            Ok(None) => {
                self.lacks_token |= rule.mode == RuleMode::Enforce;
                return;
            }
        };
        self.add_objection(RuleObjection::to_claim(
            fault,
            (rule.index, rule.mode),
            claim.fence,
            index,
        ));
    }

    /// Merges a claim on the resource whose name begins at `start`, and returns the resource's index.
    #[inline]
    fn merge_claim(&mut self, start: usize, terms: &ClaimTerms) -> Option<usize> {
        match self.resources.add(start, terms) {
            Ok((index, has_conflict)) => {
                self.has_conflict |= has_conflict;
                Some(index)
            }
            Err(TooManyResourcesError) => {
                self.add_objection(RuleObjection::new(ObjectionKind::TooMany, None));
                None
            }
        }
    }
}

impl RuleTerms {
    /// Whether a write without a token can go through.
    pub(crate) fn may_pass_without_token(&self) -> bool {
        self.missing != MissingTokenPolicy::Deny || self.mode == RuleMode::Observe
    }

    #[inline]
    fn allows(&self, from: &ClientIdentity<'_>) -> bool {
        self.allow.as_ref().is_none_or(|allow| allow.allows(from))
    }
}

/// The most severe objection. Of equally severe ones, the first counts.
fn most_severe(
    resources: &ClaimedResources,
    objections: impl Iterator<Item = RuleObjection>,
) -> Option<RuleObjection> {
    objections.min_by_key(|objection| {
        let resource = objection.claim.and_then(|index| resources.get(index));
        (objection.rank(), resource.map(|(name, _)| name))
    })
}

/// The entry of this rule. It is added if there is none.
fn observer(observers: &mut Vec<ObservingRule>, rule: usize) -> &mut ObservingRule {
    let rule = Some(rule);
    let at = observers.partition_point(|observer| observer.rule < rule);
    if observers.get(at).is_none_or(|observer| observer.rule != rule) {
        observers.insert(
            at,
            ObservingRule {
                rule,
                objection: None,
            },
        );
    }
    &mut observers[at]
}
