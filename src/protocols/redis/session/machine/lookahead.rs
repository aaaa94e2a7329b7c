//! Looks ahead in a Redis pipeline for commands that will *raise* a mark, that is, bring a new highest token for a
//! resource. A raise has to be stored durably. While one command waits for its raise, the gate starts the raises of the
//! later commands too, so that all of them share one durable write.
//!
//! Nothing is decided here: each command is judged again when its turn comes. But a raise can't be undone, so this finds
//! only raises that the commands would start themselves. It stops at a command whose reply could change the meaning of
//! later ones, and before a raise that could make an earlier command stale.

use std::collections::HashMap;

use super::command::{AdmissionRequest, WaitingCommand};
use super::context::MachineContext;
use super::input::ReceivedWords;
use super::profile::MultiTransaction;
use super::tokens::read_fence;
use super::{MachineConfig, RedisMachine};
use crate::decide::fence::Claim;
use crate::decide::rules::redis::{CommandTable, ConnectionTokens, FencePosition, RedisScratch};
use crate::decide::rules::verdict::{RequestClaims, Verdict};
use crate::gate::admission::resource_claim;
use crate::marks::keeper::FenceClaim;
use crate::observe::statement::RawStatement;
use crate::protocols::redis::classify::CommandEffect;
use crate::protocols::redis::command::{ConnectionCommand, may_block};
use crate::protocols::redis::credentials::touches_secrets;
use crate::protocols::redis::keys::CommandKeys;
use crate::wire::resp::{CommandParser, CommandStatus};

/// A command, or the `EXEC` of a transaction, whose tokens are going to be compared.
pub(crate) struct UpcomingRequest {
    pub(crate) number: u64,
    pub(crate) request: AdmissionRequest,
    /// The holder, the lock and the login that the client has named, for the log.
    pub(crate) stated: RawStatement,
}

/// Tracks the state that the connection will have after each of the commands that are not taken yet.
struct PipelineLookahead<'m> {
    config: MachineConfig<'m>,
    table: &'m CommandTable,
    /// The server has accepted the last `MULTI` that was sent under the connection's current login.
    takes_multi: bool,
    identity: ConnectionTokens,
    transaction: Option<MultiTransaction>,
    scratch: RedisScratch,
    presented: PresentedClaims,
    /// The request of the last command, if it has one.
    found: Option<AdmissionRequest>,
}

/// The token and the `max_step` with which the commands so far have named each resource.
#[derive(Default)]
struct PresentedClaims(HashMap<Box<str>, (Claim, Option<u64>)>);

impl<C: MachineContext> RedisMachine<'_, C> {
    /// Whether raises may be started ahead. Not while a request is unsent, because one of these raises could make it stale.
    pub(crate) fn may_look_ahead(&self, waiting: &WaitingCommand<C::Flight>) -> bool {
        !waiting.received.following_bytes().is_empty() && self.outbox.is_empty() && !self.is_ending
    }

    /// The first commands behind the waiting one for which `would_raise` is true, but at most `limit`.
    pub(crate) fn look_ahead(
        &mut self,
        waiting: &WaitingCommand<C::Flight>,
        limit: usize,
        would_raise: impl Fn(&AdmissionRequest) -> bool,
    ) -> Vec<UpcomingRequest> {
        let Some(table) = &self.server.table else {
            return Vec::new();
        };
        let mut lookahead = PipelineLookahead {
            config: self.config,
            table,
            takes_multi: self.server.accepts_multi,
            identity: self.profile.identity.clone(),
            transaction: None,
            scratch: RedisScratch::default(),
            presented: PresentedClaims::default(),
            found: None,
        };
        // If the waiting command belongs to a transaction, it is the `EXEC`. So that transaction is over behind it.
        lookahead.identity.end_transaction();
        for resource in &waiting.request().resources {
            lookahead.presented.record_if_consistent(&resource.as_claim());
        }
        let mut parser = CommandParser::default();
        let mut behind = waiting.received.following_bytes();
        let mut number = self.input.number;
        let mut upcoming = Vec::new();
        while upcoming.len() < limit {
            let len = match parser.read(behind) {
                Ok(CommandStatus::Nothing(len)) => len,
                Ok(CommandStatus::Command(len))
                    if lookahead.follow(&parser.words(behind).collect()).is_some() =>
                {
                    number += 1;
                    len
                }
                Ok(CommandStatus::Command(_) | CommandStatus::More) | Err(_) => break,
            };
            if let Some(request) = lookahead.found.take().filter(&would_raise) {
                let stated = self.profile.stated_with(&lookahead.identity);
                upcoming.push(UpcomingRequest {
                    number,
                    request,
                    stated,
                });
                // Keep the fast loop (`pipeline.rs`) away from these commands, because it doesn't number commands.
                self.ahead_until = self.ahead_until.max(number + 1);
            }
            if lookahead.transaction.is_none() {
                lookahead.identity.end_transaction();
            }
            behind = &behind[len..];
        }
        upcoming
    }
}

impl PipelineLookahead<'_> {
    /// Tracks one command. `None` if the meaning of the commands behind it is not certain.
    fn follow(&mut self, words: &ReceivedWords<'_>) -> Option<()> {
        let rules = self.config.rules;
        if self.config.has_credentials && touches_secrets(words, true) {
            return None;
        }
        let Some(known) = ConnectionCommand::read(words) else {
            return self.follow_by_keys(words);
        };
        match (known, &mut self.transaction, &words[..]) {
            (ConnectionCommand::Fence, transaction, [_, arguments @ ..]) => {
                let place = transaction
                    .as_ref()
                    .map_or(FencePosition::Outside, MultiTransaction::fence_position);
                let change = read_fence(rules, arguments).ok()?;
                rules.present(&mut self.identity, &change, place).ok()?;
            }
            (ConnectionCommand::Multi, None, [_]) if self.takes_multi => {
                self.transaction = Some(MultiTransaction::default());
            }
            (ConnectionCommand::Exec, transaction @ Some(_), [_]) => {
                let open = transaction.take().filter(|queued| queued.abort_error().is_none());
                self.found = open.and_then(|queued| request_of(&queued.claims, queued.write));
            }
            (ConnectionCommand::Harmless, _, [name, ..]) if is_ping_or_echo(name) => self.record_command(),
            _ => return None,
        }
        Some(())
    }

    fn follow_by_keys(&mut self, words: &[&[u8]]) -> Option<()> {
        let entry = self.table.find(words[0], words.get(1).copied())?;
        let keys = CommandKeys::from_table(entry, words)?;
        // The commands behind one that blocks may never get their turn.
        if self.transaction.is_none() && may_block(&entry.name, entry.flags.blocking, words) {
            return None;
        }
        let rules = self.config.rules;
        let kind = CommandEffect::of(Some(entry), &keys, rules);
        let act = self.config.rule_input(&entry.name, kind, &self.identity);
        rules.extract(&act, keys.of(words, kind.write), &mut self.scratch);
        self.record_command();
        let claims = &self.scratch.claims;
        if matches!(claims.verdict(), Verdict::Refuse(_)) {
            self.transaction.iter_mut().for_each(MultiTransaction::abort);
            return Some(());
        }
        let mut named = claims.enforced().map(resource_claim);
        if !named.all(|resource_claim| self.presented.record_if_consistent(&resource_claim)) {
            return None;
        }
        match &mut self.transaction {
            Some(transaction) => transaction.add(claims, kind.write).ok()?,
            None => self.found = request_of(claims, kind.write),
        }
        Some(())
    }

    fn record_command(&mut self) {
        self.transaction
            .iter_mut()
            .for_each(MultiTransaction::record_command);
    }
}

impl PresentedClaims {
    /// Records a claim. False if an earlier command has named the same resource with another token or `max_step`.
    fn record_if_consistent(&mut self, resource_claim: &FenceClaim<'_>) -> bool {
        let terms = (resource_claim.claim, resource_claim.max_step);
        *self.0.entry(resource_claim.name.into()).or_insert(terms) == terms
    }
}

fn request_of(claims: &RequestClaims, write: bool) -> Option<AdmissionRequest> {
    (claims.verdict() == Verdict::Compare).then(|| AdmissionRequest::of(claims, write))
}

/// Whether this connection command changes nothing.
fn is_ping_or_echo(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"ping") || name.eq_ignore_ascii_case(b"echo")
}
