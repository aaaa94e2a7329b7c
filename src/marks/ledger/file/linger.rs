//! Group commit for the file in which a gate stores each resource's highest token. While the writing thread is busy, a
//! small commit waits (lingers) a moment for more changes.
//!
//! The clients that one commit has answered send their next higher tokens one after the other. If the first of them
//! started a commit alone, the others would wait for two commits. So a commit waits for as many changes as the last one
//! had, but for no longer than the last one took. A single client never waits, and neither does a change after idle
//! time.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Counts submitted and committed changes. Only the ledger's thread may call [`CommitLinger::wait`].
#[derive(Default)]
pub(super) struct CommitLinger {
    counts: Mutex<LingerCounts>,
    has_enough: Condvar,
}

#[derive(Default)]
struct LingerCounts {
    submitted: u64,
    /// The number of changes in all commits so far.
    committed: u64,
    /// The next commit waits until `submitted` reaches this number, or until this time.
    expected: Option<(u64, Instant)>,
}

impl CommitLinger {
    /// Records that a change was queued.
    pub(super) fn record_change(&self) {
        let mut counts = self.counts.lock();
        counts.submitted += 1;
        if counts
            .expected
            .is_some_and(|(expected, _)| counts.submitted == expected)
        {
            self.has_enough.notify_one();
        }
    }

    /// Records a commit that had this many changes and has taken `took`.
    pub(super) fn record_commit(&self, changes: usize, took: Duration) {
        let mut counts = self.counts.lock();
        counts.committed += changes as u64;
        let expected = counts.committed + changes.min(FULL_BATCH) as u64;
        counts.expected = (changes > 1).then(|| (expected, Instant::now() + took.min(WAIT_MAX)));
    }

    /// Blocks until the next commit should begin.
    pub(super) fn wait(&self) {
        let mut counts = self.counts.lock();
        if let Some((expected, until)) = counts.expected {
            let is_small = |counts: &mut LingerCounts| counts.submitted < expected;
            self.has_enough.wait_while_until(&mut counts, is_small, until);
        }
    }
}

/// A commit with this many changes never waits.
const FULL_BATCH: usize = 8;
const WAIT_MAX: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::{CommitLinger, Duration, FULL_BATCH, Instant, WAIT_MAX};

    #[test]
    fn a_commit_waits_for_as_many_changes_as_the_last_one_had_and_not_for_long() {
        let linger = CommitLinger::default();
        let missing_after = |changes: usize| {
            (0..changes).for_each(|_| linger.record_change());
            linger.record_commit(changes, Duration::from_secs(3600));
            let counts = linger.counts.lock();
            counts.expected.map(|(expected, _)| expected - counts.submitted)
        };
        let start = Instant::now();
        assert_eq!(
            [1, 500, 3].map(missing_after),
            [None, Some(FULL_BATCH as u64), Some(3)]
        );
        linger.wait();
        assert!(start.elapsed() >= WAIT_MAX);
    }
}
