//! The metrics of each listener's connections to its store: failed requests, reachability, and how much of
//! `max_connections` is in use. They are the same for all protocols.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{MetricLabels, Metrics, register};
use crate::base::Reason;

/// The state of a listener's connections to its store, at the moment when a client asks for the metrics.
#[derive(Clone, Copy, Debug)]
pub struct UpstreamLevels {
    /// False if the last attempt to connect has failed.
    pub(crate) is_reachable: bool,
    /// The part of `max_connections` that every client can use.
    pub(crate) common: SlotOccupancy,
    /// The part that is reserved for lock holders.
    pub(crate) reserved: SlotOccupancy,
    /// How many connections the limit of open files allows to all stores together.
    pub(crate) files_max: usize,
}

/// How full a part of `max_connections` is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotOccupancy {
    /// The connections in use. Idle pooled connections don't count, because they make room on demand.
    pub(crate) in_use: usize,
    pub(crate) max: usize,
}

/// One listener's counters of what has failed at its store.
#[derive(Clone, Debug)]
pub(crate) struct UpstreamFailures {
    by_reason: [Counter; REASONS.len()],
    server_errors: Counter,
}

const REASONS: [Reason; 3] = [
    Reason::UpstreamUnreachable,
    Reason::UpstreamFailed,
    Reason::UpstreamTimeout,
];

impl UpstreamFailures {
    /// Counts a request or a session that has ended for this reason, if the reason is about the store.
    pub(crate) fn count(&self, reason: Reason) {
        if let Some(index) = REASONS.iter().position(|known| *known == reason) {
            self.by_reason[index].inc();
        }
    }

    /// Counts a response in which the store reports its own failure.
    pub(crate) fn count_server_error(&self) {
        self.server_errors.inc();
    }
}

/// The metrics of all listeners.
#[derive(Debug)]
pub(super) struct UpstreamHealth {
    failures: Family<MetricLabels<2>, Counter>,
    reachable: Family<MetricLabels<1>, Gauge>,
    connections: Family<MetricLabels<2>, Gauge>,
    connections_max: Family<MetricLabels<2>, Gauge>,
    files_max: Gauge,
}

impl UpstreamHealth {
    pub(super) fn register(registry: &mut Registry) -> UpstreamHealth {
        UpstreamHealth {
            failures: register(
                registry,
                "upstream_failures",
                "Requests and sessions that have failed at the store",
            ),
            reachable: register(
                registry,
                "upstream_reachable",
                "0 if the last attempt to connect to the store has failed, otherwise 1",
            ),
            connections: register(
                registry,
                "upstream_connections",
                "Connections to the store that a request or a session uses",
            ),
            connections_max: register(
                registry,
                "upstream_connections_max",
                "The shares of max_connections",
            ),
            files_max: register(
                registry,
                "upstream_files_max",
                "How many connections the limit of open files allows to all stores together",
            ),
        }
    }

    /// A listener's failure counters. They start at zero, so that Prometheus sees the first failure as an increase.
    pub(super) fn failures(&self, listener: &str) -> UpstreamFailures {
        let counter = |reason: &str| {
            let labels = [("listener", listener.to_owned()), ("reason", reason.to_owned())];
            self.failures.get_or_create_owned(&labels)
        };
        UpstreamFailures {
            by_reason: REASONS.map(|reason| counter(reason.as_str())),
            server_errors: counter("server-error"),
        }
    }

    fn set(&self, listener: &str, levels: UpstreamLevels) {
        let signed = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        let listener = ("listener", listener.to_owned());
        for (share, occupancy) in [("common", levels.common), ("reserved", levels.reserved)] {
            let labels = [listener.clone(), ("share", share.to_owned())];
            self.connections
                .get_or_create(&labels)
                .set(signed(occupancy.in_use));
            self.connections_max
                .get_or_create(&labels)
                .set(signed(occupancy.max));
        }
        self.reachable
            .get_or_create(&[listener])
            .set(levels.is_reachable.into());
        self.files_max.set(signed(levels.files_max));
    }
}

impl Metrics {
    /// Sets the gauges of these listeners, and removes those of all others.
    pub(crate) fn set_upstream_levels<'n>(&self, all: impl Iterator<Item = (&'n str, UpstreamLevels)>) {
        let health = &self.upstream_health;
        // Lock the registry, so that a concurrent scrape doesn't find the gauges empty.
        let _registry = self.registry.lock();
        health.reachable.clear();
        health.connections.clear();
        health.connections_max.clear();
        for (listener, levels) in all {
            health.set(listener, levels);
        }
    }
}
