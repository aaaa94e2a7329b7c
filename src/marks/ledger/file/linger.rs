//! Lets a small commit wait a moment for more changes while the store is busy.
//!
//! The clients that one commit has answered come back with their next raises one after the other. If the first of them
//! began a commit alone, the others would wait for two. So a commit waits for as many changes as the last one had, but
//! only until that one's duration has passed once more. A single client never waits, and neither does an idle store.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Only the ledger's thread may wait.
#[derive(Default)]
pub(super) struct CommitLinger {
    counts: Mutex<LingerCounts>,
    has_enough: Condvar,
}

#[derive(Default)]
struct LingerCounts {
    submitted: u64,
    /// The changes of all commits so far.
    committed: u64,
    /// The next commit waits until so many have been submitted, or until that time.
    expected: Option<(u64, Instant)>,
}

impl CommitLinger {
    /// A change is in the queue.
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

    /// A commit of so many changes has ended after `took`.
    pub(super) fn record_commit(&self, changes: usize, took: Duration) {
        let mut counts = self.counts.lock();
        counts.committed += changes as u64;
        let expected = counts.committed + changes.min(FULL_BATCH) as u64;
        counts.expected = (changes > 1).then(|| (expected, Instant::now() + took.min(WAIT_MAX)));
    }

    /// Returns when the next commit should begin.
    pub(super) fn wait(&self) {
        let mut counts = self.counts.lock();
        if let Some((expected, until)) = counts.expected {
            let is_small = |counts: &mut LingerCounts| counts.submitted < expected;
            self.has_enough.wait_while_until(&mut counts, is_small, until);
        }
    }
}

/// A commit with so many changes never waits.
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
