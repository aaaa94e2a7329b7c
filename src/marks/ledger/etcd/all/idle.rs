//! Which marks no gate has used for one `forget_after`. Nothing here talks to etcd, or keeps a name.
//!
//! A mark's revision shows when it was written. For each leave, this keeps four bytes of the resource's hash. If two
//! resources share them, a mark only stays longer.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::decide::proof::ResourceId;

pub(super) struct IdleTracker {
    pub after: Duration,
    /// The oldest first. They reach back for `after` at least, once so much time has passed.
    periods: VecDeque<IdlePeriod>,
}

struct IdlePeriod {
    /// etcd had this revision before `began`.
    revision: i64,
    began: Instant,
    left: Vec<u32>,
    /// How many entries of `left` are in order.
    sorted: usize,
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

    /// Begins a period, and drops those that are too old. False if no mark can be idle yet.
    pub(super) fn begin_period(&mut self, revision: i64, now: Instant) -> bool {
        if let Some(last) = self.periods.back_mut() {
            last.sort();
            last.left.shrink_to_fit();
        }
        self.periods.push_back(IdlePeriod {
            revision,
            began: now,
            left: Vec::new(),
            sorted: 0,
        });
        let old = self
            .periods
            .partition_point(|period| now - period.began >= self.after);
        self.periods.drain(..old.saturating_sub(1));
        old > 0
    }

    /// A gate has used the resource until now.
    pub(super) fn record_use(&mut self, id: ResourceId) {
        if let Some(period) = self.periods.back_mut() {
            period.left.push(short_hash(id));
            // A few resources that are left again and again take little room.
            if period.left.len() > 2 * period.sorted {
                period.sort();
            }
        }
    }

    /// Whether a mark of this revision was written long enough ago.
    pub(super) fn is_old(&self, revision: i64) -> bool {
        self.periods
            .front()
            .is_some_and(|period| revision <= period.revision)
    }

    /// Whether a gate has left the resource too recently.
    pub(super) fn was_used(&mut self, id: ResourceId) -> bool {
        self.periods.iter_mut().any(|period| {
            period.sort();
            period.left.binary_search(&short_hash(id)).is_ok()
        })
    }
}

impl IdlePeriod {
    fn sort(&mut self) {
        if self.sorted < self.left.len() {
            // This sort is quick if only the end is new.
            self.left.sort();
            self.left.dedup();
            self.sorted = self.left.len();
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
        let (mut idleness, start, id) = (
            IdleTracker::new(Duration::from_secs(4)),
            Instant::now(),
            ResourceId::of("a"),
        );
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
