//! Judges a Redis command before any mark is looked at: finds the rules, the resources and the tokens for its
//! keys, or the reason to refuse it.

use super::identity::{Identity, Presented};
use super::keys::Captured;
use super::notes::{Claimed, Notes, RESOURCES_MAX, StoredClaim, TOO_MANY_RESOURCES};
use super::{RedisFence, RedisRule, RedisRules};
use crate::base::{Reason, TokenFormat};
use crate::rules::allow::{EXCLUDED, NOT_ALLOWED};
use crate::rules::http::claims::{MISSING, TWO_TOKENS, malformed};
use crate::rules::{Action, Missing, Mode, Policy, Reads, Sender};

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

/// The result of [`RedisRules::judge`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The command goes through without a comparison.
    Pass,
    /// The command's tokens must be compared with the marks. The claims are in the notes.
    Fenced,
    /// The command must not reach the server.
    Refused(Denial),
}

/// Why a command must not reach the server, whatever the marks are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Denial {
    /// The reason that the client gets.
    pub reason: Reason,
    /// The reason in words.
    pub detail: &'static str,
    /// The index of the rule that refuses the command, if there is one.
    pub rule: Option<usize>,
    /// The index of the claim that is wrong, if it is about one.
    pub claim: Option<usize>,
}

impl RedisRules {
    /// Finds the rules, the resources and the tokens of a command with these keys.
    pub fn judge<'k>(
        &self,
        act: &Act<'_>,
        keys: impl Iterator<Item = Key<'k>> + Clone,
        notes: &mut Notes,
    ) -> Verdict {
        notes.clear();
        let judged = match keys.clone().next() {
            None if act.write => self.judge_keyless(act, notes),
            _ => keys.clone().try_for_each(|key| self.judge_key(act, key, notes)),
        };
        match judged.and_then(|()| self.add_former_names(act, keys, notes)) {
            Err(denial) => Verdict::Refused(denial),
            Ok(()) if notes.claims.is_empty() => Verdict::Pass,
            Ok(()) => Verdict::Fenced,
        }
    }

    /// A faster [`RedisRules::judge`] for the usual command. It has one key, one fence and a token, and its
    /// rule enforces and lets every client present tokens. False: the command is not a usual one, and must be
    /// judged by the other function.
    #[inline]
    pub fn judge_usual(&self, act: &Act<'_>, key: Key<'_>, notes: &mut Notes) -> bool {
        notes.clear();
        let taker = self.taker(act, key, &mut notes.captured);
        let Some(rule) = taker.filter(|_| self.former.is_empty()) else {
            return false;
        };
        let [fence] = &rule.fences[..] else {
            return false;
        };
        let Presented::Token(token, _) = act.identity.presents(fence.slot) else {
            return false;
        };
        if rule.mode != Mode::Enforce
            || rule.action != Action::Fence
            || rule.allow.is_some()
            || !key.write && rule.reads == Reads::Ignore
        {
            return false;
        }
        let claim = rule.name_resource(0, key, notes);
        notes.rule = Some(rule.index);
        notes.claims.push(StoredClaim {
            token: Some(token),
            ..claim
        });
        true
    }

    /// The first rule that takes a key. Reads go past rules that deny, because these compare nothing.
    #[inline]
    pub(super) fn taker(&self, act: &Act<'_>, key: Key<'_>, captured: &mut Captured) -> Option<&RedisRule> {
        self.rules.iter().find(|rule| {
            (key.write || rule.action == Action::Fence) && rule.takes_key(act.name, key.name, captured)
        })
    }

    fn judge_key(&self, act: &Act<'_>, key: Key<'_>, notes: &mut Notes) -> Result<(), Denial> {
        match self.taker(act, key, &mut notes.captured) {
            Some(rule) => self.claim(rule, act, key, notes),
            None if key.write => self.unmatched(true, "the command writes a key that no rule matches", notes),
            None => self.unmatched(false, "the command reads a key that no rule matches", notes),
        }
    }

    /// The first rule that takes a write without keys: by the command's name, or because its keys are unknown.
    pub(super) fn keyless_taker(&self, act: &Act<'_>, captured: &mut Captured) -> Option<&RedisRule> {
        captured.clear();
        self.rules.iter().find(|rule| {
            let by_name = rule.commands.is_some() && rule.keys.is_none() && !rule.undeclared_keys;
            rule.takes_command(act.name) && (by_name || act.undeclared && rule.undeclared_keys)
        })
    }

    fn judge_keyless(&self, act: &Act<'_>, notes: &mut Notes) -> Result<(), Denial> {
        match self.keyless_taker(act, &mut notes.captured) {
            Some(rule) => self.claim(rule, act, NO_KEY, notes),
            None if act.undeclared => {
                let detail = "the command's keys are unknown, and no rule matches such commands";
                self.unmatched(true, detail, notes)
            }
            None => {
                let detail =
                    "the command writes without naming a key, and no rule matches the command's name";
                self.unmatched(true, detail, notes)
            }
        }
    }

    fn unmatched(&self, write: bool, detail: &'static str, notes: &mut Notes) -> Result<(), Denial> {
        let (policy, reason) = match write {
            true => (self.unmatched.writes, Reason::UnmatchedWrite),
            false => (self.unmatched.reads, Reason::NotAllowed),
        };
        if policy == Policy::Deny {
            return Err(Denial {
                reason,
                detail,
                rule: None,
                claim: None,
            });
        }
        notes.unmatched_write |= write;
        Ok(())
    }

    /// Claims the resources that `rule` names for a key, and checks their tokens.
    fn claim(&self, rule: &RedisRule, act: &Act<'_>, key: Key<'_>, notes: &mut Notes) -> Result<(), Denial> {
        notes.rule = notes.rule.or(Some(rule.index));
        if rule.excludes(&act.from) {
            return Err(Denial {
                reason: Reason::NotAllowed,
                detail: EXCLUDED,
                rule: Some(rule.index),
                claim: None,
            });
        }
        if rule.action == Action::Deny {
            return rule.refuse(Reason::NotAllowed, "the rule denies it", None, notes);
        }
        if !key.write && rule.reads == Reads::Ignore {
            return Ok(());
        }
        for (index, fence) in rule.fences.iter().enumerate() {
            let presented = act.identity.presents(fence.slot);
            if !key.write && presented == Presented::Nothing {
                continue;
            }
            let mut stored = rule.name_resource(index, key, notes);
            if let Presented::Token(token, _) = presented {
                stored.token = Some(token);
            }
            let Some(claim) = self.hold(stored, notes)? else {
                continue;
            };
            let (reason, detail) = match presented {
                Presented::Malformed(_) => (Reason::MalformedToken, malformed(fence.format)),
                Presented::Nothing if rule.missing == Missing::Deny => (Reason::MissingToken, MISSING),
                Presented::Token(..) if rule.allow.as_ref().is_some_and(|allow| !allow.fits(&act.from)) => {
                    (Reason::NotAllowed, NOT_ALLOWED)
                }
                Presented::Token(..) | Presented::Nothing => continue,
            };
            rule.refuse(reason, detail, Some(claim), notes)?;
        }
        Ok(())
    }

    /// Adds a claim and returns its index. If the resource has a claim already, both become one. `None` if
    /// that claim was removed, because its rule only observes and would refuse it.
    pub(super) fn hold(&self, stored: StoredClaim, notes: &mut Notes) -> Result<Option<usize>, Denial> {
        let rule = &self.rules[stored.rule];
        let Some(twin) = notes.twin(&stored, |other| self.rules[other.rule].mode == rule.mode) else {
            if notes.claims.len() == RESOURCES_MAX {
                return Err(Denial {
                    reason: Reason::BadRequest,
                    detail: TOO_MANY_RESOURCES,
                    rule: Some(stored.rule),
                    claim: None,
                });
            }
            return Ok(Some(notes.add(stored)));
        };
        let other = &notes.claims[twin];
        let agree = match (other.token, stored.token) {
            (Some(a), Some(b)) => a == b && self.fence(other).format == self.fence(&stored).format,
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => {
                rule.missing == Missing::Pass && self.rules[other.rule].missing == Missing::Pass
            }
        };
        let write = other.write || stored.write;
        // A claim with a token replaces one without. Of two with a token, the one with the smaller step
        // counts.
        let max_step = |claim: &StoredClaim| self.fence(claim).max_step.unwrap_or(u64::MAX);
        let replaces = match (other.token, stored.token) {
            (Some(_), Some(_)) => max_step(&stored) < max_step(other),
            (Some(_), None) => false,
            (None, _) => true,
        };
        if replaces {
            notes.claims[twin] = stored;
        }
        notes.claims[twin].write = write;
        if agree {
            return Ok(Some(twin));
        }
        rule.refuse(Reason::BadRequest, TWO_TOKENS, Some(twin), notes)
            .map(|()| None)
    }

    fn fence(&self, stored: &StoredClaim) -> &RedisFence {
        &self.rules[stored.rule].fences[stored.fence]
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

    /// A rule for `config` also takes `config set`.
    #[inline]
    fn takes_command(&self, name: &str) -> bool {
        let Some(commands) = &self.commands else {
            return true;
        };
        let first = name.split(' ').next().unwrap_or(name);
        commands
            .iter()
            .any(|command| **command == *name || **command == *first)
    }

    /// A claim without a token for the resource that a fence names for this key. The notes must have the
    /// key's captures.
    #[inline]
    pub(super) fn name_resource(&self, fence: usize, key: Key<'_>, notes: &mut Notes) -> StoredClaim {
        let start = notes.names.len();
        let template = &self.fences[fence].resource;
        template.fill(key.name, &notes.captured, self.fold_case, &mut notes.names);
        StoredClaim {
            name: start..notes.names.len(),
            token: None,
            rule: self.index,
            fence,
            write: key.write,
        }
    }

    /// Refuses the command. A rule that only observes notes the reason instead, and removes the claim.
    fn refuse(
        &self,
        reason: Reason,
        detail: &'static str,
        claim: Option<usize>,
        notes: &mut Notes,
    ) -> Result<(), Denial> {
        if self.mode == Mode::Enforce {
            return Err(Denial {
                reason,
                detail,
                rule: Some(self.index),
                claim,
            });
        }
        if let Some(claim) = claim {
            notes.remove(claim);
        }
        notes.observed.push((self.index, reason));
        Ok(())
    }
}
