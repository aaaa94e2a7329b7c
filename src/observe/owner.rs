//! The metrics for instances that share their marks (each resource's highest token) in etcd: whether this instance is
//! the *owner* (it may admit writes), how often that has changed, the states of the other gates, and etcd's size.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{MetricLabels, register};

/// The name of this instance, for people.
pub(crate) fn instance() -> String {
    let host = std::fs::read("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = String::from_utf8_lossy(&host);
    format!("{} pid {}", host.trim(), std::process::id())
}

/// A change of an instance's ownership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OwnershipChange {
    /// The instance became the owner.
    Elected,
    /// The instance could not be sure of its etcd lease any more, and reset the connections of requests in flight.
    Lapsed,
    /// The instance is sure of its lease again, and it is still the same lease.
    Regained,
    /// The instance is not the owner any more.
    Ended,
}

impl OwnershipChange {
    fn as_str(self) -> &'static str {
        match self {
            OwnershipChange::Elected => "elected",
            OwnershipChange::Lapsed => "lapsed",
            OwnershipChange::Regained => "regained",
            OwnershipChange::Ended => "ended",
        }
    }
}

/// The metrics of ownership.
#[derive(Debug)]
pub struct OwnerMetrics {
    changes: Family<MetricLabels<1>, Counter>,
    owner: Gauge,
    gates: Family<MetricLabels<1>, Gauge>,
    etcd_size: Gauge,
    etcd_quota: Gauge,
}

impl OwnerMetrics {
    pub(super) fn register(registry: &mut Registry) -> OwnerMetrics {
        OwnerMetrics {
            owner: register(
                registry,
                "owner",
                "1 while this gate may let fenced requests through",
            ),
            gates: register(
                registry,
                "gates",
                "The gates with store.active: all that this one knows, by their state",
            ),
            etcd_size: register(
                registry,
                "etcd_size_bytes",
                "The database of the member of etcd that is nearest to its quota; 0 if unknown",
            ),
            etcd_quota: register(
                registry,
                "etcd_quota_bytes",
                "The quota of that member of etcd; 0 if there is none, or if it is unknown",
            ),
            changes: register(
                registry,
                "ownership_changes",
                "What has happened to this gate's ownership",
            ),
        }
    }

    /// Counts one change of the ownership.
    pub(crate) fn count(&self, change: OwnershipChange) {
        self.of(change).inc();
    }

    /// Adds all counters to the metrics, at zero, so that the first change is visible as an increase. Call it only if
    /// several instances can own the marks.
    pub fn show(&self) {
        for change in [
            OwnershipChange::Elected,
            OwnershipChange::Lapsed,
            OwnershipChange::Regained,
            OwnershipChange::Ended,
        ] {
            let _at_zero = self.of(change);
        }
    }

    fn of(&self, change: OwnershipChange) -> Counter {
        let label = ("event", change.as_str().to_owned());
        self.changes.get_or_create(&[label]).clone()
    }

    /// Sets how many gates are in this state.
    pub(crate) fn set_gates(&self, state: &str, count: usize) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.gates
            .get_or_create(&[("state", state.to_owned())])
            .set(count);
    }

    pub(crate) fn set_etcd_bytes(&self, size: i64, quota: i64) {
        self.etcd_size.set(size);
        self.etcd_quota.set(quota);
    }

    pub(super) fn set(&self, owner: bool) {
        self.owner.set(i64::from(owner));
    }
}
