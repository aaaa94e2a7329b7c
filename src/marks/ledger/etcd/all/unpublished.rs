//! The queue of this gate's *lost sessions* that still have to be written to etcd. These are sessions at the store in
//! which a response was lost, so that a write may still take effect.
//!
//! The other gates (`store.active: all`) wait for this gate while it has a *usage record* for a resource. Each session
//! is written before the gate deletes such a record, or in the same transaction. So the other gates always find either
//! the usage record or the lost session, and wait for it.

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
        let mut part = BTreeMap::new();
        let mut bytes = 0;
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

    /// Creates each key only if it doesn't exist. An attempt without a response may have created it, and another gate
    /// may have stored a probe result there since.
    pub(super) fn writes(&self) -> impl Iterator<Item = TxnOp> {
        self.0.iter().map(|(key, value)| {
            let is_new = Txn::new().when([revision_is(key.clone(), 0)]);
            TxnOp::txn(is_new.and_then([TxnOp::put(key.clone(), value.clone(), None)]))
        })
    }
}

/// The limit for one transaction. It leaves room for the most bytes that the operations on resources can add.
const BYTES_MAX: usize = 128 * 1024;
