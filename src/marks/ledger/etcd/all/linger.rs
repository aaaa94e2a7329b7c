//! Decides how long a gate holds a small etcd transaction back (it *lingers*) to add more requests, while etcd is busy.
//!
//! A transaction costs etcd far more than one more resource in it. And the more gates share the load, the smaller
//! their transactions get. So a gate waits for as many requests as it has lately had at once, but only while its
//! transactions queue in etcd.

use std::time::{Duration, Instant};

#[derive(Default)]
pub(super) struct TransactionLinger {
    /// The latency of a transaction that doesn't queue. The estimate rises slowly, so that it adapts to a slower network.
    base_latency: Option<Duration>,
    /// How many requests the next transaction waits for, and until when.
    expected: Option<(usize, Instant)>,
}

impl TransactionLinger {
    /// Records a transaction that has taken `took`. `requests` counts those in it and those that have arrived meanwhile.
    pub(super) fn record(&mut self, took: Duration, requests: usize, now: Instant) {
        let base_latency = self
            .base_latency
            .map_or(took, |base_latency| took.min(base_latency + base_latency / 4096));
        self.base_latency = Some(base_latency);
        let wait = (4 * (took - base_latency)).min(WAIT_MAX);
        self.expected = Some((requests.min(FULL_BATCH), now + wait));
    }

    /// The estimated latency of a transaction that doesn't queue.
    pub(super) fn round_trip(&self) -> Duration {
        self.base_latency.unwrap_or_default()
    }

    /// The earliest start of a transaction with this many requests. `None` if it need not wait.
    pub(super) fn waits_until(&self, requests: usize) -> Option<Instant> {
        self.expected
            .filter(|(expected, _)| requests < *expected)
            .map(|(_, until)| until)
    }
}

/// A transaction with this many requests never waits. `benches/peers/run orders-` shows no gain from more.
pub(super) const FULL_BATCH: usize = 8;
const WAIT_MAX: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::{Duration, FULL_BATCH, Instant, TransactionLinger, WAIT_MAX};

    #[test]
    fn only_a_small_transaction_of_a_gate_with_several_clients_waits_and_only_for_a_busy_etcd() {
        let mut pace = TransactionLinger::default();
        let now = Instant::now();
        let mut wait = |millis, before, requests| {
            pace.record(Duration::from_millis(millis), before, now);
            pace.waits_until(requests)
                .map_or(Duration::ZERO, |until| until - now)
        };
        assert_eq!([wait(30, 6, 1), wait(30, 6, 1)], [Duration::ZERO; 2]);
        assert_eq!(wait(90, 6, 5), WAIT_MAX);
        assert_eq!(
            [wait(90, 6, 6), wait(90, 1, 1), wait(90, 80, FULL_BATCH)],
            [Duration::ZERO; 3]
        );
    }
}
