//! A session is *steady* while no byte waits in the gate, and only plain replies are to come. That is nearly
//! always so. Then no fence needs to be watched, and one short loop serves the usual commands
//! (`cargo bench --bench peers -- redis-p1-`). Anything else ends the steady state, and the session's main loop takes over.

use std::future::poll_fn;
use std::mem::take;
use std::task::Poll;

use super::End;
use super::commands::may_take;
use super::fast_path::FastPath;
use super::judge::Judge;
use super::relay::Relay;
use crate::base::Reason;

#[inline]
pub(super) fn is_steady(relay: &Relay<'_>) -> bool {
    relay.client.is_steady()
        && relay.server.is_steady()
        && relay.pending.is_steady()
        && !relay.is_ending
        && !relay.server.is_spare()
        && !relay.env.serving.is_replaced()
        && !relay.env.gate.phase.is_closed()
}

/// Serves the session for as long as it is steady.
pub(super) async fn serve(relay: &mut Relay<'_>, judge: &mut Judge) -> Result<(), End> {
    let (mut is_resting, mut fast_path) = (false, FastPath::default());
    let mut idle_until = relay.env.idle_deadline();
    poll_fn(|cx| {
        if take(&mut is_resting) && !relay.env.idle.wake() {
            // The task is about to be ended, and no command has begun.
            return Poll::Ready(Err(End::Order));
        }
        let (mut has_replies, mut has_commands) = (true, true);
        // The side whose turn it is has nearly always woken this task, so it is read without a look at its readiness.
        let (mut expects_replies, mut expects_commands) =
            (!relay.pending.is_empty(), relay.pending.is_empty());
        // This loop is bounded: when the task has used its budget, the runtime reports no socket as ready.
        loop {
            if relay.pending.poll_lapsed(cx).is_ready() {
                return Poll::Ready(Err(End::Lost(Reason::NotOwner)));
            }
            if relay.open.poll_outdated(cx).is_ready() || !is_steady(relay) {
                return Poll::Ready(Ok(()));
            }
            // A socket that was not ready will wake this task, so it is not asked again.
            has_replies = take(&mut expects_replies) || has_replies && relay.server.is_ready(true, cx);
            let got_replies = has_replies && relay.read_replies()?;
            if got_replies && relay.settle_short_replies() {
                relay.give_replies()?;
            }
            has_commands = take(&mut expects_commands) || has_commands && relay.client.is_ready(true, cx);
            let got_commands = has_commands && relay.client.read();
            if got_commands && may_take(relay) && fast_path.take(relay, judge) {
                relay.send_requests();
            }
            if got_replies || got_commands {
                idle_until = relay.env.idle_deadline();
            } else if !has_replies && !has_commands {
                break;
            }
        }
        is_resting = relay.pending.is_empty();
        if is_resting && judge.used.must_be_evicted(relay, cx) {
            return Poll::Ready(Err(End::Order));
        }
        if is_resting && idle_until.is_some_and(|until| relay.poll_idle(cx, until).is_ready()) {
            return Poll::Ready(Err(End::Order));
        }
        if let Some(deadline) = relay.reply_deadline()
            && relay.alarm.poll(cx, deadline).is_ready()
        {
            return Poll::Ready(Err(End::Lost(Reason::UpstreamTimeout)));
        }
        if is_resting {
            relay.rest();
        }
        Poll::Pending
    })
    .await
}
