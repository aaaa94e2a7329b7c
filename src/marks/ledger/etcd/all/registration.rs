//! The state of this gate's *registration*: its entry among the active gates in etcd, with `store.active: all`.
//!
//! The heartbeat, the writer of transactions and the other tasks of the registration share this state on one thread.
//! From it they learn how long a change of a mark (a resource's highest token) has to wait for gates that have ended. A
//! *lost session* is a session at the store in which a response was lost, so that a write may still take effect.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use tokio::sync::{Notify, Semaphore};

use super::handle::GroupState;
use super::renewal_gaps::RenewalGaps;
use super::roster::{Roster, RosterGate};
use super::values::{LostSessionValue, RegistrationState};
use crate::base::clock::boot_now;
use crate::decide::membership::GateId;
use crate::decide::proof::{OrphanedSession, ProbeSync, RaiseWait};
use crate::decide::rules::ForgetPolicy;
use crate::marks::ledger::KeeperHandle;
use crate::marks::ledger::etcd::cluster::EtcdCluster;
use crate::marks::ledger::etcd::term::OwnerTerm;

pub(super) struct Registration {
    pub(crate) cluster: Arc<EtcdCluster>,
    pub(crate) group_state: Arc<GroupState>,
    pub(crate) id: GateId,
    pub(crate) term: Arc<OwnerTerm>,
    /// This gate's copy of the etcd keys that all gates watch.
    pub(crate) roster: RefCell<Roster>,
    pub(crate) renewal_gaps: Cell<RenewalGaps>,
    pub(crate) keeper: RefCell<Option<Weak<dyn KeeperHandle>>>,
    /// This gate's state for each lost session in the roster.
    pub(crate) lost_orphans: RefCell<HashMap<LostSessionId, LostSessionState>>,
    /// This gate's lost sessions that the other gates should probe, by their numbers.
    pub(crate) own_lost: RefCell<HashMap<u64, LostSessionValue>>,
    /// The rules by which unused marks are deleted.
    pub(crate) forget_policy: RefCell<Arc<ForgetPolicy>>,
    /// The revision of the floors (the lowest valid tokens where marks were deleted) that the heartbeat has last seen.
    pub(crate) listed_floors_revision: Cell<i64>,
    /// Set when a wait for another gate may have ended, so that the writer checks the waiting changes again.
    pub(crate) needs_recheck: Cell<bool>,
    /// Wakes the writer.
    pub(crate) wake_writer: Notify,
    /// Limits the concurrent transactions that don't go through the writer.
    pub(crate) side_transactions: Semaphore,
}

/// The gate that has lost a session's response, and the session's number at that gate.
pub(super) type LostSessionId = (GateId, u64);

/// A lost session as this gate tracks it. `orphan` has this gate's probe result, and `agreement` says how far that
/// result is synchronized with the session's key in etcd.
#[derive(Clone)]
pub(super) struct LostSessionState {
    pub(crate) orphan: Arc<OrphanedSession>,
    pub(crate) agreement: ProbeSync,
}

impl Registration {
    pub(super) fn new(
        cluster: &Arc<EtcdCluster>,
        group_state: &Arc<GroupState>,
        id: GateId,
        term: &Arc<OwnerTerm>,
    ) -> Registration {
        Registration {
            cluster: Arc::clone(cluster),
            group_state: Arc::clone(group_state),
            id,
            term: Arc::clone(term),
            roster: RefCell::default(),
            renewal_gaps: Cell::new(RenewalGaps::new(term.lease.ttl, boot_now())),
            keeper: RefCell::default(),
            lost_orphans: RefCell::default(),
            own_lost: RefCell::default(),
            forget_policy: RefCell::default(),
            listed_floors_revision: Cell::new(0),
            needs_recheck: Cell::new(false),
            wake_writer: Notify::new(),
            side_transactions: Semaphore::new(16),
        }
    }

    pub(super) fn keeper(&self) -> Option<Arc<dyn KeeperHandle>> {
        self.keeper.borrow().as_ref()?.upgrade()
    }

    /// Makes the writer check all waiting changes again.
    pub(super) fn reconsider(&self) {
        self.needs_recheck.set(true);
        self.wake_writer.notify_one();
    }

    /// How many running gates are older than this one. The oldest gate does the tasks that only one gate has to do.
    pub(super) fn rank(&self) -> Option<usize> {
        self.roster
            .borrow()
            .running()
            .iter()
            .position(|id| *id == self.id)
    }

    /// How long a change of a resource has to wait for a gate that has ended. `None` while that gate is active.
    pub(super) fn wait_for(&self, gate: &RosterGate, name: Option<&str>) -> Option<RaiseWait> {
        match (gate.value.state, gate.unclean_run.as_ref().zip(self.keeper())) {
            (RegistrationState::Active, _) => None,
            #[cfg(fence_mistakes)]
            (RegistrationState::Retired, _) if crate::mistakes::makes("no-wait-after-retiring") => {
                Some(RaiseWait::Over)
            }
            (RegistrationState::Stopped, _) => Some(RaiseWait::Over),
            (RegistrationState::Ended | RegistrationState::Retired, None) => Some(RaiseWait::Proof),
            (RegistrationState::Ended | RegistrationState::Retired, Some((unclean_run, keeper))) => {
                Some(unclean_run.wait(name, keeper.orphans(), Instant::now()))
            }
        }
    }

    /// Whether a gate may still write this resource without having a usage record, the key in etcd that says so. A wait
    /// up to `tolerated` counts as over.
    pub(super) fn is_blocked(&self, name: Option<&str>, tolerated: RaiseWait) -> bool {
        let roster = self.roster.borrow();
        roster.listed_at == 0 || self.unrecorded_users(&roster, name, tolerated).next().is_some()
    }

    /// The gates that may still write this resource without having a usage record. An earlier owner with
    /// `store.active: one` has written no usage records. And after a rename, a gate that no longer runs can't report
    /// under which old name it has used the resource.
    pub(super) fn unrecorded_users(
        &self,
        roster: &Roster,
        name: Option<&str>,
        tolerated: RaiseWait,
    ) -> impl Iterator<Item = GateId> {
        let is_renamed = move || {
            name.zip(self.keeper())
                .is_some_and(|(name, keeper)| keeper.is_new_name(name))
        };
        let users = roster.gates.iter().filter(move |(id, gate)| {
            match **id != self.id && !roster.is_running(**id) && is_renamed() {
                true => self.may_write(gate, None, tolerated),
                false => gate.value.uses_all && self.may_write(gate, name, tolerated),
            }
        });
        users.map(|(id, _)| *id)
    }

    /// See [`crate::marks::ledger::GroupLedger::has_unsettled_gate`].
    pub(super) fn has_unsettled_gate(&self) -> bool {
        let roster = self.roster.borrow();
        let mut gone = roster
            .gates
            .iter()
            .filter(|(id, _)| **id != self.id && !roster.is_running(**id));
        gone.any(|(_, gate)| self.may_write(gate, None, RaiseWait::Unchecked))
    }

    fn may_write(&self, gate: &RosterGate, name: Option<&str>, tolerated: RaiseWait) -> bool {
        self.wait_for(gate, name).is_none_or(|wait| wait > tolerated)
    }
}
