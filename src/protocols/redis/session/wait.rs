//! Waits for the two sockets, and for fences that this client may hold up, as long as the deadlines allow.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::pending::ReplyKind;
use super::{End, Session};
use crate::base::Reason;
use crate::observe::paced;

/// Which action of the client ends a wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WakeOn {
    /// It sends something.
    Input,
    /// It leaves. The bytes that it has sent are not read.
    Hangup,
    /// Nothing.
    Nothing,
}

/// What ended a wait.
enum Woken<T> {
    /// The future that the caller has added is ready.
    Ready(T),
    /// Bytes can be moved, or something has changed.
    GoOn,
    /// The time is over.
    Late,
}

/// `CLIENT UNBLOCK` does nothing if it comes before the command blocks, so it is repeated after this time.
const UNBLOCK_AGAIN: Duration = Duration::from_millis(20);

impl Session<'_> {
    /// Waits, because nothing can be moved now.
    pub(super) async fn wait(&mut self) -> Result<(), End> {
        let gate = self.gate;
        let is_resting = self.is_resting();
        if is_resting && gate.phase.is_closed() {
            return Err(End::Order);
        }
        let idle_until = self.idle_deadline().filter(|_| is_resting);
        let is_blocked = self.pending.is_blocked();
        // A reload must not leave a command waiting that could take an element from a newer holder.
        let may_be_overruled = self.open.is_loose() || is_blocked && self.writes_by_lock;
        let latest = may_be_overruled.then(|| self.current_gate.get());
        if latest.is_some() && self.is_overruled() && (is_blocked || !self.client.takes_replies()) {
            self.give_way();
            return Ok(());
        }
        let mut closed = pin!(gate.phase.closed());
        let mut reloaded = pin!(latest.as_ref().map(|latest| latest.replacing()));
        let closes =
            |cx: &mut Context<'_>| match reloaded.as_mut().as_pin_mut().map(|reloaded| reloaded.poll(cx)) {
                Some(Poll::Ready(())) => Poll::Ready(()),
                _ if is_blocked => closed.as_mut().poll(cx),
                _ => Poll::Pending,
            };
        if is_resting {
            self.idle.rest();
        }
        let wake_on = match self.waits_for_new_rules() {
            true => WakeOn::Nothing,
            false => WakeOn::Input,
        };
        let woken = self.pause(wake_on, idle_until, closes).await;
        if is_resting && !self.idle.wake() {
            // The task is about to be ended, and no command has begun.
            return Err(End::Order);
        }
        match woken? {
            Woken::GoOn => Ok(()),
            Woken::Late => Err(End::Order),
            Woken::Ready(()) if !is_blocked || !gate.phase.is_closed() => Ok(()),
            // The gate closes. No command is behind a blocked one, and an unfenced one is never in doubt.
            Woken::Ready(()) if !self.pending.first().is_some_and(|first| first.is_fenced_write()) => {
                Err(End::Order)
            }
            Woken::Ready(()) => {
                self.pending.unblock();
                Ok(())
            }
        }
    }

    /// Whether no command and no reply is under way, so that the connection can be closed at once.
    pub(super) fn is_resting(&self) -> bool {
        self.pending.is_empty()
            && self.client.has_all_replies()
            && self.client.input.is_idle()
            && self.server.is_between_replies()
    }

    /// Waits for a future that has a time limit of its own. Everything but the client's commands goes on
    /// meanwhile, because the future may depend on replies to earlier commands of this connection.
    pub(super) async fn meanwhile<T>(&mut self, ready: impl Future<Output = T>) -> Result<T, End> {
        // It ends early only if the client has left.
        let done = self.drive(WakeOn::Nothing, ready).await?;
        done.ok_or(End::Gone)
    }

    /// The same. With [`WakeOn::Hangup`] it gives `None` if the client leaves.
    pub(super) async fn drive<T>(
        &mut self,
        wake_on: WakeOn,
        ready: impl Future<Output = T>,
    ) -> Result<Option<T>, End> {
        let mut ready = pin!(ready);
        loop {
            while self.relay()? {}
            match self.pause(wake_on, None, |cx| ready.as_mut().poll(cx)).await? {
                Woken::Ready(done) => return Ok(Some(done)),
                Woken::GoOn | Woken::Late if wake_on == WakeOn::Hangup && self.client.is_gone => {
                    return Ok(None);
                }
                Woken::GoOn | Woken::Late => {}
            }
        }
    }

    /// Waits until the server has replied to all commands.
    pub(super) async fn await_replies(&mut self) -> Result<(), End> {
        loop {
            while self.relay()? {}
            if !self.pending.awaits_server() {
                return Ok(());
            }
            if self.server.is_paused {
                Box::pin(self.admit_again()).await?;
            } else {
                self.pause(WakeOn::Nothing, None, |_| Poll::<()>::Pending).await?;
            }
        }
    }

    /// Waits until something can be moved, until `also` is ready, or until the time `until`. No byte is lost
    /// by that, because nothing is read here.
    async fn pause<T>(
        &mut self,
        wake_on: WakeOn,
        until: Option<Instant>,
        mut also: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Result<Woken<T>, End> {
        let reply_deadline = self.reply_deadline();
        let spare_until = self.room.spare_until();
        let deadline = reply_deadline.into_iter().chain(until).chain(spare_until).min();
        let takes_replies = self.client.takes_replies();
        let mut watches = self.pending.watches(takes_replies, self.server.is_paused);
        let reads = wake_on == WakeOn::Input && !self.is_ending;
        let (mut is_shut, mut has_left) = (false, false);
        let woken = {
            let (client, pending, server) = (&self.client, &mut self.pending, &self.server);
            let mut left = pin!(client.stream.left());
            poll_fn(|cx| {
                if let Poll::Ready(done) = also(cx) {
                    return Poll::Ready(Ok(Woken::Ready(done)));
                }
                if pending.poll_lapsed(cx).is_ready() {
                    return Poll::Ready(Err(End::Lost(Reason::NotOwner)));
                }
                if !self.is_ending && self.open.poll_outdated(cx).is_ready() {
                    return Poll::Ready(Ok(Woken::GoOn));
                }
                is_shut = watches.iter_mut().any(|watch| watch.poll_shut(cx).is_ready());
                has_left = wake_on == WakeOn::Hangup && left.as_mut().poll(cx).is_ready();
                if is_shut || has_left || client.is_ready(reads, cx) || server.is_ready(takes_replies, cx) {
                    return Poll::Ready(Ok(Woken::GoOn));
                }
                let Some(deadline) = deadline else {
                    return Poll::Pending;
                };
                self.alarm.poll(cx, deadline).map(|()| match reply_deadline {
                    // The server has been silent for too long, so the commands that it has got are in doubt.
                    Some(late) if late <= Instant::now() => Err(End::Lost(Reason::UpstreamTimeout)),
                    _ if spare_until == Some(deadline) => Ok(Woken::GoOn),
                    _ => Ok(Woken::Late),
                })
            })
            .await
        };
        if has_left {
            self.client.is_gone = true;
        } else if is_shut {
            self.yield_to_raise();
        }
        woken
    }

    /// A raise waits for one of this client's commands, or cuts it.
    fn yield_to_raise(&mut self) {
        if !self.cut_if_stale() {
            self.give_way();
        }
    }

    /// Unblocks the client's command or disconnects the client, so that it doesn't delay a raise or a reload.
    fn give_way(&mut self) {
        match self.pending.is_blocked() {
            true => self.pending.unblock(),
            // The client doesn't read its replies.
            false => self.client.is_gone = true,
        }
    }

    /// Until when a client that is idle from now on has to send a command.
    pub(super) fn idle_deadline(&self) -> Option<Instant> {
        let idle_timeout = self.gate.settings.keys.limits.idle_timeout;
        idle_timeout.map(|timeout| Instant::now() + timeout)
    }

    /// Until when the server has to send or to take something.
    pub(super) fn reply_deadline(&self) -> Option<Instant> {
        let first = self.pending.first()?;
        let since = match (first.sent, &first.kind) {
            (None, _) if self.server.has_requests() && !self.server.is_paused => self.server.taken_at?,
            // The rest of the command has to come from the client first.
            (None, _) => return None,
            (Some(_), ReplyKind::Blocking { unblocking }) => (*unblocking)?,
            (Some(sent), _) if self.client.takes_replies() => {
                self.server.heard_at.map_or(sent, |heard_at| heard_at.max(sent))
            }
            (Some(_), _) => return None,
        };
        Some(since + first.gate.settings.keys.upstream.response_timeout)
    }

    /// Has the server end the command that blocks.
    pub(super) async fn unblock(&mut self) -> Result<(), End> {
        let Some(Some(id)) = self.server.state.client_id else {
            paced!(
                info,
                "a blocking command can't be ended: the backend does not report the connection's client ID"
            );
            return Err(End::Lost(Reason::UpstreamFailed));
        };
        Box::pin(self.look_at_modules()).await?;
        let patience = self.gate.settings.keys.upstream.response_timeout;
        let unblocking = tokio::time::timeout(patience, self.core.control.unblock(id));
        match self.meanwhile(unblocking).await? {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                paced!(warn, %error, "a blocking command can't be ended");
                return Err(End::Lost(Reason::UpstreamFailed));
            }
            Err(_elapsed) => return Err(End::Lost(Reason::UpstreamTimeout)),
        }
        if self.pending.is_unblocking() {
            self.meanwhile(tokio::time::sleep(UNBLOCK_AGAIN)).await?;
        }
        Ok(())
    }
}
