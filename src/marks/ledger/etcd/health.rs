//! What sessions and a stop need to know about etcd and the other gates. It outlasts the tenures, and no fenced
//! write is admitted because of it.

use std::sync::Arc;

use parking_lot::Mutex;

use super::all::{CrewState, Member, MemberState};
use super::probe::Probe;

/// The default is for a gate whose marks are not in etcd.
#[derive(Clone, Default)]
pub(crate) struct Health {
    pub(super) probe: Arc<Probe>,
    /// Only if all instances are active.
    pub(super) crew_state: Option<Arc<CrewState>>,
    /// Why other instances keep this one from serving.
    pub(super) barred: Arc<Mutex<Option<String>>>,
}

impl Health {
    /// Whether etcd has given no answer for longer than an election takes.
    pub(crate) fn is_silent(&self) -> bool {
        self.probe.is_silent()
    }

    /// Whether all gates are active, and no other gate's rules or mode are known to keep this one out.
    pub(crate) fn belongs_to_crew(&self) -> bool {
        self.crew_state.is_some() && self.barred.lock().is_none()
    }

    /// Whether another active gate takes new clients, as this one has last heard.
    pub(crate) fn does_another_gate_serve(&self) -> bool {
        let serves = |gate: &Member| !gate.is_this && !gate.is_stopping && gate.state == MemberState::Active;
        let crew_state = self.crew_state.as_ref();
        crew_state.is_some_and(|crew_state| crew_state.members.lock().iter().any(serves))
    }

    /// Tells the other active gates that they can't leave their new clients to this one. It doesn't wait for etcd.
    pub(crate) fn announce_stop(&self) {
        if let Some(crew_state) = &self.crew_state {
            crew_state.announce_stop();
        }
    }
}

impl std::fmt::Debug for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Health")
            .field("probe", &self.probe)
            .finish_non_exhaustive()
    }
}
