//! Writes the changes of marks and floors to etcd for the *owner*, the one gate that admits writes
//! (`store.active: one`). A *mark* is a resource's highest token, and a *floor* is the lowest valid token for resources
//! whose marks were deleted. Changes of marks that wait at the same time share one transaction.
//!
//! A transaction without a response is sent again, also to the next member. That is safe, because it compares
//! revisions that its own success changes. If the first attempt has taken effect, the second one is refused, and
//! reads the current values.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{KeyValue, TxnResponse};
use tokio::sync::mpsc::UnboundedReceiver;

use super::batch::{KnownMarks, TransactionLimits, decode_stored_mark};
use super::marker::MarkerWriter;
use crate::base::backoff::Backoff;
use crate::decide::owner::{AttemptOutcome, Revision, StoredMark, judge};
use crate::marks::ledger::etcd::EtcdOpenError;
use crate::marks::ledger::etcd::cluster::{EtcdCluster, EtcdResponse, keys_read};
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::floors::{FloorsUpdate, StoredFloors};
use crate::marks::ledger::etcd::jobs::{AgentJob, QueuedChange, WriterExit, over, spawn_if_read};
use crate::marks::ledger::etcd::pages::{EtcdReadError, all_marks, next_audit_number};
use crate::marks::ledger::etcd::raisers::NewestMarks;
use crate::marks::ledger::etcd::term::OwnerTerm;
use crate::marks::ledger::etcd::values::{self, NAME_BYTES_MAX};
use crate::marks::ledger::{FloorChange, Floors, LedgerError, NamedMarks, RaiseRecord};

pub(in crate::marks::ledger::etcd) struct OwnerWriter {
    cluster: Arc<EtcdCluster>,
    term: Arc<OwnerTerm>,
    marks: KnownMarks,
    newest: NewestMarks,
    floors: StoredFloors,
    limits: TransactionLimits,
    next_audit: u64,
    on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
}

impl OwnerWriter {
    pub(in crate::marks::ledger::etcd) fn new(
        cluster: Arc<EtcdCluster>,
        term: Arc<OwnerTerm>,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    ) -> OwnerWriter {
        OwnerWriter {
            cluster,
            term,
            marks: KnownMarks::new(),
            newest: NewestMarks::default(),
            floors: StoredFloors::default(),
            limits: TransactionLimits::ETCD_DEFAULT,
            next_audit: 0,
            on_commit,
        }
    }

    /// Reads all marks. Call this before [`OwnerWriter::run`]. `is_new` means that the prefix had no key `marker`.
    pub(in crate::marks::ledger::etcd) async fn load(
        &mut self,
        is_new: bool,
    ) -> Result<NamedMarks, EtcdOpenError> {
        let stored = all_marks(&self.cluster, self.term.revision.0, |kv| self.newest.add(kv)).await?;
        if is_new && let Some(first) = stored.first() {
            return Err(EtcdOpenError::Incomplete {
                key: self.cluster.keys.marker(),
                beside: self.cluster.keys.mark(&first.name),
            });
        }
        let mut pause = Backoff::new(LOAD_PAUSE_MIN, LOAD_PAUSE_MAX);
        self.next_audit = loop {
            match next_audit_number(&self.cluster).await {
                Ok(next) => break next,
                Err(_) => tokio::time::sleep(pause.next()).await,
            }
        };
        self.floors = loop {
            match StoredFloors::read(&self.cluster, 0).await {
                Ok(floors) => break floors,
                Err(EtcdReadError::Fatal(error)) => return Err(error),
                Err(EtcdReadError::Failure(_)) => tokio::time::sleep(pause.next()).await,
            }
        };
        let mut marks = Vec::with_capacity(stored.len());
        for stored in stored {
            let known = StoredMark {
                token: stored.mark.token,
                revision: Revision(stored.revision),
            };
            self.marks.insert(&stored.name, known);
            marks.push((stored.name, stored.mark));
        }
        Ok(marks)
    }

    /// The floors. Call this after [`OwnerWriter::load`].
    pub(in crate::marks::ledger::etcd) fn floors(&self) -> Floors {
        self.floors.floors.clone()
    }

    /// Takes the records of who has raised the newest marks. Call this after [`OwnerWriter::load`].
    pub(in crate::marks::ledger::etcd) fn take_raisers(&mut self) -> Vec<(String, Arc<RaiseRecord>)> {
        std::mem::take(&mut self.newest).raisers(&self.cluster.keys)
    }

    /// Runs the jobs until the term ends or the ledger is closed.
    pub(in crate::marks::ledger::etcd) async fn run(
        &mut self,
        jobs: &mut UnboundedReceiver<AgentJob>,
        marker: &MarkerWriter<'_>,
    ) -> WriterExit {
        // A job that was received while changes were collected, and has to run next.
        let mut next = None;
        loop {
            let job = match next.take() {
                Some(job) => Some(job),
                None => jobs.recv().await,
            };
            match job {
                Some(AgentJob::Change(first)) => {
                    self.term.wait_for_submitters();
                    let mut changes = VecDeque::from([first]);
                    while next.is_none()
                        && let Ok(job) = jobs.try_recv()
                    {
                        match job {
                            AgentJob::Change(change) => changes.push_back(change),
                            other => next = Some(other),
                        }
                    }
                    if let Err(written) = self.commit_all(changes).await {
                        return written;
                    }
                }
                Some(AgentJob::Floors(change, mut caller)) => match self.change_floors(&change).await {
                    Ok(result) => caller.notify(result),
                    Err(written) => return written,
                },
                Some(AgentJob::Close(clean, reply)) => {
                    let result = marker.resign(clean).await;
                    return WriterExit::Closed(reply, result);
                }
                Some(AgentJob::Settle(wait, reply)) => {
                    let _gone = reply.send(marker.settle(wait).await);
                }
                Some(read @ (AgentJob::Scan { .. } | AgentJob::AuditTrail(..) | AgentJob::Raiser(..))) => {
                    drop(spawn_if_read(&self.cluster, read))
                }
                // The ledger was dropped, so no listener can admit a write any more.
                None => return WriterExit::Over("the ledger was dropped".to_owned()),
            }
        }
    }

    /// Commits the queued changes, in several transactions if they don't fit into one.
    async fn commit_all(&mut self, mut queue: VecDeque<QueuedChange>) -> Result<(), WriterExit> {
        refuse_long_names(&mut queue);
        while !queue.is_empty() {
            let batch = self.limits.take(&mut queue);
            self.commit(batch, &mut queue).await?;
        }
        Ok(())
    }

    /// Commits one batch. Afterwards each change is durable in etcd, or its caller knows that this is not
    /// certain.
    async fn commit(
        &mut self,
        mut batch: Vec<QueuedChange>,
        queue: &mut VecDeque<QueuedChange>,
    ) -> Result<(), WriterExit> {
        let mut pause = Backoff::new(BUSY_PAUSE_MIN, BUSY_PAUSE_MAX);
        for _ in 0..ATTEMPTS_MAX {
            let started = Instant::now();
            let guards = self.floors.guards(&self.cluster.keys, self.term.revision);
            let transaction = self
                .marks
                .transaction(&self.cluster.keys, guards, &batch, self.next_audit);
            let response = match transaction.then.is_empty() {
                true => self.cluster.transact_checking_stamp(transaction).await,
                false => self.cluster.write(transaction).await,
            };
            match response {
                Ok(response) if response.succeeded() => {
                    (self.on_commit)(started.elapsed());
                    return self.apply_success(batch, &response);
                }
                Ok(response) => {
                    batch = self.handle_refusal(batch, &response)?;
                    if batch.is_empty() {
                        return Ok(());
                    }
                }
                Err(EtcdError::Busy) => tokio::time::sleep(pause.next()).await,
                Err(failure) if self.shrink(&failure, &mut batch, queue) => {}
                Err(failure) => {
                    fail_batch(batch, &failure);
                    return Ok(());
                }
            }
        }
        fail_batch(batch, &EtcdError::Busy);
        Ok(())
    }

    /// Updates the cache and answers the callers, after a transaction has taken effect.
    fn apply_success(&mut self, batch: Vec<QueuedChange>, response: &TxnResponse) -> Result<(), WriterExit> {
        let origin = response.origin().map_err(over)?;
        for pending in batch {
            let change = &pending.change;
            // A mark that was not written still has the revision that was compared.
            if self.marks.writes(change) {
                let written = StoredMark {
                    token: change.mark().token,
                    revision: Revision(origin.revision),
                };
                self.marks.insert(change.name(), written);
            }
            self.next_audit += u64::from(change.audit().is_some());
            pending.complete(Ok(()));
        }
        Ok(())
    }

    /// Handles a transaction that was refused because a key differed from the cache. Decides on each change by the
    /// values that the transaction has read, and returns the changes that have to be tried again.
    fn handle_refusal(
        &mut self,
        batch: Vec<QueuedChange>,
        response: &TxnResponse,
    ) -> Result<Vec<QueuedChange>, WriterExit> {
        let mut reads = keys_read(response);
        let mut read = || reads.next().flatten();
        let owner = read().map(|kv| Revision(kv.create_revision()));
        self.floors.refresh(&self.cluster.keys, read()).map_err(over)?;
        let mut again = Vec::new();
        for pending in batch {
            if pending.change.is_audit_only() {
                again.extend(self.handle_audit_refusal(pending, owner, read())?);
                continue;
            }
            let name = pending.change.name().clone();
            let held = read().as_ref().map(decode_stored_mark).transpose();
            let held = held.map_err(over)?;
            let format = pending.change.mark().format;
            let is_covered = |known: StoredMark| self.floors.covers(&name, known.token, format);
            if held.is_none() && self.marks.get(&name).is_some_and(is_covered) {
                // A floor covers the missing mark, so this owner's deletion has taken effect without a response.
                self.marks.forget(&name);
            }
            let recorded = if pending.change.is_reset() { read() } else { None };
            let attempt = self.marks.attempt(&pending.change);
            match judge(self.term.revision, owner, attempt, held) {
                AttemptOutcome::Done(revision) => {
                    let token = attempt.token;
                    self.marks.insert(&name, StoredMark { token, revision });
                    pending.complete(Ok(()));
                }
                AttemptOutcome::Again(revision) => {
                    match held {
                        Some(held) => self.marks.insert(&name, held),
                        None => self.marks.forget(&name),
                    }
                    if let Some(recorded) = recorded {
                        // Either this reset has taken effect, or another entry has its number.
                        self.next_audit += 1;
                        if recorded.mod_revision() == revision.0 && is_record_of(&pending, &recorded) {
                            pending.complete(Ok(()));
                            continue;
                        }
                    }
                    again.push(pending);
                }
                AttemptOutcome::NotOwner => return Err(WriterExit::Over(NOT_THE_OWNER.to_owned())),
                AttemptOutcome::Foreign => {
                    return Err(WriterExit::Over(format!(
                        "somebody else has written the mark of {name:?}"
                    )));
                }
            }
        }
        Ok(again)
    }

    /// Handles a refused change that only copies an audit entry. Such a change has two conditions: this gate is the
    /// owner, and the entry's number is still free. Returns the change if it has to be tried again.
    fn handle_audit_refusal(
        &mut self,
        audit_copy: QueuedChange,
        owner: Option<Revision>,
        recorded: Option<KeyValue>,
    ) -> Result<Option<QueuedChange>, WriterExit> {
        if owner != Some(self.term.revision) {
            return Err(WriterExit::Over(NOT_THE_OWNER.to_owned()));
        }
        let Some(recorded) = recorded else {
            return Ok(Some(audit_copy));
        };
        self.next_audit += 1;
        if is_record_of(&audit_copy, &recorded) {
            // The entry was written, and the response was lost.
            audit_copy.complete(Ok(()));
            return Ok(None);
        }
        Ok(Some(audit_copy))
    }

    /// Writes the floors and deletes the marks, in as many transactions as needed. Each one writes all floors.
    async fn change_floors(&mut self, change: &FloorChange) -> Result<Result<(), LedgerError>, WriterExit> {
        let record = change
            .audit_record()
            .map(|(name, mark, audit)| values::write_reset(&name, mark, audit));
        let mut left = &change.marks[..];
        let mut rounds = 0;
        let mut pause = Backoff::new(BUSY_PAUSE_MIN, BUSY_PAUSE_MAX);
        while rounds < ATTEMPTS_MAX {
            rounds += 1;
            let count = self
                .limits
                .fit(left.iter().map(|(name, _)| &**name))
                .min(left.len());
            let unchanged = left[..count].iter().filter_map(|(name, token)| {
                let known = self.marks.get(name).filter(|known| known.token == *token)?;
                Some((Arc::clone(name), known.revision))
            });
            let floors = self.floors.floors.with_change(change);
            let marks = unchanged.collect::<Vec<_>>();
            let update = FloorsUpdate {
                floors: &floors,
                marks: &marks,
                record: record.as_deref().map(|record| (self.next_audit, record)),
            };
            let transaction = self
                .floors
                .transaction(&self.cluster.keys, self.term.revision, &update);
            match self.cluster.write(transaction).await {
                Ok(response) if response.succeeded() => {
                    self.floors.revision = Revision(response.origin().map_err(over)?.revision);
                    self.floors.floors = floors;
                    marks.iter().for_each(|(name, _)| self.marks.forget(name));
                    self.next_audit += u64::from(record.is_some());
                    left = &left[count..];
                    rounds = 0;
                    if left.is_empty() {
                        return Ok(Ok(()));
                    }
                }
                Ok(response) if self.handle_floors_refusal(&update, &response)? => return Ok(Ok(())),
                Ok(_) => {}
                Err(EtcdError::Busy) => tokio::time::sleep(pause.next()).await,
                Err(EtcdError::TooManyOperations) if count > 1 => self.limits.count = count / 2,
                Err(EtcdError::RequestTooLarge) if count > 1 => self.limits.bytes /= 2,
                Err(failure) => return Ok(Err(failure.to_ledger_error())),
            }
        }
        Ok(Err(EtcdError::Busy.to_ledger_error()))
    }

    /// Updates the caches from a refused change of floors. Returns true if the change is an operator's reset that has
    /// already taken effect without a response.
    fn handle_floors_refusal(
        &mut self,
        update: &FloorsUpdate<'_>,
        response: &TxnResponse,
    ) -> Result<bool, WriterExit> {
        let mut reads = keys_read(response);
        let mut read = || reads.next().flatten();
        if read().map(|kv| Revision(kv.create_revision())) != Some(self.term.revision) {
            return Err(over(NOT_THE_OWNER));
        }
        self.floors.refresh(&self.cluster.keys, read()).map_err(over)?;
        for (name, _) in update.marks {
            match read()
                .as_ref()
                .map(decode_stored_mark)
                .transpose()
                .map_err(over)?
            {
                Some(held) => self.marks.insert(name, held),
                None => self.marks.forget(name),
            }
        }
        let recorded = update.record.zip(read());
        self.next_audit += u64::from(recorded.is_some());
        Ok(recorded.is_some_and(|((_, record), entry)| record == entry.value()))
    }

    /// Halves a batch that was too large for the server, and puts the rest back into the queue. Returns false if a
    /// smaller batch can't help.
    fn shrink(
        &mut self,
        failure: &EtcdError,
        batch: &mut Vec<QueuedChange>,
        queue: &mut VecDeque<QueuedChange>,
    ) -> bool {
        if batch.len() < 2 {
            return false;
        }
        let keep = batch.len() / 2;
        match failure {
            EtcdError::TooManyOperations => self.limits.count = keep,
            EtcdError::RequestTooLarge => self.limits.bytes /= 2,
            _ => return false,
        }
        for pending in batch.drain(keep..).rev() {
            queue.push_front(pending);
        }
        true
    }
}

/// Tells the callers that their changes are not known to be durable. A raise is then submitted again, and that attempt
/// finds out what the mark is.
fn fail_batch(batch: Vec<QueuedChange>, failure: &EtcdError) {
    for pending in batch {
        pending.complete(Err(failure.to_ledger_error()));
    }
}

fn refuse_long_names(queue: &mut VecDeque<QueuedChange>) {
    let fits = |pending: &QueuedChange| pending.change.name().len() <= NAME_BYTES_MAX;
    let (taken, long): (Vec<_>, Vec<_>) = queue.drain(..).partition(fits);
    queue.extend(taken);
    for pending in long {
        let bytes = pending.change.name().len();
        let what = format!("the resource's name has {bytes} bytes, and etcd takes {NAME_BYTES_MAX} at most");
        pending.complete(Err(LedgerError::Failed(what)));
    }
}

/// Whether an entry of the audit trail is exactly the one that this change adds.
fn is_record_of(pending: &QueuedChange, entry: &KeyValue) -> bool {
    pending
        .audit_value()
        .is_some_and(|record| record == entry.value())
}

const NOT_THE_OWNER: &str = "another gate owns the marks, or they have no owner";
/// How often in a row a transaction may be refused before its callers get an error.
const ATTEMPTS_MAX: usize = 12;
const BUSY_PAUSE_MIN: Duration = Duration::from_millis(50);
const BUSY_PAUSE_MAX: Duration = Duration::from_millis(800);
const LOAD_PAUSE_MIN: Duration = Duration::from_millis(200);
const LOAD_PAUSE_MAX: Duration = Duration::from_secs(2);
