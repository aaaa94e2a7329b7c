//! The stage of the session's state machine that queues an admitted Redis command. It puts the command into the outbox,
//! and adds an entry to the queue of pending replies.
//!
//! The shell, which does the I/O, later writes the outbox to the socket. Each token is compared one last time then.

use std::mem::{replace, take};
use std::ops::Range;
use std::time::Instant;

use super::command::{CommandRole, CommandState, StageOutcome, StageResult};
use super::context::MachineContext;
use super::flight::MachineFlight;
use super::input::{CommandDisposition, InputMode, ReceivedCommand};
use super::pending::{IdentityCommand, PendingReply, ReplyKind, STILL_COMING};
use super::profile::MultiTransaction;
use super::server::ClientIdState;
use super::{RULES_CHANGED, RedisMachine};
use crate::base::{ByteBuf, Reason};
use crate::decide::rules::verdict::RequestClaims;
use crate::gate::report::fencing;
use crate::gate::upstream::SendOutcome;
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::wire::report::{FENCING_PUSH, FencingStatus};
use crate::wire::resp::write_command;

impl<C: MachineContext> RedisMachine<'_, C> {
    pub(super) fn send(
        &mut self,
        command: &mut CommandState<C::Flight>,
        words: &[&[u8]],
        received: &ReceivedCommand,
    ) -> StageResult {
        match command.role {
            CommandRole::Data { .. } => self.announce(command, words),
            // A transaction with a blocking command stays held back until `MULTI` is answered. If the server refused
            // the `MULTI`, that command would run alone and could block, and the gate could not end it.
            CommandRole::Exec { may_block: false } => self.release_transaction(),
            CommandRole::Exec { may_block: true } | CommandRole::Connection | CommandRole::Unknown => {}
        }
        let kind = match replace(&mut command.reply, ReplyKind::Plain) {
            ReplyKind::Own(own_reply) => return Ok(self.answer_and_finish(own_reply)),
            ReplyKind::Naming(naming)
                if self.config.has_credentials && naming.by != IdentityCommand::SetName =>
            {
                return self.handle_login(naming, words);
            }
            ReplyKind::Multi if words.len() == 1 && self.may_assume_multi() => ReplyKind::AssumedMulti,
            kind => kind,
        };
        if kind.is_blocking() {
            command.flight.count_as_idle();
        }
        // The reply to the PING shows that all confirmations have come.
        let with_ping = matches!(kind, ReplyKind::ShardSubscriptions { .. });
        let queued = self.queue_for_client(kind, |out| {
            received.write(out);
            if with_ping {
                write_command(out, [&b"PING"[..]].into_iter());
            }
        });
        if let Some(reply) = queued {
            reply.flight = replace(&mut command.flight, MachineFlight::unfenced());
            reply.resources = take(&mut command.request.resources);
            reply.exposure = command.exposure;
            reply.is_timed = command.is_timed && !reply.kind.is_blocking();
            if !command.extent.is_whole() {
                reply.range.end = STILL_COMING;
            }
        }
        Ok(StageOutcome::Done(CommandDisposition::Sent))
    }

    /// Reports a data command that passes, and queues the gate's own requests and pushes that have to come before it.
    fn announce(&mut self, command: &CommandState<C::Flight>, words: &[&[u8]]) {
        let Some((name, kind)) = command.judged() else {
            return;
        };
        let act = self.config.rule_input(name, kind, &self.profile.identity);
        let keys = command.keys.of(words, kind.write);
        let claims = &self.scratch.claims;
        self.context
            .report_command(&act, keys, claims, &self.profile, true);
        if self.profile.wants_fencing_reports
            && let Some(fencing) = fencing_to_report(claims, kind.write)
        {
            self.push_fencing(fencing);
        }
        let may_be_ended = command.flight.is_fenced_write() || command.exposure.is_any() || kind.write;
        if command.reply.is_blocking() && may_be_ended {
            self.ask_for_client_id();
        } else if name == "asking" {
            // `ASKING` applies to the server's next command, which must not be one of the gate's own.
            self.ask_for_client_id();
            self.server.asking_at = Some(self.outbox.end());
        }
    }

    /// Sends `CLIENT ID` once. The gate needs that id to end a blocking command.
    fn ask_for_client_id(&mut self) {
        if self.profile.transaction.is_none() && self.server.client_id == ClientIdState::NotAsked {
            self.server.client_id = ClientIdState::Unknown;
            self.send_own(ReplyKind::ClientId, &[b"CLIENT", b"ID"]);
        }
    }

    /// Tells a client with `FENCE REPORT ON` how its command is fenced. The client is told about its first write without
    /// a fence, and until then about each command that is exempt from fencing.
    pub(super) fn push_fencing(&mut self, fencing: FencingStatus) {
        self.profile.wants_fencing_reports = fencing.problem_and_fix().is_none();
        let push = format!("{FENCING_PUSH}{}\r\n", fencing.word());
        self.pending.push_own(push.into(), false);
    }

    /// Sends a command of the gate's own.
    pub(crate) fn send_own(&mut self, kind: ReplyKind, words: &[&[u8]]) {
        self.queue(kind, |out| write_command(out, words.iter().copied()));
    }

    pub(super) fn queue_for_client(
        &mut self,
        kind: ReplyKind,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Option<&mut PendingReply<C::Flight>> {
        let muted = self.profile.mutes(&kind);
        let reply = self.queue(kind, write)?;
        reply.muted = muted;
        Some(reply)
    }

    /// Puts a request behind the earlier ones. If the connection is about to end, the request is dropped, and
    /// this returns `None`: the server may have got only a part of an earlier request.
    pub(super) fn queue(
        &mut self,
        kind: ReplyKind,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Option<&mut PendingReply<C::Flight>> {
        if self.is_ending {
            return None;
        }
        let mut in_transaction = false;
        match (&kind, &mut self.profile.transaction) {
            (ReplyKind::Plain | ReplyKind::Listing(_), Some(transaction)) => {
                transaction.record_command();
                in_transaction = true;
            }
            (ReplyKind::AssumedMulti, transaction) => *transaction = Some(MultiTransaction::default()),
            (ReplyKind::Exec, _) => self.profile.end_transaction(),
            _ => {}
        }
        let range = match kind {
            ReplyKind::AssumedMulti => self.outbox.hold(write),
            _ => self.outbox.queue(write),
        };
        let reply = self.pending.push(kind, range);
        reply.in_transaction = in_transaction;
        Some(reply)
    }

    // ---- large commands

    /// Takes more of a large command, and sends it to the server or discards it. False if more bytes must come first.
    pub(super) fn take_piece(&mut self) -> bool {
        if self.cut_if_stale() && self.is_ending {
            return true;
        }
        let is_streaming = self.input.progress == InputMode::Streaming;
        if is_streaming
            && self
                .pending
                .last()
                .is_some_and(|last| self.reload_may_refuse(last.exposure))
        {
            self.abandon_streaming();
            self.is_ending = true;
            self.refuse(&RedisRefusal::new(Reason::Draining, RULES_CHANGED));
            return true;
        }
        let (piece, ends) = match self.input.next_piece() {
            Ok(next) => next,
            Err(error) => {
                self.abandon_streaming();
                self.refuse_unreadable(error);
                return true;
            }
        };
        let len = piece.len();
        if is_streaming {
            self.outbox.queue(|out| out.extend_from_slice(piece));
        }
        if is_streaming && ends {
            self.pending.end_last_at(self.outbox.end());
        }
        self.input.consume(len);
        len > 0
    }

    /// Drops the command of which only a part has come. No other can follow, because the server may be waiting for the rest.
    pub(crate) fn abandon_streaming(&mut self) {
        self.outbox.end_requests();
        self.pending.drop_incomplete_last();
    }

    // ---- the socket

    /// The requests that were not sent whole, and their bytes. The socket has taken `total` bytes so far.
    /// [`RedisMachine::on_sent`] has to follow.
    #[inline]
    pub(crate) fn unsent(
        &mut self,
        total: u64,
    ) -> (impl Iterator<Item = (&mut C::Flight, Range<u64>)>, &mut ByteBuf) {
        assert_eq!(
            total,
            self.outbox.sent(),
            "otherwise a flight would commit for another request's bytes"
        );
        (self.pending.unsent(), &mut self.outbox.bytes)
    }

    /// The socket has taken `total` bytes in all. `is_sealed`: it has also taken a part of a TLS record.
    #[inline]
    pub(crate) fn on_sent(&mut self, result: SendOutcome, total: u64, is_sealed: bool, now: Instant) {
        #[cfg(test)]
        let is_sealed = is_sealed && !super::Mistake::IgnoresSealedRecord.is_made();
        self.now = now;
        self.outbox
            .record_write(total, is_sealed, !matches!(result, SendOutcome::Blocked), now);
        match result {
            SendOutcome::Blocked => {}
            SendOutcome::All | SendOutcome::Part => {
                if self.pending.record_sent(total, now) {
                    self.server.response_timer_start = Some(now);
                }
            }
            SendOutcome::Cut(cut) => self.cut_next(cut),
            SendOutcome::Broken(_) => {
                // The server may have sent replies before that, so reading goes on until the end.
                self.outbox.drop_requests();
                self.is_ending = true;
            }
        }
    }
}

/// What a client with `FENCE REPORT ON` has to learn about a command with these claims.
#[inline]
pub(super) fn fencing_to_report(claims: &RequestClaims, write: bool) -> Option<FencingStatus> {
    let reported = (write || claims.is_exempt()).then(|| fencing(claims));
    reported.filter(|fencing| *fencing != FencingStatus::Ok)
}
