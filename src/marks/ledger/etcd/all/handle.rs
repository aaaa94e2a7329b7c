//! The interface between the thread that talks to etcd and the rest of a gate, with `store.active: all`.
//!
//! In that mode, several gates admit writes at once. Each *registers* in etcd, and *joins* a resource there before it
//! uses it. The keeper, which admits the requests, does that through a [`GroupLedgerHandle`]. The handle sends each
//! call as a [`WriterCommand`] to the task that writes this gate's transactions. In the other direction, [`GroupState`]
//! shows the other threads what is known about the active gates.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, WeakUnboundedSender};

use super::error::DeclareError;
use crate::base::Moment;
use crate::decide::membership::{GateId, JoinPurpose, MarkLevel, PendingChange, RequestedChange};
use crate::decide::proof::{ResourceId, StoreSession, UpstreamReach};
use crate::decide::rules::ForgetPolicy;
use crate::marks::ledger::etcd::jobs::WaitingCaller;
use crate::marks::ledger::etcd::term::OwnerTerm;
use crate::marks::ledger::{
    CommitCallback, GroupLedger, JoinCallback, KeeperHandle, LedgerError, RaiseTarget, RaisedBy, ResetAudit,
    SessionRecorder,
};

/// One of the active gates, as it is shown to operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct GateStatus {
    pub(crate) id: GateId,
    /// Host and process.
    pub(crate) who: String,
    pub(crate) version: String,
    pub(crate) since_ms: u64,
    pub(crate) is_this: bool,
    pub(crate) is_stopping: bool,
    pub(crate) state: GateStatusKind,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum GateStatusKind {
    Active,
    /// The gate has stopped cleanly. Its record will soon be deleted.
    Stopped,
    /// The gate has not stopped cleanly. New holders of the resources that it used wait for at most `wait_left`,
    /// unless one of its sessions is seen alive.
    Retired {
        wait_left: Duration,
        why: Option<String>,
    },
}

/// A change of a resource's highest token that is recorded in etcd and waits for other gates, as operators see it.
#[derive(Clone, Debug)]
pub(crate) struct WaitingChange {
    pub(crate) resource: String,
    pub(crate) mark: Option<MarkLevel>,
    pub(crate) pending_change: PendingChange,
    /// A description of the gates that the change waits for.
    pub(crate) why: Option<String>,
}

/// Gets another gate's rules. If this gate can't serve together with that gate, the function returns the reason.
pub(crate) type RulesCheck = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// This gate's rules for naming resources, and the check of other gates' rules against them.
#[derive(Clone)]
pub(super) struct PublishedRules {
    pub(crate) rules: String,
    pub(crate) check: RulesCheck,
}

impl PublishedRules {
    /// Runs the check on a blocking thread, because many rules take long and this thread renews the lease.
    pub(super) async fn conflict_with(&self, rules: String) -> Option<String> {
        let check = Arc::clone(&self.check);
        let compared = tokio::task::spawn_blocking(move || check(&rules)).await;
        compared.unwrap_or_else(|error| Some(format!("they can't be compared: {error}")))
    }
}

/// State that the gate's threads share. It outlasts each registration among the active gates.
#[derive(Default)]
pub(in crate::marks::ledger::etcd) struct GroupState {
    pub(in crate::marks::ledger::etcd) gates: Mutex<Vec<GateStatus>>,
    /// The latest rules, and the current registration's command channel. A registration starts only with these rules.
    pub(super) declared: Mutex<(Option<PublishedRules>, Option<WeakUnboundedSender<WriterCommand>>)>,
    /// See [`SessionRecorder::keep_after_stop`].
    pub(super) keeps_sessions: AtomicBool,
    /// Whether the process was told to stop.
    pub(super) is_stopping: AtomicBool,
    /// See [`GroupLedger::has_unsettled_gate`].
    pub(super) has_unsettled_gate: AtomicBool,
    /// For each resource with a waiting change, a description of what the change waits for.
    pub(super) wait_reasons: Mutex<HashMap<Arc<str>, String>>,
}

impl GroupState {
    /// See [`crate::marks::ledger::etcd::EtcdHealth::announce_stop`].
    pub(in crate::marks::ledger::etcd) fn announce_stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        if let Some(commands) = self
            .declared
            .lock()
            .1
            .as_ref()
            .and_then(WeakUnboundedSender::upgrade)
        {
            // This wakes the writer.
            let _is_over = commands.send(WriterCommand::Reconsider);
        }
    }

    /// See [`crate::marks::ledger::etcd::EtcdAgent::pending`].
    pub(in crate::marks::ledger::etcd) fn pending(
        &self,
        prefix: &str,
        limit: usize,
    ) -> Option<Vec<WaitingChange>> {
        let commands = self.declared.lock().1.as_ref()?.upgrade()?;
        let (reply, response) = sync_channel(1);
        commands
            .send(WriterCommand::ListPending(prefix.to_owned(), limit, reply))
            .ok()?;
        response.recv_timeout(Duration::from_secs(2)).ok()
    }

    /// See [`crate::marks::ledger::etcd::EtcdAgent::declare`].
    pub(in crate::marks::ledger::etcd) fn declare(
        &self,
        rules: String,
        check: RulesCheck,
    ) -> Result<(), DeclareError> {
        let new = PublishedRules { rules, check };
        let mut declared = self.declared.lock();
        let Some(commands) = declared.1.as_ref().and_then(WeakUnboundedSender::upgrade) else {
            declared.0 = Some(new);
            return Ok(());
        };
        drop(declared);
        let (reply, response) = sync_channel(1);
        let _refused = commands.send(WriterCommand::Declare(new, reply));
        response.recv().unwrap_or(Err(DeclareError::RegistrationEnded))
    }
}

/// A command for the task that writes this gate's transactions. Most stand for the method of the same name in
/// [`GroupLedger`], or for a method of [`SessionRecorder`].
pub(super) enum WriterCommand {
    Attach(Weak<dyn KeeperHandle>),
    Join(Arc<str>, JoinPurpose, RaisedBy, JoinWaiter),
    Leave(ResourceId),
    Announce(Arc<str>, MarkLevel, RaisedBy),
    Conclude(
        Arc<str>,
        Option<RequestedChange>,
        Option<ResetAudit>,
        RaisedBy,
        JoinWaiter,
    ),
    RaiseUnjoined(Arc<str>, RaiseTarget),
    Reconsider,
    SetForgettingRules(Arc<ForgetPolicy>),
    RecordSession(u64, StoreSession, WaitingCaller),
    PublishLostSession(u64, StoreSession, Vec<ResourceId>),
    EraseSession(u64),
    RecordReaches(Vec<UpstreamReach>, Option<SyncSender<Result<(), LedgerError>>>),
    ListPending(String, usize, SyncSender<Vec<WaitingChange>>),
    Declare(PublishedRules, SyncSender<Result<(), DeclareError>>),
}

/// The callback that waits for the result of a join. If it is dropped uncalled, it gets [`LedgerError::NotOwner`].
pub(super) struct JoinWaiter(pub Option<JoinCallback>);

impl Drop for JoinWaiter {
    fn drop(&mut self) {
        if let Some(on_response) = self.0.take() {
            on_response(Err(LedgerError::NotOwner));
        }
    }
}

/// The calls of [`SessionRecorder::settle`] that are not yet stored in etcd, by the session's number.
pub(super) type SettledSessions = Arc<Mutex<BTreeMap<u64, bool>>>;

/// The keeper's handle to one registration of this gate.
pub(in crate::marks::ledger::etcd) struct GroupLedgerHandle {
    group_state: Arc<GroupState>,
    term: Arc<OwnerTerm>,
    commands: UnboundedSender<WriterCommand>,
    /// Whether the keeper may have joined a resource.
    has_joined: AtomicBool,
    pub(super) settled: SettledSessions,
}

impl GroupLedgerHandle {
    pub(super) fn new(
        group_state: &Arc<GroupState>,
        term: &Arc<OwnerTerm>,
        commands: UnboundedSender<WriterCommand>,
    ) -> GroupLedgerHandle {
        group_state.declared.lock().1 = Some(commands.downgrade());
        GroupLedgerHandle {
            group_state: Arc::clone(group_state),
            term: Arc::clone(term),
            commands,
            has_joined: AtomicBool::new(false),
            settled: SettledSessions::default(),
        }
    }

    /// If the registration has ended, the command is dropped here. Its caller then gets an error.
    fn send(&self, command: WriterCommand) {
        let _refused = self.commands.send(command);
    }
}

impl GroupLedger for GroupLedgerHandle {
    fn attach(&self, keeper: Weak<dyn KeeperHandle>) {
        self.send(WriterCommand::Attach(keeper));
    }

    fn join(&self, name: Arc<str>, purpose: JoinPurpose, raised_by: RaisedBy, on_response: JoinCallback) {
        self.has_joined.store(true, Ordering::SeqCst);
        self.send(WriterCommand::Join(
            name,
            purpose,
            raised_by,
            JoinWaiter(Some(on_response)),
        ));
    }

    fn leave(&self, id: ResourceId) {
        self.send(WriterCommand::Leave(id));
    }

    fn announce(&self, name: Arc<str>, level: MarkLevel, raised_by: RaisedBy) {
        self.send(WriterCommand::Announce(name, level, raised_by));
    }

    fn conclude(
        &self,
        name: Arc<str>,
        own: Option<RequestedChange>,
        audit: Option<ResetAudit>,
        raised_by: RaisedBy,
        on_response: JoinCallback,
    ) {
        self.send(WriterCommand::Conclude(
            name,
            own,
            audit,
            raised_by,
            JoinWaiter(Some(on_response)),
        ));
    }

    fn raise_unjoined(&self, name: Arc<str>, target: RaiseTarget) {
        self.send(WriterCommand::RaiseUnjoined(name, target));
    }

    fn set_forgetting_rules(&self, rules: Arc<ForgetPolicy>) {
        self.send(WriterCommand::SetForgettingRules(rules));
    }

    fn publish_lost_session(&self, number: u64, session: StoreSession, resources: Vec<ResourceId>) {
        self.send(WriterCommand::PublishLostSession(number, session, resources));
    }

    fn reconsider(&self) {
        self.send(WriterCommand::Reconsider);
    }

    fn reset_deadline(&self) -> Moment {
        self.term.reset_deadline()
    }

    fn has_unsettled_gate(&self) -> bool {
        self.group_state.has_unsettled_gate.load(Ordering::Relaxed)
    }

    fn wait_reason(&self, name: &str) -> Option<String> {
        self.group_state.wait_reasons.lock().get(name).cloned()
    }
}

impl SessionRecorder for GroupLedgerHandle {
    fn record_reaches(&self, reaches: &[UpstreamReach]) -> Result<(), LedgerError> {
        // `reaches` lists the backends and what they can write. The writer stores it with the next join at the latest.
        // So the call has to wait for etcd only if the gate has already joined a resource.
        self.send(WriterCommand::RecordReaches(reaches.to_vec(), None));
        if !self.has_joined.load(Ordering::SeqCst) {
            return Ok(());
        }
        let (reply, response) = sync_channel(1);
        self.send(WriterCommand::RecordReaches(Vec::new(), Some(reply)));
        response.recv().unwrap_or(Err(LedgerError::NotOwner))
    }

    fn record(&self, number: u64, session: StoreSession, done: CommitCallback) {
        self.send(WriterCommand::RecordSession(
            number,
            session,
            WaitingCaller::new(done),
        ));
    }

    fn settle(&self, number: u64, has_settled: bool) {
        self.settled.lock().insert(number, has_settled);
    }

    fn keep_after_stop(&self) {
        self.group_state.keeps_sessions.store(true, Ordering::SeqCst);
    }

    fn erase(&self, number: u64) {
        self.send(WriterCommand::EraseSession(number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_lease_can_be_renewed_while_rules_are_compared() {
        let (renew, renewed) = sync_channel(1);
        let renewed = Mutex::new(renewed);
        let declared = PublishedRules {
            rules: String::new(),
            check: Arc::new(move |_| renewed.lock().recv_timeout(Duration::from_secs(20)).ok()),
        };
        tokio::spawn(async move { renew.send("renewed".to_owned()) });
        assert_eq!(declared.conflict_with(String::new()).await.unwrap(), "renewed");
    }
}
