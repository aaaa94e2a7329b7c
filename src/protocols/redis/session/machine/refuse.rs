//! Refuses a Redis command, or answers it without the server. The gate's own reply is queued behind the replies to earlier
//! commands, so the client gets all replies in order.
//!
//! A client sees an outage as a lost connection, and not as an error. Client libraries
//! reconnect after a lost connection, but workers exit at an error reply. Libraries also repeat each command that has no
//! reply, so the client first gets the replies to all commands that the server has run.

use super::command::{CommandRole, CommandState, NotSent, StageOutcome};
use super::context::{MachineContext, MachineEvent};
use super::flight::MachineFlight;
use super::input::{CommandDisposition, CommandExtent};
use super::pending::ReplyKind;
use super::server::ServerAuthState;
use super::{RedisMachine, RedisSessionEnd, ShutdownStage};
use crate::base::Reason;
use crate::decide::rules::TokenScope;
use crate::decide::rules::redis::NEEDS_FENCE;
use crate::gate::admission::Refusal;
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::wire::resp::{BULK_BYTES_MAX, RespError, WORDS_MAX, write_error};

impl<C: MachineContext> RedisMachine<'_, C> {
    /// Decides what becomes of a command that a stage has not let through.
    #[cold]
    pub(super) fn reject(
        &mut self,
        command: &mut CommandState<C::Flight>,
        words: &[&[u8]],
        not_sent: NotSent,
    ) -> Result<StageOutcome, RedisSessionEnd> {
        // A blocking pop that is retried must not keep its flight (its permit to be sent) during the pause.
        command.flight = MachineFlight::unfenced();
        Ok(match not_sent {
            NotSent::End(end) => return Err(end),
            not_sent if matches!(command.role, CommandRole::Exec { .. }) => self.refuse_exec(not_sent),
            NotSent::Refused(error) if let Some(retry) = self.retry_pop(command, &error) => retry,
            NotSent::Refused(error) => {
                self.report_refused(command, words);
                let error = self.add_command_and_key(*error, command, words);
                self.refuse(&error);
                StageOutcome::Done(CommandDisposition::Answered)
            }
            NotSent::Error(text) => {
                self.report_refused(command, words);
                let mut own_reply = Vec::new();
                write_error(&mut own_reply, &text);
                self.answer_and_finish(own_reply)
            }
            NotSent::AwaitsReplies => self.postpone(),
            NotSent::NeedsMore => self.await_rest(command.extent),
        })
    }

    /// Reports a refused command, because rules that only observe count it too.
    fn report_refused(&mut self, command: &CommandState<C::Flight>, words: &[&[u8]]) {
        if let Some((name, kind)) = command.judged() {
            let act = self.config.rule_input(name, kind, &self.profile.identity);
            let keys = command.keys.of(words, kind.write);
            self.context
                .report_command(&act, keys, &self.scratch.claims, &self.profile, false);
        }
    }

    /// Adds the command and the key to its refusal.
    fn add_command_and_key(
        &self,
        mut error: RedisRefusal,
        command: &CommandState<C::Flight>,
        words: &[&[u8]],
    ) -> RedisRefusal {
        let Some((name, kind)) = command.judged() else {
            return error;
        };
        let rules = self.config.rules;
        let scope = error.rule.map(|rule| rules.rules[rule].scope);
        if error.refusal.reason == Reason::MissingToken && scope == Some(TokenScope::Transaction) {
            error.refusal.detail = NEEDS_FENCE.into();
        }
        let act = self.config.rule_input(name, kind, &self.profile.identity);
        let Refusal { reason, resource, .. } = &error.refusal;
        let refused = (*reason, error.rule, resource.as_deref());
        let key = rules.refused_key(&act, command.keys.of(words, kind.write), refused);
        error.has_undeclared_keys = kind.undeclared;
        error.for_command(name).for_key(key)
    }

    /// Lets the command wait for a reply. Any reply tells whether the client is authenticated, so a `PING` is sent only
    /// if no reply is to come.
    fn postpone(&mut self) -> StageOutcome {
        if !self.pending.awaits_server() {
            self.send_own(ReplyKind::AuthProbe, &[b"PING"]);
        }
        StageOutcome::Done(CommandDisposition::Postponed)
    }

    /// A large command can't be decided with the part that has come.
    fn await_rest(&mut self, extent: CommandExtent) -> StageOutcome {
        let (detail, disposition) = match (self.server.auth, extent) {
            (ServerAuthState::Unknown, _) => return self.postpone(),
            (ServerAuthState::Accepted, CommandExtent::Part { may_grow: true, .. }) => {
                return StageOutcome::Done(CommandDisposition::NeedsMore);
            }
            (ServerAuthState::Accepted, _) => (KEYS_COME_LATE, CommandDisposition::Answered),
            // A client without the password must not fill the gate's memory.
            (ServerAuthState::Required, _) => (LARGE_BEFORE_LOGIN, CommandDisposition::NeedsMore),
        };
        self.refuse(&RedisRefusal::new(Reason::BadRequest, detail));
        self.is_ending |= self.server.auth == ServerAuthState::Required;
        StageOutcome::Done(disposition)
    }

    /// Refuses input that is not valid RESP, and ends the session. The error begins with the words that Redis uses. It
    /// names the gate's limit, because the server's own limits may be higher.
    #[cold]
    pub(super) fn refuse_unreadable(&mut self, error: RespError) {
        let hint = match error {
            RespError::Count => {
                format!("; the gate takes at most {WORDS_MAX} words, so split the command")
            }
            RespError::Length => format!("; the gate takes at most {BULK_BYTES_MAX} bytes in a word"),
            RespError::LongInline => "; send the command as an array".into(),
            _ => String::new(),
        };
        self.is_ending = true;
        self.refuse(&RedisRefusal::new(
            Reason::BadRequest,
            format!("Protocol error: {error}{hint}"),
        ));
    }

    /// Refuses a command that no rule decides about. A listener that only observes logs the refusal, and goes on.
    pub(super) fn refuse_unless_observing(&mut self, error: RedisRefusal) -> Result<(), NotSent> {
        if !self.config.rules.listener.only_observes {
            return Err(error.into());
        }
        self.context.report(MachineEvent::Refused {
            error: &error,
            profile: &self.profile,
            is_observed: true,
        });
        Ok(())
    }

    /// Answers the next command.
    pub(crate) fn answer(&mut self, own_reply: Vec<u8>) {
        let is_silent = self.has_missing_reply;
        #[cfg(test)]
        let is_silent = is_silent && !super::Mistake::AnswersBehindMissingReply.is_made();
        if !is_silent {
            let muted = self.profile.mutes(&ReplyKind::Plain);
            self.pending.push_own(own_reply, muted);
        }
    }

    pub(super) fn answer_and_finish(&mut self, own_reply: impl Into<Vec<u8>>) -> StageOutcome {
        self.answer(own_reply.into());
        StageOutcome::Done(CommandDisposition::Answered)
    }

    /// Refuses the next command. That aborts a transaction.
    pub(crate) fn refuse(&mut self, error: &RedisRefusal) {
        let Some(own_reply) = self.error_for(error) else {
            return;
        };
        if let Some(transaction) = &mut self.profile.transaction {
            transaction.refuse(&own_reply);
        }
        self.answer(own_reply);
        // An `ASKING` before the refused command must not count for the next one.
        let asking_ends = self.server.asking_at.take().map(|at| at + ASKING_BYTES);
        if asking_ends == Some(self.outbox.end()) && self.profile.transaction.is_none() {
            self.send_own(ReplyKind::Ignored, &[b"PING"]);
        }
        self.is_ending |= error.refusal.reason == Reason::NotOwner && self.context.has_new_keeper();
    }

    /// Reports a refusal, and gives the error for the client. `None` in an outage: then the connection ends
    /// after the earlier replies, and the caller must send neither this command nor a later one.
    pub(crate) fn error_for(&mut self, error: &RedisRefusal) -> Option<Vec<u8>> {
        self.context.report(MachineEvent::Refused {
            error,
            profile: &self.profile,
            is_observed: false,
        });
        let line = error.line(error.rule.map(|rule| &*self.config.rules.rules[rule].name));
        if self.profile.needs_error_reply() || !self.is_outage(error) {
            return Some(line);
        }
        self.outage = Some(line);
        self.end_with_missing_reply();
        None
    }

    fn is_outage(&self, error: &RedisRefusal) -> bool {
        let resource = error.refusal.resource.as_deref();
        match error.refusal.reason {
            Reason::UpstreamUnreachable => !error.is_misconfigured,
            Reason::NotOwner | Reason::StoreUnavailable => true,
            Reason::Draining => {
                self.stop != ShutdownStage::No
                    || resource.is_some_and(|name| self.context.is_recovering(name))
            }
            // The client must learn that its command may still run.
            Reason::UpstreamFailed | Reason::UpstreamTimeout => false,
            Reason::StaleToken
            | Reason::MissingToken
            | Reason::MalformedToken
            | Reason::StepTooLarge
            | Reason::UnknownToken
            | Reason::WrongLock
            | Reason::UnmatchedWrite
            | Reason::NotAllowed
            | Reason::Overloaded
            | Reason::BadRequest
            | Reason::AmbiguousPath
            | Reason::MethodOverride
            | Reason::UpgradeRefused => false,
        }
    }

    /// The error for the outage that ends the connection, if the client has asked for it with `FENCE REPORT OUTAGES`.
    /// It is given only if none of the client's unanswered commands has reached the server.
    pub(crate) fn outage_to_push(&self) -> Option<&[u8]> {
        let is_complete = self.pending.is_empty() && self.reader.is_between_replies();
        let outage = self.outage.as_deref();
        outage.filter(|_| is_complete && self.profile.wants_outage_reports)
    }
}

const ASKING_BYTES: u64 = b"*1\r\n$6\r\nASKING\r\n".len() as u64;
const KEYS_COME_LATE: &str =
    "the command's keys are not all within its first 16 MiB, and a rule needs them; split it";
const LARGE_BEFORE_LOGIN: &str =
    "Protocol error: unauthenticated multibulk length; log in before a large command";
