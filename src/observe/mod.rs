//! Observability: metrics, the log and the event stream. This file has the metrics' names, labels and counters.
//!
//! A resource's name is never a label, and each label has a closed set of values. Counting is one atomic
//! addition. The text is only built when a client scrapes the metrics.

mod counter;
mod cuts;
pub mod events;
mod forgetting;
mod histogram;
mod lock_services;
pub mod log;
mod owner;
mod progress;
mod rate_limit;
pub(crate) mod recent;
pub(crate) mod record;
mod refusals;
mod rule_counters;
pub(crate) mod statement;
pub(crate) mod tls;
mod upstream_health;
mod upstreams;
mod warnings;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry, Unit};

use self::counter::RequestCounter;
pub(crate) use self::cuts::CutReason;
pub(crate) use self::events::{EventBus, UpstreamChange, UpstreamState};
use self::forgetting::ForgettingMetrics;
pub(crate) use self::histogram::DurationHistogram;
pub(crate) use self::lock_services::LockHealth;
pub(crate) use self::owner::{OwnerMetrics, OwnershipChange, instance};
pub(crate) use self::progress::ProgressLine;
pub(crate) use self::rate_limit::{LogRateLimiter, paced};
use self::recent::RecentActivity;
use self::refusals::{RaiseLogLimiter, RefusalLogLimiter};
use self::rule_counters::{RequestsMetric, RuleCounters, RuleCounts, UnfencedWritesMetric};
pub(crate) use self::tls::{NO_LISTENER, TlsFileMetrics, TlsMetrics, TlsSide};
use self::upstream_health::UpstreamHealth;
pub(crate) use self::upstream_health::{SlotOccupancy, UpstreamFailures, UpstreamLevels};
use self::upstreams::UpstreamMetrics;
pub(crate) use self::warnings::{ListenerWarnings, UncomparedWrite};
use crate::base::Reason;
use crate::decide::proof::ProbeFinding;

/// What the gate decided about a request: the label `decision` of `fencegate_requests_total`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestDecision {
    /// Let through; its token was the highest seen.
    Admitted,
    /// Let through; the request was the first with a new highest token.
    Raised,
    /// Refused: a higher token was seen.
    Stale,
    /// Refused: no token came.
    Missing,
    /// Refused: the token or the request is invalid or ambiguous.
    Malformed,
    /// Refused: no rule allows it.
    Unmatched,
    /// Refused for now: older writes are draining, the token can't be stored, or the gate is on standby or overloaded.
    Unavailable,
    /// Let through without a token check.
    Passed,
}

impl RequestDecision {
    /// How a refusal is counted. `None` for a failure of the backend, since that request was counted when it
    /// was admitted.
    #[must_use]
    pub(crate) fn of(reason: Reason) -> Option<RequestDecision> {
        match reason {
            Reason::StaleToken => Some(RequestDecision::Stale),
            Reason::MissingToken => Some(RequestDecision::Missing),
            Reason::MalformedToken
            | Reason::AmbiguousPath
            | Reason::MethodOverride
            | Reason::BadRequest
            | Reason::UnknownToken
            | Reason::StepTooLarge => Some(RequestDecision::Malformed),
            Reason::UnmatchedWrite | Reason::NotAllowed | Reason::WrongLock | Reason::UpgradeRefused => {
                Some(RequestDecision::Unmatched)
            }
            Reason::Draining | Reason::StoreUnavailable | Reason::NotOwner | Reason::Overloaded => {
                Some(RequestDecision::Unavailable)
            }
            Reason::UpstreamUnreachable | Reason::UpstreamFailed | Reason::UpstreamTimeout => None,
        }
    }
}

const DECISIONS: [(RequestDecision, &str); 8] = [
    (RequestDecision::Admitted, "admitted"),
    (RequestDecision::Raised, "raised"),
    (RequestDecision::Stale, "stale"),
    (RequestDecision::Missing, "missing"),
    (RequestDecision::Malformed, "malformed"),
    (RequestDecision::Unmatched, "unmatched"),
    (RequestDecision::Unavailable, "unavailable"),
    (RequestDecision::Passed, "passed"),
];

/// The counters of one rule, or of the requests that no rule matches.
#[derive(Clone, Debug)]
pub struct DecisionCounters {
    counts: RuleCounts,
    /// The listener's warnings. A listener has several `DecisionCounters`, and uses this field only in the last one.
    pub(crate) warnings: Arc<ListenerWarnings>,
    /// The failures of the store. All rules of a listener share these counters.
    pub(crate) upstream_failures: UpstreamFailures,
}

impl DecisionCounters {
    /// The name of each decision, and how often it was made.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        DECISIONS
            .into_iter()
            .map(|(decision, name)| (name, self.counts.get(decision)))
    }

    /// How many writes went through without a token.
    #[must_use]
    pub(crate) fn unfenced_writes(&self) -> u64 {
        self.counts.unfenced()
    }

    /// Counts one request.
    pub(crate) fn count(&self, decision: RequestDecision) {
        self.counts.add(decision, 1);
    }

    /// Counts `n` requests.
    pub(crate) fn count_many(&self, decision: RequestDecision, n: u64) {
        self.counts.add(decision, n);
    }

    /// Counts `n` writes that pass without a token.
    pub(crate) fn count_many_unfenced(&self, n: u64) {
        self.count_many(RequestDecision::Passed, n);
        self.counts.add_unfenced(n);
    }

    /// Counts a request that is refused for this reason. With `observed` the rule only observes, and the
    /// request goes through.
    pub(crate) fn count_refused(&self, reason: Reason, observed: bool) {
        match RequestDecision::of(reason) {
            Some(decision) => self.count(decision),
            None => self.upstream_failures.count(reason),
        }
        if observed && reason == Reason::MissingToken {
            self.count_unfenced();
        }
    }

    /// Counts a request that goes through without a token check. With `unfenced_write`, this also calls
    /// [`DecisionCounters::count_unfenced`].
    pub(crate) fn count_unchecked(&self, unfenced_write: bool) {
        self.count(RequestDecision::Passed);
        if unfenced_write {
            self.count_unfenced();
        }
    }

    /// Counts a write that goes through without a token, either although its rule expects a token, or because no rule
    /// matches it. The request's decision is counted separately.
    pub(crate) fn count_unfenced(&self) {
        self.counts.add_unfenced(1);
    }
}

/// Names and values of a metric's labels.
type MetricLabels<const N: usize> = [(&'static str, String); N];

/// All metrics of the process.
#[derive(Debug)]
pub struct Metrics {
    registry: Mutex<Registry>,
    rules: RuleCounters,
    uncompared_writes: Family<MetricLabels<1>, RequestCounter>,
    slow_writes: Family<MetricLabels<1>, RequestCounter>,
    /// When a gate last started while no token was stored at all, in seconds since 1970.
    pub(crate) empty_start: Gauge,
    failed_logins: Family<MetricLabels<2>, RequestCounter>,
    in_flight: Gauge,
    in_doubt: Gauge,
    fences: Gauge,
    observed: Gauge,
    /// The time from the arrival of a higher token until it is stored durably and may write.
    pub(crate) drain_seconds: DurationHistogram,
    /// The time of one durable write of marks (the resources' highest tokens), however many marks it has.
    pub(crate) commit_seconds: DurationHistogram,
    /// The time from sending a write's last byte to the end of the backend's response.
    pub upstream_seconds: DurationHistogram,
    /// The metrics of TLS.
    pub tls: TlsMetrics,
    /// Whether this instance is the active gate, and how often that has changed.
    pub owner: OwnerMetrics,
    /// Whether the lock services answer.
    pub locks: LockHealth,
    upstreams: UpstreamMetrics,
    upstream_health: UpstreamHealth,
    /// The event stream, for its subscribers.
    pub(crate) events: EventBus,
    /// The latest refusals, and the latest changes of marks.
    pub(crate) recent: RecentActivity,
    pub(crate) forgetting: ForgettingMetrics,
    /// What stores have answered when the gate asked whether an old session is gone.
    probe_results: Family<MetricLabels<1>, Counter>,
    refusals: Mutex<RefusalLogLimiter>,
    raises: Mutex<RaiseLogLimiter>,
    /// Log lines that could not be written.
    dropped_lines: Counter,
    last_reload_successful: Gauge,
}

/// The values of gauges at the moment when a client asks for the metrics.
#[derive(Clone, Copy, Debug)]
pub struct GaugeLevels {
    /// Admitted writes that have not ended.
    pub in_flight: i64,
    /// Writes whose response is lost.
    pub in_doubt: i64,
    /// Resources whose state is in memory.
    pub fences: i64,
    /// Resources that have a highest token from a rule in observe mode.
    pub observed: i64,
    /// Whether this instance may let fenced requests through.
    pub owner: bool,
    /// Log lines that could not be written since the start.
    pub dropped_lines: u64,
}

impl Default for Metrics {
    fn default() -> Self {
        Metrics::new()
    }
}

impl Metrics {
    /// All metrics, at zero.
    #[must_use]
    pub fn new() -> Metrics {
        let mut registry = Registry::with_prefix("fencegate");
        // The text has the metrics in this order.
        let rules = RuleCounters::default();
        registry.register(
            "requests",
            "Requests by what was decided",
            RequestsMetric(rules.clone()),
        );
        registry.register(
            "unfenced_writes",
            "Writes that were forwarded without the token that their rule reads, or that match no rule",
            UnfencedWritesMetric(rules.clone()),
        );
        let metrics = Metrics {
            rules,
            uncompared_writes: register(
                &mut registry,
                "uncompared_writes",
                "Writes that carried a token and were forwarded without a fence",
            ),
            slow_writes: register(
                &mut registry,
                "slow_writes",
                "Writes without proof that the store has not answered within settle_after",
            ),
            empty_start: register_seconds(
                &mut registry,
                "empty_start_timestamp",
                "When a gate last began with these marks while they were empty; 0 if unknown",
            ),
            failed_logins: register(
                &mut registry,
                "failed_logins",
                "Connections and requests that a listener's allow or clients have refused",
            ),
            in_flight: register(
                &mut registry,
                "in_flight_writes",
                "Admitted writes that have not ended",
            ),
            in_doubt: register(
                &mut registry,
                "in_doubt_writes",
                "Writes whose answer is lost and that may still take effect",
            ),
            fences: register(&mut registry, "fences", "Fences in memory"),
            observed: register(
                &mut registry,
                "observed_fences",
                "Resources that have a mark from a rule in observe mode",
            ),
            drain_seconds: register_seconds(
                &mut registry,
                "drain",
                "From a higher token's arrival until its mark is open",
            ),
            commit_seconds: register_seconds(&mut registry, "store_commit", "One commit of the marks"),
            upstream_seconds: register_seconds(
                &mut registry,
                "upstream",
                "From the commit point to the end of the answer",
            ),
            dropped_lines: register(
                &mut registry,
                "log_lines_dropped",
                "Log lines that could not be written: the disk was full, or the reader slow or gone",
            ),
            last_reload_successful: register(
                &mut registry,
                "config_last_reload_successful",
                "1 if the configuration that was read last is in use, 0 if it was refused",
            ),
            tls: TlsMetrics::register(&mut registry),
            owner: OwnerMetrics::register(&mut registry),
            locks: LockHealth::register(&mut registry),
            upstreams: UpstreamMetrics::register(&mut registry),
            upstream_health: UpstreamHealth::register(&mut registry),
            forgetting: ForgettingMetrics::register(&mut registry),
            probe_results: register(
                &mut registry,
                "proof_findings",
                "What stores have said about old sessions",
            ),
            raises: Mutex::default(),
            events: EventBus::default(),
            recent: RecentActivity::default(),
            refusals: Mutex::default(),
            registry: Mutex::new(registry),
        };
        metrics.reloaded(true);
        for finding in ProbeFinding::LABELS {
            metrics.probe_result_counter(finding);
        }
        metrics
    }

    pub(crate) fn count_failed_login(&self, listener: &str, reason: &'static str) {
        let labels = [("listener", listener.to_owned()), ("reason", reason.to_owned())];
        self.failed_logins.get_or_create(&labels).inc();
    }

    /// The counters of a rule; `rule` is empty for the requests that no rule matches.
    #[must_use]
    pub fn decisions(&self, listener: &str, rule: &str, mode: &'static str) -> DecisionCounters {
        let labels = [("listener", listener.to_owned())];
        let uncompared = self.uncompared_writes.get_or_create_owned(&labels);
        let slow = self.slow_writes.get_or_create_owned(&labels);
        DecisionCounters {
            counts: self.rules.of(listener, rule, mode),
            warnings: Arc::new(ListenerWarnings::new(listener, uncompared, slow)),
            upstream_failures: self.upstream_health.failures(listener),
        }
    }

    /// Counts a new answer of a store to the question whether an old session is gone.
    pub(crate) fn count_finding(&self, finding: &ProbeFinding) {
        self.probe_result_counter(finding.label()).inc();
    }

    fn probe_result_counter(&self, word: &str) -> Counter {
        self.probe_results
            .get_or_create_owned(&[("finding", word.to_owned())])
    }

    /// Records whether the latest configuration was accepted.
    pub(crate) fn reloaded(&self, successful: bool) {
        self.last_reload_successful.set(i64::from(successful));
    }

    /// Whether the latest configuration was accepted.
    #[must_use]
    pub(crate) fn last_reload_successful(&self) -> bool {
        self.last_reload_successful.get() == 1
    }

    /// The text of all metrics.
    #[must_use]
    pub fn text(&self, levels: GaugeLevels, format: MetricsFormat) -> String {
        self.in_flight.set(levels.in_flight);
        self.in_doubt.set(levels.in_doubt);
        self.fences.set(levels.fences);
        self.observed.set(levels.observed);
        self.owner.set(levels.owner);
        self.dropped_lines
            .inner()
            .store(levels.dropped_lines, Ordering::Relaxed);
        let mut text = String::new();
        let registry = self.registry.lock();
        match format {
            MetricsFormat::OpenMetrics => text::encode(&mut text, &registry),
            MetricsFormat::Prometheus => prometheus_text::encode(&mut text, &registry),
        }
        .expect("writing to a String can't fail");
        text
    }
}

/// Registers a new metric at zero.
fn register<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

/// Registers a new metric whose unit is the second.
fn register_seconds<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register_with_unit(name, help, Unit::Seconds, metric.clone());
    metric
}

/// The format of the metrics' text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetricsFormat {
    /// OpenMetrics 1.0.0.
    OpenMetrics,
    /// The text format of Prometheus, 0.0.4.
    Prometheus,
}

impl MetricsFormat {
    /// The value of `Content-Type`.
    #[must_use]
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            MetricsFormat::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            MetricsFormat::Prometheus => prometheus_text::CONTENT_TYPE,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{DECISIONS, GaugeLevels, Metrics, MetricsFormat, RequestDecision};

    const LEVELS: GaugeLevels = GaugeLevels {
        in_flight: 1,
        in_doubt: 2,
        fences: 3,
        observed: 0,
        owner: true,
        dropped_lines: 0,
    };

    #[test]
    fn each_decision_is_counted_under_its_own_name() {
        for (at, (decision, _)) in DECISIONS.iter().enumerate() {
            assert_eq!(*decision as usize, at);
        }
        let metrics = Metrics::new();
        let rule = metrics.decisions("store", "bucket", "enforce");
        rule.count(RequestDecision::Stale);
        rule.count(RequestDecision::Stale);
        let text = metrics.text(LEVELS, MetricsFormat::OpenMetrics);
        let line =
            r#"fencegate_requests_total{listener="store",rule="bucket",mode="enforce",decision="stale"} 2"#;
        assert!(text.contains(line), "{text}");
        assert!(text.contains("fencegate_in_doubt_writes 2"), "{text}");
    }

    #[test]
    fn a_duration_counts_in_its_bucket_and_all_larger_ones() {
        let metrics = Metrics::new();
        metrics.drain_seconds.observe(Duration::from_millis(3));
        let text = metrics.text(LEVELS, MetricsFormat::Prometheus);
        for line in [
            r#"fencegate_drain_seconds_bucket{le="0.0025"} 0"#,
            r#"fencegate_drain_seconds_bucket{le="0.005"} 1"#,
            "fencegate_drain_seconds_count 1",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn the_last_bucket_counts_every_duration_in_both_formats() {
        let metrics = Metrics::new();
        metrics.drain_seconds.observe(Duration::from_secs(3600));
        for format in [MetricsFormat::OpenMetrics, MetricsFormat::Prometheus] {
            let text = metrics.text(LEVELS, format);
            let last = r#"fencegate_drain_seconds_bucket{le="+Inf"} 1"#;
            assert!(text.contains(last), "{text}");
        }
    }
}
