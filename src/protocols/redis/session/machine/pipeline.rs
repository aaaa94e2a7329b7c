//! The fast loop for Redis commands. It handles *usual* commands: complete data commands whose keys the server's command
//! table describes, and that have nothing to wait for. They stay in the input buffer, and go to the outbox together.
//!
//! The loop never refuses a command. It stops at the first one that is not usual, and leaves that one to the general path
//! in `stages.rs`. Both paths use the same rules, the same comparison of tokens and the same reporting.

use std::iter::once;
use std::ops::Range;

use super::command::{AdmissionRequest, ServerPurpose};
use super::context::{MachineContext, MachineEvent};
use super::flight::MachineFlight;
use super::input::ReceivedWords;
use super::judge::is_timed;
use super::pending::{PendingReplies, ReplyKind};
use super::profile::{ClientProfile, ReplyMode};
use super::resource::CommandResource;
use super::send::fencing_to_report;
use super::server::{RecordStage, ServerConnKind, ServerConnMode};
use super::used::UsedResources;
use super::{MachineConfig, RedisMachine};
use crate::decide::rules::redis::{CachedClaim, CommandKey, CommandTable, RedisRuleInput, RedisScratch};
use crate::decide::rules::verdict::{MergedClaim, RequestClaims, Verdict};
use crate::protocols::redis::classify::CommandEffect;
use crate::protocols::redis::command::{ConnectionCommand, may_block};
use crate::protocols::redis::keys::CommandKeys;
use crate::wire::resp::CommandStatus;

/// The usual commands that have arrived together. For each command that a method admits, the caller has to put the
/// request into the outbox at the offsets `range`.
struct FastPathBatch<'b, C: MachineContext> {
    context: &'b mut C,
    config: &'b MachineConfig<'b>,
    profile: &'b ClientProfile,
    pending: &'b mut PendingReplies<C::Flight>,
    used: &'b mut UsedResources,
    /// See [`RedisMachine::write_limit`]. It is 0 until the connection is recorded durably, so no fenced write passes.
    write_limit: u64,
    /// The rule of the last commands with one claim (a resource with its token), and whether they had a token.
    last: (usize, bool),
    /// How many of these commands are not yet reported to the metrics.
    unreported: u64,
    /// The flight of the last command of this batch, if the next one may share it.
    shared: Option<SharedFlightKind>,
}

/// The kind of flight (the permit to be sent) that consecutive commands can share, as one run (`pending/runs.rs`).
#[derive(Clone, Copy, PartialEq, Eq)]
enum SharedFlightKind {
    /// They need no token.
    Free { is_timed: bool },
    /// The commands are reads. Each was admitted separately, and can't become stale.
    Read,
    /// The commands are writes that all have the same single claim.
    Write,
}

impl<C: MachineContext> RedisMachine<'_, C> {
    /// Whether the connection's state allows the fast loop, because no stage of the general path would act on it.
    #[inline]
    fn allows_fast_loop(&self) -> bool {
        self.server.conn_kind == ServerConnKind::Open
            && self
                .server
                .is_ready_for(ServerPurpose::Other, self.profile.is_holder)
            && !matches!(
                self.server.mode,
                ServerConnMode::Monitor | ServerConnMode::Replica
            )
            && !(self.profile.needs_login() || self.profile.is_reader())
            && self.profile.transaction.is_none()
            && self.profile.replies == ReplyMode::On
            && self.input.number >= self.ahead_until
    }

    /// Queues the next usual commands. If there is none, returns false and changes nothing.
    /// [`RedisMachine::may_take`] must be true.
    #[inline(never)]
    pub(crate) fn take_usual_commands(&mut self) -> bool {
        let Some(table) = self.server.table.as_deref().filter(|_| self.allows_fast_loop()) else {
            return false;
        };
        let mut batch = FastPathBatch {
            write_limit: match self.server.record {
                RecordStage::Done => self.write_limit(),
                _ => 0,
            },
            context: &mut self.context,
            config: &self.config,
            profile: &self.profile,
            pending: &mut self.pending,
            used: &mut self.used,
            last: (0, true),
            unreported: 0,
            shared: None,
        };
        let (input, parser) = self.input.in_place();
        let bytes = input.filled();
        let begins = self.outbox.end();
        let room = self.outbox.room().min(bytes.len());
        // A pipeline mostly repeats one command.
        let mut found = (&b""[..], None);
        let mut with_one_key = |name| {
            if found.0 != name {
                let entry = table.find(name, None);
                let usual = entry.and_then(|entry| entry.single_key.filter(|usual| usual.key == 1));
                found = (name, entry.zip(usual));
            }
            found.1
        };
        let mut at = 0;
        while at < room && !batch.pending.is_full() {
            let rest = &bytes[at..];
            let range = |len: usize| begins + at as u64..begins + (at + len) as u64;
            let len =
                if let Some((len, (entry, usual), second)) = parser.peek_command(rest, &mut with_one_key) {
                    let key = CommandKey {
                        name: second,
                        write: usual.write && usual.changes,
                    };
                    let act = self.config.rule_input(
                        &entry.name,
                        CommandEffect::with_keys(usual.write),
                        &self.profile.identity,
                    );
                    let precedent = &mut self.cached_claims[usize::from(usual.write)];
                    let taken = batch.take_one_key(&act, key, precedent, &mut self.scratch, range(len));
                    taken.map(|()| len)
                } else if let Ok(CommandStatus::Command(len)) = parser.read(rest)
                    && !parser.is_line()
                {
                    let words = parser.words(rest).collect();
                    let taken = batch.take_words(table, &words, &mut self.scratch, range(len));
                    taken.map(|()| len)
                } else {
                    None
                };
            let Some(len) = len else { break };
            at += len;
        }
        batch.count();
        if at > 0 {
            self.outbox.queue_from(input, at);
        }
        at > 0
    }
}

impl<C: MachineContext> FastPathBatch<'_, C> {
    /// Takes a command with one key. `precedent` caches the rules' decision for an earlier command. If that decision
    /// applies to this command too, the rules only have to find the resource.
    #[inline(always)]
    fn take_one_key(
        &mut self,
        act: &RedisRuleInput<'_>,
        key: CommandKey<'_>,
        precedent: &mut Option<CachedClaim>,
        scratch: &mut RedisScratch,
        range: Range<u64>,
    ) -> Option<()> {
        let rules = self.config.rules;
        if let Some(precedent) = precedent
            && let Some(claim) = rules.reuse_claim(precedent, act, key, scratch)
        {
            return self.admit_one(claim, act.write, range);
        }
        self.take(act, once(key), scratch, range)?;
        // A command that reuses a precedent skips the report and the check of `write_limit`. So a decision becomes a
        // precedent only if it needs neither.
        let claims = &scratch.claims;
        let is_reported =
            !claims.is_only_enforced() || claims.is_uncompared() && act.identity.carries_token();
        if !is_reported && (!act.write || self.write_limit == u64::MAX) {
            *precedent = rules.cacheable_claim(act, claims);
        }
        Some(())
    }

    #[inline(never)]
    fn take_words(
        &mut self,
        table: &CommandTable,
        words: &ReceivedWords<'_>,
        scratch: &mut RedisScratch,
        range: Range<u64>,
    ) -> Option<()> {
        let entry = table.find(words[0], words.get(1).copied())?;
        if ConnectionCommand::read(words).is_some() || may_block(&entry.name, entry.flags.blocking, words) {
            return None;
        }
        let keys = CommandKeys::from_table(entry, words).filter(|keys| !keys.is_empty())?;
        let write = entry.writes();
        let act = self.config.rule_input(
            &entry.name,
            CommandEffect::with_keys(write),
            &self.profile.identity,
        );
        self.take(&act, keys.of(words, write), scratch, range)
    }

    /// Judges a command, admits it, and reports it.
    #[inline]
    fn take<'k>(
        &mut self,
        act: &RedisRuleInput<'_>,
        keys: impl Iterator<Item = CommandKey<'k>> + Clone,
        scratch: &mut RedisScratch,
        range: Range<u64>,
    ) -> Option<()> {
        self.config.rules.extract(act, keys.clone(), scratch);
        self.admit(&scratch.claims, act.write, range)?;
        self.context
            .report_command(act, keys, &scratch.claims, self.profile, true);
        Some(())
    }

    fn admit(&mut self, claims: &RequestClaims, write: bool, range: Range<u64>) -> Option<()> {
        if self.profile.wants_fencing_reports && fencing_to_report(claims, write).is_some() {
            return None;
        }
        match claims.verdict() {
            Verdict::Refuse(_) => return None,
            Verdict::Pass | Verdict::Observe => self.add_uncompared(is_timed(claims, write), range),
            Verdict::Compare if write && range.end > self.write_limit => return None,
            Verdict::Compare if claims.all().len() == 1 && !claims.is_observed() => {
                return self.admit_one(claims.get(0)?, write, range);
            }
            Verdict::Compare => {
                let AdmissionRequest { resources, .. } = AdmissionRequest::of(claims, write);
                let flight = self.context.admit(&resources, write)?;
                self.context.report(MachineEvent::Admitted {
                    resources: &resources,
                    number: None,
                    has_raised: false,
                });
                let reply = self.pending.push(ReplyKind::Plain, range);
                reply.flight = flight;
                reply.resources = resources;
                self.shared = None;
            }
        }
        self.used.record_all(claims, &self.profile.identity);
        Some(())
    }

    #[inline]
    /// Adds a command whose tokens are not compared.
    fn add_uncompared(&mut self, is_timed: bool, range: Range<u64>) {
        let shared = SharedFlightKind::Free { is_timed };
        if self.shared == Some(shared) {
            return self.pending.extend_last(len_of(&range));
        }
        self.pending.push(ReplyKind::Plain, range).is_timed = is_timed;
        self.shared = Some(shared);
    }

    /// Admits a command with one claim.
    #[inline(always)]
    fn admit_one(&mut self, claim: MergedClaim<'_>, write: bool, range: Range<u64>) -> Option<()> {
        // In a pipeline the command before often has the same resource.
        let last = self.pending.last().map(|last| &last.resources[..]);
        let is_alike = matches!(last, Some([one]) if one.is(&claim));
        if !is_alike {
            self.used.record(&claim, &self.profile.identity);
        }
        let shared = if write {
            SharedFlightKind::Write
        } else {
            SharedFlightKind::Read
        };
        let counted = (claim.rule, claim.token.is_some());
        if self.shared == Some(shared) && (!write || is_alike && self.pending.takes_runs_of_writes()) {
            // A read is admitted here. A write's token is compared later, when the shared flight commits.
            (write
                || self
                    .context
                    .admit_into(&mut MachineFlight::unfenced(), claim, false, None))
            .then_some(())?;
            self.pending.extend_last(len_of(&range));
        } else {
            self.push_one(&claim, write, is_alike, range)?;
            self.shared = Some(shared);
        }
        if self.last != counted {
            self.count();
            self.last = counted;
        }
        self.unreported += 1;
        Some(())
    }

    /// Gives a command with one claim a flight of its own.
    #[inline(always)]
    fn push_one(
        &mut self,
        claim: &MergedClaim<'_>,
        write: bool,
        is_alike: bool,
        range: Range<u64>,
    ) -> Option<()> {
        let context = &mut *self.context;
        let reply = self.pending.push_if(
            range,
            #[inline(always)]
            |flight, before| context.admit_into(flight, *claim, write, before.filter(|_| is_alike)),
        )?;
        // A read that was admitted can't be refused later, so its resource is not needed any more.
        if write {
            CommandResource::put(claim, &mut reply.resources);
        }
        Some(())
    }

    /// Reports the uncounted commands to the metrics.
    fn count(&mut self) {
        let (rule, has_token) = self.last;
        if let count @ 1.. = std::mem::take(&mut self.unreported) {
            self.context.report(MachineEvent::AdmittedUsual {
                rule,
                has_token,
                count,
            });
        }
    }
}

/// The length of a range. The cast is safe, because the input holds far less than 4 GiB.
fn len_of(range: &Range<u64>) -> u32 {
    (range.end - range.start) as u32
}
