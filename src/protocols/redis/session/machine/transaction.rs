//! Fences Redis transactions (`MULTI` to `EXEC`). The token of each command is checked as it arrives, but a higher token
//! is not stored before `EXEC`. Then all commands are admitted together, each with the token that it came with.
//!
//! A transaction needs only one round trip, because the gate doesn't wait for the reply to `MULTI`. But if the server refuses
//! `MULTI`, it runs each following command at once. So the gate *assumes* that the server accepts `MULTI` only if it has
//! accepted this user's last one. It also *holds* the commands back until one of two things happens:
//!
//! - The server accepts `MULTI`. Then the commands are only queued, and need no flight (the permit to write).
//! - `EXEC` is admitted. Then each write gets a flight of its own, so it is fenced even if it runs at once.
//!
//! The next commands don't wait for the reply to `EXEC` either.

use std::mem::take;

use super::command::{
    AdmissionRequest, CommandRole, CommandStage, CommandState, NotSent, StageOutcome, StageResult,
};
use super::context::{FenceDenial, MachineContext, SessionNotice};
use super::flight::MachineFlight;
use super::input::CommandDisposition;
use super::pending::{PendingReply, ReplyKind};
use super::profile::MultiTransaction;
use super::resource::refusal_for_objection;
use super::server::{RecordStage, ServerConnKind, ServerConnMode};
use super::tokens::NOT_ENFORCED;
use super::{RULES_CHANGED, RedisMachine, RedisSessionEnd};
use crate::base::Reason;
use crate::decide::rules::verdict::{ObjectionKind, RequestClaims, RuleObjection, Verdict};
use crate::marks::keeper::AdmissionError;
use crate::protocols::redis::error_reply::RedisRefusal;

impl<C: MachineContext> RedisMachine<'_, C> {
    /// Whether the commands behind a plain `MULTI` may be taken before its reply has come.
    pub(super) fn may_assume_multi(&self) -> bool {
        let server = &self.server;
        server.accepts_multi
            && server.mode == ServerConnMode::Commands
            && server.conn_kind == ServerConnKind::Open
            && server.record != RecordStage::Asking
            && self.profile.transaction.is_none()
    }

    /// Adds a command that the rules let pass. Its claims (each a resource with its token) are in `self.scratch`.
    pub(super) fn add_to_transaction(
        &mut self,
        command: &mut CommandState<C::Flight>,
        name: &str,
        write: bool,
        may_block: bool,
    ) -> StageResult {
        if !command.request.resources.is_empty() {
            self.check_tokens(&command.request.resources)?;
        }
        // Only a write that is held gets a flight of its own later.
        if !(write && self.outbox.is_holding()) {
            command.request.resources.clear();
        }
        let claims = &self.scratch.claims;
        let transaction = self.profile.transaction.as_mut().expect("the caller has seen it");
        if transaction.needs_enforcing && claims.is_observed() {
            return Err(RedisRefusal::new(Reason::NotAllowed, NOT_ENFORCED).into());
        }
        let added = transaction.add(claims, write);
        added.map_err(|objection| refusal_for_objection(objection, &transaction.claims, name))?;
        transaction.may_block |= may_block;
        transaction.is_timed |= take(&mut command.is_timed);
        transaction.exposure |= take(&mut command.exposure);
        Ok(StageOutcome::Go(CommandStage::Send))
    }

    /// Gives the verdict on all commands of the transaction together.
    pub(super) fn judge_exec(&mut self, command: &mut CommandState<C::Flight>) -> StageResult {
        let Some(transaction) = &self.profile.transaction else {
            return Err(NotSent::Error("ERR EXEC without MULTI".into()));
        };
        if transaction.write && self.is_too_far_ahead(command.extent) {
            return Err(NotSent::AwaitsReplies);
        }
        if let Some(error) = transaction.abort_error() {
            return Ok(self.discard(error));
        }
        command.role = CommandRole::Exec {
            may_block: transaction.may_block,
        };
        // A transaction ends under the rules that it began with, and a paused client can keep it open for ever.
        let loses_session = self.next_config().is_some_and(|reload| !reload.keeps_session);
        if transaction.write && (loses_session || self.reload_renames_resources())
            || self.reload_may_refuse(transaction.exposure)
        {
            return Err(RedisRefusal::new(Reason::Draining, RULES_CHANGED).into());
        }
        command.request = AdmissionRequest::of(&transaction.claims, transaction.write);
        if let Verdict::Refuse(objection) = transaction.claims.verdict() {
            return Err(self
                .conflict(objection, &transaction.claims, &command.request)
                .into());
        }
        command.reply = ReplyKind::Exec;
        command.needs_slot = true;
        command.is_timed = transaction.is_timed;
        Ok(StageOutcome::Go(CommandStage::Admit))
    }

    /// The error for commands whose claims contradict each other.
    fn conflict(
        &self,
        objection: RuleObjection,
        claims: &RequestClaims,
        request: &AdmissionRequest,
    ) -> RedisRefusal {
        // The older of two tokens is stale, because the client itself has presented a newer one.
        match objection
            .claim
            .filter(|_| objection.kind == ObjectionKind::TwoTokens)
        {
            Some(index) if let Some(highest) = claims.highest(index) => self.refusal_for_denial(
                FenceDenial::Refused(AdmissionError::Stale { index, highest }),
                &request.resources,
            ),
            _ => refusal_for_objection(objection, claims, "exec"),
        }
    }

    pub(super) fn refuse_exec(&mut self, not_sent: NotSent) -> StageOutcome {
        let own_reply = match not_sent {
            NotSent::Refused(error) => self.error_for(&error.for_command("exec")),
            // Any other failure of `EXEC` means that the client has not given the server's password.
            _ => Some(b"-NOAUTH Authentication required.\r\n".to_vec()),
        };
        own_reply.map_or(StageOutcome::Done(CommandDisposition::Answered), |own_reply| {
            self.discard(own_reply)
        })
    }

    /// Gives this reply to `EXEC`, and has the server discard the transaction's commands.
    fn discard(&mut self, own_reply: Vec<u8>) -> StageOutcome {
        self.profile.end_transaction();
        self.send_own(ReplyKind::Ignored, &[b"DISCARD"]);
        self.answer_and_finish(own_reply)
    }

    /// `EXEC` is admitted. Lets the held commands go, if each write gets a flight at once.
    pub(super) fn release_transaction(&mut self) {
        if !self.outbox.is_holding() {
            return;
        }
        #[cfg(test)]
        if super::Mistake::TrustsMulti.is_made() {
            return self.outbox.release();
        }
        let admit = |reply: &mut PendingReply<C::Flight>| {
            if !reply.resources.is_empty() {
                reply.flight = self.context.admit(&reply.resources, true)?;
            }
            Some(())
        };
        if self.pending.behind_multi().try_for_each(admit).is_some() {
            return self.outbox.release();
        }
        // The commands stay held, so they give up their flights. A higher token would otherwise have to cancel them,
        // and only a released request can be cancelled.
        for reply in self.pending.behind_multi() {
            reply.flight = MachineFlight::unfenced();
        }
    }

    /// The server has answered an assumed `MULTI`, whose request ends at the offset `ends`.
    pub(super) fn on_assumed_multi(&mut self, ends: u64, is_accepted: bool) {
        let was_held = self.outbox.holds_behind(ends);
        if was_held {
            self.outbox.release();
        }
        if is_accepted {
            return;
        }
        self.pending.dissolve_transaction();
        if was_held {
            self.profile.end_transaction();
            while let Some(next) = self.pending.next_unsent() {
                let own_reply = if next.is_for_client(true) { NO_MULTI } else { b"" };
                self.answer_next(own_reply.to_vec());
            }
        }
    }

    /// The next request is a part of an admitted transaction. Refuses it and the rest of that transaction.
    pub(super) fn refuse_transaction(&mut self, refusal: Vec<u8>) {
        let mut aborted = None;
        while self.pending.next_unsent().is_some_and(|next| next.in_transaction) {
            self.answer_next(refusal.clone());
            aborted = Some(MultiTransaction::aborted_by(&refusal));
        }
        let next = self.pending.next_unsent();
        if next.is_some_and(|next| matches!(next.kind, ReplyKind::Exec)) {
            self.answer_next(aborted.unwrap_or(refusal));
            let range = self.outbox.put_first(b"*1\r\n$7\r\nDISCARD\r\n");
            self.pending.put_first(range);
        }
    }

    /// Checks an error for `EXEC`, before the client gets it. After most errors, a server before version 6.2 still has the
    /// transaction's commands, and a later `EXEC` could run them. If such an `EXEC` may be on its way, the error could be
    /// untrue. The session then ends without it, and its writes are in doubt.
    pub(super) fn check_exec_error(&mut self, error: &[u8]) -> Result<(), RedisSessionEnd> {
        if error.starts_with(b"-EXECABORT") {
            return Ok(());
        }
        // The first entry is that of `EXEC`.
        if self.pending.awaits_only_first() && self.profile.transaction.is_none() {
            self.send_own(ReplyKind::Ignored, &[b"DISCARD"]);
        } else if !TRANSACTION_ENDING_ERRORS
            .iter()
            .any(|start| error.starts_with(start.as_bytes()))
        {
            self.log(SessionNotice::TransactionLeftOpen);
            return Err(RedisSessionEnd::Lost(Reason::UpstreamFailed));
        }
        Ok(())
    }
}

/// The gate waits for at most this many bytes of an error for `EXEC`. They must cover each prefix that it looks for.
pub(super) const EXEC_ERROR_START_BYTES: usize = 32;
/// After these errors for `EXEC`, no server has a transaction. A cluster discards it with each redirection.
const TRANSACTION_ENDING_ERRORS: [&str; 7] = [
    "-MOVED ",
    "-ASK ",
    "-TRYAGAIN ",
    "-CROSSSLOT ",
    "-CLUSTERDOWN ",
    "-REDIRECT ",
    "-ERR EXEC without MULTI",
];
const NO_MULTI: &[u8] = b"-ERR the server has refused MULTI, so the gate has not sent this command\r\n";
