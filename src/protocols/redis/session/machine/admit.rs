//! The stage in which a command gets all that it needs before it is sent: a place among `max_connections`, a flight, and
//! the connection's record.

use super::Machine;
use super::command::{Command, Need, Next, NotSent, Stage, Step};
use super::context::{Context, Denial, Event};
use super::input::Extent;
use super::permit::Permit;
use super::resource::{Resource, error_reply};
use super::server::{Auth, Link, RecordStage};
use crate::protocols::redis::error_reply::ErrorReply;

impl<C: Context> Machine<'_, C> {
    pub(super) fn admit(&mut self, command: &mut Command<C::Flight>) -> Step {
        let request = &command.request;
        if command.needs_place && self.server.link == Link::Spare {
            if request.has_token() {
                self.check_auth()?;
            }
            return Ok(Next::Wait(Need::Place, Stage::Admit));
        }
        if request.resources.is_empty() {
            return Ok(Next::Go(Stage::Send));
        }
        let Some(flight) = self.context.admit(&request.resources, request.write) else {
            self.check_auth()?;
            return Ok(Next::Wait(Need::Flight, Stage::Record));
        };
        command.flight = flight;
        Ok(Next::Go(Stage::Record))
    }

    /// The record comes after the flight, so that a client that is refused costs no record. No raise waits for the flight meanwhile.
    pub(super) fn await_record(&mut self, command: &Command<C::Flight>) -> Next {
        self.context.report(Event::Admitted {
            resources: &command.request.resources,
            number: Some(self.input.number),
            has_raised: command.has_raised,
        });
        match command.flight.is_fenced_write() && self.server.record != RecordStage::Done {
            true => Next::Wait(Need::Record, Stage::Send),
            false => Next::Go(Stage::Send),
        }
    }

    /// A client without the server's password must not be able to raise a mark, and so to lock others out.
    pub fn check_auth(&self) -> Result<(), NotSent> {
        match self.server.auth {
            Auth::Accepted => Ok(()),
            Auth::Required => Err(NotSent::Error("NOAUTH Authentication required.".into())),
            Auth::Unknown => Err(NotSent::AwaitsReplies),
        }
    }

    /// Refuses these tokens if the marks would at this moment. This raises nothing.
    pub fn look(&self, resources: &[Resource]) -> Result<(), NotSent> {
        match self.context.look(resources) {
            Some(refused) => Err(self.denied(Denial::Refused(refused), resources).into()),
            None => Ok(()),
        }
    }

    pub(super) fn denied(&self, denial: Denial, resources: &[Resource]) -> ErrorReply {
        error_reply(self.context.describe(denial, resources), resources)
    }

    /// The place among the bytes for the server up to which fenced writes may be sent now.
    ///
    /// When a session's packets are lost, the server goes on with the commands that have reached its host. Together they can
    /// take longer than `settle_after`. If the gate can end the session, that stops them. Otherwise it keeps each fenced
    /// write within one read of the server. Redis runs all commands of a read before it turns to another client, so a new
    /// holder's write can't come between them. Commands behind the last fenced write don't matter.
    #[inline]
    pub(super) fn write_limit(&self) -> u64 {
        if self.server.is_killable && self.config.has_proof {
            return u64::MAX;
        }
        self.pending
            .unanswered_from()
            .unwrap_or_else(|| self.outbox.end())
            + AHEAD_BYTES_MAX
    }

    /// Whether a fenced write has to wait for earlier replies.
    pub(super) fn is_too_far_ahead(&self, extent: Extent) -> bool {
        let len = match extent {
            Extent::Whole { len } => len as u64,
            Extent::Part { .. } => AHEAD_BYTES_MAX,
        };
        self.outbox.end() + len > self.write_limit() && self.pending.awaits_server()
    }
}

/// Redis reads 16 KiB at once. The rest is for the gate's own commands.
const AHEAD_BYTES_MAX: u64 = 16_000;
