//! A fast path for Redis commands with one key. The rules turn a key into a *claim*: a resource with the connection's
//! token. Most keys of a connection match the same rule, so their claims differ only in the resource's name. The claim
//! of one command is therefore cached. For the next commands, only the rule and the name have to be found.

use super::{CommandKey, RedisRuleInput, RedisRules, RedisScratch};
use crate::decide::rules::ClientLocks;
use crate::decide::rules::verdict::{MergedClaim, RequestClaims, Verdict};

/// The only claim of a one-key command that no rule has refused. It stays valid while the rules, the client and the
/// client's tokens are unchanged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CachedClaim(MergedClaim<'static>);

impl RedisRules {
    /// The claim to cache, from the `claims` of a command with one key. `None` if the claim for another key could
    /// differ in more than the resource's name.
    pub(crate) fn cacheable_claim(
        &self,
        input: &RedisRuleInput<'_>,
        claims: &RequestClaims,
    ) -> Option<CachedClaim> {
        let claim = claims.get(0)?;
        let [fence] = &*self.rules.get(claim.rule)?.fences else {
            return None;
        };
        let (_, labels) = input.identity.with_labels(fence.slot);
        let holds = claims.verdict() == Verdict::Compare
            && self.former.is_empty()
            && ClientLocks::of(labels, &self.listener.guards).has_no_choice();
        holds.then_some(CachedClaim(claim.named("")))
    }

    /// The only claim of a command with this one key, if the cached claim applies to it.
    #[inline(always)] // so that the claim stays in registers
    pub(crate) fn reuse_claim<'n>(
        &self,
        CachedClaim(claim): &CachedClaim,
        input: &RedisRuleInput<'_>,
        key: CommandKey<'_>,
        scratch: &'n mut RedisScratch,
    ) -> Option<MergedClaim<'n>> {
        let rule = self.rule_of_key(input, key, &mut scratch.captured)?;
        if (rule.index, key.write) != (claim.rule, claim.write) || !self.former.is_empty() {
            return None;
        }
        scratch.name.clear();
        let template = &rule.fences.first()?.resource;
        template.fill(key.name, &scratch.captured, rule.fold_case, &mut scratch.name);
        let claim = claim.named(&scratch.name);
        if cfg!(debug_assertions) {
            let mut whole = RedisScratch::default();
            self.extract(input, std::iter::once(key), &mut whole);
            assert!(whole.claims.verdict() == Verdict::Compare && whole.claims.all().eq([claim]));
        }
        Some(claim)
    }
}
