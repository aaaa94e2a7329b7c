//! The stage of the session's state machine that applies the rules to a Redis command whose keys are known. The rules map
//! each key to a resource, and give a verdict: pass, refuse, observe, or compare the tokens. The comparison itself comes
//! later, in `admit.rs`.

use std::sync::Arc;
use std::time::Duration;

use super::RedisMachine;
use super::blocked::{BlockingCommand, BlockingPop};
use super::command::{
    AdmissionRequest, CommandRole, CommandStage, CommandState, NotSent, StageOutcome, StageResult,
};
use super::context::MachineContext;
use super::pending::{ReloadExposure, ReplyKind};
use super::resource::refusal_for_objection;
use super::screen::read_only_refusal;
use crate::decide::rules::redis;
use crate::decide::rules::verdict::{RequestClaims, Verdict};
use crate::protocols::redis::classify::{CommandEffect, has_no_side_effect};
use crate::protocols::redis::command::{lower, may_block};
use crate::protocols::redis::keys::CommandKeys;
use crate::wire::resp::addresses::AddressListing;

impl<C: MachineContext> RedisMachine<'_, C> {
    pub(super) fn judge(&mut self, command: &mut CommandState<C::Flight>, words: &[&[u8]]) -> StageResult {
        let table = Arc::clone(self.server.table.as_ref().expect("the keys were found with it"));
        let entry = table.find(words[0], words.get(1).copied());
        let first = lower(words[0]);
        let in_transaction = self.profile.transaction.is_some();
        if in_transaction && entry.is_none() && command.keys.is_empty() {
            // It could be EXEC under another name. A server that doesn't know the command refuses it too.
            self.profile.abort_transaction();
            let text = format!("ERR unknown command '{}'", first.escape_ascii());
            return Err(NotSent::Error(text.into()));
        }
        let name = entry.map_or_else(|| str::from_utf8(&first).unwrap_or_default(), |entry| &entry.name);
        let kind = self.extract_claims(name, entry, &command.keys, words)?;
        let claims = &self.scratch.claims;
        let verdict = claims.verdict();
        if kind.write
            && !in_transaction
            && verdict == Verdict::Compare
            && self.is_too_far_ahead(command.extent)
        {
            return Err(NotSent::AwaitsReplies);
        }

        command.role = CommandRole::Data {
            name: name.as_bytes().into(),
            kind,
        };
        self.used.record_all(claims, &self.profile.identity);
        match verdict {
            Verdict::Refuse(objection) => return Err(refusal_for_objection(objection, claims, name).into()),
            Verdict::Compare => command.request = AdmissionRequest::of(claims, kind.write),
            Verdict::Pass | Verdict::Observe => {}
        }
        command.reply = AddressListing::of(words).map_or(ReplyKind::Plain, ReplyKind::Listing);
        command.is_timed = is_timed(claims, kind.write);
        command.exposure = ReloadExposure::of(claims, kind.write, &self.profile.identity);
        let may_block = entry.is_some_and(|entry| may_block(name, entry.flags.blocking, words));
        if in_transaction {
            return self.add_to_transaction(command, name, kind.write, may_block);
        }

        // Libraries send commands such as `INFO` when they connect, and a lock holder may begin with a read whose token
        // isn't compared. Such commands don't wait for a slot among `max_connections`.
        command.needs_slot = verdict == Verdict::Compare
            || kind.write
            || may_block
            || !command.keys.is_empty() && !self.profile.is_holder;
        if may_block {
            self.prepare_blocking(command, name, words);
        }
        Ok(StageOutcome::Go(CommandStage::Admit))
    }

    /// Applies the rules, and stores the command's claims (each a resource with its token) in `self.scratch`.
    fn extract_claims(
        &mut self,
        name: &str,
        entry: Option<&redis::CommandSpec>,
        keys: &CommandKeys,
        words: &[&[u8]],
    ) -> Result<CommandEffect, NotSent> {
        let rules = self.config.rules;
        let kind = CommandEffect::of(entry, keys, rules);
        let act = self.config.rule_input(name, kind, &self.profile.identity);
        rules.extract(&act, keys.of(words, kind.write), &mut self.scratch);
        if matches!(keys, CommandKeys::NotReported) {
            rules.refuse_unknown_keys(&act, &mut self.scratch);
        }
        if self.profile.is_reader() {
            if kind.write || !entry.is_some_and(has_no_side_effect) {
                return Err(read_only_refusal(name.as_bytes()));
            }
            self.scratch.claims.forget_tokens();
        }
        Ok(kind)
    }

    fn prepare_blocking(&self, command: &mut CommandState<C::Flight>, name: &str, words: &[&[u8]]) {
        let has_token = !self.scratch.claims.writes_without_token();
        let is_whole = command.extent.is_whole();
        let pop = is_whole.then(|| BlockingPop::of(name, words, has_token, self.now));
        let blocked = BlockingCommand::new(name, pop.flatten());
        // The pop's timeout also limits how long the pop waits for admission.
        if let Some(time_left) = blocked
            .pop_without_token()
            .and_then(|pop| pop.time_left(self.now))
        {
            command.request.timeout = command.request.timeout.min(time_left.max(POP_WAIT_MIN));
        }
        command.reply = ReplyKind::Blocking(Box::new(blocked));
    }
}

/// Whether the duration of a command with these claims is measured for `fencegate traffic`.
#[inline]
pub(super) fn is_timed(claims: &RequestClaims, write: bool) -> bool {
    write && !claims.is_only_enforced() && !claims.is_exempt()
}

/// The lower limit for a pop's admission timeout. Redis gives a pop an available element however short the pop's
/// timeout is, and checks timeouts only about this often.
const POP_WAIT_MIN: Duration = Duration::from_millis(100);
