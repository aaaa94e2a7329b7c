//! The pipeline window of a Redis session: how many of its commands may wait for their replies at once.
//!
//! Each full window costs a round trip. But Redis keeps the replies that a client doesn't read, and a new holder waits
//! until they have passed the gate. So the window for commands whose replies may be large grows only as replies pass.

use super::{MachineFlight, PendingReplies, PendingReply};

#[derive(Debug)]
pub(super) struct PipelineWindow {
    /// The limit on commands. [`WINDOW_MAX`] applies instead after a fenced write or a command in a transaction.
    commands: usize,
    /// The limit on queue entries. Memory for entries above [`WINDOW_MIN`] is borrowed from `max_pipeline_bytes`.
    entries: usize,
}

impl Default for PipelineWindow {
    fn default() -> PipelineWindow {
        PipelineWindow {
            commands: WINDOW_MIN,
            entries: WINDOW_MIN,
        }
    }
}

impl PipelineWindow {
    #[inline]
    pub(super) fn record_replies(&mut self, count: usize) {
        self.commands = (self.commands + count * GROWTH).min(WINDOW_MAX);
    }

    #[inline]
    pub(super) fn has_borrowed(&self) -> bool {
        self.entries > WINDOW_MIN
    }
}

impl<F: MachineFlight> PendingReplies<F> {
    #[inline]
    pub(super) fn is_window_full(&self) -> bool {
        self.commands() >= WINDOW_MIN
            && (self.is_at_command_limit() || self.queue.len() >= self.window.entries)
    }

    /// Whether the limit on commands is reached.
    fn is_at_command_limit(&self) -> bool {
        let has_small_reply = self
            .last()
            .is_some_and(|last| last.is_fenced_write() || last.in_transaction);
        self.commands()
            >= if has_small_reply {
                WINDOW_MAX
            } else {
                self.window.commands
            }
    }

    /// Doubles the limit on entries if the queue has reached it, and if `borrow` grants the bytes for that.
    #[inline]
    pub(crate) fn widen(&mut self, borrow: impl FnOnce(usize) -> bool) {
        let entries = self.window.entries;
        if self.queue.len() >= entries
            && !self.is_at_command_limit()
            && borrow(entries * size_of::<PendingReply<F>>())
        {
            self.window.entries *= 2;
        }
    }

    /// Frees the borrowed memory. The queue must be empty.
    pub(crate) fn narrow(&mut self) {
        self.queue.shrink_to_fit();
        self.window.entries = WINDOW_MIN;
    }
}

const WINDOW_MIN: usize = 512;
const WINDOW_MAX: usize = 32 * 1024;
/// Each reply makes room for this many further commands.
const GROWTH: usize = 64;
