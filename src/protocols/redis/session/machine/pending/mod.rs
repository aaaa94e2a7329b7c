//! The queue of replies that a Redis client still has to get, in the order of its commands. RESP has no request ids, so
//! only this order matches a reply to its command.
//!
//! Each entry says whether its reply comes from the server or from the gate. It holds the command's flight (its permit to
//! be sent), and a new lock holder waits for that flight until the reply arrives. The requests are in the outbox in the
//! same order, without gaps, and each entry knows the range of offsets of its request.

mod blocked;
mod reply;
mod runs;
mod short;
#[cfg(test)]
mod tests;
mod window;

use std::collections::{HashSet, VecDeque};
use std::ops::Range;
use std::time::Instant;

pub(crate) use self::reply::{
    IdentityChange, IdentityCommand, PendingReply, QUEUED, ReloadExposure, ReplyKind, STILL_COMING,
};
use self::runs::RunFollowers;
use self::window::PipelineWindow;
use super::flight::MachineFlight;
use crate::protocols::redis::command::SubscriptionKind;
use crate::wire::resp::ReplySummary;

/// The queue of pending replies.
#[derive(Debug)]
pub(crate) struct PendingReplies<F> {
    queue: VecDeque<PendingReply<F>>,
    followers: RunFollowers,
    window: PipelineWindow,
    /// The number of entries at the front for which nothing has to be sent any more.
    sent: usize,
    /// The size of the gate's own replies. It is reset only when the queue is empty, so it may be too high meanwhile.
    own_bytes: usize,
}

/// How many bytes of the gate's own replies may wait behind the server's replies.
const OWN_BYTES_MAX: usize = 256 * 1024;

impl<F> Default for PendingReplies<F> {
    fn default() -> Self {
        PendingReplies {
            queue: VecDeque::new(),
            followers: RunFollowers::default(),
            window: PipelineWindow::default(),
            sent: 0,
            own_bytes: 0,
        }
    }
}

impl<F: MachineFlight> PendingReplies<F> {
    /// Adds an entry for the request at these offsets in the outbox. Its flight is unfenced.
    #[inline(always)]
    pub(crate) fn push(&mut self, kind: ReplyKind, range: Range<u64>) -> &mut PendingReply<F> {
        self.queue
            .push_back_mut(PendingReply::new(kind, F::unfenced(), range))
    }

    /// Adds a plain reply, if `admit` admits its flight. `admit` also gets the flight of the entry before.
    #[inline(always)] // so that the entry, which is large, is built in its place and not copied
    pub(crate) fn push_if(
        &mut self,
        range: Range<u64>,
        admit: impl FnOnce(&mut F, Option<&F>) -> bool,
    ) -> Option<&mut PendingReply<F>> {
        let new = || PendingReply::new(ReplyKind::Plain, F::unfenced(), range);
        self.queue.extend(std::iter::once_with(new));
        let mut flights = self.queue.iter_mut().map(|reply| &mut reply.flight);
        let flight = flights.next_back()?;
        if !admit(flight, flights.next_back().as_deref()) {
            self.queue.pop_back();
            return None;
        }
        self.queue.back_mut()
    }

    /// Adds a reply of the gate's own.
    pub(crate) fn push_own(&mut self, own_reply: Vec<u8>, muted: bool) {
        self.own_bytes += own_reply.len();
        self.push(ReplyKind::Own(own_reply), 0..0).muted = muted;
    }

    /// Puts a reply of the gate's own at the front, in place of the entry that was just taken from there.
    pub(crate) fn push_own_first(&mut self, own_reply: Vec<u8>) {
        let reply = PendingReply::new(ReplyKind::Own(own_reply), F::unfenced(), 0..0);
        self.queue.push_front(reply);
        self.sent += 1;
    }

    /// Notes where the last request ends: it has now come whole from the client.
    pub(crate) fn end_last_at(&mut self, ends: u64) {
        if let Some(last) = self.queue.back_mut() {
            last.range.end = ends;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.is_window_full() || self.own_bytes >= OWN_BYTES_MAX
    }

    pub(crate) fn first(&self) -> Option<&PendingReply<F>> {
        self.queue.front()
    }

    pub(crate) fn last(&self) -> Option<&PendingReply<F>> {
        self.queue.back()
    }

    /// Whether the next command has to wait for the last reply.
    pub(crate) fn ends_with_barrier(&self) -> bool {
        self.queue.back().is_some_and(|last| last.kind.is_barrier())
    }

    /// Whether all requests were sent, and none of them blocks or changes the connection.
    pub(crate) fn is_steady(&self) -> bool {
        self.sent == self.queue.len() && !self.ends_with_barrier() && !self.window.has_borrowed()
    }

    /// Whether any reply of the server is to come.
    pub(crate) fn awaits_server(&self) -> bool {
        self.queue.iter().any(|reply| reply.kind.is_from_server())
    }

    /// Where the oldest request begins that has no reply.
    pub(crate) fn unanswered_from(&self) -> Option<u64> {
        let oldest = self.queue.iter().find(|reply| reply.kind.is_from_server());
        oldest.map(|oldest| oldest.range.start)
    }

    /// Whether no reply of the server is to come behind the first one.
    pub(crate) fn awaits_only_first(&self) -> bool {
        !self.queue.iter().skip(1).any(|reply| reply.kind.is_from_server())
    }

    /// Whether the server may have got a fenced write to which it has not replied.
    pub(crate) fn has_committed_write(&self) -> bool {
        let mut flights = self.queue.iter().map(|reply| &reply.flight);
        flights.any(|flight| flight.is_fenced_write() && flight.is_committed())
    }

    // ---- requests

    /// The flights and the offsets of the requests that were not sent whole.
    #[inline]
    pub(crate) fn unsent(&mut self) -> impl Iterator<Item = (&mut F, Range<u64>)> {
        let unsent = self.queue.range_mut(self.sent..);
        let requests = unsent.filter(|reply| reply.kind.is_from_server());
        requests.map(|reply| (&mut reply.flight, reply.range.clone()))
    }

    /// Notes that the server's socket has taken `sent` bytes in all. Returns true if the server had nothing to do
    /// before, so that its `response_timeout` begins now.
    pub(crate) fn record_sent(&mut self, sent: u64, now: Instant) -> bool {
        let mut earlier = self.queue.range(..self.sent);
        let was_idle = !earlier.any(|reply| reply.kind.is_from_server());
        let mut has_request = false;
        while let Some(reply) = self.queue.get_mut(self.sent) {
            if reply.kind.is_from_server() {
                if reply.range.end > sent {
                    break;
                }
                reply.sent = Some(now);
                has_request = true;
            }
            if reply.followers > 0 {
                self.record_run_sent(self.sent, sent);
            }
            self.sent += 1;
        }
        was_idle && has_request
    }

    /// The first entry whose request was not sent whole.
    pub(crate) fn next_unsent(&self) -> Option<&PendingReply<F>> {
        self.queue.get(self.next_unsent_index()?)
    }

    fn next_unsent_index(&self) -> Option<usize> {
        (self.sent..self.queue.len()).find(|index| self.queue[*index].kind.is_from_server())
    }

    /// The first entry whose request was not sent whole and may not be sent any more.
    pub(crate) fn first_stale(&self) -> Option<&PendingReply<F>> {
        let mut unsent = self.queue.range(self.sent..);
        unsent.find(|reply| !reply.flight.is_current())
    }

    /// Replaces the first request that was not sent whole by this reply for the client. No byte of the request may have
    /// been sent. Returns its offsets: the caller has to remove these bytes from the outbox.
    pub(crate) fn refuse_next(&mut self, own_reply: Vec<u8>) -> Option<Range<u64>> {
        let index = self.next_unsent_index()?;
        let reply = &mut self.queue[index];
        let range = reply.range.clone();
        self.own_bytes += own_reply.len();
        reply.kind = ReplyKind::Own(own_reply);
        // Dropping the old flight ends it, because it has not committed.
        reply.flight = F::unfenced();
        self.shift_request_offsets(index + 1, |later| later - (range.end - range.start));
        Some(range)
    }

    /// Adds an entry for a request of the gate that was put at these offsets, in front of all unsent ones.
    pub(crate) fn put_first(&mut self, range: Range<u64>) {
        let index = self.next_unsent_index().unwrap_or(self.queue.len());
        self.shift_request_offsets(index, |later| later + (range.end - range.start));
        let reply = PendingReply::new(ReplyKind::Ignored, F::unfenced(), range);
        self.queue.insert(index, reply);
    }

    fn shift_request_offsets(&mut self, from: usize, moved: impl Fn(u64) -> u64) {
        for later in self.queue.range_mut(from..) {
            if later.kind.is_from_server() {
                later.range.start = moved(later.range.start);
                // A request that is still coming from the client has no end yet.
                if later.range.end != STILL_COMING {
                    later.range.end = moved(later.range.end);
                }
            }
        }
    }

    /// The entries behind the last `MULTI`, from back to front.
    pub(crate) fn behind_multi(&mut self) -> impl Iterator<Item = &mut PendingReply<F>> {
        let backwards = self.queue.iter_mut().rev();
        backwards.take_while(|reply| !matches!(reply.kind, ReplyKind::AssumedMulti))
    }

    /// The server has refused a `MULTI`. So the entries at the front, which followed it, become ordinary commands.
    pub(crate) fn dissolve_transaction(&mut self) {
        for reply in &mut self.queue {
            match reply.kind {
                ReplyKind::Multi | ReplyKind::AssumedMulti => break,
                ReplyKind::Exec => reply.kind = ReplyKind::Plain,
                _ => reply.in_transaction = false,
            }
        }
    }

    /// Gives the first request that was not sent whole another flight.
    pub(crate) fn replace_next_flight(&mut self, mut flight: F) {
        if let Some(index) = self.next_unsent_index() {
            if self.queue[index].kind.is_blocking() {
                flight.count_as_idle();
            }
            self.queue[index].flight = flight;
        }
    }

    /// Drops the first entry whose request was not sent whole, and all entries behind it.
    pub(crate) fn drop_unsent(&mut self) {
        if let Some(index) = self.next_unsent_index() {
            self.forget_unsent_followers();
            self.queue.truncate(index);
        }
    }

    /// Drops the last entry, if its request is still coming from the client.
    pub(crate) fn drop_incomplete_last(&mut self) {
        if self
            .queue
            .back()
            .is_some_and(|last| last.range.end == STILL_COMING)
        {
            self.queue.pop_back();
            self.sent = self.sent.min(self.queue.len());
        }
    }

    pub(crate) fn clear(&mut self) {
        self.queue.clear();
        self.followers = RunFollowers::default();
        self.sent = 0;
    }

    // ---- replies

    /// Takes the first entry, whose reply has come whole. `None` if another reply to the same command is to
    /// come.
    pub(crate) fn complete_first(&mut self, frame: &ReplySummary) -> Option<PendingReply<F>> {
        if let ReplyKind::ShardSubscriptions { confirmed, failed } = &mut self.queue.front_mut()?.kind
            && !*confirmed
            && !*failed
            && frame.is_error()
        {
            // The reply to the PING is still to come.
            *failed = true;
            return None;
        }
        self.window.record_replies(1);
        self.pop_follower().or_else(|| self.pop())
    }

    /// Notes that the server has confirmed a subscription. Returns the command if that was its last
    /// confirmation.
    pub(crate) fn confirm(&mut self, confirmed_kind: SubscriptionKind) -> Option<PendingReply<F>> {
        match &mut self.queue.front_mut()?.kind {
            ReplyKind::ShardSubscriptions { confirmed, .. } => *confirmed = true,
            ReplyKind::Subscriptions { kind, left } if *kind == confirmed_kind => {
                *left -= 1;
                if *left == 0 {
                    return self.pop();
                }
            }
            _ => {}
        }
        None
    }

    #[inline]
    pub(crate) fn begins_with_own(&self) -> bool {
        self.first().is_some_and(|first| !first.kind.is_from_server())
    }

    /// Takes the first entry if it is a reply of the gate's own. The flag is false if `CLIENT REPLY` has muted it.
    pub(crate) fn pop_own_reply(&mut self) -> Option<(Vec<u8>, bool)> {
        let first = self.queue.front_mut()?;
        let ReplyKind::Own(own_reply) = &mut first.kind else {
            return None;
        };
        Some((std::mem::take(own_reply), !self.pop()?.muted))
    }

    /// Takes the first entry.
    pub(crate) fn pop(&mut self) -> Option<PendingReply<F>> {
        let first = self.queue.pop_front();
        self.followers.count -= first.as_ref().map_or(0, |first| first.followers as usize);
        self.sent = self.sent.saturating_sub(1);
        if self.queue.is_empty() {
            self.own_bytes = 0;
        }
        first
    }

    /// The flights for which the session has to notice a higher token. This is the next unsent write, which can still
    /// be cancelled, or else a blocked write. If the client reads no replies, sent writes count too, once for each
    /// resource. `is_paused` says that the next write has been stopped already.
    pub(crate) fn flights_to_watch(&self, takes_replies: bool, is_paused: bool) -> impl Iterator<Item = &F> {
        let is_write = |reply: &&PendingReply<F>| reply.is_fenced_write();
        let next = self.next_unsent().filter(|_| !is_paused).filter(is_write);
        let blocked = || self.first().filter(|_| self.is_blocked()).filter(is_write);
        let mut seen = HashSet::with_hasher(foldhash::fast::FixedState::default());
        let unread = self.queue.range(..if takes_replies { 0 } else { self.sent });
        let unread = unread.filter(is_write).filter(move |reply| {
            let mut resources = reply.resources.iter();
            resources.any(|resource| seen.insert(resource.as_claim().name))
        });
        let watched = next.or_else(blocked).into_iter().chain(unread);
        watched.map(|reply| &reply.flight)
    }

    /// Consumes the queue, and returns the entries that still have no reply.
    pub(crate) fn into_entries(self) -> impl Iterator<Item = PendingReply<F>> {
        self.queue.into_iter()
    }
}
