//! The last transaction of a gate that stops, with `store.active: all`. It tells the other gates whether they have to wait
//! for this gate's writes.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_client::TxnOp;
use tokio::time::{sleep, timeout};

use super::TransactionWriter;
use crate::marks::ledger::LedgerError;
use crate::marks::ledger::etcd::all::sequencer::SequencerError;
use crate::marks::ledger::etcd::all::values::{ALIVE, GATE, RegistrationState, delete_with_prefix};
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::values::json;

impl TransactionWriter {
    /// Ends the gate's registration, and records that in etcd. `clean` says that no write can take effect any more.
    pub(in crate::marks::ledger::etcd::all) async fn resign(
        &mut self,
        clean: bool,
    ) -> Result<(), LedgerError> {
        let registration = Rc::clone(&self.registration);
        // Stop sending first, because the other gates rely on that as soon as the transaction takes effect.
        registration.term.end("the ledger was closed");
        registration.group_state.declared.lock().1 = None;
        registration.group_state.wait_reasons.lock().clear();
        registration.group_state.gates.lock().clear();
        let keys = &registration.cluster.keys;
        let me = registration.id;
        self.record
            .extend_settle_after(registration.cluster.settings.settle_after.get());
        let is_over = clean && !registration.group_state.keeps_sessions.load(Ordering::SeqCst);
        let mut last = self.record.gate().with_state(if is_over {
            RegistrationState::Stopped
        } else {
            RegistrationState::Ended
        });
        if clean {
            // The other gates then wait only if they find one of this gate's sessions alive at the store.
            last.settle_after_ms = 0;
        }
        let mut operations = vec![
            TxnOp::put(keys.of_gate(GATE, me), json(&last), None),
            TxnOp::delete(keys.of_gate(ALIVE, me), None),
        ];
        operations.extend(is_over.then(|| delete_with_prefix(keys.sessions_of(me))));
        let send_until_done = async {
            loop {
                match self
                    .sequencer
                    .transact_last(&registration.cluster, operations.clone())
                    .await
                {
                    Ok(_) | Err(SequencerError::Retired) => return Ok(()),
                    Err(SequencerError::Failure(failure))
                        if failure.is_cluster_wide() || matches!(failure, EtcdError::ForeignHistory(_)) =>
                    {
                        return Err(failure.to_ledger_error());
                    }
                    Err(SequencerError::Overtaken) => {}
                    Err(SequencerError::Failure(_)) => sleep(self.retry.next()).await,
                }
            }
        };
        let late = || LedgerError::Unavailable("the stop could not be recorded in time".to_owned());
        timeout(RESIGN_TIMEOUT, send_until_done)
            .await
            .unwrap_or_else(|_| Err(late()))
    }
}

/// The longest time that a stop waits for an etcd that doesn't answer.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(5);
