//! Finds the rules for the keys of a Redis command, and extracts its claims for the verdict.

use super::identity::{Identity, Presented};
use super::keys::Captured;
use super::notes::{Claimed, Notes, Verdict};
use super::{RedisRule, RedisRules};
use crate::base::{Labels, Reason, TokenFormat};
use crate::decide::rules::index::{Field, Seen};
use crate::decide::rules::sent::malformed;
use crate::decide::rules::verdict::{Extracted, Fault, Objection};
use crate::decide::rules::{Action, AnyRule, Locks, Sender};

/// The parts of a command that rules read, beside its keys.
#[derive(Clone, Copy, Debug)]
pub struct Act<'a> {
    /// The name in lower case, as the server's table has it: `set`, `config set`.
    pub name: &'a str,
    /// Whether the command counts as a write.
    pub write: bool,
    /// Whether the command may write keys that it doesn't name.
    pub undeclared: bool,
    /// The tokens that the connection presents.
    pub identity: &'a Identity,
    /// The client.
    pub from: Sender<'a>,
}

/// A key that a command reads or writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Key<'a> {
    /// The key.
    pub name: &'a [u8],
    /// Whether the command may change the key.
    pub write: bool,
}

/// Stands for the key of a write that has none.
pub(super) const NO_KEY: Key<'static> = Key {
    name: b"",
    write: true,
};

const KEYS_WITHHELD: &str = "the store doesn't say which keys the command writes, and a rule may protect them; \
                             check its arguments, and give the gate's user +command";

impl RedisRules {
    /// Finds the rules, the resources and the tokens of a command with these keys.
    pub fn judge<'k>(
        &self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
        notes: &mut Notes,
    ) -> Verdict {
        self.extract(act, keys, notes);
        notes.publish()
    }

    /// Puts the claims of a command with these keys into the notes.
    #[inline]
    pub(crate) fn extract<'k>(
        &self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
        notes: &mut Notes,
    ) {
        notes.claims.clear();
        match keys.clone().next() {
            None if act.write => self.extract_keyless(act, notes),
            _ => keys.clone().for_each(|key| self.extract_key(act, key, notes)),
        }
        if !self.former.is_empty() {
            self.add_former_names(act, keys, notes);
        }
        if self.former.only_observes {
            notes.claims.waive();
        }
    }

    /// Follows [`RedisRules::extract`] for a command whose keys the server doesn't tell. A write is refused if they could
    /// have led it to a rule that protects them, unless a rule for unknown keys has taken it.
    #[cold]
    pub(crate) fn miss_keys(&self, act: &Act<'_>, notes: &mut Notes) {
        let taker = self.rule_without_keys(act, &mut notes.captured);
        let mut earlier =
            (self.rules.iter()).take_while(|rule| taker.is_none_or(|taker| rule.index < taker.index));
        let protects = |rule: &RedisRule| {
            rule.takes_command(act.name) && self.former.would_enforce(rule) && !rule.passes()
        };
        let is_meant = taker.is_some_and(|taker| taker.undeclared_keys);
        if act.write && !is_meant && earlier.any(protects) {
            let (write, detail) = (true, KEYS_WITHHELD);
            notes
                .claims
                .object(Objection::new(Fault::Unmatched { write, detail }, None));
        }
        if self.former.only_observes {
            notes.claims.waive();
        }
    }

    /// The key that has caused a refusal with this reason, rule and resource. Failing that, the first key.
    pub(crate) fn refused_key<'k>(
        &self,
        act: &Act<'_>,
        mut keys: impl Iterator<Item = Key<'k>> + Clone,
        (reason, rule, resource): (Reason, Option<usize>, Option<&str>),
    ) -> Option<&'k [u8]> {
        let mut notes = Notes::default();
        let cause = keys.clone().find(|key| {
            self.extract(act, std::iter::once(*key), &mut notes);
            match resource {
                Some(resource) => notes.claims.all().any(|claim| claim.resource == resource),
                None => notes
                    .claims
                    .objection()
                    .is_some_and(|own| (own.reason(), own.rule) == (reason, rule)),
            }
        });
        cause.or_else(|| keys.next()).map(|key| key.name)
    }

    /// The first key that the command writes and that no rule takes.
    pub(crate) fn unmatched_key<'k>(
        &self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>>,
    ) -> Option<&'k [u8]> {
        let mut captured = Captured::new();
        let mut written = keys.filter(|key| key.write);
        let unmatched = written.find(|key| self.rule_of_key(act, *key, &mut captured).is_none());
        unmatched.map(|key| key.name)
    }

    /// The first rule that takes a key. Reads go past rules that deny, because these compare nothing.
    #[inline(always)] // each key of a pipeline comes here
    pub(super) fn rule_of_key(
        &self,
        act: &Act<'_>,
        key: Key<'_>,
        captured: &mut Captured,
    ) -> Option<&RedisRule> {
        let see = |field: &Field| {
            let value = match field {
                Field::Part(index) => key.name.split(|byte| *byte == b':').nth(*index),
                _ => Some(key.name),
            };
            value.map_or(Seen::Absent, |value| Seen::Value(value.into()))
        };
        self.former.shortcuts.first(&self.rules, see, |rule| {
            let looks = key.write || rule.action == Action::Fence;
            (looks && rule.takes_key(act.name, key.name, captured)).then_some(rule)
        })
    }

    #[inline]
    fn extract_key(&self, act: &Act<'_>, key: Key<'_>, notes: &mut Notes) {
        let detail = match self.rule_of_key(act, key, &mut notes.captured) {
            Some(rule) => return rule.claim(act, key, self, notes),
            None if key.write => "the command writes a key that no rule matches",
            None => "the command reads a key that no rule matches",
        };
        notes.claims.meet_no_rule(self.unmatched, key.write, detail);
    }

    /// The first rule that takes a write without keys: by the command's name, or because its keys are unknown.
    pub(super) fn rule_without_keys(&self, act: &Act<'_>, captured: &mut Captured) -> Option<&RedisRule> {
        captured.clear();
        self.samples().find(|rule| {
            rule.takes_command(act.name) && (rule.takes_by_name() || act.undeclared && rule.undeclared_keys)
        })
    }

    /// Whether one rule takes this command, whatever its keys are.
    pub(crate) fn ignores_keys_of(&self, command: &str) -> bool {
        let first = self.rules.iter().find(|rule| rule.takes_command(command));
        self.former.is_empty()
            && first.is_some_and(|rule| rule.takes_by_name() && rule.action == Action::Fence)
    }

    /// Whether a rule that fences or denies commands without keys has this name among its commands.
    pub(crate) fn names_keyless(&self, name: &str) -> bool {
        let by_name = self
            .samples()
            .filter(|rule| rule.takes_by_name() && !rule.passes());
        by_name
            .flat_map(|rule| rule.commands.iter().flatten())
            .any(|command| **command == *name)
    }

    fn extract_keyless(&self, act: &Act<'_>, notes: &mut Notes) {
        let detail = match self.rule_without_keys(act, &mut notes.captured) {
            Some(rule) => return rule.claim(act, NO_KEY, self, notes),
            None if act.undeclared => "the command's keys are unknown, and no rule matches such commands",
            None => "the command writes without naming a key, and no rule matches the command's name",
        };
        notes.claims.meet_no_rule(self.unmatched, true, detail);
    }

    /// How the tokens of a claim are written.
    #[must_use]
    pub fn format_of(&self, claim: &Claimed<'_>) -> TokenFormat {
        self.rules[claim.rule].fences[claim.fence].format
    }
}

impl RedisRule {
    #[inline]
    fn takes_key(&self, command: &str, key: &[u8], captured: &mut Captured) -> bool {
        if !self.takes_command(command) {
            return false;
        }
        match &self.keys {
            Some(pattern) => pattern.take(key, captured),
            None => {
                captured.clear();
                !self.undeclared_keys
            }
        }
    }

    fn takes_by_name(&self) -> bool {
        self.keys.is_none() && !self.undeclared_keys
    }

    /// A rule for `config` also takes `config set`.
    #[inline]
    pub(super) fn takes_command(&self, name: &str) -> bool {
        let Some(commands) = &self.commands else {
            return true;
        };
        let first = name.split(' ').next().unwrap_or(name);
        commands
            .iter()
            .any(|command| **command == *name || **command == *first)
    }

    /// Claims the resources that the rule names for a key. The notes must have the key's captures.
    #[inline]
    fn claim(&self, act: &Act<'_>, key: Key<'_>, rules: &RedisRules, notes: &mut Notes) {
        let Notes { claims, captured, .. } = notes;
        if self.passes() {
            return claims.meet_passing(self, key.write, &act.from);
        }
        if !claims.meet(self, key.write, &act.from, "the rule denies it") {
            return;
        }
        let is_ignored = rules.ignores(self, act.identity);
        for (index, fence) in self.fences.iter().enumerate() {
            let (presented, labels) = if is_ignored {
                if key.write
                    && let Some(objection) = self.object_to_ignored(fence, act.identity)
                {
                    return claims.object(objection);
                }
                (Presented::Nothing, Labels::NONE)
            } else {
                act.identity.with_labels(fence.slot)
            };
            let claim = Extracted {
                rule: self,
                fence: index,
                format: fence.format,
                max_step: fence.max_step,
                token: match presented {
                    Presented::Token(token, _) => Ok(Some(token)),
                    Presented::Nothing => Ok(None),
                    Presented::Malformed(_) => Err(malformed(fence.format)),
                },
                locks: &Locks::of(labels, &rules.former.guards),
                write: key.write,
                from: &act.from,
            };
            claims.claim(&claim, |name| {
                fence.resource.fill(key.name, captured, self.fold_case, name);
                Ok(())
            });
        }
    }
}
