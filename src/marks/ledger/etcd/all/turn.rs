//! The key `turn:ID`, which puts the transactions of one gate into one order.
//!
//! Each transaction compares the key's revision, and writes the key. So one that was given up lands before the
//! next one, or never. Whoever retires the gate deletes the key, and then none lands any more.

use etcd_client::{TxnOp, TxnOpResponse};

use super::values::revision_is;
use crate::marks::ledger::etcd::cluster::{Answer, Cluster, Parts, keys_read};
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::stamps::Undone;

pub(super) struct Turn {
    key: String,
    revision: i64,
    /// A transaction without an answer may still land.
    is_unsure: bool,
}

/// Why a transaction has no answers.
pub(super) enum Missed {
    /// It had no effect, because an earlier one has landed after all, or because its stamp was surplus.
    Overtaken,
    /// It had no effect, because the gate is retired.
    Retired,
    /// It may have had an effect.
    Failure(Failure),
}

/// What a transaction has answered for each operation, and the store's revision after it.
pub(super) type Answers = (std::vec::IntoIter<TxnOpResponse>, i64);

impl Turn {
    pub(super) fn new(key: String, revision: i64) -> Turn {
        Turn {
            key,
            revision,
            is_unsure: false,
        }
    }

    /// Sends one transaction. If it only reads, it costs etcd no write.
    pub(super) async fn take(
        &mut self,
        cluster: &Cluster,
        mut operations: Vec<TxnOp>,
        writes: bool,
    ) -> Result<Answers, Missed> {
        let writes = writes || self.is_unsure;
        if writes {
            operations.push(TxnOp::put(self.key.clone(), "", None));
        }
        let answers = self.send(cluster, operations, writes).await?;
        if writes {
            self.revision = answers.1;
        }
        Ok(answers)
    }

    /// Sends the last transaction.
    pub(super) async fn end(
        &mut self,
        cluster: &Cluster,
        mut operations: Vec<TxnOp>,
    ) -> Result<Answers, Missed> {
        operations.push(TxnOp::delete(self.key.clone(), None));
        self.send(cluster, operations, true).await
    }

    async fn send(
        &mut self,
        cluster: &Cluster,
        operations: Vec<TxnOp>,
        writes: bool,
    ) -> Result<Answers, Missed> {
        let parts = Parts {
            when: vec![revision_is(self.key.clone(), self.revision)],
            then: operations,
            otherwise: vec![TxnOp::get(self.key.clone(), None)],
        };
        self.is_unsure |= writes;
        let answer = match writes {
            true => cluster.write(parts).await,
            false => cluster.demanding_stamp(parts).await,
        };
        let answer = answer.map_err(Missed::Failure)?;
        let revision = answer.origin().map_err(Missed::Failure)?.revision;
        if answer.succeeded() {
            self.is_unsure = false;
            return Ok((answer.op_responses().into_iter(), revision));
        }
        let found = keys_read(&answer)
            .next()
            .flatten()
            .ok_or(Missed::Retired)?
            .mod_revision();
        if found < self.revision {
            cluster.history.lock().note_undone();
            let undone = Undone {
                revision: self.revision,
            };
            return Err(Missed::Failure(Failure::Foreign(undone.to_string())));
        }
        // While the key is unchanged, an earlier transaction can still land.
        self.is_unsure &= found == self.revision;
        self.revision = found;
        Err(Missed::Overtaken)
    }
}

pub(super) const RETIRED: &str =
    "the other gates have retired it, because its sign of life in etcd had expired";
