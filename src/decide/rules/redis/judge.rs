//! The entry point of the Redis rules. It finds the rule for each key of a command, and extracts the command's
//! *claims*: the resources that its keys belong to, each with the connection's token. The claims are collected in the
//! *scratch*, a reusable [`RedisScratch`]. The gate then compares them with the marks (each resource's highest token).

use super::identity::{ConnectionTokens, PresentedToken};
use super::keys::KeyCaptures;
use super::scratch::RedisScratch;
use super::{RedisRule, RedisRules};
use crate::base::{Reason, TokenLabels};
use crate::decide::rules::index::{IndexField, IndexValue};
use crate::decide::rules::raw_token::malformed;
use crate::decide::rules::verdict::{ExtractedClaim, ObjectionKind, RuleObjection};
use crate::decide::rules::{ClientIdentity, ClientLocks, RuleAction};

/// The parts of a command that rules read, beside its keys.
#[derive(Clone, Copy, Debug)]
pub struct RedisRuleInput<'a> {
    /// The name in lower case, as the server's table has it: `set`, `config set`.
    pub name: &'a str,
    /// Whether the command counts as a write.
    pub write: bool,
    /// Whether the command may write keys that it doesn't name.
    pub undeclared: bool,
    /// The tokens that the connection presents.
    pub identity: &'a ConnectionTokens,
    /// The client.
    pub from: ClientIdentity<'a>,
}

/// A key that a command reads or writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandKey<'a> {
    /// The key.
    pub name: &'a [u8],
    /// Whether the command may change the key.
    pub write: bool,
}

/// Stands for the key of a write that has none.
pub(super) const NO_KEY: CommandKey<'static> = CommandKey {
    name: b"",
    write: true,
};

const KEYS_WITHHELD: &str = "the store doesn't say which keys the command writes, and a rule may protect them; \
                             check its arguments, and give the gate's user +command";

impl RedisRules {
    /// Puts the claims of a command with these keys into the scratch.
    #[inline]
    pub fn extract<'k>(
        &self,
        input: &RedisRuleInput<'_>,
        keys: impl Iterator<Item = CommandKey<'k>> + Clone,
        scratch: &mut RedisScratch,
    ) {
        scratch.claims.clear();
        match keys.clone().next() {
            None if input.write => self.extract_keyless(input, scratch),
            _ => keys.clone().for_each(|key| self.extract_key(input, key, scratch)),
        }
        if !self.former.is_empty() {
            self.add_former_names(input, keys, scratch);
        }
        if self.listener.only_observes {
            scratch.claims.waive();
        }
    }

    /// Runs after [`RedisRules::extract`] if the server doesn't report the command's keys. Refuses a write if an
    /// enforcing rule could have matched those keys, unless a rule with `undeclared_keys` has matched the command.
    #[cold]
    pub(crate) fn refuse_unknown_keys(&self, input: &RedisRuleInput<'_>, scratch: &mut RedisScratch) {
        let matching = self.rule_without_keys(input, &mut scratch.captured);
        let mut earlier = (self.rules.iter())
            .take_while(|rule| matching.is_none_or(|matching| rule.index < matching.index));
        let protects =
            |rule: &RedisRule| rule.matches_command(input.name) && self.listener.would_enforce(rule);
        let is_meant = matching.is_some_and(|matching| matching.undeclared_keys);
        if input.write && !is_meant && earlier.any(protects) {
            let write = true;
            let detail = KEYS_WITHHELD;
            scratch.claims.add_objection(RuleObjection::new(
                ObjectionKind::Unmatched { write, detail },
                None,
            ));
        }
        if self.listener.only_observes {
            scratch.claims.waive();
        }
    }

    /// The key that has caused a refusal with this reason, rule and resource. Failing that, the first key.
    pub(crate) fn refused_key<'k>(
        &self,
        input: &RedisRuleInput<'_>,
        mut keys: impl Iterator<Item = CommandKey<'k>> + Clone,
        (reason, rule, resource): (Reason, Option<usize>, Option<&str>),
    ) -> Option<&'k [u8]> {
        let mut scratch = RedisScratch::default();
        let cause = keys.clone().find(|key| {
            self.extract(input, std::iter::once(*key), &mut scratch);
            match resource {
                Some(resource) => scratch.claims.all().any(|claim| claim.resource == resource),
                None => scratch
                    .claims
                    .objection()
                    .is_some_and(|own| (own.reason(), own.rule) == (reason, rule)),
            }
        });
        cause.or_else(|| keys.next()).map(|key| key.name)
    }

    /// The first key that the command writes and that no rule matches.
    pub(crate) fn unmatched_key<'k>(
        &self,
        input: &RedisRuleInput<'_>,
        keys: impl Iterator<Item = CommandKey<'k>>,
    ) -> Option<&'k [u8]> {
        let mut captured = KeyCaptures::new();
        let mut written = keys.filter(|key| key.write);
        let unmatched = written.find(|key| self.rule_of_key(input, *key, &mut captured).is_none());
        unmatched.map(|key| key.name)
    }

    /// The first rule that matches a key. Reads skip rules that deny, because these compare no token.
    #[inline(always)] // each key of a pipeline comes here
    pub(super) fn rule_of_key(
        &self,
        input: &RedisRuleInput<'_>,
        key: CommandKey<'_>,
        captured: &mut KeyCaptures,
    ) -> Option<&RedisRule> {
        let value_of = |field: &IndexField| {
            let value = match field {
                IndexField::Part(index) => key.name.split(|byte| *byte == b':').nth(*index),
                _ => Some(key.name),
            };
            value.map_or(IndexValue::Absent, |value| IndexValue::Value(value.into()))
        };
        self.shortcuts.first(&self.rules, value_of, |rule| {
            let applies = key.write || rule.action != RuleAction::Deny;
            (applies && rule.matches_key(input.name, key.name, captured)).then_some(rule)
        })
    }

    #[inline]
    fn extract_key(&self, input: &RedisRuleInput<'_>, key: CommandKey<'_>, scratch: &mut RedisScratch) {
        let detail = match self.rule_of_key(input, key, &mut scratch.captured) {
            Some(rule) => return rule.claim(input, key, self, scratch),
            None if key.write => "the command writes a key that no rule matches",
            None => "the command reads a key that no rule matches",
        };
        scratch.claims.record_unmatched(self.unmatched, key.write, detail);
    }

    /// The first rule that matches a write without keys: by the command's name, or because its keys are unknown.
    pub(super) fn rule_without_keys(
        &self,
        input: &RedisRuleInput<'_>,
        captured: &mut KeyCaptures,
    ) -> Option<&RedisRule> {
        captured.clear();
        self.samples().find(|rule| {
            rule.matches_command(input.name)
                && (rule.matches_by_name() || input.undeclared && rule.undeclared_keys)
        })
    }

    /// Whether the same rule matches this command, whatever its keys are.
    pub(crate) fn ignores_keys_of(&self, command: &str) -> bool {
        let first = self.rules.iter().find(|rule| rule.matches_command(command));
        self.former.is_empty()
            && first.is_some_and(|rule| rule.matches_by_name() && rule.action != RuleAction::Deny)
    }

    /// Whether a rule without a key pattern lists this command, and fences or denies it.
    pub(crate) fn has_keyless_rule_for(&self, name: &str) -> bool {
        let by_name = self
            .samples()
            .filter(|rule| rule.matches_by_name() && !rule.passes());
        by_name
            .flat_map(|rule| rule.commands.iter().flatten())
            .any(|command| **command == *name)
    }

    fn extract_keyless(&self, input: &RedisRuleInput<'_>, scratch: &mut RedisScratch) {
        let detail = match self.rule_without_keys(input, &mut scratch.captured) {
            Some(rule) => return rule.claim(input, NO_KEY, self, scratch),
            None if input.undeclared => "the command's keys are unknown, and no rule matches such commands",
            None => "the command writes without naming a key, and no rule matches the command's name",
        };
        scratch.claims.record_unmatched(self.unmatched, true, detail);
    }
}

impl RedisRule {
    #[inline]
    fn matches_key(&self, command: &str, key: &[u8], captured: &mut KeyCaptures) -> bool {
        if !self.matches_command(command) {
            return false;
        }
        match &self.keys {
            Some(pattern) => pattern.capture(key, captured),
            None => {
                captured.clear();
                !self.undeclared_keys
            }
        }
    }

    fn matches_by_name(&self) -> bool {
        self.keys.is_none() && !self.undeclared_keys
    }

    /// Whether the rule applies to this command. A rule for `config` also matches `config set`.
    #[inline]
    pub(super) fn matches_command(&self, name: &str) -> bool {
        let Some(commands) = &self.commands else {
            return true;
        };
        let first = name.split(' ').next().unwrap_or(name);
        commands
            .iter()
            .any(|command| **command == *name || **command == *first)
    }

    /// Claims the resources that the rule names for a key. The scratch must have the key's captures.
    #[inline]
    fn claim(
        &self,
        input: &RedisRuleInput<'_>,
        key: CommandKey<'_>,
        rules: &RedisRules,
        scratch: &mut RedisScratch,
    ) {
        let RedisScratch { claims, captured, .. } = scratch;
        if self.passes() {
            return claims.record_passing_match(self, key.write, &input.from);
        }
        if !claims.record_match(self, key.write, &input.from, "the rule denies it") {
            return;
        }
        let is_ignored = rules.ignores_tokens(self, input.identity);
        for (index, fence) in self.fences.iter().enumerate() {
            let (presented, labels) = if is_ignored {
                if key.write
                    && let Some(objection) = self.objection_to_ignored_token(fence, input.identity)
                {
                    return claims.add_objection(objection);
                }
                (PresentedToken::Nothing, TokenLabels::NONE)
            } else {
                input.identity.with_labels(fence.slot)
            };
            let claim = ExtractedClaim {
                rule: self,
                fence: index,
                format: fence.format,
                max_step: fence.max_step,
                token: match presented {
                    PresentedToken::Token(token, _) => Ok(Some(token)),
                    PresentedToken::Nothing => Ok(None),
                    PresentedToken::Malformed(_) => Err(malformed(fence.format)),
                },
                locks: &ClientLocks::of(labels, &rules.listener.guards),
                write: key.write,
                from: &input.from,
            };
            claims.claim(&claim, |name| {
                fence.resource.fill(key.name, captured, self.fold_case, name);
                Ok(())
            });
        }
    }
}
