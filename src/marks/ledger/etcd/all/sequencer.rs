//! Puts the etcd transactions of one gate into a strict order, by means of its key `turn:ID` (`store.active: all`).
//!
//! Each transaction compares the key's revision, and each writing one also writes the key. So a transaction that has
//! timed out takes effect before the next one, or never. To *retire* a gate (declare it dead), another gate deletes
//! this key. After that, no transaction of the retired gate takes effect.

use etcd_client::{TxnOp, TxnOpResponse};

use super::values::revision_is;
use crate::marks::ledger::etcd::cluster::{EtcdCluster, EtcdResponse, TxnParts, keys_read};
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::stamps::RollbackError;

pub(super) struct TxnSequencer {
    key: String,
    revision: i64,
    /// Whether a transaction without a response may still take effect.
    has_write_in_doubt: bool,
}

/// Why a transaction has failed.
pub(super) enum SequencerError {
    /// The transaction had no effect. Either an earlier transaction has taken effect after all, or a cleanup deleted
    /// the compared [stamp](crate::marks::ledger::etcd::stamps). A stamp is a key that detects a restore of etcd.
    Overtaken,
    /// The transaction had no effect, because the gate is retired.
    Retired,
    /// The transaction may have taken effect.
    Failure(EtcdError),
}

/// The response to each operation of a transaction, and etcd's revision after it.
pub(super) type OperationResponses = (std::vec::IntoIter<TxnOpResponse>, i64);

impl TxnSequencer {
    pub(super) fn new(key: String, revision: i64) -> TxnSequencer {
        TxnSequencer {
            key,
            revision,
            has_write_in_doubt: false,
        }
    }

    /// Sends one transaction. Without `writes`, it writes `turn:ID` only if an earlier write may still take effect.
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

    /// Sends the gate's last transaction, which also deletes the key.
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
            return Err(SequencerError::Failure(EtcdError::ForeignHistory(undone.into())));
        }
        // While the key is unchanged, an earlier transaction can still take effect.
        self.has_write_in_doubt &= found == self.revision;
        self.revision = found;
        Err(SequencerError::Overtaken)
    }
}

pub(super) const RETIRED: &str =
    "the other gates have retired it, because its sign of life in etcd had expired";
