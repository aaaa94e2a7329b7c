//! Finds the blocking command, such as `BLPOP`, in a Redis session's queue of pending replies, and marks it when the gate
//! has to unblock it. The queue has at most one, because the session takes no further command behind it.

use std::time::Instant;

use super::{MachineFlight, PendingReplies, PendingReply, ReplyKind};
use crate::protocols::redis::session::machine::blocked::{BlockingCommand, UnblockStage};

impl<F: MachineFlight> PendingReplies<F> {
    /// The command that may block. Only the gate's own replies and its probe can stand behind it.
    #[inline]
    pub(crate) fn blocking(&self) -> Option<&PendingReply<F>> {
        let mut ends = self.first().into_iter().chain(self.last());
        ends.find(|reply| reply.kind.is_blocking())
    }

    pub(crate) fn first_blocked_mut(&mut self) -> Option<&mut BlockingCommand> {
        match &mut self.queue.front_mut()?.kind {
            ReplyKind::Blocking(blocked) => Some(blocked),
            _ => None,
        }
    }

    /// Whether the server has got a command that may block for ever, and the gate does not try to end it yet.
    pub(crate) fn is_blocked(&self) -> bool {
        let first = self.first().filter(|_| self.sent > 0);
        first.is_some_and(|first| first.kind.is_blocking()) && self.unblocking_since().is_none()
    }

    /// Since when the gate has been trying to unblock the first command, if it is trying.
    pub(crate) fn unblocking_since(&self) -> Option<Instant> {
        self.first()?.kind.blocked()?.unblocking_since()
    }

    /// Marks the blocked command, if there is one, as to be unblocked from now on.
    pub(crate) fn unblock(&mut self, now: Instant) {
        if self.is_blocked()
            && let Some(blocked) = self.first_blocked_mut()
        {
            match &mut blocked.stage {
                UnblockStage::Probing { since, .. } => *since = Some(now),
                stage => *stage = UnblockStage::Unblocking { since: now },
            }
        }
    }
}
