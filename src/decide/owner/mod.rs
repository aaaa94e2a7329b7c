//! Leader election for gates of which only one is active. They share one *ledger*: the etcd in which each resource's
//! highest token is stored. The *owner* is the instance that may admit writes.
//!
//! This module decides for how long an instance is sure to be the owner, how long it waits after a take-over, and
//! what the outcome of a transaction means. Time is passed in, and nothing here talks to the ledger.
//!
//! This is the lease of Gray and Cheriton (SOSP 1989), judged by its holder. The holder counts the lease from
//! before it sent its request, on a clock that also runs while the machine is suspended. So it stops before the
//! ledger can let another instance in.
//!
//! The ledger may end a lease early, and its holder learns that only at its next renewal. So the next owner
//! doesn't trust the end of a lease: it waits for the whole of it again, on its own clock ([`OwnerOverlap`]).

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod kill_deadline;
mod outcome;
mod overlap;

use std::time::Duration;

pub(crate) use self::kill_deadline::{KILL_GRACE, KillDeadline};
pub use self::outcome::{AttemptOutcome, MarkWriteAttempt, Revision, StoredMark, judge};
pub use self::overlap::OwnerOverlap;
use crate::base::Moment;

/// Where all gates are active, the other gates declare a gate dead after this long without a heartbeat.
pub(crate) const ALIVE_TTL_MAX: Duration = Duration::from_secs(5);
/// The holder leaves the last tenth of a lease unused, because two clocks may run at different speeds. A real
/// clock drifts by far less.
const MARGIN_DIVISOR: u32 = 10;
/// The longest unused part of a lease. For a lease of one minute, this still allows for clocks that differ by 1.6 %.
const MARGIN_MAX: Duration = Duration::from_secs(1);

/// The moment until which the holder may rely on a lease. The holder sent its request at `sent_at` or later, and
/// the ledger granted `ttl`.
///
/// The ledger counts the lease from the arrival of the request, which is no earlier than `sent_at`. So this
/// moment comes before the ledger lets another instance in, as long as the holder's clock is not slower than
/// the ledger's by more than the margin.
#[must_use]
pub fn valid_until(sent_at: Moment, ttl: Duration) -> Moment {
    sent_at.plus(ttl.saturating_sub(margin(ttl)))
}

/// The part of a lease of `ttl` that the holder leaves unused.
#[must_use]
pub fn margin(ttl: Duration) -> Duration {
    (ttl / MARGIN_DIVISOR).min(MARGIN_MAX)
}

/// For how long this instance is sure to be the owner.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LeaseValidity {
    until: Moment,
    expired: bool,
}

/// A change of the [`LeaseValidity`], by a renewal or by the passing of time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValidityChange {
    /// This instance is not sure any more that it is the owner: it must reset all connections to the backend.
    /// The lease may still live.
    Lapsed,
    /// This instance is sure again. The lease is the same, so no other instance was the owner meanwhile.
    Regained,
}

impl LeaseValidity {
    /// The validity after the ledger has granted a lease of `ttl`, for a request that was sent at `sent_at`.
    #[must_use]
    pub fn granted(sent_at: Moment, ttl: Duration) -> LeaseValidity {
        LeaseValidity {
            until: valid_until(sent_at, ttl),
            expired: false,
        }
    }

    /// The moment until which this instance is sure to be the owner.
    #[must_use]
    pub fn until(&self) -> Moment {
        self.until
    }

    /// Whether the owner may send bytes of a token-checked request now.
    #[must_use]
    pub fn holds(&self, now: Moment) -> bool {
        !self.expired && now < self.until
    }

    /// Records that the ledger has renewed the lease for `ttl`, for a request that was sent at `sent_at`. A late
    /// response to an older request never shortens the time.
    ///
    /// Call [`LeaseValidity::check_expiry`] with the same `now` first, so that no expiry is missed.
    #[must_use]
    pub fn renewed(&mut self, sent_at: Moment, ttl: Duration, now: Moment) -> Option<ValidityChange> {
        self.until = self.until.max(valid_until(sent_at, ttl));
        if self.expired && now < self.until {
            self.expired = false;
            return Some(ValidityChange::Regained);
        }
        None
    }

    /// Checks whether the validity has expired by `now`. Each expiry is reported once.
    #[must_use]
    pub fn check_expiry(&mut self, now: Moment) -> Option<ValidityChange> {
        if !self.expired && now >= self.until {
            self.expired = true;
            return Some(ValidityChange::Lapsed);
        }
        None
    }
}

/// The *marker*: the ledger's record of the latest owner's run. It tells the next owner whether that run has stopped
/// cleanly.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RunMarker {
    /// True if no write of an earlier run can still take effect: the latest run was stopped cleanly, or there
    /// was none.
    pub clean: bool,
    /// How long a write of an earlier run may still take effect after that run's end. Zero if there was none.
    pub settle_after: Duration,
}

impl Default for RunMarker {
    /// The marker of a ledger that was never used.
    fn default() -> RunMarker {
        RunMarker {
            clean: true,
            settle_after: Duration::ZERO,
        }
    }
}

/// How a new owner begins, so that writes of a crashed owner settle first (S10 in `contributing/design.md`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TakeOverPlan {
    /// How long the owner admits no new, higher token. The time counts from the response to the transaction that made
    /// this instance the owner.
    pub hold: Duration,
    /// What that transaction writes, together with the owner's key.
    pub marker: RunMarker,
}

/// Plans the take-over by an instance with this `settle_after`. `found` is the ledger's marker, or `None` if the
/// ledger is new.
#[must_use]
pub fn take_over(found: Option<RunMarker>, settle_after: Duration) -> TakeOverPlan {
    let recovery_wait = match found {
        Some(marker) if !marker.clean => marker.settle_after.max(settle_after),
        Some(_) | None => Duration::ZERO,
    };
    TakeOverPlan {
        hold: recovery_wait,
        marker: RunMarker {
            clean: false,
            // If this owner ends before its wait is over, the next one has to wait as long as this one.
            settle_after: recovery_wait.max(settle_after),
        },
    }
}

/// The marker that the owner writes once its wait after an unclean run is over.
#[must_use]
pub fn settled_in(settle_after: Duration) -> RunMarker {
    RunMarker {
        clean: false,
        settle_after,
    }
}

/// The marker that the owner writes when it deletes its key. `settled` means that none of its writes can still take
/// effect, and that no wait after a crash runs. Otherwise the result is `None`, and the stored marker stays.
#[must_use]
pub fn at_the_end(settled: bool, settle_after: Duration) -> Option<RunMarker> {
    settled.then_some(RunMarker {
        clean: true,
        settle_after,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        LeaseValidity, RunMarker, ValidityChange, at_the_end, margin, settled_in, take_over, valid_until,
    };
    use crate::base::Moment;

    const TTL: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Moment {
        Moment(seconds * 1_000_000_000)
    }

    fn marker(clean: bool, seconds: u64) -> RunMarker {
        RunMarker {
            clean,
            settle_after: Duration::from_secs(seconds),
        }
    }

    #[test]
    fn a_lease_counts_from_before_it_was_asked_for_and_ends_before_the_stores() {
        assert_eq!(valid_until(at(100), TTL), at(129));
        assert_eq!(margin(Duration::from_secs(2)), Duration::from_millis(200));
        assert_eq!(valid_until(at(100), Duration::ZERO), at(100));
    }

    #[test]
    fn an_expiry_is_seen_once_and_ended_by_a_renewal_alone() {
        let mut validity = LeaseValidity::granted(at(0), TTL);
        assert!(validity.holds(at(28)));
        assert_eq!(validity.check_expiry(at(28)), None);
        assert!(!validity.holds(at(29)), "also before anybody looked");
        assert_eq!(validity.check_expiry(at(29)), Some(ValidityChange::Lapsed));
        assert_eq!(validity.check_expiry(at(40)), None);
        assert_eq!(validity.renewed(at(1), TTL, at(40)), None, "that one is over too");
        assert!(
            !validity.holds(at(29)),
            "a clock that is read late lets nothing through"
        );
        assert_eq!(
            validity.renewed(at(41), TTL, at(42)),
            Some(ValidityChange::Regained)
        );
        assert!(validity.holds(at(42)));
    }

    #[test]
    fn a_response_to_an_older_request_shortens_nothing() {
        let mut validity = LeaseValidity::granted(at(10), TTL);
        assert_eq!(validity.renewed(at(5), TTL, at(12)), None);
        assert_eq!(validity.until(), at(39));
    }

    #[test]
    fn the_larger_wait_counts_and_is_left_to_the_next() {
        let own = Duration::from_secs(5);
        for (found, recovery_wait, left) in [
            (None, 0, 5),
            (Some(marker(true, 60)), 0, 5),
            (Some(marker(false, 60)), 60, 60),
            (Some(marker(false, 1)), 5, 5),
        ] {
            let begun = take_over(found, own);
            assert_eq!(begun.hold, Duration::from_secs(recovery_wait), "{found:?}");
            assert_eq!(begun.marker, marker(false, left), "{found:?}");
        }
        assert_eq!(settled_in(own), marker(false, 5));
        assert_eq!(at_the_end(true, own), Some(marker(true, 5)));
        assert_eq!(at_the_end(false, own), None);
    }
}
