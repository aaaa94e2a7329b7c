//! Cuts a Redis command that was admitted but is not sent yet, for example because a higher token has arrived meanwhile.
//! The command is removed from the outbox, and its client gets an error in place of the reply.
//!
//! A command that needs no token gets no error. It waits until the higher token is stored, and is admitted again. That
//! is not possible if the server has already got a part of it (S15 in `contributing/design.md`).

use super::RedisMachine;
use super::command::AdmissionRequest;
use super::context::{FenceDenial, MachineContext};
use super::flight::MachineFlight;
use super::pending::{PendingReply, ReplyKind, STILL_COMING};
use super::resource::{CommandResource, claims_of, error_reply};
use crate::base::Reason;
use crate::gate::admission::Refusal;
use crate::marks::keeper::FlightCut;
use crate::protocols::redis::error_reply::RedisRefusal;

impl<C: MachineContext> RedisMachine<'_, C> {
    /// Cuts the next unsent request if its token check no longer holds. Returns true if the request was cut.
    pub(super) fn cut_if_stale(&mut self) -> bool {
        let next = self.pending.next_unsent();
        let Some(next) = next.filter(|next| next.is_stale() && !self.outbox.is_paused) else {
            return false;
        };
        self.cut_next(next.flight.cut());
        true
    }

    /// Cuts the first request that was not sent whole.
    #[cold]
    pub(super) fn cut_next(&mut self, cut: FlightCut) {
        self.pending.isolate_next();
        let Some(next) = self.pending.next_unsent() else {
            return;
        };
        if self.outbox.has_sent_part_of(next.range.start) {
            return self.cut_in_the_middle(cut);
        }
        match next.may_pass_after(cut) {
            true => self.outbox.is_paused = true,
            false => self.refuse_unsent(&self.cut_error(next, cut)),
        }
    }

    /// The server waits for the rest of the next request, so no more bytes may be sent on this connection.
    fn cut_in_the_middle(&mut self, cut: FlightCut) {
        let Some(next) = self.pending.next_unsent() else {
            return;
        };
        // With TLS, the stale request may be a later one in the same TLS record.
        let stale = self.pending.first_stale().unwrap_or(next);
        let is_next = std::ptr::eq(stale, next);
        let muted = next.muted;
        let own_reply = self.error_for(&self.cut_error(stale, cut));
        self.drop_unsent();
        if let Some(own_reply) = own_reply.filter(|_| is_next) {
            self.pending.push_own(own_reply, muted);
        }
    }

    /// The request for which sending is paused.
    pub(crate) fn paused_request(&self) -> AdmissionRequest {
        let next = self.pending.next_unsent();
        let resources = next.map(|next| next.resources.clone()).unwrap_or_default();
        let timeout = |resource: &CommandResource| self.config.rules.rules[resource.rule()].drain_timeout;
        AdmissionRequest {
            timeout: resources.iter().map(timeout).min().unwrap_or_default(),
            resources,
            write: true,
        }
    }

    /// The paused request has got a new flight, or is refused. `None` if the client has left meanwhile.
    pub(crate) fn on_admitted_again(&mut self, outcome: Option<Result<C::Flight, RedisRefusal>>) {
        match outcome {
            Some(Ok(flight)) => self.pending.replace_next_flight(flight),
            Some(Err(error)) => self.refuse_unsent(&error),
            None => self.refuse_next(Vec::new()),
        }
        self.outbox.resume();
    }

    /// Refuses the next request, of which the server has got no byte. In an outage, the later ones are dropped with it.
    fn refuse_unsent(&mut self, error: &RedisRefusal) {
        match self.error_for(error) {
            Some(own_reply) => self.refuse_next(own_reply),
            None => self.drop_unsent(),
        }
    }

    fn drop_unsent(&mut self) {
        self.outbox.drop_requests();
        self.pending.drop_unsent();
        self.end_with_missing_reply();
    }

    /// Gives this reply to the next request, and to the rest of its transaction.
    fn refuse_next(&mut self, own_reply: Vec<u8>) {
        let next = self.pending.next_unsent();
        match next.is_some_and(|next| next.in_transaction || matches!(next.kind, ReplyKind::Exec)) {
            true => self.refuse_transaction(own_reply),
            false => self.answer_next(own_reply),
        }
    }

    /// Answers the next request in place of the server, which has got no byte of it.
    pub(super) fn answer_next(&mut self, own_reply: Vec<u8>) {
        let Some(range) = self.pending.refuse_next(own_reply) else {
            return;
        };
        if range.end == STILL_COMING {
            self.input.skip_rest();
        }
        self.outbox.take_back(range);
    }

    pub(super) fn cut_error(&self, reply: &PendingReply<C::Flight>, cut: FlightCut) -> RedisRefusal {
        match cut {
            FlightCut::Fenced { index } if reply.may_pass_after(cut) => {
                let detail = "a new holder has interrupted the command; send it again";
                let refusal =
                    Refusal::new(Reason::Draining, detail).about(&claims_of(&reply.resources), index);
                error_reply(refusal, &reply.resources)
            }
            cut => self.refusal_for_denial(FenceDenial::Cut(cut), &reply.resources),
        }
    }
}
