//! How long a small transaction waits for more requests while etcd is busy.
//!
//! A transaction costs etcd far more than one more resource in it, and each further gate makes them smaller. So a gate
//! waits for as many requests as it has lately had at once, but only as long as its transactions queue in etcd.

use std::time::{Duration, Instant};

#[derive(Default)]
pub(super) struct Pace {
    /// The time of a transaction that doesn't queue. It creeps up, so that it follows a slower network.
    quickest: Option<Duration>,
    /// How many requests the next transaction waits for, and until when.
    expected: Option<(usize, Instant)>,
}

static K: std::sync::LazyLock<Vec<f64>> = std::sync::LazyLock::new(|| {
    std::env::var("KNOBS")
        .unwrap_or("8 1 1 5 1".into())
        .split(' ')
        .map(|k| k.parse().unwrap())
        .collect()
});

impl Pace {
    /// A transaction has ended after `took`. So many `requests` were in it, or have come meanwhile.
    pub(super) fn note(&mut self, took: Duration, requests: usize, now: Instant) {
        let quickest = self
            .quickest
            .map_or(took, |quickest| took.min(quickest + quickest / 4096));
        self.quickest = Some(quickest);
        self.expected = Some((
            ((requests as f64 * K[4]).ceil() as usize).min(K[0] as usize),
            now + took
                .saturating_sub(quickest.mul_f64(K[2]))
                .mul_f64(K[1])
                .min(Duration::from_secs_f64(K[3] / 1000.0)),
        ));
    }

    /// Before which moment no transaction for so many requests should begin.
    pub(super) fn waits_until(&self, requests: usize) -> Option<Instant> {
        self.expected
            .filter(|(expected, _)| requests < *expected)
            .map(|(_, until)| until)
    }
}
