//! Ends a blocking Redis command, such as `BLPOP`, that would delay a new lock holder, a reload or a shutdown. This file
//! makes the decisions. The shell, which does the session's I/O, sends `CLIENT UNBLOCK`.
//!
//! The error of `CLIENT UNBLOCK` doesn't prove that a command has ended. Redis 6.2 and 7.0 also give it, once for each
//! `CLIENT UNBLOCK`, to a command that waits for the end of `CLIENT PAUSE` or `FAILOVER`. They run that command later,
//! and then it gets its real reply. So the gate sends a *probe* behind the command, and waits for either reply.
//!
//! A queue's workers exit after an error, so the gate hides the unblocking of a *pop* (a built-in blocking write) that
//! has no token. A higher token unblocks the pop like any older write. Once it is proven that the pop has taken
//! nothing, it goes back among the client's commands with the rest of its timeout, and is judged like a new command.
//! The same happens to a pop with a token if a reload renames its resource, because the reload waits for all writes
//! under the old names.

use std::time::{Duration, Instant};

use super::blocked::{BlockingCommand, UnblockStage};
use super::command::{CommandNeed, CommandStage, CommandState, StageOutcome};
use super::context::{MachineContext, SessionNotice};
use super::flight::MachineFlight;
use super::input::ClientPresence;
use super::pending::{PendingReply, ReplyKind};
use super::reader::UNBLOCKED;
use super::server::{ClientIdState, ServerConnKind};
use super::{RULES_CHANGED, RedisMachine, RedisSessionEnd, ShutdownStage};
use crate::base::Reason;
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::wire::resp::ReplySummary;
use crate::wire::resp::addresses::ReplyPiece;

impl<C: MachineContext> RedisMachine<'_, C> {
    // ---- when the client delays others

    /// A higher token has arrived for one of [`RedisMachine::flights_to_watch`]. Takes the command back if it is not sent
    /// yet, or else ends its wait.
    pub(crate) fn on_fence_shut(&mut self, now: Instant) {
        self.now = now;
        if !self.cut_if_stale() {
            self.stop_delaying(SessionNotice::DelaysHolder);
        }
    }

    /// The flights (admitted commands) of this client that a new holder may have to wait for.
    pub(crate) fn flights_to_watch(&self, takes_replies: bool) -> impl Iterator<Item = &C::Flight> {
        self.pending
            .flights_to_watch(takes_replies, self.outbox.is_paused)
    }

    /// Called when no byte can be moved. If the client delays a reload or a shutdown, this starts to end its command, and
    /// returns true: the session then has work again.
    pub(crate) fn on_stall(&mut self, takes_replies: bool, now: Instant) -> Result<bool, RedisSessionEnd> {
        self.now = now;
        let is_blocked = self.pending.is_blocked();
        // A reload must not leave a command waiting that could take an element from a newer holder.
        let is_overruled = |reply: &PendingReply<C::Flight>| {
            self.reload_may_refuse(reply.exposure)
                || self.has_retryable_pop() && self.reload_renames_resources()
        };
        if (is_blocked || !takes_replies) && self.exposed_command().is_some_and(is_overruled) {
            self.stop_delaying(SessionNotice::DelaysReload);
            return Ok(true);
        }
        if !is_blocked || self.stop == ShutdownStage::No {
            return Ok(false);
        }
        // Without the reply, a fenced write would be in doubt, and any pop could lose the element that it has just got.
        let has_id = matches!(self.server.client_id, ClientIdState::Known(_));
        let is_fenced = self.pending.first().is_some_and(PendingReply::is_fenced_write);
        if !is_fenced && !has_id {
            return Err(RedisSessionEnd::Graceful);
        }
        self.pending.unblock(now);
        Ok(true)
    }

    /// The blocking command, if the rules of a reload could refuse it or rename its resource.
    pub(crate) fn exposed_command(&self) -> Option<&PendingReply<C::Flight>> {
        self.pending.blocking().filter(|reply| {
            reply.exposure.lacks_token
                || reply.exposure.names_lock && self.pending.is_blocked()
                || self.has_retryable_pop()
        })
    }

    /// Whether a pop with a token is blocked, and can be judged by new rules without an error for the client.
    fn has_retryable_pop(&self) -> bool {
        let blocked = self.pending.first().and_then(|first| first.kind.blocked());
        matches!(self.server.client_id, ClientIdState::Known(_))
            && self.pending.is_blocked()
            && blocked.is_some_and(BlockingCommand::has_pop_with_token)
    }

    /// Unblocks the client's command. If there is none, the client doesn't read its replies, and is disconnected.
    fn stop_delaying(&mut self, notice: SessionNotice) {
        if self.pending.is_blocked() {
            self.pending.unblock(self.now);
        } else if std::mem::replace(&mut self.input.presence, ClientPresence::Gone) != ClientPresence::Gone {
            self.log(notice);
        }
    }

    /// The client has left. The session goes on only to read the replies to writes that were sent (S8 in
    /// `contributing/design.md`).
    #[cold]
    pub(crate) fn on_client_gone(&mut self, now: Instant) -> Result<(), RedisSessionEnd> {
        self.input.presence = ClientPresence::Gone;
        if !self.pending.has_committed_write() {
            return Err(RedisSessionEnd::ClientGone);
        }
        self.pending.unblock(now);
        Ok(())
    }

    // ---- the replies

    /// The oldest pending command has got the error [`UNBLOCKED`]. Sends the probe behind it.
    #[cold]
    pub(super) fn on_unblocked(&mut self, frame: &ReplySummary) -> Result<(), RedisSessionEnd> {
        let Some(blocked) = self.pending.first_blocked_mut() else {
            // Later commands may be on their way. Their replies could not be told from a second reply to this command.
            return Err(RedisSessionEnd::Unblocked);
        };
        if blocked.unblocked_error().is_none() {
            blocked.stage = UnblockStage::Probing {
                since: blocked.unblocking_since(),
                error: frame.clone(),
            };
            // The probe bypasses `send_own`, which drops commands while the session is ending.
            let range = self.outbox.queue(|out| out.extend_from_slice(PROBE));
            self.pending.push(ReplyKind::UnblockProbe, range);
        }
        Ok(())
    }

    /// Settles the oldest command, which has got the error `unblocked`. `frame` is its real reply, or the probe's.
    #[cold]
    pub(super) fn complete_unblocked(
        &mut self,
        unblocked: &ReplySummary,
        frame: &ReplySummary,
        give: &mut impl FnMut(ReplyPiece<'_>),
    ) {
        let is_by_another_client = self.pending.is_blocked();
        let Some(reply) = self.pending.pop() else {
            return;
        };
        if frame.is_error() && is_by_another_client && !reply.muted {
            give(ReplyPiece::Plain(UNBLOCKED));
        }
        self.settle(reply, if frame.is_error() { unblocked } else { frame });
        if frame.starts_with(REPLY_TO_PROBE) {
            self.give_own_replies(give);
            self.pending.pop();
        }
    }

    /// The gate has unblocked this command. Either the command begins again, or the client gets an error.
    pub(super) fn after_unblocking(
        &mut self,
        reply: &PendingReply<C::Flight>,
        blocked: BlockingCommand,
        frame: &ReplySummary,
    ) {
        if self.input.presence == ClientPresence::Gone {
            return;
        }
        let cut = (!reply.flight.is_current()).then(|| reply.flight.cut());
        let is_stopping = self.stop != ShutdownStage::No;
        let goes_on = match cut {
            Some(cut) => blocked.pop_without_token().is_some() && reply.may_pass_after(cut),
            None if blocked.has_pop_with_token() => !is_stopping && self.reload_renames_resources(),
            // A pop with a token that was not compared, as under `mode: observe`, is judged by the new rules too.
            None => blocked.pop.is_some() && !(is_stopping && self.profile.identity.carries_token()),
        };
        if goes_on {
            if reply.muted {
                self.profile.skip_next_reply();
            }
            return self.resume_pop(blocked, 0);
        }
        let writes = reply.is_fenced_write() || reply.exposure.lacks_token;
        let error = match cut {
            _ if reply.muted => return,
            // A refusal would say that the command had no effect.
            _ if blocked.is_of_module && writes && frame.has_unblock_error() => {
                RedisRefusal::new(Reason::UpstreamFailed, MAY_STILL_RUN)
            }
            None if is_stopping => RedisRefusal::new(Reason::Draining, "the gate is being stopped"),
            None => RedisRefusal::new(Reason::Draining, RULES_CHANGED),
            Some(cut) => self.cut_error(reply, cut),
        };
        if let Some(own_reply) = self.error_for(&error) {
            self.pending.push_own_first(own_reply);
        }
    }

    // ---- pops that go on waiting

    /// Schedules a retry, if this is a pop without a token whose refusal is temporary. The retry comes after a pause,
    /// because some refusals are immediate and the pop would otherwise spin.
    pub(super) fn retry_pop(
        &self,
        command: &CommandState<C::Flight>,
        error: &RedisRefusal,
    ) -> Option<StageOutcome> {
        let pop = command.reply.blocked()?.pop_without_token()?;
        let is_temporary = matches!(
            error.refusal.reason,
            Reason::Draining | Reason::StoreUnavailable | Reason::Overloaded
        );
        let may_go_on = !self.is_ending
            && self.server.conn_kind == ServerConnKind::Open
            && self.input.presence != ClientPresence::Gone;
        let pause = CommandNeed::Pause {
            about: RETRY_MIN * (1 << command.retries.min(RETRY_DOUBLINGS_MAX)),
            at_most: pop.time_left(self.now).unwrap_or(Duration::MAX),
        };
        (is_temporary && may_go_on).then_some(StageOutcome::Wait(pause, CommandStage::Retry))
    }

    /// Makes the pop the client's next command, or answers it as the server does after a timeout.
    pub(super) fn resume_pop(&mut self, blocked: BlockingCommand, retries: u32) {
        self.is_ending |= self.input.has_ended() || self.stop != ShutdownStage::No;
        match blocked.pop.and_then(|pop| pop.rest(self.now)) {
            _ if self.is_ending => {}
            Some(command) => self.input.put_back(&command, retries.saturating_add(1)),
            None if self.server.is_resp3 => self.answer(b"_\r\n".to_vec()),
            None => self.answer(b"*-1\r\n".to_vec()),
        }
    }
}

/// No server has this command. So its reply is the same for each user and in each state of the server, and differs from
/// all replies to a command that blocks. A `PING` could get `NOPERM`, `BUSY` or `LOADING`, just like that command.
const PROBE: &[u8] = b"*1\r\n$15\r\nfencegate-probe\r\n";
const REPLY_TO_PROBE: &[u8] = b"-ERR unknown command";
const MAY_STILL_RUN: &str = "the gate has unblocked the command, and its module may still carry it out";
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_DOUBLINGS_MAX: u32 = 4;
