//! The gates of the latest configuration, for a protocol in which a reply can name the backend of another listener.

use std::any::Any;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// All gates of the process. A reload replaces them, also for connections that stay under an earlier gate.
#[derive(Debug, Default)]
pub struct SiblingGates(Mutex<LatestGates>);

#[derive(Debug, Default)]
struct LatestGates {
    /// They are weak because each gate refers to its siblings.
    gates: Vec<Weak<dyn Any + Send + Sync>>,
    /// What protocols have made of the gates.
    derived: Vec<Arc<dyn Any + Send + Sync>>,
}

impl SiblingGates {
    pub(crate) fn replace(&self, gates: impl Iterator<Item = Arc<dyn Any + Send + Sync>>) {
        *self.0.lock() = LatestGates {
            gates: gates.map(|gate| Arc::downgrade(&gate)).collect(),
            derived: Vec::new(),
        };
    }

    /// What `make` makes of the gates of the type `G`. It is made once for each configuration.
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
