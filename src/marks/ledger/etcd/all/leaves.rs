//! The leaves that nobody waits for. They go with the gate's next write. A transaction has room for more leaves than
//! joins, so they never pile up.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use etcd_client::{KeyValue, Txn, TxnOp, TxnOpResponse};

use super::acts::Seen;
use super::values::{nested, read_want};
use crate::decide::crew::{GateId, View};
use crate::decide::owner::Revision;
use crate::decide::proof::NameId;
use crate::marks::ledger::etcd::cluster::keys_read;
use crate::marks::ledger::etcd::raisers::read_raiser;
use crate::marks::ledger::etcd::values::Keys;

#[derive(Default)]
pub(super) struct Leaves {
    ids: BTreeSet<NameId>,
    /// After a failure, they get no transaction of their own before this moment.
    retry_at: Option<Instant>,
    /// When the keeper is asked for more, if no transaction comes before.
    look_at: Option<Instant>,
}

impl Leaves {
    pub(super) fn add(&mut self, id: NameId) {
        self.ids.insert(id);
    }

    pub(super) fn put_off(&mut self, until: Instant) {
        self.retry_at = Some(until);
    }

    /// Takes the age of the youngest brief use. The longer they last, the rarer the looks get.
    pub(super) fn plan_look(&mut self, age: Option<Duration>) {
        self.look_at = age.map(|age| Instant::now() + LOOK_PAUSE_MIN.max(age / 4));
    }

    pub(super) fn look_at(&self) -> Option<Instant> {
        self.look_at
    }

    pub(super) fn remove(&mut self, id: NameId) -> bool {
        self.ids.remove(&id)
    }

    pub(super) fn pop(&mut self) -> Option<NameId> {
        self.ids.pop_first()
    }

    pub(super) fn due(&self, now: Instant) -> Option<Instant> {
        (!self.ids.is_empty()).then(|| self.retry_at.unwrap_or(now))
    }
}

/// One operation that deletes these uses, and reads the wants of their resources.
pub(super) fn operation(keys: &Keys, me: GateId, ids: &[NameId]) -> Option<TxnOp> {
    let group = |operations: Vec<TxnOp>| TxnOp::txn(Txn::new().and_then(operations));
    let leave = |id: &NameId| {
        [
            TxnOp::delete(keys.used_by(*id, me), None),
            TxnOp::get(keys.want(*id), None),
        ]
    };
    let groups = ids
        .chunks(GROUP)
        .map(|ids| group(ids.iter().flat_map(leave).collect()));
    (!ids.is_empty()).then(|| group(groups.collect()))
}

/// The wants in the answer to [`operation`]. One that can't be read is left to its own gate.
pub(super) fn wants(answer: Option<TxnOpResponse>) -> Vec<Seen> {
    let Some(TxnOpResponse::Txn(all)) = answer else {
        return Vec::new();
    };
    nested(&all)
        .flat_map(|group| keys_read(&group))
        .map(|kv| kv.as_ref().and_then(seen_want).unwrap_or_default())
        .collect()
}

fn seen_want(kv: &KeyValue) -> Option<Seen> {
    let view = View {
        want: Some((read_want(kv).ok()?.0, Revision(kv.mod_revision()))),
        ..View::default()
    };
    Some(Seen {
        view,
        before: None,
        raised_by: read_raiser(kv.value()),
    })
}

/// etcd limits the operations on the longest way into a transaction, so groups make room for more.
const GROUP: usize = 8;
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(5);
