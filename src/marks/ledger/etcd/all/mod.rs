//! The ledger in etcd if all instances are active. [`crate::decide::membership`] has the protocol.
//!
//! A tenure is here one membership in the crew, under an id of its own. `registering.rs` begins it. Then these tasks
//! share the agent's thread: `heartbeat.rs` renews the membership and follows the others, `writer.rs` carries out
//! this gate's transactions, `retiring.rs` deals with gates that have ended, `probe_results.rs` with lost answers,
//! `settling.rs` with waits that are over, `forgetting.rs` with idle marks, and `mark_events.rs` with the marks of other gates.

mod batch;
mod forgetting;
mod gate_record;
mod handle;
mod heartbeat;
mod idle;
mod leaves;
mod linger;
mod lost;
mod mark_events;
mod memberships;
mod pending;
mod probe_results;
mod raisers;
mod registering;
mod registration;
mod renewal_gaps;
mod resource_txn;
mod retiring;
mod roster;
mod sequencer;
mod settling;
mod unjoined;
mod unpublished;
mod values;
mod writer;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

pub(crate) use self::handle::{GateStatus, GateStatusKind, RulesCheck, WaitingChange};
pub(super) use self::handle::{GroupLedgerHandle, GroupState};
pub(super) use self::registering::{
    NewRegistration, RegisterError, convert_to_single_owner, delete_group_keys, others_running, register,
};
use self::registration::Registration;
use self::writer::TransactionWriter;
use super::cluster::EtcdCluster;
use super::jobs::{AgentJob, WriterExit};
use super::term::OwnerTerm;
use crate::decide::owner::ValidityChange;

/// One membership that is ready to serve.
pub(super) struct RegistrationTasks {
    registration: Rc<Registration>,
    writer: TransactionWriter,
    registered: NewRegistration,
    settled: handle::SettledSessions,
}

impl RegistrationTasks {
    pub(super) fn new(
        cluster: &Arc<EtcdCluster>,
        group_state: &Arc<GroupState>,
        registered: NewRegistration,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    ) -> (RegistrationTasks, GroupLedgerHandle) {
        let registration = Rc::new(Registration::new(
            cluster,
            group_state,
            registered.id,
            &registered.term,
        ));
        let (commands, queue) = unbounded_channel();
        let handle = GroupLedgerHandle::new(group_state, &registered.term, commands);
        let writer = TransactionWriter::new(Rc::clone(&registration), &registered, queue, on_commit);
        (
            RegistrationTasks {
                registration,
                writer,
                registered,
                settled: Arc::clone(&handle.settled),
            },
            handle,
        )
    }

    pub(super) fn term(&self) -> &Arc<OwnerTerm> {
        &self.registered.term
    }

    /// Serves until the membership is over or the ledger is closed.
    pub(super) async fn run(
        &mut self,
        jobs: &mut UnboundedReceiver<AgentJob>,
        notify: &dyn Fn(ValidityChange),
    ) -> WriterExit {
        let renewing = Box::pin(heartbeat::run(
            &self.registration,
            self.registered.validity,
            notify,
        ));
        tokio::select! {
            reason = self.registration.term.lost_by(renewing) => WriterExit::Over(reason),
            written = Box::pin(self.writer.run(jobs)) => written,
            never = Box::pin(retiring::run(&self.registration)) => never,
            never = Box::pin(probe_results::run(&self.registration)) => never,
            never = Box::pin(settling::run(&self.registration, &self.settled)) => never,
            never = Box::pin(mark_events::run(&self.registration)) => never,
            never = Box::pin(forgetting::run(&self.registration)) => never,
        }
    }

    /// For a membership that is over while the process goes on: spares the others their wait, once it can.
    pub(super) fn report_settled(&self) {
        if let Some(keeper) = self.registration.keeper() {
            tokio::task::spawn_local(unjoined::report_settled(Rc::clone(&self.registration), keeper));
        }
    }

    /// False if a reload has come while this gate entered.
    pub(super) fn has_latest_rules(&self) -> bool {
        let declared = self.registration.group_state.declared.lock();
        declared
            .0
            .as_ref()
            .is_some_and(|declared| declared.rules == self.registered.about.rules)
    }

    /// Tells the others that this gate sends nothing any more. Unless `clean`, writes may be in doubt.
    pub(super) async fn resign(&mut self, clean: bool) {
        let _known = self.writer.resign(clean).await;
    }
}
