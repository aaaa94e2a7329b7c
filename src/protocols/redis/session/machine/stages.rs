//! The main loop of a Redis session's state machine. It takes the client's commands, and leads each one through its stages:
//! screen it, find its keys, apply the rules, compare its tokens, and queue it for the server.
//!
//! The machine does no I/O. A stage that lacks something returns a `CommandNeed`, and the command goes as [`WaitingCommand`] to the
//! *shell*, which does the I/O. No later command is taken meanwhile, but the earlier ones go on. [`RedisMachine::resume`]
//! continues the command with the shell's [`NeedResult`].

use std::time::Instant;

use super::command::{
    CommandRole, CommandStage, CommandState, NeedResult, NotSent, StageOutcome, WaitingCommand,
};
use super::context::MachineContext;
use super::input::{ClientPresence, CommandDisposition, InputMode, OWN_BYTES, ReceivedCommand};
use super::pending::ReplyKind;
use super::{RedisMachine, RedisSessionEnd, ShutdownStage};
use crate::decide::rules::redis::RedisScratch;

/// How far the machine has come with the client's bytes.
pub(crate) enum InputProgress<F> {
    /// More bytes or a reply must come first.
    Nothing,
    Something,
    Waiting(Box<WaitingCommand<F>>),
}

impl<C: MachineContext> RedisMachine<'_, C> {
    /// Takes what the client has sent, as far as possible. `takes_replies`: there is room for the client's replies.
    pub(crate) fn take_commands(
        &mut self,
        takes_replies: bool,
        now: Instant,
    ) -> Result<InputProgress<C::Flight>, RedisSessionEnd> {
        self.now = now;
        let mut taken = InputProgress::Nothing;
        while self.may_take(takes_replies) {
            let next = match self.input.progress {
                InputMode::Commands => self.take_command()?,
                InputMode::Streaming | InputMode::Skipping => self.take_piece().into(),
            };
            match next {
                InputProgress::Nothing => break,
                InputProgress::Something => taken = next,
                InputProgress::Waiting(_) => return Ok(next),
            }
        }
        // Send a `MULTI` that was held back for its `EXEC`. That `EXEC` has not arrived yet, or was refused.
        self.outbox.release_multi();
        // Don't wait if the rest of a command will never come, or if the client of a blocked command has left.
        if self.input.presence == ClientPresence::HalfClosed {
            let is_cut_off = self.input.progress != InputMode::Commands
                && self.has_room(takes_replies)
                && matches!(taken, InputProgress::Nothing);
            if is_cut_off || self.pending.is_blocked() {
                self.input.presence = ClientPresence::Gone;
                taken = InputProgress::Something;
            }
        }
        Ok(taken)
    }

    /// Goes on with a command that has waited.
    pub(crate) fn resume(
        &mut self,
        waiting: WaitingCommand<C::Flight>,
        result: Result<NeedResult<C::Flight>, NotSent>,
        now: Instant,
    ) -> Result<InputProgress<C::Flight>, RedisSessionEnd> {
        self.now = now;
        let mut command = waiting.command;
        let failure = result.map(|result| command.apply(result)).err();
        // If a command such as `MULTI`, `SELECT` or `AUTH` has failed, the next commands are meant for a transaction, a
        // database or a user that the connection doesn't have. End the session, so that they never reach the server.
        self.is_ending |= failure.is_some() && matches!(command.role, CommandRole::Connection);
        let taken = self.advance(waiting.received, command, failure)?;
        if !matches!(taken, InputProgress::Waiting(_)) {
            self.outbox.release_multi();
        }
        Ok(taken)
    }

    fn take_command(&mut self) -> Result<InputProgress<C::Flight>, RedisSessionEnd> {
        let retries = std::mem::take(&mut self.input.retries);
        // A blocking pop such as `BLPOP` is not retried for a client that has left, because its element would be lost.
        // It is not retried during a shutdown either, because libraries reconnect.
        let drops_pop = retries > 0 && (self.input.has_ended() || self.stop != ShutdownStage::No);
        if drops_pop || self.stop == ShutdownStage::GraceIsOver {
            self.is_ending = true;
            return Ok(InputProgress::Something);
        }
        // Skip the fast loop for a large command, because that loop would not free the memory for its words afterwards.
        if self.input.held() <= OWN_BYTES && self.take_usual_commands() {
            return Ok(InputProgress::Something);
        }
        // Only a command outside the fast loop can change the connection's tokens, so the cached decisions end here.
        self.cached_claims = [None, None];
        match self.input.next_command() {
            Ok(Some(received)) => {
                let command = CommandState::new(received.extent(), retries);
                self.advance(received, command, None)
            }
            Ok(None) => Ok(InputProgress::Nothing),
            Err(error) => {
                self.refuse_unreadable(error);
                Ok(InputProgress::Something)
            }
        }
    }

    /// Runs the command's stages until it is done or has to wait. `failure` is why the shell could not meet its need.
    #[inline]
    fn advance(
        &mut self,
        received: ReceivedCommand,
        mut command: CommandState<C::Flight>,
        mut failure: Option<NotSent>,
    ) -> Result<InputProgress<C::Flight>, RedisSessionEnd> {
        let words = received.words();
        let disposition = loop {
            let step = match (failure.take(), command.stage) {
                (Some(not_sent), _) => Err(not_sent),
                (None, CommandStage::Screen) => self.screen(&mut command, &words),
                (None, CommandStage::Keys) => self.find_keys(&mut command, &words),
                (None, CommandStage::Judge) => self.judge(&mut command, &words),
                (None, CommandStage::Admit) => self.admit(&mut command),
                (None, CommandStage::Record) => Ok(self.await_record(&command)),
                (None, CommandStage::Send) => self.send(&mut command, &words, &received),
                (None, CommandStage::Retry) => Ok(StageOutcome::Done(CommandDisposition::Answered)),
            };
            match step.or_else(|not_sent| self.reject(&mut command, &words, not_sent))? {
                StageOutcome::Go(stage) => command.stage = stage,
                StageOutcome::Done(disposition) => break disposition,
                StageOutcome::Wait(need, stage) => {
                    command.stage = stage;
                    drop(words);
                    let waiting = WaitingCommand {
                        need,
                        received,
                        command,
                    };
                    return Ok(InputProgress::Waiting(Box::new(waiting)));
                }
            }
        };
        drop(words);
        if received.is_large() {
            self.scratch = RedisScratch::default();
        }
        self.input.take_back(received, disposition);
        if let (CommandStage::Retry, ReplyKind::Blocking(blocked)) = (command.stage, command.reply) {
            self.resume_pop(*blocked, command.retries);
        }
        Ok(matches!(
            disposition,
            CommandDisposition::Sent | CommandDisposition::Answered
        )
        .into())
    }

    /// Whether another command may be taken, or more of the present one.
    #[inline]
    pub(crate) fn may_take(&self, takes_replies: bool) -> bool {
        // The rest of a command does not have to wait for earlier replies.
        let is_free = self.input.progress != InputMode::Commands || !self.awaits_barrier();
        !self.input.is_empty() && is_free && self.has_room(takes_replies) && !self.waits_for_new_rules()
    }

    /// Whether the next command has to wait for a reply, because the reply decides what that command means.
    #[inline]
    fn awaits_barrier(&self) -> bool {
        let is_held = self.outbox.is_holding() && self.profile.transaction.is_none();
        self.pending.ends_with_barrier() || is_held
    }

    /// Whether there is room for more: among the pending replies, and in the buffers for the client and the server.
    #[inline]
    fn has_room(&self, takes_replies: bool) -> bool {
        !self.is_ending
            && self.input.presence != ClientPresence::Gone
            && (takes_replies || self.takes_large_command())
            && !self.pending.is_full()
            && self.outbox.room() > 0
    }

    /// Whether a large command goes on although the client has not read earlier replies. If the command waited, it
    /// would keep its memory, and its rest would also fill the buffer for unread input (`shell/memory/backlog.rs`).
    #[cold]
    pub(crate) fn takes_large_command(&self) -> bool {
        let needs_replies = self.pending.is_full() || self.awaits_barrier() || self.waits_for_new_rules();
        self.input.held() > OWN_BYTES && !needs_replies
    }
}

impl<F> From<bool> for InputProgress<F> {
    fn from(took: bool) -> Self {
        if took {
            InputProgress::Something
        } else {
            InputProgress::Nothing
        }
    }
}
