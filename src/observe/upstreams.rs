//! Reports whether each listener's backend has a primary, and each failover: in the metrics, the log and the events.
//! The polls that find this out are in `gate/upstream/`.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::events::{GateEventKind, UpstreamChange, UpstreamState};
use super::{MetricLabels, Metrics, register};

/// The metrics of the listeners whose servers are polled.
#[derive(Debug)]
pub(super) struct UpstreamMetrics {
    has_primary: Family<MetricLabels<1>, Gauge>,
    has_error: Family<MetricLabels<1>, Gauge>,
    failovers: Family<MetricLabels<1>, Counter>,
}

impl UpstreamMetrics {
    pub(super) fn register(registry: &mut Registry) -> UpstreamMetrics {
        UpstreamMetrics {
            has_primary: register(
                registry,
                "upstream_primary",
                "1 if the listener leads to a primary, 0 if it has none or leads to a replica",
            ),
            has_error: register(
                registry,
                "upstream_trouble",
                "1 if a server or a Sentinel of the listener needs attention",
            ),
            failovers: register(
                registry,
                "upstream_failovers",
                "Changes of the listener's primary",
            ),
        }
    }
}

impl Metrics {
    /// Sets the gauges from each listener's name, its state, and whether it has an error.
    pub(crate) fn set_upstreams<'n>(&self, all: impl Iterator<Item = (&'n str, UpstreamState, bool)>) {
        let metrics = &self.upstreams;
        // Lock the registry, so that a concurrent scrape doesn't find the gauges empty.
        let _registry = self.registry.lock();
        metrics.has_primary.clear();
        metrics.has_error.clear();
        for (listener, state, has_error) in all {
            let label = [("listener", listener.to_owned())];
            let is_known = state != UpstreamState::Unknown;
            if is_known || has_error {
                metrics.has_error.get_or_create(&label).set(has_error.into());
            }
            if is_known {
                metrics
                    .has_primary
                    .get_or_create(&label)
                    .set((!state.is_failing()).into());
                metrics.failovers.get_or_create(&label).inc_by(0);
            }
        }
    }

    /// Reports a change. `was` is the state before it.
    pub(crate) fn upstream_changed(&self, change: UpstreamChange, was: UpstreamState) {
        use UpstreamState::{ClusterReplica, NoPrimary, Primary, Replica, Searching, Unconfirmed, Unknown};
        let listener = &*change.listener;
        let server = change.server.as_deref();
        let before = change.before.as_deref();
        let closed = Some(change.closed).filter(|closed| *closed > 0);
        let error = change.error.as_deref();
        macro_rules! say {
            ($level:ident, $text:literal) => {
                tracing::$level!(listener, server, before, closed, trouble = error, $text)
            };
        }
        match (change.state, was) {
            // Nothing is wrong with a single server, or nothing is known.
            (Unknown | Searching, _) | (Primary | ClusterReplica, Unknown) => return,
            (NoPrimary, _) => say!(
                warn,
                "the upstream has no primary: clients are refused until there is one"
            ),
            (Replica, _) => say!(warn, "the upstream is a replica"),
            (ClusterReplica, _) => say!(info, "the upstream is a replica in its cluster"),
            _ if before.is_some() => {
                let label = [("listener", listener.to_owned())];
                self.upstreams.failovers.get_or_create(&label).inc();
                say!(warn, "the upstream has a new primary");
            }
            (Unconfirmed, _) => say!(
                warn,
                "the upstream's primary can't be confirmed, and stays in use"
            ),
            (Primary, _) if error.is_some() => {
                say!(warn, "the upstream has a primary, but something needs attention")
            }
            (Primary, _) => say!(info, "the upstream has a primary"),
        }
        self.events.publish(|| GateEventKind::Upstream(Box::new(change)));
    }
}
