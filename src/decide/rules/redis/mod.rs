//! The rules of a Redis listener. A rule matches commands by the keys that they touch, or by their names, and maps each
//! key to a resource. This file has the types; `judge.rs` applies them to a command. The code does no I/O.

mod cached_claim;
mod identity;
mod judge;
mod keys;
mod renamed;
mod scope;
mod scratch;
mod shadowing;
mod short_bytes;
mod table;
#[cfg(test)]
pub(super) mod tests;
mod uncompared;

use std::collections::HashMap;
use std::ops::Deref;

pub(crate) use self::cached_claim::CachedClaim;
pub use self::identity::{ConnectionTokens, RedisTokenCarrier};
pub(crate) use self::identity::{NoTokenError, PresentedToken, TokenChange, TokenTextError};
pub use self::judge::{CommandKey, RedisRuleInput};
pub(crate) use self::keys::{KeyPattern, KeyTemplate};
pub(crate) use self::scope::{FencePosition, MisplacedTokenError, NEEDS_FENCE};
pub use self::scratch::RedisScratch;
pub(crate) use self::table::{
    BeginSearch, CommandFlags, CommandSpec, CommandTable, FindKeys, KeyAccess, KeyLookup, KeySpec,
};
use super::overlap::{self, RulesComparison};
use super::shortcuts::RuleShortcuts;
use super::{
    AnyRule, FenceRename, FenceSummary, FormerRules, ListenerTerms, LockMappings, RenameEffect, RuleAction,
    RuleConstraints, RuleList, RuleTerms, TokenPattern, UnmatchedPolicies, changes_locks, includes_all,
};
use crate::base::TokenFormat;

/// The rules of one Redis listener.
#[derive(Debug, Default)]
pub struct RedisRules {
    /// The rules, in order. The first rule that matches a key applies to it.
    pub rules: Box<[RedisRule]>,
    /// What happens to keys and commands that no rule matches.
    pub(crate) unmatched: UnmatchedPolicies,
    /// The settings that the listeners of all protocols give their rules.
    pub(crate) listener: ListenerTerms,
    /// The rules of earlier configurations that named resources differently.
    pub(crate) former: FormerRules<RedisRules>,
    /// Set by [`RedisRules::with_shortcuts`].
    pub(crate) shortcuts: RuleShortcuts,
}

impl RedisRules {
    /// Assigns each fence its [`RedisFence::slot`], and builds the index that makes a long list of rules fast. The
    /// rules must not change after this.
    pub(crate) fn with_shortcuts(mut self) -> RedisRules {
        let mut slots = HashMap::new();
        for fence in self.rules.iter_mut().flat_map(|rule| &mut rule.fences) {
            let pattern = fence.pattern.as_ref().map(TokenPattern::as_str);
            let next = slots.len();
            fence.slot = *slots.entry((pattern, fence.format)).or_insert(next);
        }
        self.shortcuts.make(&self.rules, |rule| {
            let slots: Vec<usize> = rule.fences.iter().map(|fence| fence.slot).collect();
            let is_keyless = rule.keys.is_none() || rule.undeclared_keys;
            let scope = (rule.scope, rule.action, rule.mode);
            (slots, scope, is_keyless.then_some(rule.index))
        });
        self
    }

    /// A subset of the rules. It has every rule that can match a write without keys, and at least one rule for each
    /// [`RedisFence::slot`] and each `scope`.
    fn samples(&self) -> impl Iterator<Item = &RedisRule> {
        self.shortcuts.samples(&self.rules)
    }

    fn compare(&self, before: &Self) -> RulesComparison {
        let lists = [self, before].map(|list| {
            (
                &list.rules[..],
                list.listener.effective_policy(list.unmatched.writes),
            )
        });
        self.shortcuts.compare(&before.shortcuts, lists)
    }
}

impl RuleList for RedisRules {
    fn terms(&self) -> impl Iterator<Item = &RuleTerms> {
        self.rules.iter().map(|rule| &rule.terms)
    }

    fn guards(&self) -> &LockMappings {
        &self.listener.guards
    }

    fn former(&self) -> &FormerRules<RedisRules> {
        &self.former
    }

    fn renaming(&self, before: &Self) -> RenameEffect {
        self.compare(before).renaming
    }

    fn renamed_fences(&self, before: &Self) -> Vec<FenceRename> {
        overlap::renamed_fences(&self.rules, &before.rules)
    }

    fn is_stricter_than(&self, before: &Self) -> bool {
        self.compare(before).is_stricter || changes_locks(self, before) || self.narrows_scope(before)
    }
}

/// One rule of a Redis listener.
#[derive(Debug)]
pub struct RedisRule {
    /// The settings that the rules of all protocols share.
    pub(crate) terms: RuleTerms,
    /// The keys that the rule matches; `None` if it doesn't look at keys.
    pub(crate) keys: Option<KeyPattern>,
    /// The commands that the rule matches, in lower case, as `flushall` or `config set`; `None` for all.
    pub(crate) commands: Option<Box<[Box<str>]>>,
    /// Whether the rule matches writes whose keys are unknown.
    pub(crate) undeclared_keys: bool,
    /// The fences: at least one, unless the rule denies or passes.
    pub(crate) fences: Box<[RedisFence]>,
}

/// One fence of a rule: a resource, and how its token is read.
#[derive(Clone, Debug)]
pub struct RedisFence {
    /// How the resource is named.
    pub(crate) resource: KeyTemplate,
    /// Finds the token in the client's or the user's name. Without a pattern, the client's name has
    /// `fencing-token=N`.
    pub(crate) pattern: Option<TokenPattern>,
    /// How the tokens are written.
    pub(crate) format: TokenFormat,
    /// The largest step by which a token may raise the mark; `None` for no limit.
    pub(crate) max_step: Option<u64>,
    /// Where a connection keeps its token for this fence, from 0. Fences with the same pattern and format can
    /// have the same slot.
    pub(crate) slot: usize,
}

impl Deref for RedisRule {
    type Target = RuleTerms;

    fn deref(&self) -> &RuleTerms {
        &self.terms
    }
}

impl AnyRule for RedisRule {
    fn fences(&self) -> impl Iterator<Item = FenceSummary> {
        let fences = self.fences.iter();
        fences.map(|fence| self.fence_summary(fence.resource.shape(), fence.format, fence.max_step))
    }

    fn covers(&self, later: &RedisRule) -> bool {
        let commands = includes_all(self.commands.as_deref(), later.commands.as_deref());
        // Reads skip a rule that denies, so such a rule can't cover one that fences.
        let reads = self.action != RuleAction::Deny || later.action == RuleAction::Deny;
        commands && reads && self.covers_keys(later)
    }

    fn may_overlap(&self, other: &RedisRule) -> bool {
        let patterns = self.keys.as_ref().zip(other.keys.as_ref());
        patterns.is_none_or(|(mine, theirs)| mine.may_overlap(theirs))
    }

    fn constraints(&self) -> RuleConstraints {
        let of_keys = |keys: &KeyPattern| RuleConstraints::in_parts(&keys.sketch(), b':');
        self.keys.as_ref().map(of_keys).unwrap_or_default()
    }

    fn captures_like(&self, other: &Self) -> bool {
        self.keys == other.keys
    }

    fn naming(&self) -> impl PartialEq {
        let names: Vec<&str> = self.fences.iter().map(|fence| fence.resource.as_str()).collect();
        (&self.keys, self.fold_case, names)
    }
}
