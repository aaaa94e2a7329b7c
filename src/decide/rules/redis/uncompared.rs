//! Explains a Redis write whose connection has a token that is never checked, for example because of a typing error
//! in a rule. The client believes that it is fenced, so the gate names the rule that was probably meant.

use super::keys::KeyCaptures;
use super::{CommandKey, RedisRule, RedisRuleInput, RedisRules};
use crate::decide::rules::near_miss::{BYTES_MAX, NearMiss, distance, nearest};
use crate::decide::rules::verdict::RequestClaims;

impl RedisRules {
    /// Says why the token is not checked. `claims` is what the rules have extracted from the command with these keys.
    pub(crate) fn near_miss<'k>(
        &self,
        input: &RedisRuleInput<'_>,
        keys: impl Iterator<Item = CommandKey<'k>>,
        claims: &RequestClaims,
    ) -> NearMiss {
        let is_taken = |key: &CommandKey<'_>| {
            self.rule_of_key(input, *key, &mut KeyCaptures::default())
                .is_some()
        };
        let key = keys
            .filter(|key| key.write)
            .min_by_key(is_taken)
            .map_or(&[][..], |key| key.name);
        let shown = String::from_utf8_lossy(&key[..key.len().min(BYTES_MAX)]);
        let subject = format!("{} {shown}", input.name).trim_end().to_owned();
        if let Some(rule) = claims.rule().filter(|_| !claims.writes_unmatched()) {
            return NearMiss::token_not_read(subject, &self.rules[rule]);
        }
        let measure = |rule: &RedisRule, limit| {
            let by_key = match &rule.keys {
                Some(keys) if keys.capture(key, &mut KeyCaptures::default()) => 0,
                Some(keys) => distance(keys.as_str(), key, limit).max(1),
                None => key.len(),
            };
            by_key + 2 * usize::from(!rule.matches_command(input.name))
        };
        let Some((rule, distance)) =
            nearest(self.rules.iter().filter(|rule| !rule.fences.is_empty()), measure)
        else {
            return NearMiss::without_rule(subject);
        };
        let why = match (&rule.commands, &rule.keys) {
            (Some(commands), _) if !rule.matches_command(input.name) => {
                format!("the command is not one of {}", commands.join(", "))
            }
            (_, Some(keys)) if !key.is_empty() => format!("the key is not {}", keys.as_str()),
            _ if rule.undeclared_keys => "it is for commands whose keys are unknown".into(),
            _ => "the command names no key".into(),
        };
        NearMiss::near(subject, rule, distance, format!("does not match: {why}"))
    }
}
