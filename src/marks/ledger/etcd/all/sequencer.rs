//! The key `turn:ID`, which puts the transactions of one gate into one order.
//!
//! Each transaction compares the key's revision, and writes the key. So one that was given up lands before the
//! next one, or never. Whoever retires the gate deletes the key, and then none lands any more.

use etcd_client::{TxnOp, TxnOpResponse};

use super::values::revision_is;
use crate::marks::ledger::etcd::cluster::{EtcdCluster, EtcdResponse, TxnParts, keys_read};
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::stamps::RollbackError;

pub(super) struct TxnSequencer {
    key: String,
    revision: i64,
    /// A transaction without an answer may still land.
    has_write_in_doubt: bool,
}

/// Why a transaction has no answers.
pub(super) enum SequencerError {
    /// It had no effect, because an earlier one has landed after all, or because its stamp was surplus.
    Overtaken,
    /// It had no effect, because the gate is retired.
    Retired,
    /// It may have had an effect.
    Failure(EtcdError),
}

/// What a transaction has answered for each operation, and the store's revision after it.
pub(super) type OperationResponses = (std::vec::IntoIter<TxnOpResponse>, i64);

impl TxnSequencer {
    pub(super) fn new(key: String, revision: i64) -> TxnSequencer {
        TxnSequencer {
            key,
            revision,
            has_write_in_doubt: false,
        }
    }

    /// Sends one transaction. If it only reads, it costs etcd no write.
    pub(super) async fn transact(
        &mut self,
        cluster: &EtcdCluster,
        mut operations: Vec<TxnOp>,
        writes: bool,
    ) -> Result<OperationResponses, SequencerError> {
        let writes = writes || self.has_write_in_doubt;
        if writes {
            operations.push(TxnOp::put(self.key.clone(), "", None));
        }
        let responses = self.send(cluster, operations, writes).await?;
        if writes {
            self.revision = responses.1;
        }
        Ok(responses)
    }

    /// Sends the last transaction.
    pub(super) async fn transact_last(
        &mut self,
        cluster: &EtcdCluster,
        mut operations: Vec<TxnOp>,
    ) -> Result<OperationResponses, SequencerError> {
        operations.push(TxnOp::delete(self.key.clone(), None));
        self.send(cluster, operations, true).await
    }

    async fn send(
        &mut self,
        cluster: &EtcdCluster,
        operations: Vec<TxnOp>,
        writes: bool,
    ) -> Result<OperationResponses, SequencerError> {
        let parts = TxnParts {
            when: vec![revision_is(self.key.clone(), self.revision)],
            then: operations,
            otherwise: vec![TxnOp::get(self.key.clone(), None)],
        };
        self.has_write_in_doubt |= writes;
        let response = match writes {
            true => cluster.write(parts).await,
            false => cluster.transact_checking_stamp(parts).await,
        };
        let response = response.map_err(SequencerError::Failure)?;
        let revision = response.origin().map_err(SequencerError::Failure)?.revision;
        if response.succeeded() {
            self.has_write_in_doubt = false;
            return Ok((response.op_responses().into_iter(), revision));
        }
        let found = keys_read(&response)
            .next()
            .flatten()
            .ok_or(SequencerError::Retired)?
            .mod_revision();
        if found < self.revision {
            cluster.history.lock().record_rollback();
            let undone = RollbackError {
                revision: self.revision,
            };
            return Err(SequencerError::Failure(EtcdError::ForeignHistory(
                undone.to_string(),
            )));
        }
        // While the key is unchanged, an earlier transaction can still land.
        self.has_write_in_doubt &= found == self.revision;
        self.revision = found;
        Err(SequencerError::Overtaken)
    }
}

pub(super) const RETIRED: &str =
    "the other gates have retired it, because its sign of life in etcd had expired";
