//! The stage that finds the keys of a data command. The server's command table tells nearly all.

use super::Machine;
use super::command::{Command, Need, Next, NotSent, Stage, Step};
use super::context::Context;
use super::input::Extent;
use crate::decide::rules::redis::{self, RedisRules, Touched};
use crate::protocols::redis::keys::Keys;

impl<C: Context> Machine<'_, C> {
    pub(super) fn find_keys(&self, command: &mut Command<C::Flight>, words: &[&[u8]]) -> Step {
        let Some(table) = &self.server.table else {
            return Ok(Next::Wait(Need::Table, Stage::Keys));
        };
        let entry = table.find(words[0], words.get(1).copied());
        let count = match command.extent {
            Extent::Whole { .. } => words.len(),
            Extent::Part { words, .. } => words,
        };
        command.keys = match (entry.map(|entry| entry.touched(words, count)), command.extent) {
            (Some(Touched::Keys(places)), _) => Keys::At(places),
            (_, Extent::Whole { .. }) => return Ok(Next::Wait(Need::Keys, Stage::Judge)),
            (_, Extent::Part { may_grow, .. }) => {
                let too_large = entry.filter(|_| !may_grow);
                let keys = too_large.and_then(|entry| any_key(entry, self.config.rules));
                keys.ok_or(NotSent::NeedsMore)?
            }
        };
        Ok(Next::Go(Stage::Judge))
    }
}

/// Stands for the keys of a command, if the rules would say the same about all keys.
fn any_key(entry: &redis::Command, rules: &RedisRules) -> Option<Keys> {
    let is_clear = entry.writes() || entry.flags.readonly;
    (is_clear && rules.ignores_keys_of(&entry.name)).then(|| Keys::Told(vec![(Vec::new(), entry.writes())]))
}
