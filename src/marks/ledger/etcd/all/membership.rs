//! What the tasks of one membership share.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use tokio::sync::{Notify, Semaphore};

use super::contact::Contact;
use super::link::CrewState;
use super::roster::{Gate, Roster};
use super::values::{LostValue, State};
use crate::base::clock::boot_now;
use crate::decide::crew::GateId;
use crate::decide::proof::{Agreement, Case, Wait};
use crate::decide::rules::Forgetting;
use crate::marks::ledger::KeeperHandle;
use crate::marks::ledger::etcd::cluster::Cluster;
use crate::marks::ledger::etcd::tenure::Tenure;

pub(super) struct Membership {
    pub cluster: Arc<Cluster>,
    pub crew_state: Arc<CrewState>,
    pub id: GateId,
    pub tenure: Arc<Tenure>,
    pub roster: RefCell<Roster>,
    pub contact: Cell<Contact>,
    pub keeper: RefCell<Option<Weak<dyn KeeperHandle>>>,
    /// This gate's cases for the lost sessions in the roster.
    pub lost_cases: RefCell<HashMap<LostId, LostCase>>,
    /// This gate's lost sessions that the others are to look for, by their numbers.
    pub own_lost: RefCell<HashMap<u64, LostValue>>,
    pub forgetting: RefCell<Arc<Forgetting>>,
    /// The revision of the floors in the latest listing.
    pub floors_listed: Cell<i64>,
    /// A wait for another gate may have ended.
    pub has_to_reconsider: Cell<bool>,
    /// Wakes the writer.
    pub wake_writer: Notify,
    /// Limits the transactions beside the writer's.
    pub room: Semaphore,
}

/// The gate of a lost session, and its number there.
pub(super) type LostId = (GateId, u64);

/// What this gate knows of a lost session.
#[derive(Clone)]
pub(super) struct LostCase {
    pub case: Arc<Case>,
    pub agreement: Agreement,
}

impl Membership {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        crew_state: &Arc<CrewState>,
        id: GateId,
        tenure: &Arc<Tenure>,
    ) -> Membership {
        Membership {
            cluster: Arc::clone(cluster),
            crew_state: Arc::clone(crew_state),
            id,
            tenure: Arc::clone(tenure),
            roster: RefCell::default(),
            contact: Cell::new(Contact::new(tenure.lease.ttl, boot_now())),
            keeper: RefCell::default(),
            lost_cases: RefCell::default(),
            own_lost: RefCell::default(),
            forgetting: RefCell::default(),
            floors_listed: Cell::new(0),
            has_to_reconsider: Cell::new(false),
            wake_writer: Notify::new(),
            room: Semaphore::new(16),
        }
    }

    pub(super) fn keeper(&self) -> Option<Arc<dyn KeeperHandle>> {
        self.keeper.borrow().as_ref()?.upgrade()
    }

    pub(super) fn reconsider(&self) {
        self.has_to_reconsider.set(true);
        self.wake_writer.notify_one();
    }

    /// How many running gates are older than this one. The oldest does the work that one gate is enough for.
    pub(super) fn rank(&self) -> Option<usize> {
        self.roster
            .borrow()
            .running()
            .iter()
            .position(|id| *id == self.id)
    }

    /// How long a change of a resource has to wait for a gate that has ended. `None` while it runs.
    pub(super) fn wait_for(&self, gate: &Gate, name: Option<&str>) -> Option<Wait> {
        match (gate.value.state, gate.unclean_run.as_ref().zip(self.keeper())) {
            (State::Active, _) => None,
            #[cfg(fence_mistakes)]
            (State::Retired, _) if crate::mistakes::makes("no-wait-after-retiring") => Some(Wait::Over),
            (State::Stopped, _) => Some(Wait::Over),
            (State::Ended | State::Retired, None) => Some(Wait::Proof),
            (State::Ended | State::Retired, Some((unclean_run, keeper))) => {
                Some(unclean_run.wait(name, keeper.cases(), Instant::now()))
            }
        }
    }

    /// Whether a gate may still write this resource without a recorded use. A wait up to `bearable` counts as over.
    pub(super) fn is_held(&self, name: Option<&str>, bearable: Wait) -> bool {
        let roster = self.roster.borrow();
        roster.listed_at == 0 || self.unrecorded_users(&roster, name, bearable).next().is_some()
    }

    /// The gates of [`Membership::is_held`]. An owner that was active alone has recorded no uses. And a gate that doesn't
    /// run can't tell under which name it has used a resource before a rename.
    pub(super) fn unrecorded_users(
        &self,
        roster: &Roster,
        name: Option<&str>,
        bearable: Wait,
    ) -> impl Iterator<Item = GateId> {
        let is_renamed = move || {
            name.zip(self.keeper())
                .is_some_and(|(name, keeper)| keeper.is_new_name(name))
        };
        let users = roster.gates.iter().filter(move |(id, gate)| {
            match **id != self.id && !roster.runs(**id) && is_renamed() {
                true => self.may_write(gate, None, bearable),
                false => gate.value.uses_all && self.may_write(gate, name, bearable),
            }
        });
        users.map(|(id, _)| *id)
    }

    /// See [`crate::marks::ledger::Crew::has_unsettled_gate`].
    pub(super) fn has_unsettled_gate(&self) -> bool {
        let roster = self.roster.borrow();
        let mut gone = roster
            .gates
            .iter()
            .filter(|(id, _)| **id != self.id && !roster.runs(**id));
        gone.any(|(_, gate)| self.may_write(gate, None, Wait::Unchecked))
    }

    fn may_write(&self, gate: &Gate, name: Option<&str>, bearable: Wait) -> bool {
        self.wait_for(gate, name).is_none_or(|wait| wait > bearable)
    }
}
