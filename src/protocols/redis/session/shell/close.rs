//! Ends a Redis session. It closes the server's connection, then leaves the unanswered writes in doubt (they may still
//! take effect), and then closes the client's connection.
//!
//! The order matters. A new lock holder waits for a write only until its flight (its permit to be sent) has ended, or
//! its doubt is over. So the server's connection is closed first, and no byte of a write can be sent after its flight
//! has ended.

use std::time::Instant;

use super::context::lose;
use super::{RedisShell, SessionEnv};
use crate::base::Reason;
use crate::clients::redis::OUTAGE_PUSH;
use crate::gate::ListenerPhase;
use crate::observe::paced;
use crate::protocols::redis::session::machine::{ClientPresence, RedisSessionEnd};

impl RedisShell<'_> {
    /// Closes both connections.
    pub(super) async fn close(mut self, end: RedisSessionEnd) {
        let SessionEnv { gate, peer, .. } = self.env;
        let machine = &mut self.machine;
        match end {
            RedisSessionEnd::Lost(Reason::UpstreamTimeout) => machine.on_timeout(Instant::now()),
            RedisSessionEnd::Graceful if let Some(line) = machine.outage_to_push() => {
                self.client.reply(&[OUTAGE_PUSH.as_bytes(), line].concat());
            }
            RedisSessionEnd::Unblocked => {
                let _best_effort = self.client.write();
                self.env
                    .log_close("another client has unblocked its command, which may still run");
            }
            _ => {}
        }
        // A subscriber's stream of messages never ends, so it gets only a short time.
        let delivery_timeout = match machine.only_listens() {
            true => ListenerPhase::SHORT_GRACE,
            false => gate.settings.keys.upstream.response_timeout,
        };
        // The server's connection is closed before the flights end, so that no rest of a write is sent after that.
        self.server.close(
            end == RedisSessionEnd::Graceful && machine.pending.is_empty() && !machine.outbox.has_ended(),
        );
        let failure = match end {
            RedisSessionEnd::Graceful | RedisSessionEnd::ClientGone | RedisSessionEnd::Replaced => None,
            RedisSessionEnd::Lost(reason) => Some(reason),
            RedisSessionEnd::Unblocked => Some(Reason::UpstreamFailed),
        };
        let reason = failure.map_or("given-up", Reason::as_str);
        let mut recorded = self.record.into_recorded();
        for reply in std::mem::take(&mut machine.pending).into_entries() {
            lose(gate, reply.flight, &reply.resources, reason, recorded.as_mut());
        }
        // The connection's durable record stays while a write may still run, so that a gate also waits after a crash.
        if let Some(recorded) = recorded.filter(|_| machine.server.runs_until <= Some(Instant::now())) {
            recorded.ended();
        }
        // A reload waits for open sessions, and this one has no more work at the server.
        drop(self.open);
        drop(self.loans);

        let is_gone = end == RedisSessionEnd::ClientGone || machine.input.presence == ClientPresence::Gone;
        if !is_gone {
            self.client.deliver(delivery_timeout).await;
        }
        match end {
            RedisSessionEnd::Graceful if !is_gone && gate.phase.is_closed() => {
                self.client.close_for_shutdown(&mut self.alarm).await
            }
            RedisSessionEnd::Graceful if machine.is_ending() => {
                self.client.linger(&machine.input, &mut self.alarm).await
            }
            RedisSessionEnd::Graceful | RedisSessionEnd::Replaced => self.client.stream.close(),
            RedisSessionEnd::ClientGone | RedisSessionEnd::Lost(_) | RedisSessionEnd::Unblocked => {
                if let Some(failure) = failure {
                    gate.upstream_failures().count(failure);
                    paced!(
                        info,
                        listener = self.env.listener(),
                        client = %peer.ip,
                        reason,
                        "a connection is reset, and its unfinished commands get no reply"
                    );
                }
                self.client.stream.reset();
            }
        }
    }
}
