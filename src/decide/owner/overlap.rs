//! Computes for how long an earlier owner may still send writes after another instance has taken over. The *owner*
//! is the one active gate among several. It holds a key in the shared ledger (etcd) under a lease.
//!
//! A vanished key doesn't prove that its owner has stopped: an operator may have deleted it, or the ledger may have
//! ended the lease early. But after each renewal of its lease, an owner checks that its key is still there. It uses the
//! renewed lease only then. So the old owner stops sending within one lease length after the take-over.
//!
//! The *marker* ([`RunMarker`]) is the record that each owner leaves in the ledger. It is `clean` if that owner has
//! stopped in order, and then there is no overlap.

use std::time::Duration;

use super::RunMarker;
use crate::base::Moment;

/// The time after a take-over in which an earlier owner may not know yet that it has lost the ownership. The wait
/// for its last writes (S10 in `contributing/design.md`) begins only after this time.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct OwnerOverlap {
    until: Moment,
}

impl OwnerOverlap {
    /// How long the overlap lasts for an instance that finds the marker `found`, or none in a new ledger.
    ///
    /// `recorded` is the lease length that is stored with the marker. Older versions store none. Then the larger of two
    /// lengths counts: `observed`, the length seen on the old owner's lease, and `own`, this instance's lease length.
    #[must_use]
    pub fn length(
        found: Option<RunMarker>,
        recorded: Option<Duration>,
        observed: Duration,
        own: Duration,
    ) -> Duration {
        match found {
            Some(marker) if !marker.clean => recorded.unwrap_or(observed.max(own)),
            Some(_) | None => Duration::ZERO,
        }
    }

    /// An overlap of this length, for a take-over whose response came at `answered_at`.
    #[must_use]
    pub fn since(answered_at: Moment, length: Duration) -> OwnerOverlap {
        OwnerOverlap {
            until: answered_at.plus(length),
        }
    }

    /// The lease length to store with the marker while this owner may send writes under a lease of length `own`. If
    /// this owner stops before the overlap ends, the next owner has to wait for the rest.
    #[must_use]
    pub fn to_record(&self, own: Duration, now: Moment) -> Duration {
        self.left(now).max(own)
    }

    /// What is left of the overlap. An owner that sends no more writes stores this in place of its own lease length.
    #[must_use]
    pub fn left(&self, now: Moment) -> Duration {
        self.until.since(now)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{OwnerOverlap, RunMarker};
    use crate::base::Moment;

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn only_an_owner_that_has_not_said_that_it_stopped_is_waited_for() {
        let marker = |clean| {
            let settle_after = seconds(1);
            Some(RunMarker { clean, settle_after })
        };
        for (found, recorded, observed, length) in [
            (None, None, 60, 0),
            (marker(true), None, 60, 0),
            (marker(false), Some(0), 60, 0),
            (marker(false), Some(5), 60, 5),
            (marker(false), Some(90), 0, 90),
            (marker(false), None, 60, 60),
            (marker(false), None, 5, 30),
        ] {
            let counted = OwnerOverlap::length(found, recorded.map(seconds), seconds(observed), seconds(30));
            assert_eq!(counted, seconds(length), "{found:?} {recorded:?} {observed}");
        }
    }

    #[test]
    fn the_rest_of_an_overlap_is_left_to_the_next_owner() {
        let at = |time| Moment(0).plus(seconds(time));
        let overlap = OwnerOverlap::since(at(100), seconds(60));
        assert_eq!(overlap.to_record(seconds(5), at(110)), seconds(50));
        assert_eq!(overlap.to_record(seconds(5), at(158)), seconds(5));
        assert_eq!(overlap.left(at(158)), seconds(2));
        assert_eq!(overlap.left(at(200)), Duration::ZERO);
    }
}
