//! Tracks which marks (each resource's highest token) no gate has used for one `forget_after`, so that they can be
//! deleted from etcd. It does no I/O.
//!
//! A mark's revision in etcd shows when the mark was written. Each time that a gate *leaves* a resource (stops using
//! it), the tracker keeps four bytes of the hash of the resource's name. If two hashes collide, a mark only stays
//! longer.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::decide::proof::ResourceId;

pub(super) struct IdleTracker {
    /// The `forget_after` of the marks.
    pub(crate) after: Duration,
    /// The oldest period comes first. Together they cover at least `after`, once that much time has passed.
    periods: VecDeque<IdlePeriod>,
}

struct IdlePeriod {
    /// etcd had this revision before `began`.
    revision: i64,
    began: Instant,
    /// The short hashes of the resources that gates have left in this period.
    left: Vec<u32>,
    /// How many entries at the start of `left` are sorted.
    sorted_len: usize,
}

impl IdleTracker {
    pub(super) fn new(after: Duration) -> IdleTracker {
        IdleTracker {
            after,
            periods: VecDeque::new(),
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        !self.periods.is_empty()
    }

    /// Begins a period, and drops those that are too old. Returns false if it is too early for any mark to be idle.
    pub(super) fn begin_period(&mut self, revision: i64, now: Instant) -> bool {
        if let Some(last) = self.periods.back_mut() {
            last.sort();
            last.left.shrink_to_fit();
        }
        self.periods.push_back(IdlePeriod {
            revision,
            began: now,
            left: Vec::new(),
            sorted_len: 0,
        });
        let old = self
            .periods
            .partition_point(|period| now - period.began >= self.after);
        self.periods.drain(..old.saturating_sub(1));
        old > 0
    }

    /// Records that a gate has used the resource until now.
    pub(super) fn record_use(&mut self, id: ResourceId) {
        if let Some(period) = self.periods.back_mut() {
            period.left.push(short_hash(id));
            // Sorting removes duplicates, so resources that are left again and again take little memory.
            if period.left.len() > 2 * period.sorted_len {
                period.sort();
            }
        }
    }

    /// Whether a mark with this revision was written at least `after` ago.
    pub(super) fn is_old(&self, revision: i64) -> bool {
        self.periods
            .front()
            .is_some_and(|period| revision <= period.revision)
    }

    /// Whether a gate has left the resource so recently that its mark must stay.
    pub(super) fn was_used(&mut self, id: ResourceId) -> bool {
        self.periods.iter_mut().any(|period| {
            period.sort();
            period.left.binary_search(&short_hash(id)).is_ok()
        })
    }
}

impl IdlePeriod {
    fn sort(&mut self) {
        if self.sorted_len < self.left.len() {
            // The stable sort is fast if only the end is unsorted.
            self.left.sort();
            self.left.dedup();
            self.sorted_len = self.left.len();
        }
    }
}

fn short_hash(ResourceId([a, b, c, d, ..]): ResourceId) -> u32 {
    u32::from_be_bytes([a, b, c, d])
}

#[cfg(test)]
mod tests {
    use super::{Duration, IdleTracker, Instant, ResourceId};

    #[test]
    fn a_write_and_a_leave_count_for_the_whole_time_and_at_most_one_period_more() {
        let mut idleness = IdleTracker::new(Duration::from_secs(4));
        let start = Instant::now();
        let id = ResourceId::of("a");
        for second in 0..9_u8 {
            let may_forget =
                idleness.begin_period(10 * i64::from(second), start + Duration::from_secs(second.into()));
            if second == 2 {
                (0..1000).for_each(|_| idleness.record_use(id));
            }
            assert_eq!(may_forget, second >= 4);
            assert_eq!(idleness.is_old(11), second >= 6);
            assert_eq!(idleness.was_used(id), (2..7).contains(&second));
            assert!(!idleness.was_used(ResourceId::of("b")));
            assert!(idleness.periods.iter().all(|period| period.left.capacity() < 10));
        }
    }
}
