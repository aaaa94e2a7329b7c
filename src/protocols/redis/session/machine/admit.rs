//! The admission stage of a Redis command, between the rules and sending. The command gets three things here, and may have
//! to wait for each:
//!
//! - a slot among `max_connections`, if its session only has a spare connection (one beyond that limit);
//! - a flight, the permit to be sent. For that, its tokens are compared with the marks (each resource's highest token);
//! - before a fenced write, a durable record of the connection, so that a gate can kill it after a crash.

use super::RedisMachine;
use super::command::{CommandNeed, CommandStage, CommandState, NotSent, StageOutcome, StageResult};
use super::context::{FenceDenial, MachineContext, MachineEvent};
use super::flight::MachineFlight;
use super::input::CommandExtent;
use super::resource::{CommandResource, error_reply};
use super::server::{RecordStage, ServerAuthState, ServerConnKind};
use crate::protocols::redis::error_reply::RedisRefusal;

impl<C: MachineContext> RedisMachine<'_, C> {
    pub(super) fn admit(&mut self, command: &mut CommandState<C::Flight>) -> StageResult {
        let request = &command.request;
        if command.needs_slot && self.server.conn_kind == ServerConnKind::Spare {
            if request.has_token() {
                self.check_auth()?;
            }
            return Ok(StageOutcome::Wait(CommandNeed::Slot, CommandStage::Admit));
        }
        if request.resources.is_empty() {
            return Ok(StageOutcome::Go(CommandStage::Send));
        }
        let Some(flight) = self.context.admit(&request.resources, request.write) else {
            self.check_auth()?;
            return Ok(StageOutcome::Wait(CommandNeed::Flight, CommandStage::Record));
        };
        command.flight = flight;
        Ok(StageOutcome::Go(CommandStage::Record))
    }

    /// Waits for the connection's record, if a fenced write needs it. The command gets its flight first, so that no
    /// record is written for a refused client. During this wait, the flight doesn't delay a new lock holder.
    pub(super) fn await_record(&mut self, command: &CommandState<C::Flight>) -> StageOutcome {
        self.context.report(MachineEvent::Admitted {
            resources: &command.request.resources,
            number: Some(self.input.number),
            has_raised: command.has_raised,
        });
        match command.flight.is_fenced_write() && self.server.record != RecordStage::Done {
            true => StageOutcome::Wait(CommandNeed::Record, CommandStage::Send),
            false => StageOutcome::Go(CommandStage::Send),
        }
    }

    /// Checks that the server has accepted the client. A client without the server's password must not be able to raise a
    /// mark, which would lock others out.
    pub(crate) fn check_auth(&self) -> Result<(), NotSent> {
        match self.server.auth {
            ServerAuthState::Accepted => Ok(()),
            ServerAuthState::Required => Err(NotSent::Error("NOAUTH Authentication required.".into())),
            ServerAuthState::Unknown => Err(NotSent::AwaitsReplies),
        }
    }

    /// Refuses these tokens if a comparison with the marks would refuse them now. It raises no mark.
    pub(crate) fn check_tokens(&self, resources: &[CommandResource]) -> Result<(), NotSent> {
        match self.context.check_tokens(resources) {
            Some(refused) => Err(self
                .refusal_for_denial(FenceDenial::Refused(refused), resources)
                .into()),
            None => Ok(()),
        }
    }

    pub(super) fn refusal_for_denial(
        &self,
        denial: FenceDenial,
        resources: &[CommandResource],
    ) -> RedisRefusal {
        error_reply(self.context.describe(denial, resources), resources)
    }

    /// The offset in the stream to the server up to which fenced writes may be sent now.
    ///
    /// When a session's packets are lost, the server goes on with the commands that have reached its host. Together they can
    /// take longer than `settle_after`, the time for which a new holder waits. If the gate can kill the session, that
    /// stops them. Otherwise the gate sends only as far ahead as the server takes in with one socket read. Redis runs
    /// all commands of a read before it turns to another client, so a new holder's write can't come between them.
    /// Commands behind the last fenced write don't matter.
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
    pub(super) fn is_too_far_ahead(&self, extent: CommandExtent) -> bool {
        let len = match extent {
            CommandExtent::Whole { len } => len as u64,
            CommandExtent::Part { .. } => AHEAD_BYTES_MAX,
        };
        self.outbox.end() + len > self.write_limit() && self.pending.awaits_server()
    }
}

/// Redis reads 16 KiB at once. The rest is for the gate's own commands.
const AHEAD_BYTES_MAX: u64 = 16_000;
