//! The metrics of `forget_after`, which deletes the marks (highest tokens) of resources that are no longer used. A
//! *floor* takes their place: the lowest token that is accepted for the resources whose marks were deleted.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::register;

/// How many marks were deleted, and how many floors there are.
#[derive(Debug)]
pub(crate) struct ForgettingMetrics {
    pub(crate) marks: Counter,
    pub(crate) floors: Gauge,
}

impl ForgettingMetrics {
    pub(super) fn register(registry: &mut Registry) -> ForgettingMetrics {
        ForgettingMetrics {
            marks: register(
                registry,
                "forgotten_marks",
                "Marks that were deleted after their forget_after",
            ),
            floors: register(registry, "floors", "Floors that stand for forgotten marks"),
        }
    }
}
