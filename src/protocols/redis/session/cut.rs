//! Takes back requests that may not be sent any more, and answers their clients.

use super::pending::{PendingReply, ReplyKind};
use super::resource::{asks, error_reply};
use super::{RULES_CHANGED, Session};
use crate::base::Reason;
use crate::gate::admission::Refusal;
use crate::marks::keeper::Cut;
use crate::protocols::redis::error_reply::ErrorReply;

impl<'a> Session<'a> {
    /// Takes the next request back, if it may not be sent any more. Returns whether it has.
    pub(super) fn cut_if_stale(&mut self) -> bool {
        let Some(next) = self.pending.next_unsent().filter(|next| next.is_stale()) else {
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
        self.give_own_answers();
    }

    /// Gives the transaction up, and has the server discard its commands.
    pub(super) fn end_transaction(&mut self) {
        self.profile.end_transaction();
        self.send_own(ReplyKind::Ignored, &[b"DISCARD"]);
    }

    /// Tells the client why the gate has had its blocking command ended.
    pub(super) fn tell_why_unblocked(&mut self, reply: &PendingReply<'a>, may_still_run: bool) {
        if reply.muted || self.client.is_gone {
            return;
        }
        let flight = &reply.request.flight;
        let answer = match flight.is_current() {
            // A refusal would say that the command had no effect.
            _ if may_still_run => {
                let detail = "the gate has unblocked the command, and its module may still carry it out";
                let error = ErrorReply::new(Reason::UpstreamFailed, detail);
                reply
                    .gate
                    .refuse(&error, self.peer, &self.profile.stated(), self.keeper)
            }
            true => {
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
            false => self.cut_answer(reply, flight.cut()),
        };
        self.client.reply(&answer);
    }

    fn cut_answer(&self, reply: &PendingReply<'a>, cut: Cut) -> Vec<u8> {
        let asks = asks(&reply.resources);
        let refusal = Refusal::cut(cut, &asks, self.keeper);
        let error = error_reply(refusal, &reply.resources);
        reply
            .gate
            .refuse(&error, self.peer, &self.profile.stated(), self.keeper)
    }
}
