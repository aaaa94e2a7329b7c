//! Sends a gate's etcd transactions one at a time, with `store.active: all`. All work that is due shares a transaction:
//! the steps for many resources, the records of sessions at the store, and the gate's own record.
//!
//! A gate *joins* a resource by storing a usage record, and *leaves* by deleting it. It also changes the *mark*, the
//! resource's highest token. A *membership* plans these steps for one resource. A *floor* is the lowest valid token for
//! resources whose marks were deleted, and a *lost* session is one in which a response was lost.

mod resign;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use etcd_client::{Txn, TxnOp, TxnOpResponse};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_local;
use tokio::time::{sleep, sleep_until};

use super::batch::TransactionBatch;
use super::gate_record::OwnGateRecord;
use super::handle::{JoinWaiter, WriterCommand};
use super::linger::TransactionLinger;
use super::memberships::{MembershipTable, TransactionCommit};
use super::registering::NewRegistration;
use super::registration::Registration;
use super::resource_txn::{self, ResourceTxn};
use super::sequencer::{OperationResponses, RETIRED, SequencerError, TxnSequencer};
use super::unpublished::UnpublishedSessions;
use super::values::{LostSessionValue, TURN, mark_of, revision_is};
use super::{leaves, lost, pending, unjoined};
use crate::base::backoff::Backoff;
use crate::decide::membership::PendingChange;
use crate::decide::owner::Revision;
use crate::decide::proof::{ResourceId, StoreSession};
use crate::marks::ledger::LedgerError;
use crate::marks::ledger::etcd::cluster::keys_read;
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::jobs::{AgentJob, WaitingCaller, WriterExit, over, spawn_if_read};
use crate::marks::ledger::etcd::pages::next_audit_number;
use crate::marks::ledger::etcd::values::{self, NAME_BYTES_MAX};

pub(super) struct TransactionWriter {
    registration: Rc<Registration>,
    commands: UnboundedReceiver<WriterCommand>,
    sequencer: TxnSequencer,
    linger: TransactionLinger,
    memberships: MembershipTable,
    floors_revision: Revision,
    record: OwnGateRecord,
    /// The sessions to record, by their numbers.
    sessions: BTreeMap<u64, (StoreSession, WaitingCaller)>,
    lost: UnpublishedSessions,
    /// The keys to delete.
    erased: Vec<String>,
    /// Work that no caller waits for starts no transaction before this moment.
    lazy_work_at: Instant,
    /// The backoff after failed transactions.
    retry: Backoff,
    /// The most top-level operations in a transaction. The rest of etcd's limit is for the nested ones.
    operations_max: usize,
    on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
}

impl TransactionWriter {
    pub(super) fn new(
        registration: Rc<Registration>,
        registered: &NewRegistration,
        commands: UnboundedReceiver<WriterCommand>,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    ) -> TransactionWriter {
        TransactionWriter {
            sequencer: TxnSequencer::new(
                registration.cluster.keys.of_gate(TURN, registration.id),
                registered.term.revision.0,
            ),
            memberships: MembershipTable::new(Rc::clone(&registration), registered.floors.clone()),
            floors_revision: registered.floors_revision,
            record: OwnGateRecord::new(registered.gate.clone(), registered.about.clone()),
            linger: TransactionLinger::default(),
            registration,
            commands,
            sessions: BTreeMap::new(),
            lost: UnpublishedSessions::default(),
            erased: Vec::new(),
            lazy_work_at: Instant::now(),
            retry: Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX),
            operations_max: DEFAULT_OPERATIONS_MAX,
            on_commit,
        }
    }

    /// Runs until the registration ends or the ledger is closed.
    pub(super) async fn run(&mut self, jobs: &mut UnboundedReceiver<AgentJob>) -> WriterExit {
        loop {
            let due = self
                .due()
                .into_iter()
                .chain(self.memberships.leaves.poll_at())
                .min();
            tokio::select! {
                biased;
                job = jobs.recv() => if let Err(exit) = self.handle_job(job).await {
                    return exit;
                },
                Some(command) = self.commands.recv() => self.handle_command(command).await,
                () = std::future::ready(()), if is_due(due) => {}
                () = self.registration.wake_writer.notified() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now).into()), if due.is_some() => {}
            }
            self.handle_queued_commands().await;
            self.memberships.process_events();
            if self.registration.group_state.is_stopping.load(Ordering::SeqCst) {
                self.record.mark_stopping();
            }
            self.record
                .extend_settle_after(self.registration.cluster.settings.settle_after.get());
            if is_due(self.due()) || is_due(self.memberships.leaves.poll_at()) {
                let age = self
                    .registration
                    .keeper()
                    .and_then(|keeper| keeper.release_eagerly());
                self.memberships.leaves.schedule_poll(age);
                self.handle_queued_commands().await;
            }
            if is_due(self.due())
                && let Err(exit) = self.transact().await
            {
                return exit;
            }
        }
    }

    async fn handle_queued_commands(&mut self) {
        self.registration.term.wait_for_submitters();
        for _ in 0..self.commands.len() {
            if let Ok(command) = self.commands.try_recv() {
                self.handle_command(command).await;
            }
        }
    }

    /// When the next transaction is due. `None` if there is no work.
    fn due(&self) -> Option<Instant> {
        let now = Instant::now();
        let has_new_floors = self.registration.listed_floors_revision.get() > self.floors_revision.0;
        let has_lazy = !self.erased.is_empty() || self.record.is_dirty() || has_new_floors;
        let is_urgent = !self.sessions.is_empty() || self.record.has_waiters();
        let dues = [
            self.memberships.next_due(),
            self.memberships.leaves.due(now),
            is_urgent.then_some(now),
            (has_lazy || !self.lost.is_empty()).then_some(self.lazy_work_at),
        ];
        let linger_until = self
            .linger
            .waits_until(self.memberships.count_due(now) + self.sessions.len());
        Some(dues.into_iter().flatten().min()?).max(linger_until)
    }

    async fn handle_job(&mut self, job: Option<AgentJob>) -> Result<(), WriterExit> {
        match job.map(|job| spawn_if_read(&self.registration.cluster, job)) {
            None => return Err(WriterExit::Over("the ledger was dropped".to_owned())),
            Some(Some(AgentJob::Close(clean, reply))) => {
                return Err(WriterExit::Closed(reply, self.resign(clean).await));
            }
            Some(Some(AgentJob::Settle(settle_after, reply))) => {
                self.record.extend_settle_after(settle_after);
                self.record.notify_when_stored(reply);
            }
            Some(Some(AgentJob::Floors(change, mut caller))) => {
                let registration = Rc::clone(&self.registration);
                spawn_local(
                    async move { caller.notify(unjoined::reset_floor(&registration, &change).await) },
                );
            }
            // In this mode marks change only through memberships. Any other job is dropped, so that its caller fails.
            Some(_) => {}
        }
        Ok(())
    }

    async fn handle_command(&mut self, command: WriterCommand) {
        match command {
            WriterCommand::Attach(keeper) => *self.registration.keeper.borrow_mut() = Some(keeper),
            WriterCommand::Join(name, .., waiter) | WriterCommand::Conclude(name, .., waiter)
                if name.len() > NAME_BYTES_MAX =>
            {
                refuse_long_name(&name, waiter);
            }
            WriterCommand::Join(name, purpose, by, waiter) => {
                self.memberships.join(name, purpose, by, waiter)
            }
            WriterCommand::Leave(id) => self.memberships.leave(id),
            WriterCommand::Announce(name, level, by) => self.memberships.announce(&name, level, by),
            WriterCommand::Conclude(name, own, audit, by, waiter) => {
                self.memberships.conclude(name, own, audit, by, waiter)
            }
            WriterCommand::RaiseUnjoined(name, target) => drop(spawn_local(unjoined::raise_until_done(
                Rc::clone(&self.registration),
                name,
                target,
            ))),
            WriterCommand::Reconsider => self.registration.needs_recheck.set(true),
            WriterCommand::SetForgettingRules(rules) => *self.registration.forget_policy.borrow_mut() = rules,
            WriterCommand::RecordSession(number, session, caller) => {
                drop(self.sessions.insert(number, (session, caller)))
            }
            WriterCommand::PublishLostSession(number, session, resources) => {
                let registration = &self.registration;
                let value = LostSessionValue::new(session, &resources);
                self.lost
                    .add(registration.cluster.keys.lost(registration.id, number), &value);
                registration.own_lost.borrow_mut().insert(number, value);
                self.lazy_work_at = Instant::now();
            }
            WriterCommand::EraseSession(number) => {
                if self.erased.is_empty() && self.lost.is_empty() {
                    self.lazy_work_at = Instant::now() + LAZY_PAUSE;
                }
                self.sessions.remove(&number);
                let keys = &self.registration.cluster.keys;
                if self.registration.own_lost.borrow_mut().remove(&number).is_some() {
                    let key = keys.lost(self.registration.id, number);
                    self.lost.remove(&key);
                    self.erased.push(key);
                }
                self.erased.push(keys.session(self.registration.id, number));
            }
            WriterCommand::RecordReaches(reaches, reply) => {
                self.record.add_reaches(reaches);
                reply
                    .into_iter()
                    .for_each(|reply| self.record.notify_when_stored(reply));
            }
            WriterCommand::ListPending(prefix, limit, reply) => {
                spawn_local(pending::list(Rc::clone(&self.registration), prefix, limit, reply));
            }
            WriterCommand::Declare(declared, reply) => {
                let _gone = reply.send(
                    self.record
                        .declare(&self.registration, &mut self.sequencer, declared)
                        .await,
                );
            }
        }
    }

    /// Takes as much of the due work as fits into one transaction.
    fn next_batch(&mut self) -> TransactionBatch {
        let mut batch = TransactionBatch::default();
        let now = Instant::now();
        batch.lost = self.lost.take(self.operations_max.div_ceil(2));
        batch.lost_at = self.registration.roster.borrow().lost_at;
        while batch.len() < self.operations_max.div_ceil(2)
            && let Some(session) = self.sessions.pop_first()
        {
            batch.sessions.push(session);
        }
        let mut bytes = self.record.bytes();
        // No usage record may be deleted before etcd has all lost sessions.
        while self.lost.is_empty()
            && batch.len() < self.operations_max
            && let Some((id, planned_ops)) = self.memberships.next(now)
        {
            let slot = self.memberships.slot(id);
            bytes += resource_txn::bytes(&slot.name) + slot.raisers.bytes();
            if bytes > BYTES_MAX && !batch.memberships.is_empty() {
                self.memberships.retry(id);
                break;
            }
            batch.memberships.push((id, planned_ops));
        }
        let room = (self.operations_max + ERASED_MIN).saturating_sub(batch.len());
        batch.erased = self.erased.split_off(self.erased.len().saturating_sub(room));
        if self.lost.is_empty()
            && (batch.writes() || self.memberships.leaves.due(now).is_some_and(|due| due <= now))
        {
            batch.leaves = std::iter::from_fn(|| self.memberships.next_leave())
                .take(self.operations_max * 3 / 2)
                .collect();
        }
        batch
    }

    /// Sends one transaction, and passes its responses on. An error ends the registration.
    async fn transact(&mut self) -> Result<(), WriterExit> {
        let batch = self.next_batch();
        let started = Instant::now();
        let writes = batch.writes() || self.record.is_dirty();
        let responses = match self.operations(&batch).await {
            Ok(operations) => {
                self.sequencer
                    .transact(&self.registration.cluster, operations, writes)
                    .await
            }
            Err(failure) => Err(SequencerError::Failure(failure)),
        };
        match responses {
            Ok(responses) => {
                self.retry.reset();
                if writes {
                    (self.on_commit)(started.elapsed());
                    let requests = batch.memberships.len() + self.commands.len();
                    self.linger.record(started.elapsed(), requests, Instant::now());
                    self.memberships.round_trip = self.linger.round_trip();
                }
                self.memberships.leaves.schedule_poll(Some(Duration::ZERO));
                return self.apply_responses(batch, responses, started);
            }
            Err(SequencerError::Retired) => {
                self.registration.term.record_retirement();
                return Err(over(RETIRED));
            }
            Err(SequencerError::Overtaken) => self.put_back(batch),
            Err(SequencerError::Failure(EtcdError::Busy)) => {
                self.put_back(batch);
                sleep(self.retry.next()).await;
            }
            Err(SequencerError::Failure(EtcdError::TooManyOperations | EtcdError::RequestTooLarge))
                if batch.len() + batch.leaves.len() > ERASED_MIN + 2 =>
            {
                self.operations_max = (self.operations_max / 2).max(1);
                self.put_back(batch);
            }
            Err(SequencerError::Failure(failure)) => self.fail_batch(batch, &failure.to_ledger_error()),
        }
        Ok(())
    }

    fn resource_txn(&self, id: ResourceId, lost_at: i64) -> ResourceTxn<'_> {
        ResourceTxn {
            keys: &self.registration.cluster.keys,
            name: &self.memberships.slot(id).name,
            id,
            me: self.registration.id,
            floors: self.floors_revision,
            lost_at,
            audit: None,
            raisers: self.memberships.slot(id).raisers.clone(),
        }
    }

    /// The operations, in this order: a read of the floors if they have changed, one operation for each membership,
    /// one for all leaves, the other writes, and the lost sessions.
    async fn operations(&self, batch: &TransactionBatch) -> Result<Vec<TxnOp>, EtcdError> {
        let keys = &self.registration.cluster.keys;
        let me = self.registration.id;
        let floors = Txn::new().when([revision_is(keys.floors(), self.floors_revision.0)]);
        let mut operations = vec![TxnOp::txn(floors.or_else([TxnOp::get(keys.floors(), None)]))];
        // An operator's reset of a mark may have to wait. Its number in the audit trail then stays unused.
        let mut number = match batch
            .memberships
            .iter()
            .any(|(_, planned_ops)| resource_txn::adds_audit_entry(planned_ops))
        {
            true => next_audit_number(&self.registration.cluster).await?,
            false => 0,
        };
        for (id, planned_ops) in &batch.memberships {
            let mut resource_txn = self.resource_txn(*id, batch.lost_at);
            let slot = self.memberships.slot(*id);
            if let Some((PendingChange::Reset(level, _), audit)) =
                slot.pending_change().zip(slot.audit.as_ref())
                && resource_txn::adds_audit_entry(planned_ops)
            {
                let entry = values::write_reset(&slot.name, &mark_of(level), audit);
                resource_txn.audit = Some((number, entry));
                number += 1;
            }
            operations.push(resource_txn.operation(planned_ops));
        }
        operations.extend(leaves::operation(keys, me, &batch.leaves));
        let recorded = batch.sessions.iter();
        operations.extend(recorded.map(|(number, (value, _))| {
            TxnOp::put(keys.session(me, *number), values::write_session(value), None)
        }));
        operations.extend(batch.erased.iter().map(|key| TxnOp::delete(key.as_str(), None)));
        operations.extend(self.record.writes(keys, me));
        operations.extend(batch.lost.writes());
        operations.push(lost::read_operation(keys, batch.lost_at));
        Ok(operations)
    }

    fn apply_responses(
        &mut self,
        batch: TransactionBatch,
        responses: OperationResponses,
        sent_at: Instant,
    ) -> Result<(), WriterExit> {
        let (mut responses, revision) = responses;
        let revision = Revision(revision);
        let commit = TransactionCommit { sent_at, revision };
        self.record.finish_write(&Ok(()));
        if let Some(TxnOpResponse::Txn(floors)) = responses.next()
            && !floors.succeeded()
        {
            let kv = keys_read(&floors)
                .next()
                .flatten()
                .ok_or_else(|| over("the floors are gone"))?;
            self.memberships.floors = values::read_key(&kv, values::read_floors).map_err(over)?;
            self.floors_revision = Revision(kv.mod_revision());
            if let Some(keeper) = self.registration.keeper() {
                keeper.set_floors(self.memberships.floors.clone());
            }
        }
        let last = responses.rfind(|response| matches!(response, TxnOpResponse::Txn(_)));
        lost::apply_response(&self.registration, last, revision.0).map_err(over)?;
        for (id, planned_ops) in batch.memberships {
            match self
                .resource_txn(id, batch.lost_at)
                .read(&planned_ops, responses.next(), revision)
            {
                Ok(outcome) => self.memberships.apply_outcome(id, outcome, commit),
                Err(error) => self
                    .memberships
                    .fail_unreadable(id, &LedgerError::Failed(error.to_string())),
            }
        }
        let mut pending_changes = leaves::pending_changes(responses.next()).into_iter();
        for id in batch.leaves {
            self.memberships
                .apply_leave_outcome(id, pending_changes.next().unwrap_or_default(), commit);
        }
        for (_, (_, mut caller)) in batch.sessions {
            caller.notify(Ok(()));
        }
        Ok(())
    }

    fn put_back(&mut self, batch: TransactionBatch) {
        batch
            .memberships
            .iter()
            .for_each(|(id, _)| self.memberships.retry(*id));
        batch
            .leaves
            .iter()
            .for_each(|id| self.memberships.leaves.add(*id));
        self.sessions.extend(batch.sessions);
        self.lost.put_back(batch.lost);
        self.erased.extend(batch.erased);
    }

    /// Fails the batch, and all work that is queued behind it.
    fn fail_batch(&mut self, batch: TransactionBatch, error: &LedgerError) {
        let now = Instant::now();
        let queued: Vec<_> = std::iter::from_fn(|| self.memberships.next(now)).collect();
        for id in batch
            .memberships
            .iter()
            .chain(&queued)
            .map(|(id, _)| id)
            .chain(&batch.leaves)
        {
            self.memberships.fail(*id, error);
        }
        for (_, (_, mut caller)) in batch
            .sessions
            .into_iter()
            .chain(std::mem::take(&mut self.sessions))
        {
            caller.notify(Err(error.clone()));
        }
        self.erased.extend(batch.erased);
        self.lost.put_back(batch.lost);
        self.record.finish_write(&Err(error.clone()));
        self.lazy_work_at = now + self.retry.next();
        self.memberships.leaves.defer(self.lazy_work_at);
    }
}

fn is_due(moment: Option<Instant>) -> bool {
    moment.is_some_and(|moment| moment <= Instant::now())
}

fn refuse_long_name(name: &str, mut waiter: JoinWaiter) {
    let what = format!(
        "the resource's name has {} bytes, and etcd takes {NAME_BYTES_MAX} at most",
        name.len()
    );
    if let Some(on_response) = waiter.0.take() {
        on_response(Err(LedgerError::Failed(what)));
    }
}

/// By default, etcd accepts 128 operations along one path of nested transactions, and 1.5 MiB.
const DEFAULT_OPERATIONS_MAX: usize = 84;
const BYTES_MAX: usize = 1024 * 1024;
/// Even a full transaction can delete this many records of sessions.
const ERASED_MIN: usize = 4;
const LAZY_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
