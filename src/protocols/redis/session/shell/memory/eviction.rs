//! Ends a Redis session that was evicted, because the shared memory budget `max_pipeline_bytes` is full.
//!
//! After a lost connection, libraries send the whole pipeline again, and its first commands would run twice. So the
//! client gets the replies to the commands that were sent, and an error for each further one. Only then the
//! connection closes.

use std::time::Instant;

use super::backlog::EvictionState;
use crate::base::Reason;
use crate::observe::paced;
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::protocols::redis::session::machine::{InputMode, MachineContext, MachineEvent};
use crate::protocols::redis::session::shell::RedisShell;

impl RedisShell<'_> {
    /// Throws commands away, and gives their errors. False if there was nothing to do.
    #[cold]
    pub(in crate::protocols::redis::session::shell) fn refuse_backlog(&mut self) -> bool {
        if self.machine.is_ending() {
            return false;
        }
        let mib = self.budget() >> 20;
        let detail = format!(
            "waiting commands have filled max_pipeline_bytes ({mib}MiB), so this one was not sent; \
             send shorter pipelines and commands, or raise that key"
        );
        let error = RedisRefusal::new(Reason::Overloaded, detail);
        let begun = self.client.backlog.as_ref().and_then(|backlog| backlog.eviction);
        let mut eviction = begun.unwrap_or_else(|| self.begin_eviction(&error));
        let RedisShell { machine, client, .. } = self;
        let mut moved = client.read(&mut machine.input);
        if moved {
            eviction.last_input = Instant::now();
        }
        match machine.input.skip_commands() {
            Ok(count) => eviction.unanswered += count,
            Err(_unreadable) => machine.end(),
        }
        let line = error.line(None);
        while eviction.unanswered > 0 && client.takes_replies() && !machine.pending.is_full() {
            machine.answer(line.clone());
            eviction.unanswered -= 1;
            moved = true;
        }
        let is_answered = !moved && machine.pending.is_empty() && client.has_all_replies();
        if let Some(backlog) = &mut client.backlog {
            backlog.eviction = Some(eviction);
            let is_drained =
                machine.input.has_ended() || machine.input.is_between_commands() && backlog.is_empty();
            if is_answered && eviction.is_over(is_drained) {
                machine.end();
            }
        }
        moved || machine.is_ending()
    }

    fn begin_eviction(&mut self, error: &RedisRefusal) -> EvictionState {
        let machine = &mut self.machine;
        machine.context.report(MachineEvent::Refused {
            error,
            profile: &machine.profile,
            is_observed: false,
        });
        // A command that is being streamed would otherwise get no reply.
        let is_streaming = machine.input.progress == InputMode::Streaming;
        if is_streaming {
            machine.abandon_streaming();
            machine.input.skip_rest();
        }
        paced!(
            warn,
            listener = self.env.listener(),
            client = %self.env.peer.ip,
            max_pipeline_bytes = self.budget(),
            "waiting commands have filled max_pipeline_bytes; a client that reads no replies or has stalled loses its connection"
        );
        EvictionState {
            unanswered: is_streaming.into(),
            began: Instant::now(),
            last_input: Instant::now(),
        }
    }
}
