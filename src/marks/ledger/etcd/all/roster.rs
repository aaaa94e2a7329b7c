//! The *roster*: this gate's cached copy of the etcd keys that all active gates watch (`store.active: all`). It has the
//! gates, the sessions whose response was lost, and the *pending changes*: new highest tokens that wait for other
//! gates. A watch and periodic *listings* (reads of all these keys) keep it up to date.
//!
//! The copy may lag, so every decision is checked again by a transaction. But a gate that it shows as ended never
//! becomes active again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use etcd_client::KeyValue;

use super::values::{self, ALIVE, GATE, GateValue, LostSessionValue, PENDING_CHANGE, RegistrationState};
use crate::decide::membership::{GateId, PendingChange};
use crate::decide::owner::Revision;
use crate::decide::proof::{ResourceId, UncleanRun};
use crate::marks::ledger::RaisedBy;
use crate::marks::ledger::etcd::EtcdOpenError;
use crate::marks::ledger::etcd::raisers::read_raiser;
use crate::marks::ledger::etcd::values::PrefixKeys;

#[derive(Debug, Default)]
pub(super) struct Roster {
    pub(crate) gates: BTreeMap<GateId, RosterGate>,
    /// The gates that have a lease.
    pub(crate) alive: BTreeSet<GateId>,
    pub(crate) pending_changes: HashMap<ResourceId, RosterChange>,
    /// The lost sessions, each with the revision of its key.
    pub(crate) lost: HashMap<(GateId, u64), (LostSessionValue, i64)>,
    /// The revision up to which `lost` is complete.
    pub(crate) lost_at: i64,
    /// The resources whose pending change was written or deleted since the writer last took this list.
    pub(crate) changed_resources: Vec<ResourceId>,
    /// The revision of the latest listing.
    pub(crate) listed_at: i64,
}

#[derive(Debug)]
pub(super) struct RosterGate {
    pub(crate) value: GateValue,
    pub(crate) revision: i64,
    /// When this gate has first seen the record in its present state.
    pub(crate) seen_at: Instant,
    /// The gate's writes that may still take effect. It is set once the gate has ended and its records were read.
    pub(crate) unclean_run: Option<UncleanRun>,
}

#[derive(Clone, Debug)]
pub(super) struct RosterChange {
    pub(crate) pending_change: PendingChange,
    pub(crate) revision: Revision,
    pub(crate) resource: String,
    pub(crate) raised_by: RaisedBy,
    pub(crate) seen_at: Instant,
}

impl Roster {
    /// Replaces the roster with a listing of all watched keys at `revision`.
    pub(super) fn apply_listing(
        &mut self,
        keys: &PrefixKeys,
        all: &[KeyValue],
        revision: i64,
    ) -> Result<(), EtcdOpenError> {
        let listed = |folder| {
            all.iter()
                .filter_map(move |kv| keys.strip_folder(folder, kv.key()))
        };
        let gates: BTreeSet<GateId> = listed(GATE).filter_map(GateId::parse).collect();
        let pending_changes: BTreeSet<ResourceId> =
            listed(PENDING_CHANGE).filter_map(ResourceId::parse).collect();
        self.gates.retain(|id, _| gates.contains(id));
        self.changed_resources.extend(
            self.pending_changes
                .extract_if(|id, _| !pending_changes.contains(id))
                .map(|(id, _)| id),
        );
        self.alive.clear();
        self.apply_lost_listing(keys, all, revision)?;
        self.listed_at = revision;
        all.iter().try_for_each(|kv| self.put(keys, kv))
    }

    /// Replaces the lost sessions with those in `all`, which was read at `revision`, unless the roster is newer.
    pub(super) fn apply_lost_listing(
        &mut self,
        keys: &PrefixKeys,
        all: &[KeyValue],
        revision: i64,
    ) -> Result<(), EtcdOpenError> {
        if revision >= self.lost_at {
            let lost = all
                .iter()
                .filter_map(|kv| Some((keys.parse_lost_key(kv.key())?, kv)));
            let read = lost.map(|(id, kv)| Ok((id, (values::read(kv)?, kv.mod_revision()))));
            self.lost = read.collect::<Result<_, EtcdOpenError>>()?;
            self.lost_at = revision;
        }
        Ok(())
    }

    pub(super) fn put(&mut self, keys: &PrefixKeys, kv: &KeyValue) -> Result<(), EtcdOpenError> {
        let inside = |folder| keys.strip_folder(folder, kv.key());
        let revision = kv.mod_revision();
        let seen_at = Instant::now();
        if let Some(id) = inside(ALIVE).and_then(GateId::parse) {
            self.alive.insert(id);
        } else if let Some(id) = keys.parse_lost_key(kv.key()).filter(|_| revision >= self.lost_at) {
            self.lost.insert(id, (values::read(kv)?, revision));
            self.lost_at = revision;
        } else if let Some(id) = inside(GATE).and_then(GateId::parse)
            && self.gates.get(&id).is_none_or(|known| known.revision != revision)
        {
            let value = values::read(kv)?;
            let unclean_run = None;
            self.gates.insert(
                id,
                RosterGate {
                    value,
                    revision,
                    seen_at,
                    unclean_run,
                },
            );
        } else if let Some(id) = inside(PENDING_CHANGE).and_then(ResourceId::parse)
            && self
                .pending_changes
                .get(&id)
                .is_none_or(|known| known.revision.0 != revision)
        {
            let (pending_change, resource) = values::read_pending_change(kv)?;
            let revision = Revision(revision);
            self.pending_changes.insert(
                id,
                RosterChange {
                    pending_change,
                    revision,
                    resource,
                    raised_by: read_raiser(kv.value()),
                    seen_at,
                },
            );
            self.changed_resources.push(id);
        }
        Ok(())
    }

    pub(super) fn delete(&mut self, keys: &PrefixKeys, key: &[u8]) {
        if let Some(id) = keys.strip_folder(ALIVE, key).and_then(GateId::parse) {
            self.alive.remove(&id);
        } else if let Some(id) = keys.parse_lost_key(key) {
            self.lost.remove(&id);
        } else if let Some(id) = keys.strip_folder(GATE, key).and_then(GateId::parse) {
            self.gates.remove(&id);
        } else if let Some(id) = keys.strip_folder(PENDING_CHANGE, key).and_then(ResourceId::parse) {
            self.pending_changes.remove(&id);
            self.changed_resources.push(id);
        }
    }

    pub(super) fn has_ended(&self, id: GateId) -> bool {
        self.gates
            .get(&id)
            .is_some_and(|gate| gate.value.state != RegistrationState::Active)
    }

    /// Whether the gate seems to serve: it has a lease, and has not ended.
    pub(super) fn is_running(&self, id: GateId) -> bool {
        self.alive.contains(&id) && !self.has_ended(id)
    }

    /// The gates that seem to serve, the oldest first.
    pub(super) fn running(&self) -> Vec<GateId> {
        let mut running: Vec<_> = self
            .gates
            .iter()
            .filter(|(id, _)| self.is_running(**id))
            .collect();
        running.sort_by_key(|(_, gate)| gate.value.since_ms);
        running.into_iter().map(|(id, _)| *id).collect()
    }
}
