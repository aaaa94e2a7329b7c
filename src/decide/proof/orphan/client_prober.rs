//! Tracks the clients that wait for a *raise* (the change of a resource to their higher token), and whose connections
//! can probe for orphaned sessions. An *orphaned session* is an old connection to the store whose writes may still take
//! effect. A *probe* asks the store whether that session still exists.
//!
//! A gate may learn of an orphan late: after the timed wait for it is over, and after the new lock holder has logged
//! in. The session may still be alive, so the raise must wait for the next probe on that holder's connection.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{OrphanedSession, StoreSession};

/// A waiting client whose connection can probe. Raises wait for its probes until it is dropped.
pub(crate) struct ClientProber {
    /// Whether the client's connection probes for this session.
    can_probe: Box<dyn Fn(&StoreSession) -> bool + Send + Sync>,
    /// The numbers of the orphans that the client has probed for.
    probed: Mutex<HashSet<u64>>,
}

impl ClientProber {
    pub(crate) fn new(
        can_probe: impl Fn(&StoreSession) -> bool + Send + Sync + 'static,
    ) -> Arc<ClientProber> {
        let probed = Mutex::default();
        Arc::new(ClientProber {
            can_probe: Box::new(can_probe),
            probed,
        })
    }

    pub(crate) fn can_probe(&self, orphan: &OrphanedSession) -> bool {
        (self.can_probe)(&orphan.session)
    }

    /// Whether the client still has to probe for this orphan.
    pub(crate) fn has_yet_to_probe(&self, orphan: &OrphanedSession) -> bool {
        !self.probed.lock().contains(&orphan.number) && self.can_probe(orphan)
    }

    /// Records a probe for these orphans. Call this after the findings are reported. Returns true if an orphan was new.
    pub(crate) fn record_probed(&self, orphans: &[Arc<OrphanedSession>]) -> bool {
        let mut probed = self.probed.lock();
        let before = probed.len();
        probed.extend(orphans.iter().map(|orphan| orphan.number));
        probed.len() > before
    }
}

/// All [`ClientProber`]s that belong to one registry of orphans.
#[derive(Debug, Default)]
pub(crate) struct ClientProbers(Mutex<Vec<Weak<ClientProber>>>);

impl ClientProbers {
    pub(crate) fn add(&self, prober: &Arc<ClientProber>) {
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|prober| prober.strong_count() > 0);
        }
        all.push(Arc::downgrade(prober));
    }

    pub(super) fn have_yet_to_probe(&self, orphan: &OrphanedSession) -> bool {
        let all = self.0.lock();
        all.iter()
            .filter_map(Weak::upgrade)
            .any(|prober| prober.has_yet_to_probe(orphan))
    }
}
