//! How far a fenced write may be sent ahead of the replies.
//!
//! When a session's packets are lost, the server goes on with the commands that have reached its host. Together they can
//! take longer than `settle_after`. If the gate can end the session, that stops them. Otherwise it keeps each fenced
//! write within one read of the server. Redis runs all commands of a read before it turns to another client, so a new
//! holder's write can't come between them. Commands behind the last fenced write don't matter.

use super::Relay;

/// Redis reads 16 KiB at once. The rest is for the gate's own commands.
const AHEAD_BYTES_MAX: u64 = 16_000;

impl Relay<'_> {
    /// The place among the bytes for the server up to which fenced writes may be sent now.
    #[inline]
    pub fn write_limit(&self) -> u64 {
        match self.server.is_killable && self.env.gate.settings.keys.upstream.proof {
            true => u64::MAX,
            false => {
                self.pending
                    .unanswered_from()
                    .unwrap_or_else(|| self.server.end())
                    + AHEAD_BYTES_MAX
            }
        }
    }

    /// Whether a fenced write has to wait for earlier replies. Its `len` is `None` if only a part of it has come.
    pub fn is_too_far_ahead(&self, len: Option<usize>) -> bool {
        let ends = self.server.end() + len.map_or(AHEAD_BYTES_MAX, |len| len as u64);
        ends > self.write_limit() && self.pending.awaits_server()
    }
}
