//! What sessions and a stop need to know about etcd and the other gates. It outlasts the tenures, and no fenced
//! write is admitted because of it.

use std::sync::Arc;

use parking_lot::Mutex;

use super::all::{GateStatus, GateStatusKind, GroupState};
use super::probe::WriteProbe;

/// The default is for a gate whose marks are not in etcd.
#[derive(Clone, Default)]
pub(crate) struct EtcdHealth {
    pub(super) probe: Arc<WriteProbe>,
    /// Only if all instances are active.
    pub(super) group_state: Option<Arc<GroupState>>,
    /// Why other instances keep this one from serving.
    pub(super) standby_reason: Arc<Mutex<Option<String>>>,
}

impl EtcdHealth {
    /// Whether etcd has given no answer for longer than an election takes.
    pub(crate) fn is_silent(&self) -> bool {
        self.probe.is_silent()
    }

    /// Whether all gates are active, and no other gate's rules or mode are known to keep this one out.
    pub(crate) fn belongs_to_group(&self) -> bool {
        self.group_state.is_some() && self.standby_reason.lock().is_none()
    }

    /// Whether another active gate takes new clients, as this one has last heard.
    pub(crate) fn does_another_gate_serve(&self) -> bool {
        let serves =
            |gate: &GateStatus| !gate.is_this && !gate.is_stopping && gate.state == GateStatusKind::Active;
        let group_state = self.group_state.as_ref();
        group_state.is_some_and(|group_state| group_state.gates.lock().iter().any(serves))
    }

    /// Tells the other active gates that they can't leave their new clients to this one. It doesn't wait for etcd.
    pub(crate) fn announce_stop(&self) {
        if let Some(group_state) = &self.group_state {
            group_state.announce_stop();
        }
    }
}

impl std::fmt::Debug for EtcdHealth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Health")
            .field("probe", &self.probe)
            .finish_non_exhaustive()
    }
}
