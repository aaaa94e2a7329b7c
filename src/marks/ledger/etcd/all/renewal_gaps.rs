//! Tracks gaps between this gate's lease renewals, to decide how soon it may declare another gate dead (retire it).
//!
//! If this gate has lately lost etcd, the other gates have probably lost it too. Their expired leases then don't
//! mean that they are dead, so they get a longer grace period.

use std::time::Duration;

use crate::base::Moment;

/// The timing of the renewals of the lease on this gate's key `all:alive/ID`.
#[derive(Clone, Copy, Debug)]
pub(super) struct RenewalGaps {
    ttl: Duration,
    renewed_at: Moment,
    /// The first renewal after the latest gap.
    regained_at: Option<Moment>,
}

impl RenewalGaps {
    /// Starts to track a lease of `ttl` that was granted at `now`.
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

    /// How long another gate may be without a lease before this gate retires it.
    pub(super) fn grace(&self, now: Moment) -> Duration {
        let long = 2 * self.ttl;
        let is_lately_back = self.regained_at.is_some_and(|at| now.since(at) < long);
        match self.has_gap(now) || is_lately_back {
            true => long,
            false => GRACE,
        }
    }

    /// A failover from a hanging member of etcd to the next one takes half a lease. That must not count as a gap.
    fn has_gap(&self, now: Moment) -> bool {
        now.since(self.renewed_at) > self.ttl * 3 / 5
    }
}

/// The usual grace period. etcd can revoke all leases at once by mistake, so the other gates get time for new ones.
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
