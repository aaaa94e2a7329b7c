//! A list of *abandoned* writes: their clients have disconnected, but the store has not finished its response.
//!
//! The requests of a new lock holder still wait for such a write (rule S8 in `contributing/design.md`). The list tells
//! operators which write they are waiting for.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// All abandoned writes, the oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct AbandonedWrites(Arc<Mutex<BTreeMap<u64, AbandonedEntry>>>);

#[derive(Debug)]
struct AbandonedEntry {
    resources: Vec<String>,
    /// A text for operators that describes the request and gives a hint.
    description: String,
}

/// A guard that keeps a write in the list until it is dropped.
#[derive(Debug)]
pub(crate) struct AbandonedWriteGuard {
    list: AbandonedWrites,
    number: u64,
}

impl AbandonedWrites {
    pub(crate) fn add(&self, resources: Vec<String>, description: String) -> AbandonedWriteGuard {
        let mut all = self.0.lock();
        let number = all.last_key_value().map_or(0, |(last, _)| last + 1);
        all.insert(
            number,
            AbandonedEntry {
                resources,
                description,
            },
        );
        AbandonedWriteGuard {
            list: self.clone(),
            number,
        }
    }

    /// The description of the oldest abandoned write on this resource.
    pub(super) fn oldest_on(&self, resource: &str) -> Option<String> {
        let all = self.0.lock();
        let mut writes = all.values();
        let found = writes.find(|write| write.resources.iter().any(|name| name == resource));
        found.map(|write| write.description.clone())
    }
}

impl Drop for AbandonedWriteGuard {
    fn drop(&mut self) {
        self.list.0.lock().remove(&self.number);
    }
}
