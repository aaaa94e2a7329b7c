//! Takes back requests that may not be sent any more, and answers their clients. A request that needs no token
//! waits for the raise instead, unless the server has got a part of it (S15).

use std::future::pending;
use std::time::Instant;

use super::pending::{PendingReply, ReplyKind};
use super::resource::{asks, error_reply};
use super::wait::WakeOn;
use super::{End, RULES_CHANGED, Session};
use crate::base::Reason;
use crate::gate::admission::{self, Refusal};
use crate::marks::keeper::Cut;
use crate::net::Alarm;
use crate::observe::events::Actor;
use crate::protocols::redis::error_reply::ErrorReply;

impl<'a> Session<'a> {
    /// Takes the next request back, if it may not be sent any more. Returns whether it has.
    pub(super) fn cut_if_stale(&mut self) -> bool {
        let Some(next) = self
            .pending
            .next_unsent()
            .filter(|next| next.is_stale() && !self.server.is_paused)
        else {
            return false;
        };
        let cut = next.request.flight.cut();
        self.cut_next(cut);
        true
    }

    /// Cuts the first request that was not sent whole.
    pub(super) fn cut_next(&mut self, cut: Cut) {
        let Some(next) = self.pending.next_unsent() else {
            return;
        };
        let is_torn = self.server.has_part_of(next.request.begins);
        if !is_torn && next.may_pass_after(cut) {
            self.server.is_paused = true;
            return;
        }
        // With TLS, the stale request may be a later one that stands in the same record.
        let stale = self.pending.first_stale().filter(|_| is_torn).unwrap_or(next);
        let answer = self.cut_answer(stale, cut);
        if is_torn {
            let is_stale = std::ptr::eq(stale, next);
            // The server waits for the rest of this request, so no more bytes may be sent on this connection.
            self.server.drop_requests();
            self.is_ending = true;
            if let Some(torn) = self.pending.drop_unsent()
                && is_stale
            {
                self.pending.push_own(torn.gate, answer, torn.muted);
            }
        } else {
            self.refuse_next(answer);
        }
        self.give_own_answers();
    }

    /// Answers the next request in place of the server, which has got no byte of it.
    fn refuse_next(&mut self, answer: Vec<u8>) {
        let Some(next) = self.pending.next_unsent() else {
            return;
        };
        let is_exec = matches!(next.kind, ReplyKind::Exec);
        let still_comes = next.request.ends == u64::MAX;
        debug_assert_eq!(next.request.begins, self.server.sent(), "it stands at the front");
        let len = self.pending.refuse_next(answer);
        self.server.take_back(len);
        if still_comes {
            self.client.input.skip_rest();
        }
        if is_exec {
            self.end_transaction();
        }
    }

    /// Gives the request for which sending was paused a new flight, or refuses it.
    pub(super) async fn admit_again(&mut self) -> Result<(), End> {
        if let Some(next) = self.pending.next_unsent() {
            let (gate, keeper, resources) = (self.gate, self.keeper, next.resources.clone());
            let rules = resources
                .iter()
                .map(|resource| &gate.settings.rules.rules[resource.rule()]);
            let patience = rules.map(|rule| rule.drain_timeout).min().unwrap_or_default();
            let (asks, mut alarm) = (asks(&resources), Alarm::default());
            let admission = keeper.admit(&asks, &gate.wait_limit, true, Actor::Client(self.peer.ip));
            let admission = admission::wait(keeper, admission, &asks, patience, &mut alarm, pending());
            match self.drive(WakeOn::Hangup, admission).await? {
                Some(Ok(admitted)) => self
                    .pending
                    .renew_next(admitted.flight.settles_after(gate.listener.upstream.settle_after)),
                Some(Err(refusal)) => {
                    let error = error_reply(refusal, &resources);
                    self.refuse_next(gate.refuse(&error, self.peer, &self.profile.stated(), keeper));
                }
                // The client has left.
                None => self.refuse_next(Vec::new()),
            }
        }
        (self.server.is_paused, self.server.taken_at) = (false, Some(Instant::now()));
        self.give_own_answers();
        Ok(())
    }

    /// Gives the transaction up, and has the server discard its commands.
    pub(super) fn end_transaction(&mut self) {
        self.profile.end_transaction();
        self.send_own(ReplyKind::Ignored, &[b"DISCARD"]);
    }

    /// Tells the client why the gate has had its blocking command ended, unless the command goes on.
    pub(super) fn tell_why_unblocked(&mut self, reply: &PendingReply<'a>, may_still_run: bool) {
        if self.client.is_gone {
            return;
        }
        let flight = &reply.request.flight;
        let cut = (!flight.is_current()).then(|| flight.cut());
        if self.resume_unblocked(reply, cut) || reply.muted {
            return;
        }
        let answer = match cut {
            // A refusal would say that the command had no effect.
            _ if may_still_run => {
                let detail = "the gate has unblocked the command, and its module may still carry it out";
                let error = ErrorReply::new(Reason::UpstreamFailed, detail);
                reply
                    .gate
                    .refuse(&error, self.peer, &self.profile.stated(), self.keeper)
            }
            None => {
                let is_stopping = reply.gate.phase.is_closed();
                let detail = if is_stopping {
                    "the gate is being stopped"
                } else {
                    RULES_CHANGED
                };
                let error = ErrorReply::new(Reason::Draining, detail);
                reply
                    .gate
                    .refuse(&error, self.peer, &self.profile.stated(), self.keeper)
            }
            Some(cut) => self.cut_answer(reply, cut),
        };
        self.client.reply(&answer);
    }

    fn cut_answer(&self, reply: &PendingReply<'a>, cut: Cut) -> Vec<u8> {
        let asks = asks(&reply.resources);
        let refusal = match cut {
            Cut::Fenced { index } if reply.may_pass_after(cut) => Refusal::new(
                Reason::Draining,
                "a new holder has interrupted the command; send it again",
            )
            .about(&asks, index),
            cut => Refusal::cut(cut, &asks, self.keeper),
        };
        let error = error_reply(refusal, &reply.resources);
        reply
            .gate
            .refuse(&error, self.peer, &self.profile.stated(), self.keeper)
    }
}
