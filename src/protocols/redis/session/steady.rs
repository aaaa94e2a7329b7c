//! A session is *steady* while no byte waits in the gate, and only plain replies are to come. That is nearly
//! always so. Then no fence needs to be watched, and one short loop serves the usual commands
//! (`cargo bench --bench peers -- redis-p1-`). Anything else ends the steady state, and the session's main loop takes over.

use std::future::poll_fn;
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
        if std::mem::take(&mut is_resting) && !relay.env.idle.wake() {
            // The task is about to be ended, and no command has begun.
            return Poll::Ready(Err(End::Order));
        }
        let (mut has_replies, mut has_commands) = (true, true);
        // This loop is bounded: when the task has used its budget, the runtime reports no socket as ready.
        loop {
            if relay.pending.poll_lapsed(cx).is_ready() {
                return Poll::Ready(Err(End::Lost(Reason::NotOwner)));
            }
            if relay.open.poll_outdated(cx).is_ready() || !is_steady(relay) {
                return Poll::Ready(Ok(()));
            }
            // A socket that was not ready will wake this task, so it is not asked again.
            has_replies = has_replies && relay.server.is_ready(true, cx);
            if has_replies && relay.read_replies()? && relay.settle_short_replies() {
                relay.give_replies()?;
            }
            has_commands = has_commands && relay.client.is_ready(true, cx);
            if has_commands && relay.client.read() && may_take(relay) && fast_path.take(relay, judge) {
                relay.send_requests();
            }
            if !has_replies && !has_commands {
                break;
            }
            idle_until = relay.env.idle_deadline();
        }
        is_resting = relay.pending.is_empty();
        if is_resting && judge.used.must_be_evicted(relay, cx) {
            return Poll::Ready(Err(End::Order));
        }
        let (deadline, end) = match is_resting {
            true => (idle_until, End::Order),
            false => (relay.reply_deadline(), End::Lost(Reason::UpstreamTimeout)),
        };
        if deadline.is_some_and(|deadline| relay.alarm.poll(cx, deadline).is_ready()) {
            return Poll::Ready(Err(end));
        }
        if is_resting {
            relay.env.idle.rest();
        }
        Poll::Pending
    })
    .await
}
