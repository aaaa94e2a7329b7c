//! The ledger in etcd with `store.active: all`, where several gates admit writes at the same time. The ledger is the
//! durable storage of the marks, each resource's highest token. [`crate::decide::membership`] and
//! `contributing/marks.md` explain the protocol.
//!
//! A gate may admit writes while it has a *registration* among the active gates. Each registration is a new term, with
//! a new id. [`registering`] creates it. Then these tasks run on the thread that talks to etcd, until the registration
//! ends:
//!
//! - [`heartbeat`] keeps the registration valid, and watches the other gates.
//! - [`writer`] sends this gate's transactions.
//! - [`retiring`] declares silent gates dead, and cleans up after gates that have ended.
//! - [`probe_results`] shares the probe results for sessions whose response was lost.
//! - [`settling`] records in etcd which waits are over.
//! - [`forgetting`] deletes idle marks.
//! - [`mark_events`] reports the marks of other gates to the keeper, which admits this gate's requests.

mod batch;
mod error;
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
mod wait_reason;
mod writer;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

pub(super) use self::error::{DeclareError, RegisterError};
pub(crate) use self::handle::{GateStatus, GateStatusKind, RulesCheck, WaitingChange};
pub(super) use self::handle::{GroupLedgerHandle, GroupState};
pub(super) use self::registering::{
    NewRegistration, convert_to_single_owner, delete_group_keys, register, running_gates_and_marker,
};
use self::registration::Registration;
use self::writer::TransactionWriter;
use super::cluster::EtcdCluster;
use super::jobs::{AgentJob, WriterExit};
use super::term::OwnerTerm;
use crate::decide::owner::ValidityChange;

/// The tasks of one registration, ready to run.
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

    /// Runs all tasks until the registration ends or the ledger is closed.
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
            reason = self.registration.term.until_lost(renewing) => WriterExit::Over(reason),
            written = Box::pin(self.writer.run(jobs)) => written,
            never = Box::pin(retiring::run(&self.registration)) => never,
            never = Box::pin(probe_results::run(&self.registration)) => never,
            never = Box::pin(settling::run(&self.registration, &self.settled)) => never,
            never = Box::pin(mark_events::run(&self.registration)) => never,
            never = Box::pin(forgetting::run(&self.registration)) => never,
        }
    }

    /// A task for a registration that has ended while the process goes on. It records a clean stop once no write can
    /// take effect any more, which ends the other gates' wait early. The task needs the keeper, and the server drops
    /// the keeper at `OwnershipEvent::Ended`. So call this before that event is sent.
    pub(super) fn settled_report(&self) -> Option<impl Future<Output = ()> + use<>> {
        let keeper = self.registration.keeper()?;
        Some(unjoined::report_settled(Rc::clone(&self.registration), keeper))
    }

    /// Whether the registered rules are still current. A reload during the registration can have replaced them.
    pub(super) fn has_latest_rules(&self) -> bool {
        let declared = self.registration.group_state.declared.lock();
        declared
            .0
            .as_ref()
            .is_some_and(|declared| declared.rules == self.registered.about.rules)
    }

    /// Tells the other gates that this gate sends no more writes. Without `clean`, earlier ones may still take effect.
    pub(super) async fn resign(&mut self, clean: bool) {
        let _known = self.writer.resign(clean).await;
    }
}
