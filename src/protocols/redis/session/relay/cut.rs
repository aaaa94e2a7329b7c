//! Takes back requests that may not be sent any more, and answers their clients. A request that needs no token
//! waits for the raise instead, unless the server has got a part of it (S15).

use super::Relay;
use crate::base::Reason;
use crate::gate::admission::Refusal;
use crate::marks::keeper::Cut;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::session::pending::{PendingReply, ReplyKind};
use crate::protocols::redis::session::resource::{asks, error_reply};

impl<'a> Relay<'a> {
    /// Takes the next request back, if it may not be sent any more. Returns whether it has.
    pub fn cut_if_stale(&mut self) -> bool {
        let next = self.pending.next_unsent();
        let Some(next) = next.filter(|next| next.is_stale() && !self.server.is_paused) else {
            return false;
        };
        let cut = next.request.flight.cut();
        self.cut_next(cut);
        true
    }

    /// Cuts the first request that was not sent whole.
    pub(super) fn cut_next(&mut self, cut: Cut) {
        self.pending.isolate_next();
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
        let error = self.cut_error(stale, cut);
        if is_torn {
            let is_stale = std::ptr::eq(stale, next);
            let answer = self.error_for(&error);
            // The server waits for the rest of this request, so no more bytes may be sent on this connection.
            self.server.drop_requests();
            self.is_ending = true;
            if let Some(torn) = self.pending.drop_unsent()
                && is_stale
                && let Some(answer) = answer
            {
                self.pending.push_own(answer, torn.muted);
            }
        } else {
            self.refuse_unsent(&error);
        }
        self.give_own_answers();
    }

    /// Refuses the next request, of which the server has got no byte. In an outage, the later ones are dropped with it.
    pub fn refuse_unsent(&mut self, error: &ErrorReply) {
        match self.error_for(error) {
            Some(answer) => self.refuse_next(answer),
            None => {
                self.server.drop_requests();
                self.pending.drop_unsent();
            }
        }
    }

    /// Gives this answer to the next request, and to the rest of its transaction.
    pub fn refuse_next(&mut self, answer: Vec<u8>) {
        let is_of_transaction =
            |next: &PendingReply<'_>| next.in_transaction || matches!(next.kind, ReplyKind::Exec);
        match self.pending.next_unsent().is_some_and(is_of_transaction) {
            true => self.refuse_transaction(answer),
            false => self.answer_next(answer),
        }
    }

    /// Answers the next request in place of the server, which has got no byte of it.
    pub(super) fn answer_next(&mut self, answer: Vec<u8>) {
        let Some(next) = self.pending.next_unsent() else {
            return;
        };
        let still_comes = next.request.ends == u64::MAX;
        debug_assert_eq!(next.request.begins, self.server.sent(), "it stands at the front");
        let len = self.pending.refuse_next(answer);
        self.server.take_back(len);
        if still_comes {
            self.client.input.skip_rest();
        }
    }

    pub(super) fn cut_error(&self, reply: &PendingReply<'a>, cut: Cut) -> ErrorReply {
        let asks = asks(&reply.resources);
        let refusal = match cut {
            Cut::Fenced { index } if reply.may_pass_after(cut) => Refusal::new(
                Reason::Draining,
                "a new holder has interrupted the command; send it again",
            )
            .about(&asks, index),
            cut => Refusal::cut(cut, &asks, self.env.keeper),
        };
        error_reply(refusal, &reply.resources)
    }
}
