//! After the start, warns once about each backend that can't be reached, or that isn't what the configuration
//! says. Nothing waits for this check: a backend may also start later.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::config::ListenerConfig;
use crate::gate::AnyGate;

/// Checks the backends of all gates. Dropping the result ends the checks.
pub(crate) fn probe(gates: impl Iterator<Item = (Arc<ListenerConfig>, Arc<dyn AnyGate>)>) -> JoinSet<()> {
    gates.map(|(listener, gate)| probe_one(listener, gate)).collect()
}

async fn probe_one(listener: Arc<ListenerConfig>, gate: Arc<dyn AnyGate>) {
    let found = gate.probe().await;
    let backend = &listener.upstream;
    let listener = &*listener.name;
    match found {
        Ok(()) => tracing::debug!(listener, %backend, "the store is reachable"),
        Err(probe_error) => {
            tracing::warn!(listener, %backend, problem = %probe_error, "the store can't be used as it is configured");
        }
    }
}
