//! Keeps the thread that stores tokens durably (the ledger's thread) from starting a commit while a caller is still
//! submitting changes that belong together, such as the new tokens of one Redis pipeline. They then share one commit.

use std::time::Duration;

use parking_lot::RwLock;

/// Callers hold the read lock while they submit. The ledger's thread waits for the write lock.
#[derive(Debug, Default)]
pub(super) struct SubmitBarrier(RwLock<()>);

impl SubmitBarrier {
    /// See [`super::Ledger::together`].
    pub(super) fn during(&self, submit: &mut dyn FnMut()) {
        // This fails only if the ledger's thread already waits for other callers. A caller never waits.
        let _gathering = self.0.try_read();
        submit();
    }

    /// Blocks until the current callers have finished. They need microseconds, unless their thread isn't scheduled.
    pub(super) fn wait(&self, longest: Duration) {
        drop(self.0.try_write_for(longest));
    }
}
