//! The last stage of the session's state machine: it handles the Redis server's replies. Each reply is passed on to the
//! client, updates the connection's state, and settles its command, so that a new lock holder no longer waits for it.
//!
//! The callback `give` in these methods receives the bytes for the client.

use std::mem::replace;
use std::time::{Duration, Instant};

use super::context::{MachineContext, MachineEvent, SessionNotice};
use super::flight::MachineFlight;
use super::pending::{IdentityCommand, PendingReply, QUEUED, ReplyKind};
use super::profile::MultiTransaction;
use super::reader::{ReplyProgress, UNBLOCKED};
use super::server::{ClientIdState, ServerAuthState, ServerConnKind, ServerConnMode, ServerConnState};
use super::transaction::EXEC_ERROR_START_BYTES;
use super::{RedisMachine, RedisSessionEnd};
use crate::base::{ByteBuf, Reason};
use crate::protocols::redis::command::SubscriptionKind;
use crate::wire::resp::ReplySummary;
use crate::wire::resp::addresses::ReplyPiece;

impl<C: MachineContext> RedisMachine<'_, C> {
    /// Bytes have come from the server.
    #[inline]
    pub(crate) fn on_read(&mut self, now: Instant) {
        self.now = now;
        self.server.response_timer_start = Some(now);
    }

    /// The server's connection has ended. If no reply is to come, the client's connection is closed gracefully.
    #[cold]
    pub(crate) fn on_server_closed(&mut self) -> Result<(), RedisSessionEnd> {
        if self.pending.awaits_server() || !self.reader.is_between_replies() {
            return Err(RedisSessionEnd::Lost(Reason::UpstreamFailed));
        }
        self.server.conn_kind = ServerConnKind::Closed;
        self.outbox.drop_requests();
        self.is_ending = true;
        Ok(())
    }

    /// Takes the replies from the front of `inbox`. Returns whether there were any.
    #[inline]
    pub(crate) fn take_replies(
        &mut self,
        inbox: &mut ByteBuf,
        give: &mut impl FnMut(ReplyPiece<'_>),
    ) -> Result<bool, RedisSessionEnd> {
        let mut moved = self.give_own_replies(give);
        while !inbox.is_empty() && (self.settle_short_replies(inbox, give) || self.take_reply(inbox, give)?) {
            self.give_own_replies(give);
            moved = true;
        }
        Ok(moved)
    }

    /// Gives the client the gate's own replies, if it is their turn. A reply of the server that has begun is finished first.
    #[inline(always)]
    pub(crate) fn give_own_replies(&mut self, give: &mut impl FnMut(ReplyPiece<'_>)) -> bool {
        let is_due = self.pending.begins_with_own() && self.reader.is_between_replies();
        while is_due && let Some((own_reply, is_wanted)) = self.pending.pop_own_reply() {
            if own_reply == QUEUED {
                self.reader.exec_editor.record_fence();
            }
            if is_wanted {
                give(ReplyPiece::Plain(&own_reply));
            }
        }
        is_due
    }

    /// Whether the next bytes of the server begin a reply to a command, or a message.
    #[inline]
    pub(super) fn expects_plain_replies(&self) -> bool {
        self.reader.is_between_replies()
            && !matches!(
                self.server.mode,
                ServerConnMode::Monitor | ServerConnMode::Replica
            )
    }

    /// The fast loop for short replies that have come whole, and change nothing. False: there was none.
    #[inline]
    fn settle_short_replies(&mut self, inbox: &mut ByteBuf, give: &mut impl FnMut(ReplyPiece<'_>)) -> bool {
        if !self.expects_plain_replies() {
            return false;
        }
        let has_proof = self.has_proof();
        let time =
            |sent, writes| report_time(&mut self.context, &self.server, has_proof, writes, sent, self.now);
        let (len, is_fine) = self
            .pending
            .settle_short(inbox.filled(), self.outbox.sent(), time);
        if len == 0 {
            return false;
        }
        give(ReplyPiece::Plain(&inbox.filled()[..len]));
        inbox.consume(len);
        if is_fine {
            self.server.auth = ServerAuthState::Accepted;
        }
        true
    }

    /// Takes a piece of any reply. False if more bytes must come first.
    fn take_reply(
        &mut self,
        inbox: &mut ByteBuf,
        give: &mut impl FnMut(ReplyPiece<'_>),
    ) -> Result<bool, RedisSessionEnd> {
        if self.begins_exec_error(inbox.filled()) {
            let start = inbox.filled();
            if start.len() < EXEC_ERROR_START_BYTES && !start.contains(&b'\n') {
                return Ok(false);
            }
            self.check_exec_error(start)?;
        }
        match self
            .reader
            .next_reply(inbox, &self.server, self.pending.first(), give)
        {
            Ok(ReplyProgress::None) => return Ok(false),
            Ok(ReplyProgress::Part) => {}
            Ok(ReplyProgress::Whole(frame)) => self.complete(&frame, give)?,
            Ok(ReplyProgress::Unasked(frame)) => self.on_unasked(&frame)?,
            Ok(ReplyProgress::Replication) => {
                self.server.mode = ServerConnMode::Replica;
                // Its flight is not fenced, so it can simply be dropped.
                self.pending.pop();
            }
            Err(error) => {
                self.log(SessionNotice::UnreadableReply(error));
                return Err(RedisSessionEnd::Lost(Reason::UpstreamFailed));
            }
        }
        Ok(true)
    }

    fn begins_exec_error(&self, bytes: &[u8]) -> bool {
        let is_exec = |first: &PendingReply<C::Flight>| matches!(first.kind, ReplyKind::Exec);
        matches!(bytes[0], b'-' | b'!')
            && self.reader.is_between_replies()
            && self.pending.first().is_some_and(is_exec)
    }

    /// The reply to the first command has come whole.
    fn complete(
        &mut self,
        frame: &ReplySummary,
        give: &mut impl FnMut(ReplyPiece<'_>),
    ) -> Result<(), RedisSessionEnd> {
        let is_unblocked = frame.has_unblock_error() && frame.starts_with(UNBLOCKED);
        #[cfg(test)]
        let is_unblocked = is_unblocked && !super::Mistake::TrustsUnblock.is_made();
        if is_unblocked {
            return self.on_unblocked(frame);
        }
        let Some(first) = self.pending.first() else {
            return Ok(());
        };
        if let Some(unblocked) = first.kind.blocked().and_then(|blocked| blocked.unblocked_error()) {
            self.complete_unblocked(&unblocked.clone(), frame, give);
            return Ok(());
        }
        // This write may still run, and recording that consumes its flight (its permit to be sent). The next commands
        // of the pipeline share that flight (`pending/runs.rs`), so the session has to end.
        if first.followers > 0
            && first.may_still_run(frame)
            && let Some(run) = self.pending.pop()
        {
            self.leave_answered_write_in_doubt(run);
            return Err(RedisSessionEnd::Lost(Reason::UpstreamFailed));
        }
        let Some(reply) = self.pending.complete_first(frame) else {
            return Ok(());
        };
        if reply.range.end > self.outbox.sent() {
            // The server has replied before it got the whole command. The rest must not be sent.
            self.pending.clear();
            self.outbox.drop_requests();
            self.end_with_missing_reply();
            return Ok(());
        }
        // In a transaction a command is queued or refused, and elsewhere it is never queued.
        let is_queued = frame.starts_with(QUEUED);
        if is_queued != reply.in_transaction && !frame.is_error() {
            self.log(SessionNotice::TransactionMismatch);
            return Err(RedisSessionEnd::Lost(Reason::UpstreamFailed));
        }
        self.settle(reply, frame);
        Ok(())
    }

    pub(super) fn settle(&mut self, mut reply: PendingReply<C::Flight>, frame: &ReplySummary) {
        self.time(&reply);
        let may_still_run = reply.may_still_run(frame);
        let kind = replace(&mut reply.kind, ReplyKind::Plain);
        match frame.is_error() {
            false => self.on_success(kind, &reply, frame),
            true => self.on_error(kind, &reply, frame),
        }
        match may_still_run {
            true => self.leave_answered_write_in_doubt(reply),
            false => reply.flight.settle(),
        }
    }

    fn on_success(&mut self, kind: ReplyKind, reply: &PendingReply<C::Flight>, frame: &ReplySummary) {
        self.server.auth = ServerAuthState::Accepted;
        match kind {
            _ if reply.in_transaction => self.reader.exec_editor.record_queued(),
            ReplyKind::Multi | ReplyKind::AssumedMulti => {
                self.server.accepts_multi = true;
                self.reader.exec_editor = Default::default();
                match kind {
                    ReplyKind::Multi => self.profile.transaction = Some(MultiTransaction::default()),
                    _ => self.on_assumed_multi(reply.range.end, true),
                }
            }
            ReplyKind::Discard => self.profile.end_transaction(),
            ReplyKind::Naming(naming) => {
                self.server.accepts_multi = false;
                self.accept_names(&naming);
                if naming.by == IdentityCommand::Hello {
                    self.server.is_resp3 = frame.kind() == b'%';
                }
            }
            ReplyKind::Reset => {
                self.profile.reset();
                self.server.reset();
                // `RESET` has logged the connection out.
                if let Some(login) = self.context.own_login() {
                    self.queue(ReplyKind::Login, |out| out.extend(login));
                }
            }
            ReplyKind::ClientId => {
                self.server.client_id = frame
                    .integer()
                    .map_or(ClientIdState::Unknown, ClientIdState::Known)
            }
            ReplyKind::Monitor => self.server.mode = ServerConnMode::Monitor,
            ReplyKind::Quit => self.is_ending = true,
            _ => {}
        }
    }

    fn on_error(&mut self, kind: ReplyKind, reply: &PendingReply<C::Flight>, frame: &ReplySummary) {
        match kind {
            ReplyKind::AuthProbe if frame.starts_with(b"-NOAUTH") => {
                self.server.auth = ServerAuthState::Required
            }
            ReplyKind::AuthProbe => self.server.auth = ServerAuthState::Accepted,
            ReplyKind::Multi => self.server.accepts_multi = false,
            ReplyKind::AssumedMulti => {
                self.server.accepts_multi = false;
                self.on_assumed_multi(reply.range.end, false);
            }
            ReplyKind::Naming(naming) => {
                self.server.accepts_multi = false;
                self.refuse_names(&naming.changes);
            }
            ReplyKind::Blocking(blocked) if blocked.unblocking_since().is_some() => {
                self.after_unblocking(reply, *blocked, frame);
            }
            ReplyKind::Login => {
                self.log(SessionNotice::OwnLoginRefused);
                self.is_ending = true;
            }
            ReplyKind::Quit => self.is_ending = true,
            _ => {}
        }
    }

    /// Notes a message, a confirmation, or another push of RESP3.
    fn on_unasked(&mut self, frame: &ReplySummary) -> Result<(), RedisSessionEnd> {
        let Some(kind) = frame.word().and_then(SubscriptionKind::of) else {
            return Ok(());
        };
        self.server
            .record_confirmation(kind, frame.integer().unwrap_or_default());
        match self.pending.confirm(kind) {
            // The server has replied to a command that it has not got. So the next replies can't be matched to commands.
            Some(reply) if reply.sent.is_none() => Err(RedisSessionEnd::Lost(Reason::UpstreamFailed)),
            Some(_) | None => Ok(()),
        }
    }

    /// Leaves a write in doubt although it has a reply, because a module may still run it. A new holder then waits for
    /// `settle_after`.
    #[cold]
    fn leave_answered_write_in_doubt(&mut self, reply: PendingReply<C::Flight>) {
        let until = self.context.leave_in_doubt(reply.flight, &reply.resources);
        self.server.runs_until = self.server.runs_until.max(Some(until));
    }

    /// The server's replies to the gate's own queries ([`ReplyKind::OwnQuery`]).
    pub(crate) fn take_query_replies(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.reader.query_replies)
    }

    // ---- the server's time

    /// Whether killing this connection would prove that its writes are over.
    fn has_proof(&self) -> bool {
        self.server.is_provable && self.config.has_proof
    }

    /// Reports how long the server has taken for this write.
    fn time(&mut self, reply: &PendingReply<C::Flight>) {
        let Some(sent) = reply.sent else { return };
        let is_write = reply.is_fenced_write() && !reply.in_transaction;
        // The time of a blocking command is not slowness, so it is not reported as `TimeWithoutProof`.
        let has_proof = self.has_proof() || reply.kind.is_blocking();
        if is_write || reply.is_timed {
            report_time(
                &mut self.context,
                &self.server,
                has_proof,
                is_write.into(),
                sent,
                self.now,
            );
        }
    }

    /// The client takes replies again. The gate has not read from the server meanwhile, so `response_timeout` restarts.
    pub(crate) fn on_client_resumed(&mut self, now: Instant) {
        self.on_read(now);
        self.server.resumed_at = Some(now);
    }

    /// Until when the server has to send or to take something.
    #[inline]
    pub(crate) fn reply_deadline(&self, takes_replies: bool) -> Option<Instant> {
        let first = self.pending.first()?;
        let since = match (first.sent, &first.kind) {
            (None, _) if self.outbox.is_ready() => self.outbox.stalled_since?,
            // The rest of the command has to come from the client first.
            (None, _) => return None,
            (Some(_), ReplyKind::Blocking(blocked)) => blocked.unblocking_since()?,
            (Some(sent), _) if takes_replies => self
                .server
                .response_timer_start
                .map_or(sent, |heard_at| heard_at.max(sent)),
            (Some(_), _) => return None,
        };
        Some(since + self.config.response_timeout)
    }

    /// `response_timeout` is over, and the server may still work on the first command.
    pub(crate) fn on_timeout(&mut self, now: Instant) {
        let first = self.pending.first();
        let write = first.filter(|first| first.is_fenced_write() && !first.kind.is_blocking());
        if let Some(sent) = write.and_then(|write| write.sent)
            && !self.has_proof()
        {
            let took = server_latency(&self.server, sent, now);
            self.context
                .report(MachineEvent::TimeWithoutProof { writes: 1, took });
        }
    }
}

/// Reports how long this number of fenced `writes` has taken. With 0, it is the time of a write without a fence.
#[inline]
fn report_time(
    context: &mut impl MachineContext,
    server: &ServerConnState,
    has_proof: bool,
    writes: u64,
    sent: Instant,
    now: Instant,
) {
    if writes == 0 {
        return context.report(MachineEvent::TimeWithoutFence(server_latency(server, sent, now)));
    }
    let took = now.saturating_duration_since(sent);
    context.report(MachineEvent::Answered { writes, took });
    if !has_proof {
        let took = server_latency(server, sent, now);
        context.report(MachineEvent::TimeWithoutProof { writes, took });
    }
}

/// How long the server has taken. The time in which a reply has waited for the client doesn't count.
fn server_latency(server: &ServerConnState, sent: Instant, now: Instant) -> Duration {
    now.saturating_duration_since(server.resumed_at.map_or(sent, |resumed_at| resumed_at.max(sent)))
}
