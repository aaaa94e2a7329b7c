//! Takes the client's commands, and leads each one through its stages.
//!
//! A stage that lacks something returns a `Need`, and the command goes to the shell as [`Waiting`]. No later command is
//! taken meanwhile, but the earlier ones go on. [`Machine::resume`] brings the command back with the shell's [`Answer`].

use std::time::Instant;

use super::command::{Answer, Command, Next, NotSent, Role, Stage, Waiting};
use super::context::Context;
use super::input::{Disposition, OWN_BYTES, Presence, Progress, Received};
use super::pending::ReplyKind;
use super::{End, Machine, Stop};
use crate::decide::rules::redis::Notes;

/// How far the machine has come with the client's bytes.
pub(crate) enum Taken<F> {
    /// More bytes or a reply must come first.
    Nothing,
    Something,
    Waiting(Box<Waiting<F>>),
}

impl<C: Context> Machine<'_, C> {
    /// Takes what the client has sent, as far as possible. `takes_replies`: there is room for the client's replies.
    pub fn take_commands(&mut self, takes_replies: bool, now: Instant) -> Result<Taken<C::Flight>, End> {
        self.now = now;
        let mut taken = Taken::Nothing;
        while self.may_take(takes_replies) {
            let next = match self.input.progress {
                Progress::Commands => self.take_command()?,
                Progress::Streaming | Progress::Skipping => self.take_piece().into(),
            };
            match next {
                Taken::Nothing => break,
                Taken::Something => taken = next,
                Taken::Waiting(_) => return Ok(next),
            }
        }
        // Its `EXEC` has not come with it, or was refused.
        self.outbox.release_multi();
        // Don't wait if the rest of a command will never come, or if the client of a blocked command has left.
        if self.input.presence == Presence::HalfClosed {
            let is_cut_off = self.input.progress != Progress::Commands
                && self.has_room(takes_replies)
                && matches!(taken, Taken::Nothing);
            if is_cut_off || self.pending.is_blocked() {
                self.input.presence = Presence::Gone;
                taken = Taken::Something;
            }
        }
        Ok(taken)
    }

    /// Goes on with a command that has waited.
    pub fn resume(
        &mut self,
        waiting: Waiting<C::Flight>,
        answer: Result<Answer<C::Flight>, NotSent>,
        now: Instant,
    ) -> Result<Taken<C::Flight>, End> {
        self.now = now;
        let mut command = waiting.command;
        let failure = answer.map(|answer| command.learn(answer)).err();
        // The next commands are meant for a transaction, a database or a user that the connection doesn't
        // have. They must not reach the server if it is back by then.
        self.is_ending |= failure.is_some() && matches!(command.role, Role::Connection);
        let taken = self.advance(waiting.received, command, failure)?;
        if !matches!(taken, Taken::Waiting(_)) {
            self.outbox.release_multi();
        }
        Ok(taken)
    }

    fn take_command(&mut self) -> Result<Taken<C::Flight>, End> {
        let retries = std::mem::take(&mut self.input.retries);
        // An element for a client that has left would be lost. After a stop, libraries connect again.
        let drops_pop = retries > 0 && (self.input.has_ended() || self.stop != Stop::No);
        if drops_pop || self.config.disconnects_in_outages && self.stop == Stop::MomentIsOver {
            self.is_ending = true;
            return Ok(Taken::Something);
        }
        // The fast loop would keep the memory of a large command's words and claims.
        if self.input.held() <= OWN_BYTES && self.take_usual_commands() {
            return Ok(Taken::Something);
        }
        // Only a command that takes this way can change the connection's tokens.
        self.precedents = [None, None];
        match self.input.next_command() {
            Ok(Some(received)) => {
                let command = Command::new(received.extent(), retries);
                self.advance(received, command, None)
            }
            Ok(None) => Ok(Taken::Nothing),
            Err(error) => {
                self.refuse_unreadable(error);
                Ok(Taken::Something)
            }
        }
    }

    /// Runs the command's stages until it is done or has to wait. `failure` is why the shell could not meet its need.
    #[inline]
    fn advance(
        &mut self,
        received: Received,
        mut command: Command<C::Flight>,
        mut failure: Option<NotSent>,
    ) -> Result<Taken<C::Flight>, End> {
        let words = received.words();
        let disposition = loop {
            let step = match (failure.take(), command.stage) {
                (Some(not_sent), _) => Err(not_sent),
                (None, Stage::Screen) => self.screen(&mut command, &words),
                (None, Stage::Keys) => self.find_keys(&mut command, &words),
                (None, Stage::Judge) => self.judge(&mut command, &words),
                (None, Stage::Admit) => self.admit(&mut command),
                (None, Stage::Record) => Ok(self.await_record(&command)),
                (None, Stage::Send) => self.send(&mut command, &words, &received),
                (None, Stage::Retry) => Ok(Next::Done(Disposition::Answered)),
            };
            match step.or_else(|not_sent| self.reject(&mut command, &words, not_sent))? {
                Next::Go(stage) => command.stage = stage,
                Next::Done(disposition) => break disposition,
                Next::Wait(need, stage) => {
                    command.stage = stage;
                    drop(words);
                    let waiting = Waiting {
                        need,
                        received,
                        command,
                    };
                    return Ok(Taken::Waiting(Box::new(waiting)));
                }
            }
        };
        drop(words);
        if received.is_large() {
            self.notes = Notes::default();
        }
        self.input.take_back(received, disposition);
        if let (Stage::Retry, ReplyKind::Blocking(blocked)) = (command.stage, command.reply) {
            self.resume_pop(*blocked, command.retries);
        }
        Ok(matches!(disposition, Disposition::Sent | Disposition::Answered).into())
    }

    /// Whether another command may be taken, or more of the present one.
    #[inline]
    pub fn may_take(&self, takes_replies: bool) -> bool {
        // The rest of a command does not have to wait for earlier replies.
        let is_free = self.input.progress != Progress::Commands || !self.awaits_barrier();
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
            && self.input.presence != Presence::Gone
            && (takes_replies || self.takes_large_command())
            && !self.pending.is_full()
            && self.outbox.room() > 0
    }

    /// A large command goes on although earlier replies are unread. Otherwise it would keep its memory, and its rest would
    /// fill the backlog too.
    #[cold]
    pub fn takes_large_command(&self) -> bool {
        let needs_replies = self.pending.is_full() || self.awaits_barrier() || self.waits_for_new_rules();
        self.input.held() > OWN_BYTES && !needs_replies
    }
}

impl<F> From<bool> for Taken<F> {
    fn from(took: bool) -> Self {
        if took { Taken::Something } else { Taken::Nothing }
    }
}
