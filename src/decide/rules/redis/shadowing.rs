//! Analyses Redis rules for the commands `check` and `explain`. It finds rules that never get some of their commands,
//! because earlier rules match these first. It also shows how a rule's pattern splits a key.

use super::keys::KeyCaptures;
use super::{CommandKey, RedisRule, RedisRuleInput, RedisRules};
use crate::decide::rules::{RuleAction, ShadowingRules};

impl RedisRules {
    /// Lists what the captures of the matching rule find in a key. `None` if that is obvious.
    pub(crate) fn show_captures(&self, input: &RedisRuleInput<'_>, key: CommandKey<'_>) -> Option<String> {
        let pattern = self
            .rule_of_key(input, key, &mut KeyCaptures::new())?
            .keys
            .as_ref()?;
        let shown = pattern.show_captures(key.name)?;
        Some(format!(
            "{} by {}: {shown}",
            key.name.escape_ascii(),
            pattern.as_str()
        ))
    }
}

impl RedisRule {
    /// Whether this rule matches every key of `later`, for the commands that both match.
    pub(super) fn covers_keys(&self, later: &RedisRule) -> bool {
        match (&self.keys, &later.keys) {
            (None, None) => {
                self.undeclared_keys == later.undeclared_keys
                    || self.commands.is_none() && !self.undeclared_keys
            }
            (None, Some(_)) => !self.undeclared_keys,
            (Some(mine), Some(theirs)) => mine.covers(theirs),
            (Some(_), None) => false,
        }
    }

    /// The earlier rules that together match all writes of this rule, each for some of its commands.
    pub(crate) fn shadow<'r>(
        &self,
        earlier: impl Iterator<Item = &'r RedisRule> + Clone,
    ) -> Option<ShadowingRules> {
        let wider = earlier.filter(|first| first.covers_keys(self));
        let commands = self.commands.iter().flatten().map(|name| Some(&**name));
        let mut shadow = ShadowingRules::default();
        for command in commands.chain(self.commands.is_none().then_some(None)) {
            let mut takers = wider.clone().filter(|first| first.applies_to_command(command));
            shadow.add(takers.clone().next()?);
            let takes_reads = |rule: &RedisRule| rule.action != RuleAction::Deny;
            shadow.leaves_reads |= takes_reads(self) && !takers.any(takes_reads);
        }
        Some(shadow)
    }

    /// A command for which this rule, which has `action: pass`, hides the rule `later`. Every call that `later` would
    /// fence or deny matches this rule first. If `later` lists no commands, only commands with keys count.
    pub(crate) fn hidden_command(
        &self,
        later: &RedisRule,
        has_keys: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let is_taken = |name: &&str| {
            later.applies_to_command(Some(name)) && (later.commands.is_some() || has_keys(name))
        };
        let command = self
            .commands
            .iter()
            .flatten()
            .map(|name| &**name)
            .find(is_taken)?;
        self.covers_keys(later).then(|| command.to_ascii_uppercase())
    }

    /// Whether the rule applies to this command. `None` asks about all commands. `config` includes `config set`.
    fn applies_to_command(&self, command: Option<&str>) -> bool {
        let container = command.and_then(|command| command.split(' ').next());
        let is_it = |known: &str| Some(known) == command || Some(known) == container;
        let commands = self.commands.as_deref();
        commands.is_none_or(|commands| commands.iter().any(|known| is_it(known)))
    }
}
