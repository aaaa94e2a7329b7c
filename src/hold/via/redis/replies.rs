//! Reads the Redis replies that a gate sends to the job (the user's command that `hold` runs), and matches each with
//! its Redis command.
//!
//! It reports the outcome of each command for the job's exit code, and removes the replies that the client doesn't
//! expect. A refusal of the gate is always a whole reply, and never nested in another.

use super::cluster::ClusterAddressRewriter;
use super::commands::{RedisCommandKind, RedisCommandMeta, SUBSCRIPTIONS};
use crate::clients::redis::OUTAGE_PUSH;
use crate::hold::verdict::{ConnectionEvent, JobRequest, RequestEffect, RequestFailure, RequestOutcome};
use crate::hold::via::session::RelaySession;
use crate::report::{GateRefusal, RefusalKind};
use crate::wire::report::{FENCING_PUSH, FencingStatus};
use crate::wire::resp::addresses::AwaitedReply;
use crate::wire::resp::{ReplyParser, ReplySummary, RespError, short_reply};

#[derive(Default)]
pub(super) struct RedisReplyTracker {
    replies: ReplyParser,
    /// The first bytes of the current reply. They are buffered until the reply is classified.
    start: Vec<u8>,
    /// Whether the current reply is forwarded. It is set when the reply is classified.
    disposition: Option<ReplyDisposition>,
    /// The kind of the present reply's command, once its disposition is known.
    kind: Option<RedisCommandKind>,
    addresses: ClusterAddressRewriter,
    /// The numbers of subscriptions: to channels and patterns, and to shard channels. In RESP2, a message looks
    /// like a reply.
    subscription_counts: [i64; 2],
    is_monitor: bool,
    /// The refusal of a read that has made the open transaction fail.
    aborted_by: Option<GateRefusal>,
    is_desynchronized: bool,
    /// Whether it is known yet if a gate is at the other end.
    is_gate_checked: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplyDisposition {
    Passes,
    Muted,
    /// The reply confirms a subscription, and is forwarded. It ends with the new value for this index of `subscription_counts`.
    Confirms(usize),
}

impl RedisReplyTracker {
    /// Appends the replies that the client wants to `out`. Returns how many bytes it has taken.
    pub(super) fn read(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
        session: &RelaySession<'_, RedisCommandMeta>,
    ) -> Result<usize, RespError> {
        let mut at = 0;
        while at < bytes.len() {
            if let len @ 1.. = self.take_successes(&bytes[at..], session) {
                out.extend_from_slice(&bytes[at..at + len]);
                at += len;
                continue;
            }
            let is_data = self.replies.is_between()
                && bytes[at] != b'-'
                && session.with_oldest_meta(|meta| meta.kind) == Some(RedisCommandKind::Sync);
            let (Ok((len, ends)), false) = (self.replies.read(&bytes[at..]), is_data) else {
                if is_data {
                    session.finish(RequestOutcome::Done);
                }
                self.is_desynchronized = true;
                out.append(&mut self.start);
                break;
            };
            self.start.extend_from_slice(&bytes[at..at + len]);
            at += len;
            if self.disposition.is_none() && (ends || self.start.len() > START_BYTES) {
                self.disposition = Some(self.classify(session));
            }
            if let Some(disposition) = self.disposition {
                let awaited = match self.kind {
                    Some(RedisCommandKind::Listing(listing)) => AwaitedReply::Listing(listing),
                    Some(RedisCommandKind::Multi) => AwaitedReply::Multi,
                    Some(RedisCommandKind::Exec) => AwaitedReply::Exec,
                    _ => AwaitedReply::Other,
                };
                let out = (disposition != ReplyDisposition::Muted).then_some(&mut *out);
                self.addresses.pass(&self.start, awaited, session.port, out)?;
                self.start.clear();
            }
            if ends && let Some(ReplyDisposition::Confirms(kind)) = self.disposition.take() {
                self.subscription_counts[kind] = self.replies.frame().integer().unwrap_or_default();
            }
        }
        Ok(at)
    }

    /// The fast path: reports the complete, simple, successful replies at the start of `bytes`. Returns their length.
    fn take_successes(&self, bytes: &[u8], session: &RelaySession<'_, RedisCommandMeta>) -> usize {
        let is_between = self.replies.is_between() && self.start.is_empty();
        if !is_between || !self.is_gate_checked || self.is_monitor || self.subscription_counts != [0, 0] {
            return 0;
        }
        let mut rest = bytes;
        session.finish_while(|meta| {
            let is_plain =
                matches!(meta.kind, RedisCommandKind::Plain | RedisCommandKind::Script) && !meta.is_muted;
            let is_done = is_plain && !rest.starts_with(b"-") && !rest.starts_with(b"+QUEUED\r");
            let len = short_reply(rest).filter(|_| is_done);
            rest = &rest[len.unwrap_or(0)..];
            len.is_some()
        });
        bytes.len() - rest.len()
    }

    /// Whether the rest of the connection can't be parsed as replies.
    pub(super) fn is_desynchronized(&self) -> bool {
        self.is_desynchronized
    }

    /// Reports the reply whose start is buffered, and decides whether the client gets it.
    fn classify(&mut self, session: &RelaySession<'_, RedisCommandMeta>) -> ReplyDisposition {
        self.kind = None;
        if let Some(word) = self.start.strip_prefix(FENCING_PUSH.as_bytes()) {
            // This push says whether a write is fenced. It comes before the reply to that write.
            let what = session.oldest_request_name();
            let fencing = FencingStatus::named(word.trim_ascii_end());
            session.port.report_fencing(what.unwrap_or_default(), fencing);
            if fencing == Some(FencingStatus::Exempt) {
                session.report(ConnectionEvent::Exempt);
            }
            self.is_gate_checked = true;
            return ReplyDisposition::Muted;
        }
        if self.start.starts_with(OUTAGE_PUSH.as_bytes()) {
            return self.report_outage(session);
        }
        if !self.is_gate_checked
            && !self.start.starts_with(b"-FENCED ")
            && session.with_oldest_meta(|meta| meta.has_token) == Some(true)
        {
            session.port.report_fencing("", None);
            self.is_gate_checked = true;
        }
        let frame = self.replies.frame();
        if let Some(disposition) = self.classify_push(frame, session) {
            return disposition;
        }
        let is_fine = !frame.is_error();
        let meta = session.with_oldest_meta(|meta| *meta);
        self.kind = meta.map(|meta| meta.kind);
        match self.kind {
            Some(RedisCommandKind::Reset) if is_fine => {
                (self.subscription_counts, self.is_monitor) = ([0, 0], false)
            }
            Some(RedisCommandKind::Monitor) => self.is_monitor |= is_fine,
            Some(RedisCommandKind::Multi) if is_fine => self.aborted_by = None,
            _ => {}
        }
        match self.refusal(self.kind) {
            Some(why) => self.report_refusal(why, session),
            None => self.report_reply(is_fine, session),
        }
        match meta {
            Some(RedisCommandMeta { is_muted: true, .. }) => ReplyDisposition::Muted,
            Some(_) | None => ReplyDisposition::Passes,
        }
    }

    /// Handles the push for an outage. The gate refuses all waiting commands and closes. The job sees only the close.
    fn report_outage(&mut self, session: &RelaySession<'_, RedisCommandMeta>) -> ReplyDisposition {
        self.start.drain(..OUTAGE_PUSH.len());
        if let Some(why) = self.refusal(None) {
            while !session.is_idle() {
                session.finish(RequestOutcome::Refused(session.port.refused(why.clone(), false)));
            }
        }
        match session.port.is_own() {
            true => ReplyDisposition::Passes,
            false => ReplyDisposition::Muted,
        }
    }

    /// Reports a reply that is not a refusal of the gate.
    fn report_reply(&self, is_fine: bool, session: &RelaySession<'_, RedisCommandMeta>) {
        let Some(kind) = self.kind else { return };
        let begins = |code: &str| self.start.starts_with(code.as_bytes());
        let (outcome, end_of_transaction) = match kind {
            // A gate that checks logins itself sends exactly the same errors as a server.
            _ if begins("-NOAUTH ") || begins("-WRONGPASS ") => {
                (RequestOutcome::Intercepted(RequestFailure::login()), None)
            }
            // Such a command can't have succeeded, whichever side has sent the error.
            RedisCommandKind::Unreadable => {
                let why = String::from_utf8_lossy(self.start.trim_ascii_end());
                (
                    RequestOutcome::Failed(RequestFailure::new(RefusalKind::Final, &why)),
                    None,
                )
            }
            // Each consumer of a stream tries to create the consumer group when it starts, and expects this error.
            _ if begins("-BUSYGROUP ") => (RequestOutcome::StoreError, None),
            RedisCommandKind::Exec if !is_fine => {
                (RequestOutcome::Unavailable, Some(ConnectionEvent::Aborted))
            }
            // A watched key has changed.
            RedisCommandKind::Exec if begins("*-1") || begins("_") => {
                (RequestOutcome::Unavailable, Some(ConnectionEvent::RolledBack))
            }
            RedisCommandKind::Discard | RedisCommandKind::Reset => {
                (RequestOutcome::Unavailable, Some(ConnectionEvent::RolledBack))
            }
            _ if !is_fine => (RequestOutcome::Unavailable, None),
            _ if begins("+QUEUED\r") => (RequestOutcome::Uncommitted, None),
            _ => (RequestOutcome::Done, None),
        };
        session.finish(outcome);
        if let Some(event) = end_of_transaction {
            session.report(event);
        }
    }

    /// Handles a pub/sub message, a confirmation, a line of `MONITOR` or another push. `None` for an ordinary reply.
    fn classify_push(
        &self,
        frame: &ReplySummary,
        session: &RelaySession<'_, RedisCommandMeta>,
    ) -> Option<ReplyDisposition> {
        let word = frame.word().unwrap_or_default();
        let awaited = session.with_oldest_meta(|meta| meta.kind);
        let is_awaited = matches!(awaited, Some(RedisCommandKind::Subscription(index, _)) if SUBSCRIPTIONS[usize::from(index)].as_bytes() == word);
        match awaited {
            Some(RedisCommandKind::Subscription(index, left @ 2..)) if is_awaited => {
                session.with_oldest_meta(|meta| meta.kind = RedisCommandKind::Subscription(index, left - 1));
            }
            _ if is_awaited => _ = session.finish(RequestOutcome::Done),
            _ => {}
        }
        let is_subscribed = frame.kind() == b'*' && (is_awaited || self.subscription_counts != [0, 0]);
        if is_subscribed && let Some(at) = SUBSCRIPTIONS.iter().position(|name| name.as_bytes() == word) {
            // The last two entries of `SUBSCRIPTIONS` are for shard channels.
            return Some(ReplyDisposition::Confirms(at / 4));
        }
        let is_message = is_subscribed && matches!(word, b"message" | b"pmessage" | b"smessage");
        let is_monitored = self.is_monitor && matches!(self.start[..], [b'+', b'0'..=b'9', ..]);
        (frame.is_push() || is_message || is_monitored).then_some(ReplyDisposition::Passes)
    }

    /// The reason and the detail, if the gate has refused the command.
    fn refusal(&mut self, kind: Option<RedisCommandKind>) -> Option<GateRefusal> {
        if kind == Some(RedisCommandKind::Exec) && self.start.starts_with(b"-EXECABORT") {
            return self.aborted_by.take();
        }
        let why = String::from_utf8_lossy(self.start.strip_prefix(b"-FENCED ")?.trim_ascii_end());
        let why = GateRefusal::read(&why);
        // A script may check tokens itself and imitate a refusal. But only the gate's refusals name a rule.
        let is_own = kind == Some(RedisCommandKind::Script) && why.is_for_token() && !why.names_a_rule();
        (!is_own).then_some(why)
    }

    fn report_refusal(&mut self, why: GateRefusal, session: &RelaySession<'_, RedisCommandMeta>) {
        // The gate refuses the whole connection.
        if session.is_idle() {
            let any = JobRequest::new("a command".into(), true).with(RequestEffect::SetupRequest, None);
            session.begin_request(any, RedisCommandMeta::default());
        }
        if why.is_for_token() {
            let is_read = session.with_tracker(|own| own.oldest().is_some_and(|sent| !sent.request.is_write));
            self.aborted_by = (is_read == Some(true)).then(|| why.clone());
        }
        session.finish(RequestOutcome::Refused(session.port.refused(why, false)));
    }
}

/// This is enough for the reason, the resource and the rule in a refusal.
const START_BYTES: usize = 2048;
