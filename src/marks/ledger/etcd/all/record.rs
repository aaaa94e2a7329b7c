//! What this gate tells the others about itself, and whether etcd has it yet.

use std::sync::mpsc::SyncSender;
use std::time::Duration;

use etcd_client::{Txn, TxnOp, TxnOpResponse};

use super::entering::compare_rules;
use super::link::Declared;
use super::membership::Membership;
use super::turn::{Missed, Turn};
use super::values::{ABOUT, AboutValue, GATE, GateValue, none_newer};
use crate::decide::crew::GateId;
use crate::decide::proof::Reach;
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::values::{Keys, json};
use crate::marks::ledger::{StoreError, ms_up};

pub(super) struct Record {
    gate: GateValue,
    about: AboutValue,
    is_new: bool,
    waiters: Vec<SyncSender<Result<(), StoreError>>>,
}

impl Record {
    /// For values that etcd has.
    pub(super) fn new(gate: GateValue, about: AboutValue) -> Record {
        Record {
            gate,
            about,
            is_new: false,
            waiters: Vec::new(),
        }
    }

    pub(super) fn gate(&self) -> &GateValue {
        &self.gate
    }

    /// Whether the next transaction has to write the record.
    pub(super) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(super) fn is_awaited(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Makes the others wait at least for this time after a crash.
    pub(super) fn cover(&mut self, settle_after: Duration) {
        if self.gate.settle_after() < settle_after {
            (self.gate.settle_after_ms, self.is_new) = (ms_up(settle_after), true);
        }
    }

    pub(super) fn note_stop(&mut self) {
        self.is_new |= !self.gate.stopping;
        self.gate.stopping = true;
    }

    pub(super) fn describe(&mut self, reaches: Vec<Reach>) {
        for mut reach in reaches {
            if json(&self.about.reaches).len() + json(&reach).len() > REACHES_BYTES_MAX {
                reach.patterns = vec!["**".to_owned()];
            }
            if !self.about.reaches.contains(&reach) {
                self.about.reaches.push(reach);
                self.is_new = true;
            }
        }
    }

    /// Publishes new rules, unless another gate's don't go with them.
    pub(super) async fn declare(
        &mut self,
        member: &Membership,
        turn: &mut Turn,
        declared: Declared,
    ) -> Result<(), String> {
        let mut outcome = Err(Failure::Busy.to_string());
        let (cluster, keys) = (&member.cluster, &member.cluster.keys);
        let about = AboutValue {
            rules: declared.rules.clone(),
            ..self.about.clone()
        };
        for _ in 0..ROUNDS_MAX {
            if self.about.rules == declared.rules {
                outcome = Ok(());
                break;
            }
            let revision = match compare_rules(cluster, &declared, Some(member.id)).await {
                Ok(revision) => revision,
                Err(why) => {
                    outcome = Err(why.to_string());
                    break;
                }
            };
            let unchanged = Txn::new().when([none_newer(keys.at(ABOUT), revision)]);
            let write = unchanged.and_then([TxnOp::put(keys.of_gate(ABOUT, member.id), json(&about), None)]);
            match turn.take(cluster, vec![TxnOp::txn(write)], true).await {
                Ok((mut answers, _)) => {
                    if matches!(answers.next(), Some(TxnOpResponse::Txn(written)) if written.succeeded()) {
                        self.about.rules.clone_from(&declared.rules);
                    }
                }
                Err(Missed::Overtaken | Missed::Retired) => {}
                Err(Missed::Failure(failure)) => {
                    outcome = Err(failure.to_string());
                    break;
                }
            }
        }
        match outcome {
            Ok(()) => member.crew_state.declared.lock().0 = Some(declared),
            // The new rules may stand in etcd.
            Err(_) => self.is_new = true,
        }
        outcome
    }

    pub(super) fn tell_when_stored(&mut self, reply: SyncSender<Result<(), StoreError>>) {
        self.waiters.push(reply);
        if !self.is_new {
            self.stored(&Ok(()));
        }
    }

    /// About how many bytes [`Record::writes`] has.
    pub(super) fn bytes(&self) -> usize {
        if self.is_new { json(&self.about).len() } else { 0 }
    }

    pub(super) fn writes(&self, keys: &Keys, me: GateId) -> Vec<TxnOp> {
        let values = self
            .is_new
            .then(|| [(GATE, json(&self.gate)), (ABOUT, json(&self.about))]);
        let put = |(folder, value)| TxnOp::put(keys.of_gate(folder, me), value, None);
        values.into_iter().flatten().map(put).collect()
    }

    /// Takes the outcome of a transaction with [`Record::writes`].
    pub(super) fn stored(&mut self, outcome: &Result<(), StoreError>) {
        self.is_new &= outcome.is_err();
        for reply in self.waiters.drain(..) {
            let _gone = reply.send(outcome.clone());
        }
    }
}

/// Beyond this, a backend counts as one that can write every resource.
const REACHES_BYTES_MAX: usize = 128 * 1024;
const ROUNDS_MAX: usize = 12;
