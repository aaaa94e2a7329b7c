//! Keeps a ledger's thread from beginning a commit while a caller is still submitting changes that belong together.

use std::time::Duration;

use parking_lot::RwLock;

/// The callers share it, and the ledger's thread waits for them.
#[derive(Debug, Default)]
pub(super) struct SubmitBarrier(RwLock<()>);

impl SubmitBarrier {
    /// See [`super::Ledger::together`].
    pub(super) fn during(&self, submit: &mut dyn FnMut()) {
        // It fails only if the thread already waits for others. This caller never waits.
        let _gathering = self.0.try_read();
        submit();
    }

    /// Blocks until the present callers have finished. They need microseconds, unless their thread doesn't get to run.
    pub(super) fn wait(&self, longest: Duration) {
        drop(self.0.try_write_for(longest));
    }
}
