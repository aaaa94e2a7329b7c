//! The fast path for Redis replies. It handles a series of short, plain replies such as `+OK` in one pass. It settles
//! their commands, so that no new lock holder waits for them, and removes them from the queue of pending replies. Any
//! other reply takes the general path.

use std::time::Instant;

use super::{MachineFlight, PendingReplies, ReplyKind};
use crate::wire::resp::addresses::is_redirect;
use crate::wire::resp::{ReplySummary, short_reply};

impl<F: MachineFlight> PendingReplies<F> {
    /// Settles the replies at the front of `bytes` that are short, plain and whole. The server has got `sent` bytes.
    /// Returns the length of the settled replies, and whether one of them was not an error.
    ///
    /// `time` is called with the moment at which fenced writes were sent, and with their count. For a write without a
    /// fence, it is called with the count 0.
    pub(crate) fn settle_short(
        &mut self,
        bytes: &[u8],
        sent: u64,
        mut time: impl FnMut(Instant, u64),
    ) -> (usize, bool) {
        let mut settled = 0;
        let mut has_success = false;
        let mut count = 0;
        let mut writes: Option<(Instant, u64)> = None;
        let mut oldest_unfenced = None;
        let mut followers = 0;
        for reply in &mut self.queue {
            let plain = matches!(reply.kind, ReplyKind::Plain) && !reply.muted && !reply.in_transaction;
            if !plain || reply.range.end > sent {
                break;
            }
            let mut taken = 0;
            while taken <= reply.followers
                && let Some((len, is_fine)) = plain_reply(&bytes[settled..])
            {
                settled += len;
                has_success |= is_fine;
                taken += 1;
            }
            if let (Some(sent), true) = (reply.sent, taken > 0 && reply.is_fenced_write()) {
                match &mut writes {
                    Some((at, n)) if *at == sent => *n += u64::from(taken),
                    _ => writes
                        .replace((sent, taken.into()))
                        .into_iter()
                        .for_each(|(at, n)| time(at, n)),
                }
            } else if reply.is_timed && taken > 0 {
                oldest_unfenced = oldest_unfenced.or(reply.sent);
            }
            if taken <= reply.followers {
                reply.followers -= taken;
                followers += taken as usize;
                break;
            }
            reply.flight.settle();
            count += 1;
            followers += reply.followers as usize;
        }
        self.followers.count -= followers;
        self.window.record_replies(count + followers);
        writes.into_iter().for_each(|(at, n)| time(at, n));
        oldest_unfenced.into_iter().for_each(|at| time(at, 0));
        self.sent = self.sent.saturating_sub(count);
        self.queue.drain(..count);
        if self.queue.is_empty() {
            // After `clear`, the next entries begin at the start of the ring buffer, which is still in the CPU cache.
            self.queue.clear();
            self.own_bytes = 0;
        }
        (settled, has_success)
    }
}

/// The length of a whole short reply that only settles its command, and whether it is no error.
#[inline(always)]
fn plain_reply(bytes: &[u8]) -> Option<(usize, bool)> {
    const OK: &[u8] = b"+OK\r\n";
    if bytes.starts_with(OK) {
        return Some((OK.len(), true));
    }
    let text = &bytes[..short_reply(bytes)?];
    match text {
        b"+QUEUED\r\n" => None,
        [b'-', error @ ..] => {
            (!is_redirect(error) && !ReplySummary::is_unblock_error(error)).then_some((text.len(), false))
        }
        _ => Some((text.len(), true)),
    }
}
