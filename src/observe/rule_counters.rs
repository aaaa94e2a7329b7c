//! The request counters of each rule, and their encoding as metrics. A configuration can have thousands of rules, so
//! the counters are compact: those of one rule share their labels, and each thread keeps its cells for a rule together.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::{DECISIONS, RequestDecision};
use crate::base::per_thread::PerThread;

/// The counters of all rules since the start.
#[derive(Clone, Debug, Default)]
pub(super) struct RuleCounters(Arc<Mutex<HashMap<RuleLabels, RuleCounts>>>);

#[derive(PartialEq, Eq, Hash, Debug)]
struct RuleLabels {
    listener: Box<str>,
    name: Box<str>,
    mode: &'static str,
}

/// The counters of one rule.
#[derive(Clone, Debug, Default)]
pub(super) struct RuleCounts(Arc<PerThread<RuleCells>>);

#[derive(Debug, Default)]
struct RuleCells {
    by_decision: [AtomicU64; DECISIONS.len()],
    unfenced_writes: AtomicU64,
}

/// The metric with a counter for each rule and decision.
#[derive(Debug)]
pub(super) struct RequestsMetric(pub(super) RuleCounters);

/// The metric with each rule's writes that had no token.
#[derive(Debug)]
pub(super) struct UnfencedWritesMetric(pub(super) RuleCounters);

impl RuleCounters {
    /// Returns a rule's counters, and creates them if they are new. A rule keeps its counters through a reload.
    pub(super) fn of(&self, listener: &str, rule: &str, mode: &'static str) -> RuleCounts {
        let rule = RuleLabels {
            listener: listener.into(),
            name: rule.into(),
            mode,
        };
        self.0.lock().entry(rule).or_default().clone()
    }
}

impl RuleCounts {
    #[inline]
    pub(super) fn add(&self, decision: RequestDecision, n: u64) {
        self.0.local().by_decision[decision as usize].fetch_add(n, Ordering::Relaxed);
    }

    pub(super) fn add_unfenced(&self, n: u64) {
        self.0.local().unfenced_writes.fetch_add(n, Ordering::Relaxed);
    }

    pub(super) fn get(&self, decision: RequestDecision) -> u64 {
        self.total(|cells| &cells.by_decision[decision as usize])
    }

    pub(super) fn unfenced(&self) -> u64 {
        self.total(|cells| &cells.unfenced_writes)
    }

    fn total(&self, cell: impl Fn(&RuleCells) -> &AtomicU64) -> u64 {
        self.0
            .iter()
            .map(|cells| cell(cells).load(Ordering::Relaxed))
            .sum()
    }
}

impl RuleLabels {
    fn labels(&self) -> [(&'static str, &str); 3] {
        [
            ("listener", &self.listener),
            ("rule", &self.name),
            ("mode", self.mode),
        ]
    }
}

impl EncodeMetric for RequestsMetric {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (rule, counts) in self.0.0.lock().iter() {
            let [listener, name, mode] = rule.labels();
            for (decision, word) in DECISIONS {
                let labels = [listener, name, mode, ("decision", word)];
                encode_count(&mut encoder, &labels, counts.get(decision))?;
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Counter
    }

    fn is_empty(&self) -> bool {
        self.0.0.lock().is_empty()
    }
}

impl EncodeMetric for UnfencedWritesMetric {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (rule, counts) in self.0.0.lock().iter() {
            encode_count(&mut encoder, &rule.labels(), counts.unfenced())?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Counter
    }

    fn is_empty(&self) -> bool {
        self.0.0.lock().is_empty()
    }
}

fn encode_count(encoder: &mut MetricEncoder<'_>, labels: &[(&str, &str)], count: u64) -> fmt::Result {
    encoder
        .encode_family(&labels)?
        .encode_counter::<NoLabelSet, _, u64>(&count, None)
}
