//! Commands whose token no fence compares.

use super::keys::Captured;
use super::{Act, Key, RedisRule, RedisRules};
use crate::decide::rules::miss::{BYTES_MAX, Miss, distance, nearest};
use crate::decide::rules::verdict::Claims;

impl RedisRules {
    /// Says why no fence compares the token of a command with these keys and claims.
    pub(crate) fn miss<'k>(
        &self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>>,
        claims: &Claims,
    ) -> Miss {
        let is_taken = |key: &Key<'_>| self.rule_of_key(act, *key, &mut Captured::default()).is_some();
        let key = keys
            .filter(|key| key.write)
            .min_by_key(is_taken)
            .map_or(&[][..], |key| key.name);
        let shown = String::from_utf8_lossy(&key[..key.len().min(BYTES_MAX)]);
        let subject = format!("{} {shown}", act.name).trim_end().to_owned();
        if let Some(rule) = claims.rule().filter(|_| !claims.writes_unmatched()) {
            return Miss::unread(subject, &self.rules[rule]);
        }
        let measure = |rule: &RedisRule, limit| {
            let by_key = match &rule.keys {
                Some(keys) if keys.take(key, &mut Captured::default()) => 0,
                Some(keys) => distance(keys.as_str(), key, limit).max(1),
                None => key.len(),
            };
            by_key + 2 * usize::from(!rule.takes_command(act.name))
        };
        let Some((rule, distance)) =
            nearest(self.rules.iter().filter(|rule| !rule.fences.is_empty()), measure)
        else {
            return Miss::without_rule(subject);
        };
        let why = match (&rule.commands, &rule.keys) {
            (Some(commands), _) if !rule.takes_command(act.name) => {
                format!("the command is not one of {}", commands.join(", "))
            }
            (_, Some(keys)) if !key.is_empty() => format!("the key is not {}", keys.as_str()),
            _ if rule.undeclared_keys => "it is for commands whose keys are unknown".into(),
            _ => "the command names no key".into(),
        };
        Miss::near(subject, rule, distance, format!("does not match: {why}"))
    }
}
