//! Lets a gate find the gates of the other listeners. A protocol needs this if a response can name the backend of
//! another listener, as a redirect of a Redis Cluster does.

use std::any::Any;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// All gates of the process. A reload replaces them, also for connections that stay under an earlier gate.
#[derive(Debug, Default)]
pub struct SiblingGates(Mutex<LatestGates>);

#[derive(Debug, Default)]
struct LatestGates {
    /// The references are weak, because each gate refers to this list.
    gates: Vec<Weak<dyn Any + Send + Sync>>,
    /// Values that protocols have derived from the gates, one for each type.
    derived: Vec<Arc<dyn Any + Send + Sync>>,
}

impl SiblingGates {
    pub(crate) fn replace(&self, gates: impl Iterator<Item = Arc<dyn Any + Send + Sync>>) {
        *self.0.lock() = LatestGates {
            gates: gates.map(|gate| Arc::downgrade(&gate)).collect(),
            derived: Vec::new(),
        };
    }

    /// Returns the value that `make` derives from all gates of the type `G`. It is cached until the next reload.
    pub(crate) fn shared<G: Any + Send + Sync, T: Any + Send + Sync>(
        &self,
        make: impl FnOnce(Vec<Arc<G>>) -> T,
    ) -> Arc<T> {
        let mut latest = self.0.lock();
        if let Some(derived) = latest
            .derived
            .iter()
            .find_map(|derived| Arc::clone(derived).downcast().ok())
        {
            return derived;
        }
        let gates = latest
            .gates
            .iter()
            .filter_map(|gate| gate.upgrade()?.downcast().ok());
        let derived = Arc::new(make(gates.collect()));
        latest.derived.push(Arc::clone(&derived) as _);
        derived
    }
}
