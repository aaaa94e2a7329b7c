//! The fast main loop of a Redis session (`cargo bench --bench peers -- redis-p1-`).
//!
//! A session is *steady* while no byte waits in the gate, and only plain replies are to come. That is nearly always so.
//! Then no fence needs to be watched, and one short loop serves the commands that have nothing to wait for. Anything else
//! ends the steady state, and the general loop in `mod.rs` takes over.

use std::future::poll_fn;
use std::mem::take;
use std::task::{Context, Poll};
use std::time::Instant;

use super::RedisShell;
use crate::base::Reason;
use crate::protocols::redis::session::machine::RedisSessionEnd;

impl RedisShell<'_> {
    #[inline]
    pub(super) fn is_steady(&self) -> bool {
        let client = &self.client;
        self.machine.is_steady()
            && client.has_all_replies()
            && !client.has_backlog()
            && client.reservation.is_none()
            && self
                .server
                .conn
                .as_ref()
                .is_some_and(|conn| conn.inbox.is_empty())
            && !self.env.serving.is_replaced()
            && !self.env.gate.phase.is_closed()
    }

    /// Serves the session for as long as it is steady.
    pub(super) async fn serve_steadily(&mut self) -> Result<(), RedisSessionEnd> {
        let mut idle_until = self.env.idle_deadline();
        poll_fn(|cx| {
            if self.move_bytes(cx, &mut idle_until)?.is_ready() {
                return Poll::Ready(Ok(()));
            }
            if let Some(deadline) = self.machine.reply_deadline(true) {
                return self
                    .alarm
                    .poll(cx, deadline)
                    .map(|()| Err(RedisSessionEnd::Lost(Reason::UpstreamTimeout)));
            }
            if self.machine.pending.is_empty() {
                if self.must_free_slot(cx)
                    || idle_until.is_some_and(|until| self.poll_idle(cx, until).is_ready())
                {
                    return Poll::Ready(Err(RedisSessionEnd::Graceful));
                }
                self.rest();
            }
            Poll::Pending
        })
        .await
    }

    /// Relays commands and replies. It is ready when the session is not steady any more. The loop is bounded: when the
    /// task has used its tokio budget, the runtime reports no socket as ready.
    #[inline(always)]
    fn move_bytes(
        &mut self,
        cx: &mut Context<'_>,
        idle_until: &mut Option<Instant>,
    ) -> Poll<Result<(), RedisSessionEnd>> {
        // Nearly always, the side that sends next has woken this task. So read that side without a readiness check.
        let mut expects_commands = self.machine.pending.is_empty();
        let mut expects_replies = !expects_commands;
        let mut has_replies = true;
        let mut has_commands = true;
        while has_replies || has_commands {
            if self.machine.context.poll_expired(cx).is_ready() {
                return Poll::Ready(Err(RedisSessionEnd::Lost(Reason::NotOwner)));
            }
            if self.open.poll_outdated(cx).is_ready() || !self.is_steady() {
                return Poll::Ready(Ok(()));
            }
            // A socket that was not ready will wake this task, so it is not asked again.
            has_replies = take(&mut expects_replies) || has_replies && self.server.is_ready(false, true, cx);
            let got_replies = has_replies && self.read_replies()?;
            if got_replies && self.settle_replies()? {
                self.give_replies()?;
            }
            has_commands = take(&mut expects_commands)
                || has_commands && self.client.stream.poll_read_ready(cx).is_ready();
            let got_commands = has_commands && self.client.read(&mut self.machine.input);
            if got_commands
                && self.machine.may_take(self.client.takes_replies())
                && self.machine.take_usual_commands()
            {
                self.send_requests();
            }
            if got_replies || got_commands {
                *idle_until = self.env.idle_deadline();
            }
        }
        Poll::Pending
    }
}
