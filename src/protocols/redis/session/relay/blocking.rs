//! Ends a blocking command that would delay a raise, a reload or a stop.
//!
//! The error of `CLIENT UNBLOCK` doesn't prove that a command has ended. Redis 6.2 and 7.0 also give it, once for each
//! `CLIENT UNBLOCK`, to a command that waits for the end of `CLIENT PAUSE` or `FAILOVER`. They run that command later,
//! and then it gets its real reply. So the gate sends a *probe* behind the command, and waits for either reply.

use std::time::{Duration, Instant};

use super::Relay;
use crate::base::Reason;
use crate::base::pause::Pause;
use crate::marks::keeper::Flight;
use crate::observe::paced;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::proof::parts::ask_modules;
use crate::protocols::redis::session::last::Pop;
use crate::protocols::redis::session::pending::{PendingReply, ReplyKind};
use crate::protocols::redis::session::server::UNBLOCKED;
use crate::protocols::redis::session::{End, RULES_CHANGED};
use crate::wire::resp::Frame;

/// `CLIENT UNBLOCK` does nothing if it comes before the command blocks, so it is repeated.
const UNBLOCK_AGAIN_MIN: Duration = Duration::from_millis(20);
const UNBLOCK_AGAIN_MAX: Duration = Duration::from_millis(500);

/// No server has this command. So its reply is the same for each user and in each state of the server, and differs from
/// all replies to a command that blocks. A `PING` could get `NOPERM`, `BUSY` or `LOADING`, just like that command.
const PROBE: &[u8] = b"*1\r\n$15\r\nfencegate-probe\r\n";
const REPLY_TO_PROBE: &[u8] = b"-ERR unknown command";

impl<'a> Relay<'a> {
    /// Has the server end the command that blocks.
    pub async fn unblock(&mut self) -> Result<(), End> {
        let Some(Some(id)) = self.server.state.client_id else {
            paced!(
                info,
                "a blocking command can't be ended: the store does not report the connection's client ID"
            );
            return Err(End::Lost(Reason::UpstreamFailed));
        };
        let control = &self.control();
        if self.last.blocks_in_module
            && let Ok(modules) = self.meanwhile(Box::pin(ask_modules(control))).await?
        {
            self.last.blocks_in_module = self.env.gate.settings.cover().gap(&modules).is_some();
        }
        let patience = self.env.gate.settings.keys.upstream.response_timeout;
        let unblocking = tokio::time::timeout(patience, control.unblock(id));
        match self.meanwhile(unblocking).await? {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                paced!(warn, %error, "a blocking command can't be ended");
                return Err(End::Lost(Reason::UpstreamFailed));
            }
            Err(_elapsed) => return Err(End::Lost(Reason::UpstreamTimeout)),
        }
        if let Some(since) = self.pending.unblocking_since() {
            let pause = Pause::jittered((since.elapsed() / 2).clamp(UNBLOCK_AGAIN_MIN, UNBLOCK_AGAIN_MAX));
            self.meanwhile(tokio::time::sleep(pause)).await?;
        }
        Ok(())
    }

    /// The first command has got [`UNBLOCKED`].
    #[cold]
    pub(super) fn note_unblocked(&mut self, frame: &Frame) -> Result<(), End> {
        if !self.pending.first().is_some_and(|first| first.kind.is_blocking()) {
            // Later commands may be on their way, and nothing would tell their replies from a second one to this command.
            self.client.write();
            self.log_close("another client has unblocked its command, which may still run");
            return Err(End::Lost(Reason::UpstreamFailed));
        }
        let earlier = self.server.state.unblocked.replace(Box::new(frame.clone()));
        if earlier.is_none() {
            // A session that ends needs it too, so this is no `send_own`.
            let place = self.server.queue(|out| out.extend_from_slice(PROBE));
            self.pending
                .push(ReplyKind::UnblockProbe, Flight::unfenced(), place);
        }
        Ok(())
    }

    /// Settles the command that has got the error `unblocked` before this reply, which is its own or the probe's.
    #[cold]
    pub(super) fn complete_unblocked(&mut self, unblocked: &Frame, frame: &Frame) {
        let Some(reply) = self.pending.pop() else {
            return;
        };
        let is_by_another_client = matches!(reply.kind, ReplyKind::Blocking { unblocking: None });
        if frame.is_error() && is_by_another_client && !reply.muted {
            self.client.reply(UNBLOCKED);
        }
        self.settle(reply, if frame.is_error() { unblocked } else { frame });
        self.give_own_answers();
        if frame.starts_with(REPLY_TO_PROBE) {
            self.pending.pop();
            self.give_own_answers();
        }
    }

    /// Tells the client why the gate has had its blocking command ended, unless the command goes on.
    pub(super) fn tell_why_unblocked(&mut self, reply: &PendingReply<'a>, may_still_run: bool) {
        if self.client.is_gone {
            return;
        }
        let flight = &reply.request.flight;
        let cut = (!flight.is_current()).then(|| flight.cut());
        let has_token = self.profile.identity.carries_token();
        let goes_on = match cut {
            Some(cut) => self.last.pop_without_token().is_some() && reply.may_pass_after(cut),
            None if self.last.pop_with_token().is_some() => {
                !self.env.gate.phase.is_closed() && self.env.is_renamed()
            }
            // A pop with a token that was not compared, as under `mode: observe`, is judged by the new rules too.
            None => self.last.pop.is_some() && (!has_token || !self.env.gate.phase.is_closed()),
        };
        if goes_on {
            if reply.muted {
                self.profile.skip_next_reply();
            }
            return self.resume_pop();
        }
        let error = match cut {
            _ if reply.muted => return,
            // A refusal would say that the command had no effect.
            _ if may_still_run => ErrorReply::new(Reason::UpstreamFailed, MAY_STILL_RUN),
            None if self.env.gate.phase.is_closed() => {
                ErrorReply::new(Reason::Draining, "the gate is being stopped")
            }
            None => ErrorReply::new(Reason::Draining, RULES_CHANGED),
            Some(cut) => self.cut_error(reply, cut),
        };
        if let Some(answer) = self.error_for(&error) {
            self.client.reply(&answer);
        }
    }

    /// Makes the pop the client's next command, or answers it as the server does after a timeout.
    pub fn resume_pop(&mut self) {
        // An element for a client that has left would be lost. After a stop, libraries connect again.
        self.client.read();
        self.is_ending |= self.client.input.has_ended || self.env.gate.phase.is_closed();
        match self.last.pop.take().and_then(Pop::rest) {
            _ if self.is_ending => {}
            Some(command) => self.client.input.put_first(&command),
            None if self.server.state.is_resp3 => self.answer(b"_\r\n".to_vec()),
            None => self.answer(b"*-1\r\n".to_vec()),
        }
    }

    /// Only time settles this write.
    #[cold]
    pub(super) fn leave_running(&mut self, reply: PendingReply<'a>) {
        let (listener, settle_after) = (&self.env.gate.listener, self.env.gate.settle_after());
        let resources = reply.resources.iter().map(|resource| resource.ask().name);
        let why = "a module can go on with it in a thread".into();
        self.env
            .keeper
            .tell_interrupted(&listener.name, resources, settle_after, &why);
        reply.lose(self.env.gate, "interrupted", None);
        let until = Instant::now() + settle_after;
        self.server.runs_until = self.server.runs_until.max(Some(until));
    }
}

const MAY_STILL_RUN: &str = "the gate has unblocked the command, and its module may still carry it out";
