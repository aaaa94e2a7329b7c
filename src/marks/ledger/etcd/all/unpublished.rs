//! This gate's lost sessions on their way to etcd. Each key is written no later than the gate leaves a resource, so
//! the other gates always find either the use or the session.

use std::collections::BTreeMap;

use etcd_client::{Txn, TxnOp};

use super::values::{LostSessionValue, revision_is};
use crate::marks::ledger::etcd::values::json;

/// The values that etcd is not known to have, by their keys.
#[derive(Default)]
pub(super) struct UnpublishedSessions(BTreeMap<String, Vec<u8>>);

impl UnpublishedSessions {
    pub(super) fn add(&mut self, key: String, value: &LostSessionValue) {
        self.0.insert(key, json(value));
    }

    pub(super) fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes out up to `count` values for one transaction.
    pub(super) fn take(&mut self, count: usize) -> UnpublishedSessions {
        let (mut part, mut bytes) = (BTreeMap::new(), 0);
        while part.len() < count
            && bytes < BYTES_MAX
            && let Some((key, value)) = self.0.pop_first()
        {
            bytes += value.len();
            part.insert(key, value);
        }
        UnpublishedSessions(part)
    }

    pub(super) fn put_back(&mut self, part: UnpublishedSessions) {
        self.0.extend(part.0);
    }

    /// An attempt without an answer may have written a key, and another gate's sighting in it must stay.
    pub(super) fn writes(&self) -> impl Iterator<Item = TxnOp> {
        self.0.iter().map(|(key, value)| {
            let is_new = Txn::new().when([revision_is(key.clone(), 0)]);
            TxnOp::txn(is_new.and_then([TxnOp::put(key.clone(), value.clone(), None)]))
        })
    }
}

/// This fits beside the most that the seats put into a transaction.
const BYTES_MAX: usize = 128 * 1024;
