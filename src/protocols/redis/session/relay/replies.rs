//! Passes the server's replies on to the client, and does what each reply says about the connection.

use std::io;
use std::time::{Duration, Instant};

use super::{QUEUED, Relay};
use crate::base::Reason;
use crate::observe::paced;
use crate::protocols::redis::command::SubscriptionKind;
use crate::protocols::redis::session::End;
use crate::protocols::redis::session::client::{OwnElements, Transaction};
use crate::protocols::redis::session::env::Env;
use crate::protocols::redis::session::pending::{PendingReply, ReplyKind};
use crate::protocols::redis::session::server::{Reply, Server, UNBLOCKED};
use crate::wire::resp::Frame;
use crate::wire::resp::addresses::Piece;

impl<'a> Relay<'a> {
    /// Takes the server's replies, as long as the client takes them.
    pub fn take_replies(&mut self) -> Result<bool, End> {
        let mut moved = false;
        while self.server.is_connected() && self.client.takes_replies() {
            while self.settle_short_replies() || self.take_reply()? {
                moved = true;
            }
            if !self.read_replies()? {
                break;
            }
            moved = true;
        }
        Ok(moved)
    }

    /// Reads from the server. False if nothing has come. If the server closes while no reply is to come, the client's
    /// connection ends in order.
    #[inline]
    pub fn read_replies(&mut self) -> Result<bool, End> {
        match self.server.read() {
            Ok(1..) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            _ if self.pending.awaits_server() || !self.server.is_between_replies() => {
                return Err(End::Lost(Reason::UpstreamFailed));
            }
            Ok(0) | Err(_) => {
                self.server.disconnect();
                self.is_ending = true;
            }
        }
        Ok(true)
    }

    /// Settles short replies that have come whole. False: there was none, and nothing has changed.
    pub fn settle_short_replies(&mut self) -> bool {
        let bytes = self.server.plain_replies().unwrap_or_default();
        if bytes.is_empty() || self.client.is_gone {
            return false;
        }
        let heard_at = self.server.heard_at.unwrap_or_else(Instant::now);
        let took = |sent, writes| {
            let took = heard_at.saturating_duration_since(sent);
            self.env.gate.metrics.upstream_seconds.observe_many(took, writes);
            check_duration(&self.env, &self.server, writes, took);
        };
        let (len, fine) = self.pending.settle_short(bytes, self.server.sent(), took);
        if len == 0 {
            return false;
        }
        self.client.reply(&bytes[..len]);
        self.server.consume(len);
        if fine {
            self.server.state.is_authenticated = Some(true);
        }
        self.give_own_answers();
        true
    }

    /// Takes a piece of a reply. False if more bytes must come first.
    fn take_reply(&mut self) -> Result<bool, End> {
        let first = self.pending.first();
        let is_exec = first.is_some_and(|first| matches!(first.kind, ReplyKind::Exec));
        let give = |piece: Piece<'_>| match piece {
            Piece::Plain(bytes) if is_exec => self.own_elements.pass(bytes, |bytes| self.client.reply(bytes)),
            Piece::Listing(listing, value) if is_exec => {
                self.client
                    .reply_piece(self.env.gate, Piece::Listing(listing, value.clone()));
                self.own_elements
                    .pass_replaced(&value, |bytes| self.client.reply(bytes));
            }
            piece => self.client.reply_piece(self.env.gate, piece),
        };
        match self.server.next_reply(first, give) {
            Ok(Reply::None) => return Ok(false),
            Ok(Reply::Part) => {}
            Ok(Reply::Whole(frame)) => {
                if is_exec {
                    self.check_exec(&frame)?;
                }
                self.complete(&frame)?;
            }
            Ok(Reply::Unasked(frame)) => self.note_unasked(&frame)?,
            // Its flight is not fenced, so it can simply be dropped.
            Ok(Reply::Replication) => drop(self.pending.pop()),
            Err(error) => {
                paced!(warn, %error, "the store's reply can't be read");
                return Err(End::Lost(Reason::UpstreamFailed));
            }
        }
        Ok(true)
    }

    /// The reply to a command has come whole.
    fn complete(&mut self, frame: &Frame) -> Result<(), End> {
        if frame.is_broken_off() && frame.starts_with(UNBLOCKED) {
            return self.note_unblocked(frame);
        }
        if let Some(unblocked) = self.server.state.unblocked.take() {
            self.complete_unblocked(&unblocked, frame);
            return Ok(());
        }
        // The doubt about this write takes the flight, which the rest of its run would still need.
        let shares_flight =
            |first: &PendingReply<'_>| first.followers > 0 && self.last.may_still_run(first, frame);
        if self.pending.first().is_some_and(shares_flight)
            && let Some(run) = self.pending.pop()
        {
            self.leave_running(run);
            return Err(End::Lost(Reason::UpstreamFailed));
        }
        let Some(reply) = self.pending.complete_first(frame) else {
            return Ok(());
        };
        if reply.request.ends > self.server.sent() {
            // The server has replied before it got the whole command. The rest must not be sent.
            self.pending.clear();
            self.server.drop_requests();
            self.is_ending = true;
            return Ok(());
        }
        check_transaction(&reply, frame)?;
        self.settle(reply, frame);
        self.give_own_answers();
        Ok(())
    }

    /// Settles a command, and notes what its reply says about the connection.
    pub(super) fn settle(&mut self, reply: PendingReply<'a>, frame: &Frame) {
        if let (Some(sent), true) = (reply.sent, reply.is_fenced_write() && !reply.in_transaction) {
            let took = sent.elapsed();
            self.env.gate.metrics.upstream_seconds.observe(took);
            if !reply.kind.is_blocking() {
                check_duration(&self.env, &self.server, 1, took);
            }
        } else if let Some(sent) = reply.sent.filter(|_| reply.is_timed) {
            check_duration(&self.env, &self.server, 0, sent.elapsed());
        }
        let fine = !frame.is_error();
        if fine {
            self.server.state.is_authenticated = Some(true);
        }
        match &reply.kind {
            _ if reply.in_transaction && fine => self.own_elements.note_queued(),
            ReplyKind::Multi | ReplyKind::AssumedMulti => {
                self.server.state.takes_multi = fine;
                if fine {
                    self.own_elements = OwnElements::default();
                }
            }
            ReplyKind::Naming(_) => self.server.state.takes_multi = false,
            _ => {}
        }
        match &reply.kind {
            ReplyKind::AuthProbe => {
                // Any other error shows that the client is authenticated.
                self.server.state.is_authenticated = Some(!frame.starts_with(b"-NOAUTH"));
            }
            ReplyKind::ClientId => self.server.state.client_id = Some(frame.integer()),
            ReplyKind::AssumedMulti => self.note_assumed_multi(reply.request.ends, fine),
            ReplyKind::Quit => self.is_ending = true,
            ReplyKind::Blocking { unblocking: Some(_) } if !fine => {
                self.tell_why_unblocked(
                    &reply,
                    self.last.writes_in_module(&reply) && frame.is_broken_off(),
                );
            }
            ReplyKind::Multi if fine => self.profile.transaction = Some(Transaction::default()),
            ReplyKind::Discard if fine => self.profile.end_transaction(),
            ReplyKind::Reset if fine => {
                self.profile.reset();
                self.server.state.reset();
                // `RESET` has logged the connection out.
                if let Some(credentials) = self.env.gate.settings.credentials() {
                    self.send_own(ReplyKind::Login, &credentials.current().auth());
                }
            }
            ReplyKind::Login if !fine => {
                let listener = self.env.listener();
                paced!(
                    warn,
                    listener,
                    "the store refuses upstream.credentials after RESET; the connection ends"
                );
                self.is_ending = true;
            }
            ReplyKind::Monitor if fine => self.server.state.is_monitor = true,
            ReplyKind::Naming(naming) if fine => {
                for change in &naming.changes {
                    self.profile.identity.apply(change);
                }
                if naming.login.is_some() {
                    self.server.state.login.clone_from(&naming.login);
                }
                if naming.checked.is_some() {
                    self.profile.login.clone_from(&naming.checked);
                }
                if naming.hello {
                    self.server.state.is_resp3 = frame.kind() == b'%';
                }
            }
            ReplyKind::Naming(naming) => {
                for change in &naming.changes {
                    self.profile.identity.refuse(change);
                }
            }
            // Other commands, and those that have failed, change nothing.
            _ => {}
        }
        match self.last.may_still_run(&reply, frame) {
            true => self.leave_running(reply),
            false => reply.request.flight.settle(),
        }
    }

    /// `response_timeout` is over, and the server may still work on the first command.
    pub(super) fn note_timeout(&self) {
        let is_write = |first: &&PendingReply<'_>| first.is_fenced_write() && !first.kind.is_blocking();
        if let Some(sent) = self.pending.first().filter(is_write).and_then(|first| first.sent) {
            check_duration(&self.env, &self.server, 1, sent.elapsed());
        }
    }

    /// Notes a message, a confirmation, or another push of RESP3.
    fn note_unasked(&mut self, frame: &Frame) -> Result<(), End> {
        if let Some(kind) = frame.word().and_then(SubscriptionKind::of) {
            let state = &mut self.server.state;
            state
                .subscriptions
                .note(kind, frame.integer().unwrap_or_default());
            state.is_authenticated = Some(true);
            if let Some(reply) = self.pending.confirm(kind) {
                if reply.sent.is_none() {
                    // The server has replied to a command that it has not got. So the next replies can't be
                    // matched to commands.
                    return Err(End::Lost(Reason::UpstreamFailed));
                }
                reply.request.flight.settle();
            }
        }
        self.give_own_answers();
        Ok(())
    }

    /// Gives the client the gate's own answers, if it is their turn. A reply of the server that has begun is
    /// finished first.
    pub fn give_own_answers(&mut self) {
        while self.server.is_between_replies()
            && let Some((answer, is_wanted)) = self.pending.next_own()
        {
            if answer == QUEUED {
                self.own_elements.note_fence();
            }
            if is_wanted {
                self.client.reply(&answer);
            }
        }
    }

    /// Writes replies to the client's socket.
    pub fn give_replies(&mut self) -> Result<bool, End> {
        let was_full = !self.client.takes_replies();
        let moved = self.client.write();
        if was_full && self.client.takes_replies() {
            // The server's replies were not read meanwhile, so its time begins again.
            self.server.heard_at = Some(Instant::now());
            self.server.resumed_at = self.server.heard_at;
        }
        if self.client.is_gone {
            // The session goes on only for the replies to writes that were sent (S8).
            if !self.pending.has_committed_write() {
                return Err(End::Gone);
            }
            self.pending.unblock();
        }
        Ok(moved)
    }
}

/// Warns if so many `fenced` writes are slow, and have no proof. With 0, it only notes the time of an observed write.
/// The time in which their replies have waited for the client doesn't count.
#[inline]
fn check_duration(env: &Env<'_>, server: &Server, fenced: u64, took: Duration) {
    let of_store = || server.resumed_at.map_or(took, |at| at.elapsed().min(took));
    if fenced == 0 {
        env.gate.traffic.note_write_time(of_store());
    } else if !(server.is_provable && env.gate.settings.keys.upstream.proof) {
        env.gate.check_duration(fenced, of_store(), env.peer.ip);
    }
}

/// Checks that the server agrees on whether the command stands in a transaction: there it is queued or
/// refused, and elsewhere it is never queued. If they disagree, nothing more may be sent.
fn check_transaction(reply: &PendingReply<'_>, frame: &Frame) -> Result<(), End> {
    let queued = frame.starts_with(QUEUED);
    if queued == reply.in_transaction || reply.in_transaction && frame.is_error() {
        return Ok(());
    }
    paced!(
        warn,
        "the store and the gate disagree on whether a command is a part of a transaction"
    );
    Err(End::Lost(Reason::UpstreamFailed))
}
