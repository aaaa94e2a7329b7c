//! Ends a session. The order of its steps keeps a write from landing after its flight has ended.

use std::time::Instant;

use super::context::lose;
use super::{Env, Shell};
use crate::base::Reason;
use crate::clients::redis::OUTAGE_PUSH;
use crate::gate::Phase;
use crate::observe::paced;
use crate::protocols::redis::session::machine::{End, Presence};

impl Shell<'_> {
    /// Closes both connections.
    pub(super) async fn close(mut self, end: End) {
        let Env { gate, peer, .. } = self.env;
        let machine = &mut self.machine;
        match end {
            End::Lost(Reason::UpstreamTimeout) => machine.on_timeout(Instant::now()),
            End::Order if let Some(line) = machine.outage_to_push() => {
                self.client.reply(&[OUTAGE_PUSH.as_bytes(), line].concat());
            }
            End::Unblocked => {
                let _best_effort = self.client.write();
                self.env
                    .log_close("another client has unblocked its command, which may still run");
            }
            _ => {}
        }
        // A stream of messages has no end.
        let delivery_timeout = match machine.only_listens() {
            true => Phase::MOMENT,
            false => gate.settings.keys.upstream.response_timeout,
        };
        // The server's connection is closed before the flights end, so that no rest of a write is sent after that.
        self.server
            .close(end == End::Order && machine.pending.is_empty() && !machine.outbox.has_ended());
        let failure = match end {
            End::Order | End::Gone | End::Replaced => None,
            End::Lost(reason) => Some(reason),
            End::Unblocked => Some(Reason::UpstreamFailed),
        };
        let reason = failure.map_or("given-up", Reason::as_str);
        let mut recorded = self.record.into_recorded();
        for reply in std::mem::take(&mut machine.pending).into_entries() {
            lose(gate, reply.flight, &reply.resources, reason, recorded.as_mut());
        }
        // The record outlasts a write that may still run, so that the run after a crash waits too.
        if let Some(recorded) = recorded.filter(|_| machine.server.runs_until <= Some(Instant::now())) {
            recorded.ended();
        }
        // A reload waits for open sessions, and this one has no more work at the server.
        drop(self.open);
        drop(self.loans);

        let is_gone = end == End::Gone || machine.input.presence == Presence::Gone;
        let delivers = self.env.disconnects_in_outages() && !is_gone;
        if delivers {
            self.client.deliver(delivery_timeout).await;
        }
        match end {
            End::Order if delivers && gate.phase.is_closed() => self.client.dismiss(&mut self.alarm).await,
            End::Order if machine.is_ending() => self.client.linger(&machine.input, &mut self.alarm).await,
            End::Order | End::Replaced => self.client.stream.close(),
            End::Gone | End::Lost(_) | End::Unblocked => {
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
