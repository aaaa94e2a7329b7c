//! The waits of a Redis session. It sleeps until a socket is ready, a deadline passes, or a higher token arrives for a
//! resource on which this client has a write. This file also lets the session await another future while the replies to its
//! earlier commands keep flowing.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use smallvec::SmallVec;

use super::RedisShell;
use crate::base::Reason;
use crate::marks::keeper::{Flight, FlightWatch};
use crate::observe::CutReason;
use crate::protocols::redis::session::machine::{ClientPresence, RedisSessionEnd};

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
enum ShellWakeup<T> {
    /// The future that the caller has added is ready.
    Ready(T),
    /// Bytes can be moved, or something has changed.
    GoOn,
    /// The time is over.
    TimedOut,
}

impl RedisShell<'_> {
    /// Waits, because nothing can be moved now.
    pub(super) async fn wait(&mut self) -> Result<(), RedisSessionEnd> {
        let gate = self.env.gate;
        let is_resting = self.is_fully_idle();
        let owes_nothing = is_resting || self.machine.only_listens();
        if owes_nothing && gate.phase.is_closed() {
            return Err(RedisSessionEnd::Graceful);
        }
        // Get the latest gate first, and then update the machine, so that no reload is missed between the two.
        let latest = self
            .machine
            .exposed_command()
            .map(|_| self.env.current_gate.get());
        if latest.is_some() {
            self.sync_gate_state();
        }
        if self
            .machine
            .on_stall(self.client.takes_replies(), Instant::now())?
        {
            return Ok(());
        }
        let wake_on = match self.machine.waits_for_new_rules() && !self.client.is_evicted() {
            true if self.machine.pending.is_empty() => return Ok(()),
            true => WakeOn::Nothing,
            false => WakeOn::Input,
        };
        let awaits_stop = self.machine.pending.is_blocked() || owes_nothing;
        let mut closed = pin!(gate.phase.closed());
        let mut reloaded = pin!(latest.as_ref().map(|latest| latest.replacing()));
        let mut changes =
            |cx: &mut Context<'_>| match reloaded.as_mut().as_pin_mut().map(|next| next.poll(cx)) {
                Some(Poll::Ready(())) => Poll::Ready(()),
                _ if awaits_stop => closed.as_mut().poll(cx),
                _ => Poll::Pending,
            };
        let idle_until = self.env.idle_deadline().filter(|_| is_resting);
        if is_resting {
            self.narrow_window();
            self.rest();
        }
        self.note_stall();
        let woken = loop {
            let until = idle_until.map(|until| self.slow_reader.deadline(until));
            match self.pause(wake_on, until, &mut changes).await {
                Ok(ShellWakeup::TimedOut) if !self.has_been_idle() => {}
                woken => break woken,
            }
        };
        match woken? {
            ShellWakeup::GoOn | ShellWakeup::Ready(()) => Ok(()),
            ShellWakeup::TimedOut => Err(RedisSessionEnd::Graceful),
        }
    }

    /// Ready when a client has been idle for too long. `until` is its deadline, unless it is still reading earlier replies.
    pub(super) fn poll_idle(&mut self, cx: &mut Context<'_>, until: Instant) -> Poll<()> {
        loop {
            ready!(self.alarm.poll(cx, self.slow_reader.deadline(until)));
            if self.has_been_idle() {
                return Poll::Ready(());
            }
        }
    }

    /// Whether the client counts as idle once `idle_timeout` is over. It gets more time while it still reads replies
    /// from the kernel's buffers.
    #[cold]
    fn has_been_idle(&mut self) -> bool {
        let timeout = self.env.gate.settings.keys.limits.idle_timeout;
        let info = self.client.stream.tcp_info();
        let is_idle = timeout.is_none_or(|timeout| !self.slow_reader.client_still_reads(info, timeout));
        if is_idle {
            CutReason::Idle.log(self.env.listener(), self.env.peer.ip);
        }
        is_idle
    }

    /// Waits for a future that has a time limit of its own. Everything but the client's commands goes on
    /// meanwhile, because the future may depend on replies to earlier commands of this connection.
    pub(super) async fn while_relaying<T>(
        &mut self,
        ready: impl Future<Output = T>,
    ) -> Result<T, RedisSessionEnd> {
        // `while_relaying_or_hangup` returns `None` only if the client has left.
        let done = self.while_relaying_or_hangup(WakeOn::Nothing, ready).await?;
        done.ok_or(RedisSessionEnd::ClientGone)
    }

    /// Like [`RedisShell::while_relaying`]. With [`WakeOn::Hangup`] it returns `None` if the client leaves.
    pub(super) async fn while_relaying_or_hangup<T>(
        &mut self,
        wake_on: WakeOn,
        ready: impl Future<Output = T>,
    ) -> Result<Option<T>, RedisSessionEnd> {
        let mut ready = pin!(ready);
        loop {
            while self.pump()? {}
            let woken = self.pause(wake_on, None, |cx| ready.as_mut().poll(cx)).await?;
            // The result may depend on a shutdown that has begun meanwhile.
            self.sync_gate_state();
            if let ShellWakeup::Ready(done) = woken {
                return Ok(Some(done));
            }
            if wake_on == WakeOn::Hangup && self.machine.input.presence == ClientPresence::Gone {
                return Ok(None);
            }
        }
    }

    /// Waits until the server has replied to all commands.
    pub(super) async fn await_replies(&mut self) -> Result<(), RedisSessionEnd> {
        loop {
            while self.pump()? {}
            if !self.machine.pending.awaits_server() {
                return Ok(());
            }
            if self.machine.outbox.is_paused {
                Box::pin(self.admit_again()).await?;
            } else {
                self.pause(WakeOn::Nothing, None, |_| Poll::<()>::Pending).await?;
            }
        }
    }

    /// Waits until bytes can be moved, until `also` is ready, or until the time `until`. This reads nothing, so ending
    /// the wait loses no byte.
    async fn pause<T>(
        &mut self,
        wake_on: WakeOn,
        until: Option<Instant>,
        mut also: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Result<ShellWakeup<T>, RedisSessionEnd> {
        let RedisShell {
            machine,
            client,
            server,
            ..
        } = self;
        let takes_replies = client.takes_replies();
        let reply_deadline = machine.reply_deadline(takes_replies);
        let backlog_deadline = client.backlog.as_ref().and_then(|backlog| backlog.deadline());
        let spare_deadline = server.spare.map(|spare| spare.until);
        let recheck_at = spare_deadline.into_iter().chain(backlog_deadline).min();
        let deadline = reply_deadline.into_iter().chain(until).chain(recheck_at).min();
        let watched = machine.flights_to_watch(takes_replies);
        let mut watches: SmallVec<FlightWatch<'_>, 1> = watched.map(Flight::watch).collect();
        let reads = wake_on == WakeOn::Input && !machine.is_ending();
        let mut is_shut = false;
        let mut has_left = false;
        let mut left = pin!(client.stream.wait_until_peer_leaves());
        let woken = poll_fn(|cx| {
            if let Poll::Ready(done) = also(cx) {
                return Poll::Ready(Ok(ShellWakeup::Ready(done)));
            }
            if machine.context.poll_expired(cx).is_ready() {
                return Poll::Ready(Err(RedisSessionEnd::Lost(Reason::NotOwner)));
            }
            if !machine.is_ending() && self.open.poll_outdated(cx).is_ready() {
                return Poll::Ready(Ok(ShellWakeup::GoOn));
            }
            is_shut = watches.iter_mut().any(|watch| watch.poll_shut(cx).is_ready());
            has_left = wake_on == WakeOn::Hangup && left.as_mut().poll(cx).is_ready();
            if is_shut
                || has_left
                || client.is_ready(&machine.input, reads, cx)
                || server.is_ready(machine.outbox.is_ready(), takes_replies, cx)
            {
                return Poll::Ready(Ok(ShellWakeup::GoOn));
            }
            let Some(deadline) = deadline else {
                return Poll::Pending;
            };
            self.alarm.poll(cx, deadline).map(|()| match reply_deadline {
                // The server has been silent for too long, so the commands that it has got are in doubt.
                Some(late) if late <= Instant::now() => Err(RedisSessionEnd::Lost(Reason::UpstreamTimeout)),
                _ if recheck_at == Some(deadline) => Ok(ShellWakeup::GoOn),
                _ => Ok(ShellWakeup::TimedOut),
            })
        })
        .await;
        if has_left {
            machine.input.presence = ClientPresence::Gone;
        } else if is_shut {
            machine.on_fence_shut(Instant::now());
        }
        woken
    }
}
