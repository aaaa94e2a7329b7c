//! The stage of the session's state machine that finds the keys of a Redis command, so that the rules can be applied.
//! The server's command table describes nearly all commands. For the others, the command waits while the gate asks the server.

use super::RedisMachine;
use super::command::{CommandNeed, CommandStage, CommandState, NotSent, StageOutcome, StageResult};
use super::context::MachineContext;
use super::input::CommandExtent;
use crate::decide::rules::redis::{self, KeyLookup, RedisRules};
use crate::protocols::redis::keys::CommandKeys;

impl<C: MachineContext> RedisMachine<'_, C> {
    pub(super) fn find_keys(&self, command: &mut CommandState<C::Flight>, words: &[&[u8]]) -> StageResult {
        let Some(table) = &self.server.table else {
            return Ok(StageOutcome::Wait(CommandNeed::Table, CommandStage::Keys));
        };
        let entry = table.find(words[0], words.get(1).copied());
        let count = match command.extent {
            CommandExtent::Whole { .. } => words.len(),
            CommandExtent::Part { words, .. } => words,
        };
        command.keys = match (entry.map(|entry| entry.find_keys(words, count)), command.extent) {
            (Some(KeyLookup::Keys(places)), _) => CommandKeys::At(places),
            (_, CommandExtent::Whole { .. }) => {
                return Ok(StageOutcome::Wait(CommandNeed::Keys, CommandStage::Judge));
            }
            (_, CommandExtent::Part { may_grow, .. }) => {
                let too_large = entry.filter(|_| !may_grow);
                let keys = too_large.and_then(|entry| placeholder_key(entry, self.config.rules));
                keys.ok_or(NotSent::NeedsMore)?
            }
        };
        Ok(StageOutcome::Go(CommandStage::Judge))
    }
}

/// A placeholder for the unknown keys of a very large command, if the rules would say the same about every key.
fn placeholder_key(entry: &redis::CommandSpec, rules: &RedisRules) -> Option<CommandKeys> {
    let is_clear = entry.writes() || entry.flags.readonly;
    (is_clear && rules.ignores_keys_of(&entry.name))
        .then(|| CommandKeys::Named(vec![(Vec::new(), entry.writes())]))
}
