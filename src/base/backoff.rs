//! Exponential backoff with jitter, for the pauses between retries. The backoff keeps one instance from flooding
//! a server. The jitter spreads the requests of many instances that have lost a server at the same time.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Pauses that double each time, up to a bound.
#[derive(Debug)]
pub(crate) struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) fn new(first: Duration, max: Duration) -> Backoff {
        Backoff {
            first,
            max,
            next: first,
        }
    }

    /// Begins again with the first pause.
    pub(crate) fn reset(&mut self) {
        self.next = self.first;
    }

    /// The next pause, with jitter: between 0.5 and 1.5 times its nominal length.
    pub(crate) fn next(&mut self) -> Duration {
        let pause = self.next;
        self.next = (pause * 2).min(self.max);
        Backoff::jittered(pause)
    }

    /// The pause for a loop that also runs while nothing fails. A success resets the backoff and gives the first
    /// pause. A failure gives the next pause.
    pub(crate) fn pause_after<T, E>(&mut self, outcome: &Result<T, E>) -> Duration {
        if outcome.is_err() {
            return self.next();
        }
        self.reset();
        self.first
    }

    /// A random time between 0.5 and 1.5 times `wait`.
    pub(crate) fn jittered(wait: Duration) -> Duration {
        // Each `RandomState` has different keys, which are seeded by the operating system.
        let part = RandomState::new().hash_one(wait) % 1000;
        wait / 2 + wait * u32::try_from(part).expect("less than 1000") / 1000
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Backoff;

    #[test]
    fn pauses_grow_to_their_bound_and_begin_again() {
        let ms = Duration::from_millis;
        let mut pause = Backoff::new(ms(100), ms(1000));
        let mut bases = vec![];
        for _ in 0..6 {
            bases.push(pause.next);
            let taken = pause.next();
            let base = *bases.last().unwrap();
            assert!(taken >= base / 2 && taken < base * 3 / 2, "{taken:?} of {base:?}");
        }
        assert_eq!(bases, [ms(100), ms(200), ms(400), ms(800), ms(1000), ms(1000)]);
        pause.reset();
        assert_eq!(pause.next, ms(100));
    }
}
