//! Writes the etcd key `marker` while this gate is the *owner*, the one gate that admits writes (`store.active: one`).
//! It also gives up the ownership.
//!
//! The marker tells the next owner whether this run has stopped cleanly. If not, it also has `settle_after`: how long
//! that owner must wait for this run's writes to *settle*, so that they can't take effect any more.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, DeleteOptions, Txn, TxnOp, TxnResponse};

use crate::base::backoff::Backoff;
use crate::base::clock::wall_ms;
use crate::decide::owner::{RunMarker, at_the_end, settled_in};
use crate::marks::ledger::LedgerError;
use crate::marks::ledger::etcd::cluster::{EtcdCluster, keys_read};
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::leases::revoke;
use crate::marks::ledger::etcd::settings::DEADLINE;
use crate::marks::ledger::etcd::term::OwnerTerm;
use crate::marks::ledger::etcd::values::{self, MarkerValue};

/// Writes the marker during one term.
pub(in crate::marks::ledger::etcd) struct MarkerWriter<'t> {
    pub(in crate::marks::ledger::etcd) cluster: &'t EtcdCluster,
    pub(in crate::marks::ledger::etcd) term: &'t OwnerTerm,
    /// The largest `settle_after` that the marker in etcd may have now, counting writes without a response.
    pub(in crate::marks::ledger::etcd) settle_after: Cell<Duration>,
}

impl MarkerWriter<'_> {
    /// Writes the marker with this `settle_after`. Call this when the wait after the previous run's crash is over, or
    /// the configuration has changed.
    pub(super) async fn settle(&self, settle_after: Duration) -> Result<(), LedgerError> {
        self.settle_after.set(self.settle_after.get().max(settle_after));
        let write = self.put(settled_in(settle_after));
        let transaction = Txn::new().when([self.still_owner()]).and_then([write]);
        match self.cluster.transact(&transaction).await {
            Ok(response) if response.succeeded() => {
                self.settle_after.set(settle_after);
                Ok(())
            }
            Ok(_) => Err(LedgerError::NotOwner),
            Err(failure) => Err(failure.to_ledger_error()),
        }
    }

    /// Gives up the ownership. One transaction deletes the owner's key, and records in the marker that this gate has
    /// stopped. `clean` says that all writes have settled too.
    pub(in crate::marks::ledger::etcd) async fn resign(&self, clean: bool) -> Result<(), LedgerError> {
        // Stop sending first, because another gate may be the owner as soon as the transaction takes effect.
        self.term.end("the ledger was closed");
        let own = self.cluster.settings.settle_after.get();
        let marker = at_the_end(clean, own).unwrap_or_else(|| settled_in(self.settle_after.get().max(own)));
        let released = tokio::time::timeout(RELEASE_TIMEOUT, self.release(marker)).await;
        // The revocation deletes the owner's key even if etcd is too full for the marker. If it fails, the lease
        // expires by itself.
        let _done = tokio::time::timeout(DEADLINE, revoke(self.cluster, self.term.lease.id)).await;
        match released {
            // This gate already counts as a standby, and a standby's stop must not fail for an unreachable etcd.
            _ if self.term.is_long_expired.load(Ordering::Relaxed) => Ok(()),
            Ok(Err(LedgerError::Full(_))) if !clean => Ok(()),
            Ok(result) => result,
            Err(_elapsed) => Err(LedgerError::Unavailable(
                "the ownership could not be given up in time".to_owned(),
            )),
        }
    }

    async fn release(&self, marker: RunMarker) -> Result<(), LedgerError> {
        let keys = &self.cluster.keys;
        let mut writes = vec![self.put(marker), TxnOp::delete(keys.owner(), None)];
        if marker.clean && !self.term.keeps_sessions.load(Ordering::SeqCst) {
            writes.push(TxnOp::delete(
                keys.sessions(),
                Some(DeleteOptions::new().with_prefix()),
            ));
        }
        let transaction = Txn::new()
            .when([self.still_owner()])
            .and_then(writes)
            .or_else([TxnOp::get(keys.marker(), None)]);
        let response = self.transact_until_answered(&transaction).await?;
        if response.succeeded() || self.write_without_key(marker, &response).await? || !marker.clean {
            // An unclean stop only had to delete the owner's key, and that key is gone.
            return Ok(());
        }
        Err(LedgerError::NotOwner)
    }

    /// Writes the marker although the owner's key is gone: its lease has ended, or an earlier attempt without a
    /// response has deleted it. Returns false if another gate has taken over. `refused` is the response to the refused
    /// transaction, which has read the marker.
    async fn write_without_key(&self, marker: RunMarker, refused: &TxnResponse) -> Result<bool, LedgerError> {
        let Some(found) = keys_read(refused).next().flatten() else {
            return Ok(false);
        };
        let value = values::read::<MarkerValue>(found.value()).ok();
        let Some(value) = value.filter(|value| value.by == self.term.id) else {
            return Ok(false);
        };
        if value.clean {
            return Ok(true);
        }
        let unchanged =
            Compare::mod_revision(self.cluster.keys.marker(), CompareOp::Equal, found.mod_revision());
        let transaction = Txn::new().when([unchanged]).and_then([self.put(marker)]);
        Ok(self.transact_until_answered(&transaction).await?.succeeded())
    }

    /// Sends a transaction until etcd answers.
    async fn transact_until_answered(&self, transaction: &Txn) -> Result<TxnResponse, LedgerError> {
        let mut pause = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            match self.cluster.transact(transaction).await {
                Ok(response) => return Ok(response),
                // Another cluster or a restored copy doesn't have this owner's key, so a retry is useless.
                Err(failure)
                    if failure.is_cluster_wide() || matches!(failure, EtcdError::ForeignHistory(_)) =>
                {
                    return Err(failure.to_ledger_error());
                }
                Err(_) => tokio::time::sleep(pause.next()).await,
            }
        }
    }

    fn still_owner(&self) -> Compare {
        Compare::create_revision(self.cluster.keys.owner(), CompareOp::Equal, self.term.revision.0)
    }

    fn put(&self, marker: RunMarker) -> TxnOp {
        let value = MarkerValue::new(marker, self.term.lease_to_record(), &self.term.id, wall_ms());
        TxnOp::put(self.cluster.keys.marker(), values::json(&value), None)
    }
}

/// The longest time that a stop waits for an etcd that doesn't answer.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);
