//! The three clocks of the program. Decisions use the monotonic [`Clock`]. Leases use [`boot_now`], which also runs
//! while the machine is suspended. Records for people use the wall clock, [`wall_ms`].
//!
//! The monotonic clock stops while the machine is suspended. That is safe where the gate waits until an old write can
//! no longer take effect, as after a crash or a lost response: such a wait can only become longer.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// A point in time, in nanoseconds since the start of its clock. Pure code gets it as an argument.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Moment(pub u64);

impl Moment {
    /// A moment that no clock reaches.
    pub(crate) const NEVER: Moment = Moment(u64::MAX);

    /// This moment plus `wait`. The sum saturates at the largest moment.
    #[must_use]
    pub fn plus(self, wait: Duration) -> Moment {
        Moment(
            self.0
                .saturating_add(u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX)),
        )
    }

    /// The time from `earlier` to this moment; zero if this moment is not later.
    #[must_use]
    pub fn since(self, earlier: Moment) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Reads the monotonic clock as [`Moment`]s.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: Instant,
}

impl Clock {
    /// A clock whose zero is now.
    #[must_use]
    #[allow(clippy::new_without_default)]
    pub(crate) fn new() -> Clock {
        Clock {
            start: Instant::now(),
        }
    }

    /// The present moment.
    #[must_use]
    pub(crate) fn now(&self) -> Moment {
        Moment(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    /// Converts a moment for functions that take an [`Instant`].
    #[must_use]
    pub(crate) fn instant(&self, moment: Moment) -> Instant {
        self.start + Duration::from_nanos(moment.0)
    }

    /// The exact reverse of [`Clock::instant`].
    pub(crate) fn moment(&self, instant: Instant) -> Moment {
        Moment::default().plus(instant.saturating_duration_since(self.start))
    }
}

/// The present moment on `CLOCK_BOOTTIME`, which also runs while the machine is suspended. Leases need this clock,
/// because the server lets them expire during a suspension too. Never compare it with the moments of a [`Clock`].
#[must_use]
pub(crate) fn boot_now() -> Moment {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = time.tv_sec.unsigned_abs();
    let nanos = time.tv_nsec.unsigned_abs();
    Moment(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
}

/// Milliseconds since 1970 on the wall clock. Use it for records that people read and for the time of a signature,
/// but never for a lease.
#[must_use]
pub(crate) fn wall_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_the_same_after_its_conversion_to_an_instant_and_back() {
        let clock = Clock::new();
        for moment in [
            Moment(0),
            Moment(1),
            Moment(999_999_999),
            clock.now(),
            Moment::NEVER,
        ] {
            assert_eq!(clock.moment(clock.instant(moment)), moment);
        }
    }
}
