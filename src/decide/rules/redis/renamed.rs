//! Finds the resource names that the keys of a Redis command had under the rules of earlier configurations. After a
//! reload that renames a resource, the new name has no mark (stored highest token) yet. So the token is also compared
//! with the marks of the old names (see `rules/former.rs`).

use super::judge::NO_KEY;
use super::keys::KeyCaptures;
use super::scratch::RedisScratch;
use super::{CommandKey, PresentedToken, RedisFence, RedisRule, RedisRuleInput, RedisRules};
use crate::base::TokenLabels;
use crate::decide::rules::ClientLocks;
use crate::decide::rules::client_locks::TokenChoice;
use crate::decide::rules::verdict::{ExtractedClaim, Verdict};

impl RedisRules {
    /// Adds the earlier names of all keys to `scratch`, which must already have the names from the current rules.
    pub(super) fn add_former_names<'k>(
        &self,
        input: &RedisRuleInput<'_>,
        keys: impl Iterator<Item = CommandKey<'k>> + Clone,
        scratch: &mut RedisScratch,
    ) {
        if matches!(scratch.claims.verdict(), Verdict::Refuse(_)) {
            return;
        }
        for earlier in self.former.iter() {
            if input.write && keys.clone().next().is_none() {
                self.add_names_of(earlier, input, None, scratch);
            }
            for key in keys.clone() {
                self.add_names_of(earlier, input, Some(key), scratch);
            }
        }
    }

    /// Adds the names that one list of earlier rules gives to a key. `key` is `None` for a write without keys.
    fn add_names_of(
        &self,
        earlier: &RedisRules,
        input: &RedisRuleInput<'_>,
        key: Option<CommandKey<'_>>,
        scratch: &mut RedisScratch,
    ) {
        let mut captured = KeyCaptures::new();
        let rule = self.enforcing_rule(input, key, &mut captured);
        let Some((rule, old)) = rule.zip(earlier.enforcing_rule(input, key, &mut scratch.captured)) else {
            return;
        };
        let key = key.unwrap_or(NO_KEY);
        for (index, old_fence) in old.fences.iter().enumerate() {
            let Some((fence, successor)) = rule.successor(old, index) else {
                continue;
            };
            let (presented, labels) = match self.ignores_tokens(rule, input.identity) {
                true => (PresentedToken::Nothing, TokenLabels::NONE),
                false => input.identity.with_labels(successor.slot),
            };
            let reads_alike = successor.pattern == old_fence.pattern && successor.format == old_fence.format;
            let mut token = match presented {
                PresentedToken::Token(token, _) if reads_alike => Some(token),
                PresentedToken::Token(token, _) => input.identity.token_for(old_fence).or(Some(token)),
                PresentedToken::Nothing | PresentedToken::Malformed(_) => None,
            };
            let mut name = String::new();
            let locks = ClientLocks::of(labels, &self.listener.guards);
            if locks.has_list() {
                // The client has sent the tokens of several locks. The earlier name gets the current name's token.
                successor
                    .resource
                    .fill(key.name, &captured, rule.fold_case, &mut name);
                let TokenChoice::Token(Ok(chosen)) =
                    locks.choose(&name, Ok(presented.token()), successor.format)
                else {
                    continue;
                };
                token = chosen;
                name.clear();
            }
            let claim = ExtractedClaim {
                rule,
                fence,
                format: successor.format,
                max_step: successor.max_step,
                token: Ok(token),
                locks: &ClientLocks::NONE,
                write: key.write,
                from: &input.from,
            };
            old_fence
                .resource
                .fill(key.name, &scratch.captured, old.fold_case, &mut name);
            scratch.claims.claim_former(&claim, &name);
        }
    }

    /// The rule that matches this key, or a write without keys, if that rule enforces.
    fn enforcing_rule(
        &self,
        input: &RedisRuleInput<'_>,
        key: Option<CommandKey<'_>>,
        captured: &mut KeyCaptures,
    ) -> Option<&RedisRule> {
        let taker = match key {
            Some(key) => self.rule_of_key(input, key, captured),
            None => self.rule_without_keys(input, captured),
        };
        taker.filter(|rule| rule.enforces())
    }
}

impl RedisRule {
    /// The fence of this rule that has replaced the fence `index` of the rule `old`, and its index in this rule. The
    /// new fence must read the old fence's token, or a token that no old fence read. Any other token belongs to
    /// another lock.
    fn successor(&self, old: &RedisRule, index: usize) -> Option<(usize, &RedisFence)> {
        let replaced = &old.fences[index];
        let reads_same = |fence: &RedisFence| fence.pattern == replaced.pattern;
        let reads_new = |fence: &RedisFence| old.fences.iter().all(|old| old.pattern != fence.pattern);
        let fences = self.fences.iter().enumerate();
        fences
            .filter(|(_, fence)| fence.format.same_kind(replaced.format))
            .filter(|(_, fence)| reads_same(fence) || reads_new(fence))
            .min_by_key(|(at, fence)| (!reads_same(fence), *at != index))
    }
}
