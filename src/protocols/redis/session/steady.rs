//! A session is *steady* while no byte waits in the gate, and only plain replies are to come. That is nearly
//! always so. Then no fence needs to be watched, and one short loop serves the usual commands
//! (`cargo bench --bench peers -- redis-p1-`). Anything else ends the steady state, and the session's main loop takes over.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};

use super::{End, Session};
use crate::base::Reason;

impl Session<'_> {
    #[inline]
    pub(super) fn is_steady(&self) -> bool {
        self.client.is_steady()
            && self.server.is_steady()
            && self.pending.is_steady()
            && !self.is_ending
            && !self.room.is_spare()
            && !self.serving.is_replaced()
            && !self.gate.phase.is_closed()
    }

    /// Serves the session for as long as it is steady.
    pub(super) async fn serve_steady(&mut self) -> Result<(), End> {
        let mut is_resting = false;
        let mut idle_until = self.idle_deadline();
        poll_fn(|cx| {
            if std::mem::take(&mut is_resting) && !self.idle.wake() {
                // The task is about to be ended, and no command has begun.
                return Poll::Ready(Err(End::Order));
            }
            let (mut has_replies, mut has_commands) = (true, true);
            // This loop is bounded: when the task has used its budget, the runtime reports no socket as ready.
            loop {
                if self.pending.poll_lapsed(cx).is_ready() {
                    return Poll::Ready(Err(End::Lost(Reason::NotOwner)));
                }
                if self.open.poll_outdated(cx).is_ready() || !self.is_steady() {
                    return Poll::Ready(Ok(()));
                }
                // A socket that was not ready will wake this task, so it is not asked again.
                has_replies = has_replies && self.relay_short_replies(cx)?;
                has_commands = has_commands && self.relay_usual_commands(cx);
                if !has_replies && !has_commands {
                    break;
                }
                idle_until = self.idle_deadline();
            }
            is_resting = self.pending.is_empty();
            if is_resting && self.must_be_evicted(cx) {
                return Poll::Ready(Err(End::Order));
            }
            let (deadline, end) = match is_resting {
                true => (idle_until, End::Order),
                false => (self.reply_deadline(), End::Lost(Reason::UpstreamTimeout)),
            };
            if deadline.is_some_and(|deadline| self.alarm.poll(cx, deadline).is_ready()) {
                return Poll::Ready(Err(end));
            }
            if is_resting {
                self.idle.rest();
            }
            Poll::Pending
        })
        .await
    }

    /// False if the server has sent nothing.
    fn relay_short_replies(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        if !self.server.is_ready(true, cx) {
            return Ok(false);
        }
        match self.server.read() {
            Ok(1..) => {
                self.settle_short_replies();
                self.give_replies()?;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => self.server_left()?,
        }
        Ok(true)
    }

    /// False if the client has sent nothing.
    fn relay_usual_commands(&mut self, cx: &mut Context<'_>) -> bool {
        let is_ready = self.client.is_ready(true, cx);
        if is_ready && self.client.read() && self.may_take() && self.take_usual_commands() {
            self.send_requests();
        }
        is_ready
    }
}
