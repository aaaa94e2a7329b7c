//! Whether this gate has had etcd all along. If it has not, the other gates have probably lost etcd too, and the end of
//! their leases says nothing about them.

use std::time::Duration;

use crate::base::Moment;

/// The renewals of this gate's `all:alive/ID`.
#[derive(Clone, Copy, Debug)]
pub(super) struct RenewalGaps {
    ttl: Duration,
    renewed_at: Moment,
    /// The first renewal after the latest gap.
    regained_at: Option<Moment>,
}

impl RenewalGaps {
    /// Begins with a lease of `ttl`.
    pub(super) fn new(ttl: Duration, now: Moment) -> RenewalGaps {
        RenewalGaps {
            ttl,
            renewed_at: now,
            regained_at: None,
        }
    }

    pub(super) fn renewed(self, now: Moment) -> RenewalGaps {
        RenewalGaps {
            renewed_at: now,
            regained_at: self.has_gap(now).then_some(now).or(self.regained_at),
            ..self
        }
    }

    /// For how long another gate may be without a lease before it is retired.
    pub(super) fn grace(&self, now: Moment) -> Duration {
        let long = 2 * self.ttl;
        let is_lately_back = self.regained_at.is_some_and(|at| now.since(at) < long);
        match self.has_gap(now) || is_lately_back {
            true => long,
            false => GRACE,
        }
    }

    /// The change from a member that hangs to the next one takes half a lease, and is no gap.
    fn has_gap(&self, now: Moment) -> bool {
        now.since(self.renewed_at) > self.ttl * 3 / 5
    }
}

/// etcd can end all leases at once by mistake. So a gate leaves the others time to take new ones.
const GRACE: Duration = Duration::from_millis(400);

#[cfg(test)]
mod tests {
    use super::{Duration, GRACE, Moment, RenewalGaps};

    #[test]
    fn the_grace_is_long_only_during_a_gap_and_for_two_leases_after_it() {
        let at = |second| Moment(0).plus(Duration::from_secs(second));
        let mut contact = RenewalGaps::new(Duration::from_secs(5), at(0));
        for second in 1..40 {
            if !(10..17).contains(&second) {
                contact = contact.renewed(at(second));
            }
            let expected = match second {
                13..27 => Duration::from_secs(10),
                _ => GRACE,
            };
            assert_eq!(contact.grace(at(second)), expected, "{second}");
        }
    }
}
