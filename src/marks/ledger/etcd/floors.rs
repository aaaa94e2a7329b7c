//! The etcd key that holds all floors, and the transaction that writes it and deletes unused marks. A *mark* is a
//! resource's highest token. A *floor* is the lowest token that is accepted for resources whose marks were deleted.
//!
//! Every transaction that writes marks compares this key's revision. The reason is that in etcd a deleted mark looks
//! like one that never existed. Without that comparison, the write of a resource's first mark could time out, take
//! effect after a later mark was deleted, and so leave a mark below the deleted one.

use std::sync::Arc;

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, Txn, TxnOp};

use super::EtcdOpenError;
use super::cluster::{EtcdCluster, TxnParts, keys_read};
use super::pages::EtcdReadError;
use super::values::{self, FORMAT_FLOORS, IdentityValue, PrefixKeys};
use crate::base::{Token, TokenFormat};
use crate::decide::owner::Revision;
use crate::marks::ledger::Floors;

/// The floors in etcd, as this process has last read or written them.
#[derive(Debug, Default)]
pub(super) struct StoredFloors {
    pub(super) floors: Floors,
    /// The revision of the key `floors`. Zero if there is no such key.
    pub(super) revision: Revision,
    /// The value of the key `identity`. The transaction that writes the first floor also raises its format version.
    identity: Option<IdentityValue>,
}

/// The contents of one transaction that changes the floors.
pub(super) struct FloorsUpdate<'s> {
    /// All floors after the transaction.
    pub(super) floors: &'s Floors,
    /// The marks to delete, each with the revision that it must have.
    pub(super) marks: &'s [(Arc<str>, Revision)],
    /// The number and the value of an entry for the audit trail.
    pub(super) record: Option<(u64, &'s [u8])>,
}

impl StoredFloors {
    /// Reads the floors at this revision. Zero means the latest revision.
    pub(super) async fn read(cluster: &EtcdCluster, revision: i64) -> Result<StoredFloors, EtcdReadError> {
        let keys = &cluster.keys;
        let get = |key| TxnOp::get(key, Some(GetOptions::new().with_revision(revision)));
        let reading = Txn::new().and_then([keys.identity(), keys.floors()].map(get));
        let response = cluster.transact(&reading).await?;
        let mut found = keys_read(&response);
        let identity = found
            .next()
            .flatten()
            .map(|kv| values::read_key(&kv, values::read_identity));
        let mut held = StoredFloors {
            identity: identity.transpose()?,
            ..StoredFloors::default()
        };
        let must_exist = held
            .identity
            .as_ref()
            .is_some_and(|identity| identity.format == FORMAT_FLOORS);
        held.apply(keys, found.next().flatten(), must_exist)?;
        Ok(held)
    }

    /// Updates the floors from their key, as a refused transaction has read it.
    pub(super) fn refresh(
        &mut self,
        keys: &PrefixKeys,
        found: Option<KeyValue>,
    ) -> Result<(), EtcdOpenError> {
        self.apply(keys, found, self.revision != Revision(0))
    }

    fn apply(
        &mut self,
        keys: &PrefixKeys,
        found: Option<KeyValue>,
        must_exist: bool,
    ) -> Result<(), EtcdOpenError> {
        match found {
            Some(kv) => {
                self.floors = values::read_key(&kv, values::read_floors)?;
                self.revision = Revision(kv.mod_revision());
                Ok(())
            }
            None if must_exist => Err(EtcdOpenError::Incomplete {
                key: keys.floors(),
                beside: keys.identity(),
            }),
            None => Ok(()),
        }
    }

    /// Whether a floor is at least as high as this token, so that its mark may have been deleted.
    pub(super) fn covers(&self, name: &str, token: Token, format: TokenFormat) -> bool {
        self.floors
            .floor_for(name, format)
            .is_some_and(|floor| floor.mark.token >= token)
    }

    /// The comparisons that each transaction of the one active gate starts with: that gate's key `owner` and the floors
    /// are unchanged. Also returns the reads of both keys, for the case that the transaction is refused.
    pub(super) fn guards(&self, keys: &PrefixKeys, term: Revision) -> (Vec<Compare>, Vec<TxnOp>) {
        let when = vec![
            Compare::create_revision(keys.owner(), CompareOp::Equal, term.0),
            Compare::mod_revision(keys.floors(), CompareOp::Equal, self.revision.0),
        ];
        (
            when,
            vec![TxnOp::get(keys.owner(), None), TxnOp::get(keys.floors(), None)],
        )
    }

    /// The writes that replace the stored floors with `floors`.
    pub(super) fn writes(&self, keys: &PrefixKeys, floors: &Floors) -> Vec<TxnOp> {
        let mut writes = vec![TxnOp::put(keys.floors(), values::write_floors(floors), None)];
        if let Some(identity) = self.identity.clone().filter(|_| self.revision == Revision(0)) {
            let format = FORMAT_FLOORS;
            let identity = IdentityValue { format, ..identity };
            writes.push(TxnOp::put(keys.identity(), values::json(&identity), None));
        }
        writes
    }

    /// Builds the transaction for `update`. If it is refused, it reads the keys that it has compared.
    pub(super) fn transaction(
        &self,
        keys: &PrefixKeys,
        term: Revision,
        update: &FloorsUpdate<'_>,
    ) -> TxnParts {
        let (mut when, mut otherwise) = self.guards(keys, term);
        let mut then = self.writes(keys, update.floors);
        for (name, revision) in update.marks {
            when.push(Compare::mod_revision(
                keys.mark(name),
                CompareOp::Equal,
                revision.0,
            ));
            then.push(TxnOp::delete(keys.mark(name), None));
            otherwise.push(TxnOp::get(keys.mark(name), None));
        }
        if let Some((sequence, record)) = update.record {
            when.push(Compare::create_revision(
                keys.audit(sequence),
                CompareOp::Equal,
                0,
            ));
            then.push(TxnOp::put(keys.audit(sequence), record, None));
            otherwise.push(TxnOp::get(keys.audit(sequence), None));
        }
        TxnParts {
            when,
            then,
            otherwise,
        }
    }
}
