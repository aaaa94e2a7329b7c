//! Sends a transaction in one round trip, without a wait for the reply to `MULTI`.
//!
//! If the server refuses `MULTI`, it runs each following command at once. So the gate *assumes* that it accepts only
//! where it has accepted the user's last one, and *holds* the commands back until one of two things happens:
//!
//! - The server accepts `MULTI`. Then the commands are only queued, and need no flight.
//! - `EXEC` is admitted. Then each write gets a flight of its own, so it is fenced even if it runs at once.
//!
//! The next commands don't wait for the reply to `EXEC` either.

use super::Relay;
use crate::base::Reason;
use crate::gate::admission;
use crate::marks::keeper::Flight;
use crate::observe::paced;
use crate::protocols::redis::session::End;
use crate::protocols::redis::session::client::Transaction;
use crate::protocols::redis::session::pending::{PendingReply, ReplyKind};
use crate::protocols::redis::session::resource::asks;
use crate::wire::resp::Frame;

/// The reply to a command in a transaction.
pub const QUEUED: &[u8] = b"+QUEUED\r\n";

impl<'a> Relay<'a> {
    /// Whether the commands behind a plain `MULTI` may be taken before its reply has come.
    pub fn may_assume_multi(&self) -> bool {
        let state = &self.server.state;
        state.takes_multi
            && !state.subscriptions.is_any()
            && !self.server.is_spare()
            && self.profile.transaction.is_none()
    }

    /// Whether the next command has to wait, because a transaction has ended whose commands are still held.
    #[inline]
    pub fn waits_for_multi(&self) -> bool {
        self.server.is_holding() && self.profile.transaction.is_none()
    }

    /// `EXEC` is admitted. Lets the held commands go, if each write gets a flight at once.
    pub fn release_admitted(&mut self) {
        if !self.server.is_holding() {
            return;
        }
        let (keeper, settle_after) = (self.env.keeper, self.env.gate.listener.upstream.settle_after);
        let admit = |write: &mut PendingReply<'a>| {
            let access = |index: usize| write.resources[index].access();
            let flight = admission::at_once(keeper, &asks(&write.resources), true, access)?;
            write.request.flight = flight.settles_after(settle_after);
            Some(())
        };
        let is_write = |reply: &&mut PendingReply<'a>| !reply.resources.is_empty();
        if self
            .pending
            .behind_multi()
            .filter(is_write)
            .try_for_each(admit)
            .is_some()
        {
            return self.server.release();
        }
        // Only a request in the outbox can be cut.
        for reply in self.pending.behind_multi() {
            reply.request.flight = Flight::unfenced();
        }
    }

    /// The server has answered an assumed `MULTI`, whose request ends at this place.
    pub(super) fn note_assumed_multi(&mut self, ends: u64, is_accepted: bool) {
        let was_held = self.server.holds_behind(ends);
        if was_held {
            self.server.release();
        }
        if is_accepted {
            return;
        }
        self.pending.dissolve_transaction();
        if was_held {
            self.profile.end_transaction();
            while let Some(next) = self.pending.next_unsent() {
                let answer = if next.is_for_client(true) { NO_MULTI } else { b"" };
                self.answer_next(answer.to_vec());
            }
        }
    }

    /// Gives the open transaction up, and has the server discard its commands.
    pub fn end_transaction(&mut self) {
        self.profile.end_transaction();
        self.send_own(ReplyKind::Ignored, &[b"DISCARD"]);
    }

    /// The next request is a part of an admitted transaction. Refuses it and the rest of that transaction.
    pub(super) fn refuse_transaction(&mut self, refusal: Vec<u8>) {
        let mut aborted = None;
        while self.pending.next_unsent().is_some_and(|next| next.in_transaction) {
            self.answer_next(refusal.clone());
            aborted = Some(Transaction::aborted_by(&refusal));
        }
        if self
            .pending
            .next_unsent()
            .is_some_and(|next| matches!(next.kind, ReplyKind::Exec))
        {
            self.answer_next(aborted.unwrap_or(refusal));
            let place = self.server.put_first(b"*1\r\n$7\r\nDISCARD\r\n");
            self.pending.put_first(place);
        }
    }

    /// Takes the reply to `EXEC`. After most errors, a server before version 6.2 still has the transaction's commands,
    /// and a later `EXEC` could run them. If one may be on its way, the transaction is in doubt.
    pub(super) fn check_exec(&mut self, frame: &Frame) -> Result<(), End> {
        if !frame.is_error() || frame.starts_with(b"-EXECABORT") {
            return Ok(());
        }
        // The first entry is that of `EXEC`.
        let is_last = self.pending.awaits_only_first() && self.profile.transaction.is_none();
        if is_last {
            self.send_own(ReplyKind::Ignored, &[b"DISCARD"]);
        } else if !ENDING_ERRORS
            .iter()
            .any(|start| frame.starts_with(start.as_bytes()))
        {
            let listener = self.env.listener();
            paced!(
                warn,
                listener,
                "the store has refused EXEC, and may still have its transaction"
            );
            return Err(End::Lost(Reason::UpstreamFailed));
        }
        Ok(())
    }
}

/// After these errors for `EXEC`, no server has a transaction. A cluster discards it with each redirection.
const ENDING_ERRORS: [&str; 7] = [
    "-MOVED ",
    "-ASK ",
    "-TRYAGAIN ",
    "-CROSSSLOT ",
    "-CLUSTERDOWN ",
    "-REDIRECT ",
    "-ERR EXEC without MULTI",
];
const NO_MULTI: &[u8] = b"-ERR the server has refused MULTI, so the gate has not sent this command\r\n";
