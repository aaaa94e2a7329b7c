//! Finds the names that the keys of a command had under earlier rules. `rules/former.rs` says why.

use super::judge::NO_KEY;
use super::keys::Captured;
use super::notes::Notes;
use super::{Act, Key, Presented, RedisFence, RedisRule, RedisRules};
use crate::base::Labels;
use crate::decide::rules::Locks;
use crate::decide::rules::named::Choice;
use crate::decide::rules::verdict::{Extracted, Verdict};

impl RedisRules {
    /// Adds the earlier names of all keys. The notes have the claims that the present rules have made.
    pub(super) fn add_former_names<'k>(
        &self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
        notes: &mut Notes,
    ) {
        if matches!(notes.claims.verdict(), Verdict::Refuse(_)) {
            return;
        }
        for earlier in self.former.iter() {
            if act.write && keys.clone().next().is_none() {
                self.add_names_of(earlier, act, None, notes);
            }
            for key in keys.clone() {
                self.add_names_of(earlier, act, Some(key), notes);
            }
        }
    }

    fn add_names_of(&self, earlier: &RedisRules, act: &Act<'_>, key: Option<Key<'_>>, notes: &mut Notes) {
        let mut captured = Captured::new();
        let rule = self.enforcer(act, key, &mut captured);
        let Some((rule, old)) = rule.zip(earlier.enforcer(act, key, &mut notes.captured)) else {
            return;
        };
        let key = key.unwrap_or(NO_KEY);
        for (index, old_fence) in old.fences.iter().enumerate() {
            let Some((fence, successor)) = rule.successor(old, index) else {
                continue;
            };
            let (presented, labels) = match self.ignores(rule, act.identity) {
                true => (Presented::Nothing, Labels::NONE),
                false => act.identity.with_labels(successor.slot),
            };
            let reads_alike = successor.pattern == old_fence.pattern && successor.format == old_fence.format;
            let mut token = match presented {
                Presented::Token(token, _) if reads_alike => Some(token),
                Presented::Token(token, _) => act.identity.token_for(old_fence).or(Some(token)),
                Presented::Nothing | Presented::Malformed(_) => None,
            };
            let mut name = String::new();
            let locks = Locks::of(labels, &self.former.guards);
            if locks.has_list() {
                // The earlier name gets the token that the list has for the present one.
                successor
                    .resource
                    .fill(key.name, &captured, rule.fold_case, &mut name);
                let Choice::Token(Ok(chosen)) = locks.choose(&name, Ok(presented.token()), successor.format)
                else {
                    continue;
                };
                token = chosen;
                name.clear();
            }
            let claim = Extracted {
                rule,
                fence,
                format: successor.format,
                max_step: successor.max_step,
                token: Ok(token),
                locks: &Locks::NONE,
                write: key.write,
                from: &act.from,
            };
            old_fence
                .resource
                .fill(key.name, &notes.captured, old.fold_case, &mut name);
            notes.claims.claim_former(&claim, &name);
        }
    }

    /// The rule that takes this key, or a write without keys, if that rule enforces.
    fn enforcer(&self, act: &Act<'_>, key: Option<Key<'_>>, captured: &mut Captured) -> Option<&RedisRule> {
        let taker = match key {
            Some(key) => self.rule_of_key(act, key, captured),
            None => self.rule_without_keys(act, captured),
        };
        taker.filter(|rule| rule.enforces())
    }
}

impl RedisRule {
    /// The fence that has replaced fence number `index` of the rule `old`, with its own index. It reads the
    /// same token, or else a token that no earlier fence read. Any other token comes from another lock.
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
