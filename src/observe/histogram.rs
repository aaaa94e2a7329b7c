//! A histogram of durations for the metrics. Counting a duration takes two atomic additions in the thread's own cells.
//! The histogram of `prometheus_client` would take a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use crate::base::per_thread::PerThread;

/// Upper bounds of the buckets, in microseconds. One more bucket counts all longer durations.
const BOUNDS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 10_000_000, 60_000_000,
];

/// A histogram of durations.
#[derive(Clone, Debug, Default)]
pub struct DurationHistogram(Arc<PerThread<HistogramCells>>);

#[derive(Debug, Default)]
struct HistogramCells {
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    sum_ns: AtomicU64,
}

impl DurationHistogram {
    /// Counts one duration.
    pub fn observe(&self, took: Duration) {
        self.observe_many(took, 1);
    }

    /// Counts the same duration `n` times.
    pub(crate) fn observe_many(&self, took: Duration, n: u64) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let at = BOUNDS_US.partition_point(|bound| *bound < us);
        let cells = self.0.local();
        cells.buckets[at].fetch_add(n, Ordering::Relaxed);
        cells.sum_ns.fetch_add(
            u64::try_from(took.as_nanos()).unwrap_or(0).saturating_mul(n),
            Ordering::Relaxed,
        );
    }
}

impl EncodeMetric for DurationHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
        let bound = |at: usize| BOUNDS_US.get(at).map_or(f64::INFINITY, |us| *us as f64 / 1e6);
        let total = |of: &dyn Fn(&HistogramCells) -> &AtomicU64| -> u64 {
            self.0
                .iter()
                .map(|cells| of(cells).load(Ordering::Relaxed))
                .fold(0, u64::wrapping_add)
        };
        let buckets: Vec<(f64, u64)> = (0..=BOUNDS_US.len())
            .map(|at| (bound(at), total(&|cells| &cells.buckets[at])))
            .collect();
        let count = buckets.iter().map(|(_, n)| n).sum();
        let sum = total(&|cells| &cells.sum_ns) as f64 / 1e9;
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}
