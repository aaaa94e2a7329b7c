//! This gate's own record in etcd, where several gates are active at once (`store.active: all`). It consists of the
//! values of the keys `all:gate/ID` and `about:ID`.
//!
//! The other gates read it to compare rules, and to learn how long they must wait if this gate crashes. A change is
//! kept here until a transaction has stored it.

use std::sync::mpsc::SyncSender;
use std::time::Duration;

use etcd_client::{Txn, TxnOp, TxnOpResponse};

use super::error::DeclareError;
use super::handle::PublishedRules;
use super::registering::compare_rules;
use super::registration::Registration;
use super::sequencer::{SequencerError, TxnSequencer};
use super::values::{ABOUT, AboutValue, GATE, GateValue, none_newer};
use crate::decide::membership::GateId;
use crate::decide::proof::UpstreamReach;
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::values::{PrefixKeys, json};
use crate::marks::ledger::{LedgerError, ceil_millis};

pub(super) struct OwnGateRecord {
    gate: GateValue,
    about: AboutValue,
    is_dirty: bool,
    waiters: Vec<SyncSender<Result<(), LedgerError>>>,
}

impl OwnGateRecord {
    /// Starts from values that are already stored in etcd.
    pub(super) fn new(gate: GateValue, about: AboutValue) -> OwnGateRecord {
        OwnGateRecord {
            gate,
            about,
            is_dirty: false,
            waiters: Vec::new(),
        }
    }

    pub(super) fn gate(&self) -> &GateValue {
        &self.gate
    }

    /// Whether the next transaction has to write the record.
    pub(super) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Makes the other gates wait for at least `settle_after` if this gate crashes.
    pub(super) fn extend_settle_after(&mut self, settle_after: Duration) {
        if self.gate.settle_after() < settle_after {
            self.gate.settle_after_ms = ceil_millis(settle_after);
            self.is_dirty = true;
        }
    }

    pub(super) fn mark_stopping(&mut self) {
        self.is_dirty |= !self.gate.stopping;
        self.gate.stopping = true;
    }

    /// Adds backends to the record. A *reach* is a backend, with the patterns of the resources that it can write.
    pub(super) fn add_reaches(&mut self, reaches: Vec<UpstreamReach>) {
        for mut reach in reaches {
            if json(&self.about.reaches).len() + json(&reach).len() > REACHES_BYTES_MAX {
                reach.patterns = vec!["**".to_owned()];
            }
            if !self.about.reaches.contains(&reach) {
                self.about.reaches.push(reach);
                self.is_dirty = true;
            }
        }
    }

    /// Publishes new rules, unless they conflict with those of another gate.
    pub(super) async fn declare(
        &mut self,
        registration: &Registration,
        sequencer: &mut TxnSequencer,
        declared: PublishedRules,
    ) -> Result<(), DeclareError> {
        let mut outcome = Err(DeclareError::Write(EtcdError::Busy));
        let cluster = &registration.cluster;
        let keys = &registration.cluster.keys;
        let about = AboutValue {
            rules: declared.rules.clone(),
            ..self.about.clone()
        };
        for _ in 0..ATTEMPTS_MAX {
            if self.about.rules == declared.rules {
                outcome = Ok(());
                break;
            }
            let revision = match compare_rules(cluster, &declared, Some(registration.id)).await {
                Ok(revision) => revision,
                Err(why) => {
                    outcome = Err(DeclareError::Comparison(why));
                    break;
                }
            };
            let unchanged = Txn::new().when([none_newer(keys.at(ABOUT), revision)]);
            let write = unchanged.and_then([TxnOp::put(
                keys.of_gate(ABOUT, registration.id),
                json(&about),
                None,
            )]);
            match sequencer.transact(cluster, vec![TxnOp::txn(write)], true).await {
                Ok((mut responses, _)) => {
                    if matches!(responses.next(), Some(TxnOpResponse::Txn(written)) if written.succeeded()) {
                        self.about.rules.clone_from(&declared.rules);
                    }
                }
                Err(SequencerError::Overtaken | SequencerError::Retired) => {}
                Err(SequencerError::Failure(failure)) => {
                    outcome = Err(DeclareError::Write(failure));
                    break;
                }
            }
        }
        match outcome {
            Ok(()) => registration.group_state.declared.lock().0 = Some(declared),
            // The new rules may have reached etcd, so the old ones are written again.
            Err(_) => self.is_dirty = true,
        }
        outcome
    }

    pub(super) fn notify_when_stored(&mut self, reply: SyncSender<Result<(), LedgerError>>) {
        self.waiters.push(reply);
        if !self.is_dirty {
            self.finish_write(&Ok(()));
        }
    }

    /// Estimates the bytes of [`OwnGateRecord::writes`].
    pub(super) fn bytes(&self) -> usize {
        if self.is_dirty { json(&self.about).len() } else { 0 }
    }

    pub(super) fn writes(&self, keys: &PrefixKeys, me: GateId) -> Vec<TxnOp> {
        let values = self
            .is_dirty
            .then(|| [(GATE, json(&self.gate)), (ABOUT, json(&self.about))]);
        let put = |(folder, value)| TxnOp::put(keys.of_gate(folder, me), value, None);
        values.into_iter().flatten().map(put).collect()
    }

    /// Applies the outcome of a transaction with [`OwnGateRecord::writes`], and answers the callers that wait for it.
    pub(super) fn finish_write(&mut self, outcome: &Result<(), LedgerError>) {
        self.is_dirty &= outcome.is_err();
        for reply in self.waiters.drain(..) {
            let _gone = reply.send(outcome.clone());
        }
    }
}

/// If the list of backends would grow beyond this, a further backend is recorded as able to write every resource.
const REACHES_BYTES_MAX: usize = 128 * 1024;
/// How many attempts [`OwnGateRecord::declare`] makes.
const ATTEMPTS_MAX: usize = 12;
