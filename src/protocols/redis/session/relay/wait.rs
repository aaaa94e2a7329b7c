//! Waits for the two sockets, and for fences that this client may hold up, as long as the deadlines allow.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use super::Relay;
use crate::base::Reason;
use crate::observe::CutReason;
use crate::protocols::redis::session::End;
use crate::protocols::redis::session::pending::ReplyKind;

/// Which action of the client ends a wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WakeOn {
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

impl Relay<'_> {
    /// Waits, because nothing can be moved now.
    pub async fn wait(&mut self) -> Result<(), End> {
        let gate = self.env.gate;
        let is_resting = self.is_resting();
        let disconnects = self.env.disconnects_in_outages();
        let owes_nothing = is_resting || disconnects && self.only_listens();
        if owes_nothing && gate.phase.is_closed() {
            return Err(End::Order);
        }
        let idle_until = self.env.idle_deadline().filter(|_| is_resting);
        let is_blocked = self.pending.is_blocked();
        // A reload must not leave a command waiting that could take an element from a newer holder.
        let may_be_overruled =
            self.open.is_loose() || is_blocked && self.last.writes_by_lock || self.has_movable_pop();
        let latest = may_be_overruled.then(|| self.env.current_gate.get());
        if latest.is_some() && self.is_overruled() && (is_blocked || !self.client.takes_replies()) {
            if self.give_way() {
                self.log_close("it reads no replies, and a reload waits for its write");
            }
            return Ok(());
        }
        let mut closed = pin!(gate.phase.closed());
        let mut reloaded = pin!(latest.as_ref().map(|latest| latest.replacing()));
        let mut closes =
            |cx: &mut Context<'_>| match reloaded.as_mut().as_pin_mut().map(|reloaded| reloaded.poll(cx)) {
                Some(Poll::Ready(())) => Poll::Ready(()),
                _ if is_blocked || disconnects && owes_nothing => closed.as_mut().poll(cx),
                _ => Poll::Pending,
            };
        if is_resting {
            self.pending.narrow();
            self.rest();
        }
        let wake_on = match self.waits_for_new_rules() {
            true => WakeOn::Nothing,
            false => WakeOn::Input,
        };
        let woken = loop {
            let until = idle_until.map(|until| self.reader.deadline(until));
            match self.pause(wake_on, until, &mut closes).await {
                Ok(Woken::Late) if !self.has_been_idle() => {}
                woken => break woken,
            }
        };
        if is_resting && !self.env.idle.wake() {
            // The task is about to be ended, and no command has begun.
            return Err(End::Order);
        }
        match woken? {
            Woken::GoOn => Ok(()),
            Woken::Late => Err(End::Order),
            Woken::Ready(()) if !is_blocked || !gate.phase.is_closed() => Ok(()),
            // The gate closes. No command is behind a blocked one.
            Woken::Ready(()) if !self.unblocks_in_a_stop() => Err(End::Order),
            Woken::Ready(()) => {
                self.pending.unblock();
                Ok(())
            }
        }
    }

    /// Whether a stop needs the reply to the blocked command. Without it, a fenced write would be in doubt, and any pop
    /// could lose the element that the server has just given it.
    fn unblocks_in_a_stop(&self) -> bool {
        let has_id = matches!(self.server.state.client_id, Some(Some(_)));
        has_id && self.env.disconnects_in_outages()
            || self.pending.first().is_some_and(|first| first.is_fenced_write())
    }

    /// Ready when a resting client has been idle for too long. `until` is its deadline if it reads no earlier replies.
    pub fn poll_idle(&mut self, cx: &mut Context<'_>, until: Instant) -> Poll<()> {
        loop {
            ready!(self.alarm.poll(cx, self.reader.deadline(until)));
            if self.has_been_idle() {
                return Poll::Ready(());
            }
        }
    }

    /// `idle_timeout` is over. A client that still reads replies from the kernel's buffers gets more time.
    #[cold]
    fn has_been_idle(&mut self) -> bool {
        let timeout = self.env.gate.settings.keys.limits.idle_timeout;
        let info = self.client.stream.tcp_info();
        let is_idle = timeout.is_none_or(|timeout| !self.reader.client_reads(info, timeout));
        if is_idle {
            CutReason::Idle.log(self.env.listener(), self.env.peer.ip);
        }
        is_idle
    }

    /// Whether no command and no reply is under way, so that the connection can be closed at once.
    pub fn is_resting(&self) -> bool {
        self.pending.is_empty()
            && self.client.has_all_replies()
            && self.client.input.is_idle()
            && self.server.is_between_replies()
    }

    /// Waits for a future that has a time limit of its own. Everything but the client's commands goes on
    /// meanwhile, because the future may depend on replies to earlier commands of this connection.
    pub async fn meanwhile<T>(&mut self, ready: impl Future<Output = T>) -> Result<T, End> {
        // It ends early only if the client has left.
        let done = self.drive(WakeOn::Nothing, ready).await?;
        done.ok_or(End::Gone)
    }

    /// The same. With [`WakeOn::Hangup`] it gives `None` if the client leaves.
    pub async fn drive<T>(
        &mut self,
        wake_on: WakeOn,
        ready: impl Future<Output = T>,
    ) -> Result<Option<T>, End> {
        let mut ready = pin!(ready);
        loop {
            while self.pump()? {}
            match self.pause(wake_on, None, |cx| ready.as_mut().poll(cx)).await? {
                Woken::Ready(done) => return Ok(Some(done)),
                Woken::GoOn | Woken::Late if wake_on == WakeOn::Hangup && self.client.is_gone => {
                    return Ok(None);
                }
                Woken::GoOn | Woken::Late => {}
            }
        }
    }

    /// Waits once, and not for the client's commands.
    pub async fn wait_for_server(&mut self) -> Result<(), End> {
        let never = |_: &mut Context<'_>| Poll::<()>::Pending;
        self.pause(WakeOn::Nothing, None, never).await.map(drop)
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
        let spare_until = self.server.spare.map(|spare| spare.until);
        let look_at = (spare_until.into_iter().chain(self.client.backlog_deadline())).min();
        let deadline = reply_deadline.into_iter().chain(until).chain(look_at).min();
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
                    _ if look_at == Some(deadline) => Ok(Woken::GoOn),
                    _ => Ok(Woken::Late),
                })
            })
            .await
        };
        if has_left {
            self.client.is_gone = true;
        } else if is_shut && !self.cut_if_stale() && self.give_way() {
            CutReason::DelaysHolder.log(self.env.listener(), self.env.peer.ip);
        }
        woken
    }

    /// Unblocks the client's command or disconnects the client, so that it doesn't delay a raise or a reload.
    /// Returns whether it has disconnected the client.
    fn give_way(&mut self) -> bool {
        if self.pending.is_blocked() {
            self.pending.unblock();
            return false;
        }
        // The client doesn't read its replies.
        !std::mem::replace(&mut self.client.is_gone, true)
    }

    /// Until when the server has to send or to take something.
    pub fn reply_deadline(&self) -> Option<Instant> {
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
        Some(since + self.env.gate.settings.keys.upstream.response_timeout)
    }
}
