//! The clients that wait at a fence, and whose connections can look for old sessions.
//!
//! A gate may hear of a session only after its time is over, and after the new holder has logged in. The raise must
//! not be faster than that holder's next look.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{OrphanedSession, StoreSession};

/// One such client. It counts until it is dropped.
pub(crate) struct ClientProber {
    /// Whether the client's connection looks for this session.
    can_probe: Box<dyn Fn(&StoreSession) -> bool + Send + Sync>,
    /// The numbers of the cases that it has looked at.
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

    /// Whether it has yet to look at this case.
    pub(crate) fn has_yet_to_probe(&self, orphan: &OrphanedSession) -> bool {
        !self.probed.lock().contains(&orphan.number) && self.can_probe(orphan)
    }

    /// Call this after the findings are reported. True if a case was new to it.
    pub(crate) fn record_probed(&self, orphans: &[Arc<OrphanedSession>]) -> bool {
        let mut probed = self.probed.lock();
        let before = probed.len();
        probed.extend(orphans.iter().map(|orphan| orphan.number));
        probed.len() > before
    }
}

/// Those of one keeper.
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
