//! A shared view of whether etcd answers and whether other gates serve. Client sessions and the graceful shutdown
//! consult it. It exists for the whole process, also while this gate is a standby. It is only a hint: no fenced write
//! is admitted because of it.

use std::sync::Arc;

use parking_lot::Mutex;

use super::all::{GateStatus, GateStatusKind, GroupState};
use super::probe::WriteProbe;

/// A handle to the health of etcd and of the other gates. The default is for a gate that keeps no tokens in etcd.
#[derive(Clone, Default)]
pub struct EtcdHealth {
    pub(super) probe: Arc<WriteProbe>,
    /// Set only with `store.active: all`.
    pub(super) group_state: Option<Arc<GroupState>>,
    /// Why other gates keep this one from serving.
    pub(super) standby_reason: Arc<Mutex<Option<String>>>,
}

impl EtcdHealth {
    /// Whether etcd has given no response for longer than an election takes.
    pub(crate) fn is_silent(&self) -> bool {
        self.probe.is_silent()
    }

    /// Whether `store.active` is `all`, and no other gate's rules or mode are known to keep this gate out.
    pub(crate) fn belongs_to_group(&self) -> bool {
        self.group_state.is_some() && self.standby_reason.lock().is_none()
    }

    /// Whether another active gate accepts new clients, as far as this gate knows.
    pub(crate) fn does_another_gate_serve(&self) -> bool {
        let serves =
            |gate: &GateStatus| !gate.is_this && !gate.is_stopping && gate.state == GateStatusKind::Active;
        let group_state = self.group_state.as_ref();
        group_state.is_some_and(|group_state| group_state.gates.lock().iter().any(serves))
    }

    /// Tells the other active gates that this one is stopping, so that they don't rely on it to accept their new
    /// clients. The call doesn't wait for etcd.
    pub(crate) fn announce_stop(&self) {
        if let Some(group_state) = &self.group_state {
            group_state.announce_stop();
        }
    }
}

impl std::fmt::Debug for EtcdHealth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EtcdHealth")
            .field("probe", &self.probe)
            .finish_non_exhaustive()
    }
}
