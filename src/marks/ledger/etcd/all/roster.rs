//! The gates and the wants, as this gate has last heard of them. It may lag, so only a transaction decides. But a
//! gate that it shows as ended is ended for good.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use etcd_client::KeyValue;

use super::values::{self, ALIVE, GATE, GateValue, LostValue, State, WANT};
use crate::decide::crew::{GateId, Want};
use crate::decide::owner::Revision;
use crate::decide::proof::{NameId, UncleanRun};
use crate::marks::ledger::RaisedBy;
use crate::marks::ledger::etcd::OpenError;
use crate::marks::ledger::etcd::raisers::read_raiser;
use crate::marks::ledger::etcd::values::Keys;

#[derive(Debug, Default)]
pub(super) struct Roster {
    pub gates: BTreeMap<GateId, Gate>,
    pub alive: BTreeSet<GateId>,
    pub wants: HashMap<NameId, Wanted>,
    /// Each with the revision of its key.
    pub lost: HashMap<(GateId, u64), (LostValue, i64)>,
    /// The revision up to which `lost` lacks nothing.
    pub lost_at: i64,
    /// The resources whose want has changed since the writer has last looked.
    pub news: Vec<NameId>,
    /// The revision of the latest listing.
    pub listed_at: i64,
}

#[derive(Debug)]
pub(super) struct Gate {
    pub value: GateValue,
    pub revision: i64,
    /// When this gate has first seen the record in its present state.
    pub seen_at: Instant,
    /// What an ended gate has left, once that is read.
    pub unclean_run: Option<UncleanRun>,
}

#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub want: Want,
    pub revision: Revision,
    pub resource: String,
    pub raised_by: RaisedBy,
    pub seen_at: Instant,
}

impl Roster {
    /// Takes all keys that are watched, as they were at `revision`.
    pub(super) fn list(&mut self, keys: &Keys, all: &[KeyValue], revision: i64) -> Result<(), OpenError> {
        let listed = |folder| all.iter().filter_map(move |kv| keys.inside(folder, kv.key()));
        let gates: BTreeSet<GateId> = listed(GATE).filter_map(GateId::parse).collect();
        let wants: BTreeSet<NameId> = listed(WANT).filter_map(NameId::parse).collect();
        self.gates.retain(|id, _| gates.contains(id));
        self.news.extend(
            self.wants
                .extract_if(|id, _| !wants.contains(id))
                .map(|(id, _)| id),
        );
        self.alive.clear();
        self.list_lost(keys, all, revision)?;
        self.listed_at = revision;
        all.iter().try_for_each(|kv| self.put(keys, kv))
    }

    /// Takes the lost sessions among these keys as all that there were at `revision`, unless it knows a later one.
    pub(super) fn list_lost(
        &mut self,
        keys: &Keys,
        all: &[KeyValue],
        revision: i64,
    ) -> Result<(), OpenError> {
        if revision >= self.lost_at {
            let lost = all.iter().filter_map(|kv| Some((keys.read_lost(kv.key())?, kv)));
            let read = lost.map(|(id, kv)| Ok((id, (values::read(kv)?, kv.mod_revision()))));
            (self.lost, self.lost_at) = (read.collect::<Result<_, OpenError>>()?, revision);
        }
        Ok(())
    }

    pub(super) fn put(&mut self, keys: &Keys, kv: &KeyValue) -> Result<(), OpenError> {
        let (inside, revision, seen_at) = (
            |folder| keys.inside(folder, kv.key()),
            kv.mod_revision(),
            Instant::now(),
        );
        if let Some(id) = inside(ALIVE).and_then(GateId::parse) {
            self.alive.insert(id);
        } else if let Some(id) = keys.read_lost(kv.key()).filter(|_| revision >= self.lost_at) {
            self.lost.insert(id, (values::read(kv)?, revision));
            self.lost_at = revision;
        } else if let Some(id) = inside(GATE).and_then(GateId::parse)
            && self.gates.get(&id).is_none_or(|known| known.revision != revision)
        {
            let (value, unclean_run) = (values::read(kv)?, None);
            self.gates.insert(
                id,
                Gate {
                    value,
                    revision,
                    seen_at,
                    unclean_run,
                },
            );
        } else if let Some(id) = inside(WANT).and_then(NameId::parse)
            && self
                .wants
                .get(&id)
                .is_none_or(|known| known.revision.0 != revision)
        {
            let ((want, resource), revision) = (values::read_want(kv)?, Revision(revision));
            self.wants.insert(
                id,
                Wanted {
                    want,
                    revision,
                    resource,
                    raised_by: read_raiser(kv.value()),
                    seen_at,
                },
            );
            self.news.push(id);
        }
        Ok(())
    }

    pub(super) fn delete(&mut self, keys: &Keys, key: &[u8]) {
        if let Some(id) = keys.inside(ALIVE, key).and_then(GateId::parse) {
            self.alive.remove(&id);
        } else if let Some(id) = keys.read_lost(key) {
            self.lost.remove(&id);
        } else if let Some(id) = keys.inside(GATE, key).and_then(GateId::parse) {
            self.gates.remove(&id);
        } else if let Some(id) = keys.inside(WANT, key).and_then(NameId::parse) {
            self.wants.remove(&id);
            self.news.push(id);
        }
    }

    pub(super) fn has_ended(&self, id: GateId) -> bool {
        self.gates
            .get(&id)
            .is_some_and(|gate| gate.value.state != State::Active)
    }

    /// Whether one of `gates` seems to serve.
    pub(super) fn runs(&self, id: GateId) -> bool {
        self.alive.contains(&id) && !self.has_ended(id)
    }

    /// The gates that seem to serve, the oldest first.
    pub(super) fn running(&self) -> Vec<GateId> {
        let mut running: Vec<_> = self.gates.iter().filter(|(id, _)| self.runs(**id)).collect();
        running.sort_by_key(|(_, gate)| gate.value.since_ms);
        running.into_iter().map(|(id, _)| *id).collect()
    }
}
