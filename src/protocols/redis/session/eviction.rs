//! Ends a session that has to give up its part of `max_pipeline_bytes`.
//!
//! After a lost connection, libraries send the whole pipeline again, and its first commands would run twice. So the
//! client gets the replies to the commands that were sent, and an error for each further one. Only then the
//! connection closes.

use std::time::Instant;

use super::client::{Eviction, Progress};
use super::relay::Relay;
use crate::base::Reason;
use crate::observe::paced;
use crate::protocols::redis::error_reply::ErrorReply;

/// Throws commands away, and gives their errors. False if there was nothing to do.
#[cold]
pub(super) fn refuse_backlog(relay: &mut Relay<'_>) -> bool {
    if relay.is_ending {
        return false;
    }
    let (error, now) = (ErrorReply::new(Reason::Overloaded, detail(relay)), Instant::now());
    let mut eviction = relay.client.eviction().unwrap_or_else(|| Eviction {
        unanswered: begin(relay, &error),
        began: now,
        last_input: now,
    });
    let mut moved = relay.client.read();
    if moved {
        eviction.last_input = now;
    }
    match relay.client.input.skip_commands() {
        Ok(count) => eviction.unanswered += count,
        Err(_unreadable) => relay.is_ending = true,
    }
    let line = error.line(None);
    while eviction.unanswered > 0 && relay.client.takes_replies() && !relay.pending.is_full() {
        relay.answer(line.clone());
        (eviction.unanswered, moved) = (eviction.unanswered - 1, true);
    }
    relay.client.set_eviction(eviction);
    let is_answered = !moved && relay.pending.is_empty() && relay.client.has_all_replies();
    relay.is_ending |= is_answered && eviction.is_over(relay.client.input.is_drained());
    moved || relay.is_ending
}

/// Logs the eviction. Returns the number of commands that were under way, and get no other answer.
fn begin(relay: &mut Relay<'_>, error: &ErrorReply) -> u64 {
    relay.env.refuse(error, &relay.profile);
    paced!(
        warn,
        listener = relay.env.listener(),
        client = %relay.env.peer.ip,
        max_pipeline_bytes = relay.env.gate.listener.added.max_pipeline_bytes,
        "waiting commands have filled max_pipeline_bytes; a client that reads no replies or has stalled loses its connection"
    );
    if relay.client.input.progress != Progress::Streaming {
        return 0;
    }
    relay.server.end_requests();
    relay.pending.drop_half_come();
    relay.client.input.skip_rest();
    1
}

fn detail(relay: &Relay<'_>) -> String {
    let mib = relay.env.gate.listener.added.max_pipeline_bytes >> 20;
    format!(
        "waiting commands have filled max_pipeline_bytes ({mib}MiB), so this one was not sent; \
         send shorter pipelines and commands, or raise that key"
    )
}
