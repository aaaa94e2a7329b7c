//! What an owner writes: the raises that wait at the same time in one transaction, resets, and floors.
//!
//! A transaction without an answer is sent again, also to the next member. That is safe, because it compares
//! what its own success changes: if the first one has taken effect, the second one is refused, and reads what
//! is there.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{KeyValue, TxnResponse};
use tokio::sync::mpsc::UnboundedReceiver;

use super::batch::{Bounds, Marks, held};
use super::marker::MarkerWriter;
use crate::base::pause::Pause;
use crate::decide::owner::{Revision, StoredMark, Verdict, judge};
use crate::marks::ledger::etcd::OpenError;
use crate::marks::ledger::etcd::cluster::{Answer, Cluster, keys_read};
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::floors::{HeldFloors, Step};
use crate::marks::ledger::etcd::jobs::{Job, Pending, WriterExit, over, read_aside};
use crate::marks::ledger::etcd::pages::{ReadError, all_marks, next_audit};
use crate::marks::ledger::etcd::raisers::NewestMarks;
use crate::marks::ledger::etcd::tenure::Tenure;
use crate::marks::ledger::etcd::values::{self, NAME_BYTES_MAX};
use crate::marks::ledger::{FloorChange, Floors, NamedMarks, RaiseRecord, StoreError};

pub(in crate::marks::ledger::etcd) struct Writer {
    cluster: Arc<Cluster>,
    tenure: Arc<Tenure>,
    marks: Marks,
    newest: NewestMarks,
    floors: HeldFloors,
    bounds: Bounds,
    next_audit: u64,
    on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
}

impl Writer {
    pub(in crate::marks::ledger::etcd) fn new(
        cluster: Arc<Cluster>,
        tenure: Arc<Tenure>,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    ) -> Writer {
        Writer {
            cluster,
            tenure,
            marks: Marks::new(),
            newest: NewestMarks::default(),
            floors: HeldFloors::default(),
            bounds: Bounds::USUAL,
            next_audit: 0,
            on_commit,
        }
    }

    /// Reads all marks, which has to happen before [`Writer::run`]. `is_new` means that the prefix had no
    /// marker.
    pub(in crate::marks::ledger::etcd) async fn load(
        &mut self,
        is_new: bool,
    ) -> Result<NamedMarks, OpenError> {
        let stored = all_marks(&self.cluster, self.tenure.revision.0, |kv| self.newest.see(kv)).await?;
        if is_new && let Some(first) = stored.first() {
            return Err(OpenError::Incomplete {
                key: self.cluster.keys.marker(),
                beside: self.cluster.keys.mark(&first.name),
            });
        }
        let mut pause = Pause::new(LOAD_MIN, LOAD_MAX);
        self.next_audit = loop {
            match next_audit(&self.cluster).await {
                Ok(next) => break next,
                Err(_) => tokio::time::sleep(pause.next()).await,
            }
        };
        self.floors = loop {
            match HeldFloors::read(&self.cluster, 0).await {
                Ok(floors) => break floors,
                Err(ReadError::Fatal(error)) => return Err(error),
                Err(ReadError::Failure(_)) => tokio::time::sleep(pause.next()).await,
            }
        };
        let mut marks = Vec::with_capacity(stored.len());
        for stored in stored {
            let known = StoredMark {
                token: stored.mark.token,
                revision: Revision(stored.revision),
            };
            self.marks.learn(&stored.name, known);
            marks.push((stored.name, stored.mark));
        }
        Ok(marks)
    }

    /// The floors, after [`Writer::load`].
    pub(in crate::marks::ledger::etcd) fn floors(&self) -> Floors {
        self.floors.floors.clone()
    }

    /// The raisers of the newest marks, after [`Writer::load`].
    pub(in crate::marks::ledger::etcd) fn take_raisers(&mut self) -> Vec<(String, Arc<RaiseRecord>)> {
        std::mem::take(&mut self.newest).raisers(&self.cluster.keys)
    }

    /// Does the jobs until the tenure is over or the ledger is closed.
    pub(in crate::marks::ledger::etcd) async fn run(
        &mut self,
        jobs: &mut UnboundedReceiver<Job>,
        marker: &MarkerWriter<'_>,
    ) -> WriterExit {
        // The job that came after some changes.
        let mut next = None;
        loop {
            let job = match next.take() {
                Some(job) => Some(job),
                None => jobs.recv().await,
            };
            match job {
                Some(Job::Change(first)) => {
                    self.tenure.gather();
                    let mut changes = VecDeque::from([first]);
                    while next.is_none()
                        && let Ok(job) = jobs.try_recv()
                    {
                        match job {
                            Job::Change(change) => changes.push_back(change),
                            other => next = Some(other),
                        }
                    }
                    if let Err(written) = self.changes(changes).await {
                        return written;
                    }
                }
                Some(Job::Floors(change, mut caller)) => match self.change_floors(&change).await {
                    Ok(result) => caller.tell(result),
                    Err(written) => return written,
                },
                Some(Job::Close(clean, reply)) => {
                    let result = marker.resign(clean).await;
                    return WriterExit::Closed(reply, result);
                }
                Some(Job::Settle(wait, reply)) => {
                    let _gone = reply.send(marker.settle(wait).await);
                }
                Some(read @ (Job::Scan { .. } | Job::AuditTrail(..) | Job::Raiser(..))) => {
                    drop(read_aside(&self.cluster, read))
                }
                // Without a ledger, no gate can let anything through.
                None => return WriterExit::Over("the ledger was dropped".to_owned()),
            }
        }
    }

    /// Commits the queued changes, in several transactions if they don't fit into one.
    async fn changes(&mut self, mut queue: VecDeque<Pending>) -> Result<(), WriterExit> {
        refuse_long_names(&mut queue);
        while !queue.is_empty() {
            let batch = self.bounds.take(&mut queue);
            self.commit(batch, &mut queue).await?;
        }
        Ok(())
    }

    /// Commits one batch. Afterwards each change is durable in etcd, or its caller knows that this is not
    /// certain.
    async fn commit(
        &mut self,
        mut batch: Vec<Pending>,
        queue: &mut VecDeque<Pending>,
    ) -> Result<(), WriterExit> {
        let mut pause = Pause::new(BUSY_MIN, BUSY_MAX);
        for _ in 0..ROUNDS_MAX {
            let started = Instant::now();
            let guards = self.floors.guards(&self.cluster.keys, self.tenure.revision);
            let transaction = self
                .marks
                .transaction(&self.cluster.keys, guards, &batch, self.next_audit);
            let answer = match transaction.then.is_empty() {
                true => self.cluster.demanding_stamp(transaction).await,
                false => self.cluster.write(transaction).await,
            };
            match answer {
                Ok(answer) if answer.succeeded() => {
                    (self.on_commit)(started.elapsed());
                    return self.landed(batch, &answer);
                }
                Ok(answer) => {
                    batch = self.refused(batch, &answer)?;
                    if batch.is_empty() {
                        return Ok(());
                    }
                }
                Err(Failure::Busy) => tokio::time::sleep(pause.next()).await,
                Err(failure) if self.shrink(&failure, &mut batch, queue) => {}
                Err(failure) => {
                    give_up(batch, &failure);
                    return Ok(());
                }
            }
        }
        give_up(batch, &Failure::Busy);
        Ok(())
    }

    /// The transaction has taken effect.
    fn landed(&mut self, batch: Vec<Pending>, answer: &TxnResponse) -> Result<(), WriterExit> {
        let origin = answer.origin().map_err(over)?;
        for pending in batch {
            let change = &pending.change;
            // A mark that was not written still has the revision that was compared.
            if self.marks.writes(change) {
                let written = StoredMark {
                    token: change.mark().token,
                    revision: Revision(origin.revision),
                };
                self.marks.learn(change.name(), written);
            }
            self.next_audit += u64::from(change.audit().is_some());
            pending.answer(Ok(()));
        }
        Ok(())
    }

    /// The transaction was refused, because a key was not as this owner knew it. Judges each change by what
    /// the transaction has read, and gives those that have to be tried again.
    fn refused(&mut self, batch: Vec<Pending>, answer: &TxnResponse) -> Result<Vec<Pending>, WriterExit> {
        let mut reads = keys_read(answer);
        let mut read = || reads.next().flatten();
        let owner = read().map(|kv| Revision(kv.create_revision()));
        self.floors
            .learn_again(&self.cluster.keys, read())
            .map_err(over)?;
        let mut again = Vec::new();
        for pending in batch {
            if pending.change.is_note() {
                again.extend(self.note_refused(pending, owner, read())?);
                continue;
            }
            let name = pending.change.name().clone();
            let held = read().as_ref().map(held).transpose();
            let held = held.map_err(over)?;
            let format = pending.change.mark().format;
            let is_covered = |known: StoredMark| self.floors.cover(&name, known.token, format);
            if held.is_none() && self.marks.get(&name).is_some_and(is_covered) {
                // A deletion without an answer has taken effect.
                self.marks.forget(&name);
            }
            let recorded = if pending.change.is_reset() { read() } else { None };
            let attempt = self.marks.attempt(&pending.change);
            match judge(self.tenure.revision, owner, attempt, held) {
                Verdict::Done(revision) => {
                    let token = attempt.token;
                    self.marks.learn(&name, StoredMark { token, revision });
                    pending.answer(Ok(()));
                }
                Verdict::Again(revision) => {
                    match held {
                        Some(held) => self.marks.learn(&name, held),
                        None => self.marks.forget(&name),
                    }
                    if let Some(recorded) = recorded {
                        // Either this reset has taken effect, or another entry has its number.
                        self.next_audit += 1;
                        if recorded.mod_revision() == revision.0 && is_record_of(&pending, &recorded) {
                            pending.answer(Ok(()));
                            continue;
                        }
                    }
                    again.push(pending);
                }
                Verdict::NotOwner => return Err(WriterExit::Over(NOT_THE_OWNER.to_owned())),
                Verdict::Foreign => {
                    return Err(WriterExit::Over(format!(
                        "somebody else has written the mark of {name:?}"
                    )));
                }
            }
        }
        Ok(again)
    }

    /// A note was refused. It needs only that this instance is the owner, and that no other entry has its
    /// number in the audit trail.
    fn note_refused(
        &mut self,
        note: Pending,
        owner: Option<Revision>,
        recorded: Option<KeyValue>,
    ) -> Result<Option<Pending>, WriterExit> {
        if owner != Some(self.tenure.revision) {
            return Err(WriterExit::Over(NOT_THE_OWNER.to_owned()));
        }
        let Some(recorded) = recorded else {
            return Ok(Some(note));
        };
        self.next_audit += 1;
        if is_record_of(&note, &recorded) {
            // The note has taken effect, and the answer was lost.
            note.answer(Ok(()));
            return Ok(None);
        }
        Ok(Some(note))
    }

    /// Writes the floors and deletes the marks, in as many transactions as that needs. Each has all floors.
    async fn change_floors(&mut self, change: &FloorChange) -> Result<Result<(), StoreError>, WriterExit> {
        let record = change
            .record()
            .map(|(name, mark, audit)| values::write_reset(&name, mark, audit));
        let (mut left, mut rounds) = (&change.marks[..], 0);
        let mut pause = Pause::new(BUSY_MIN, BUSY_MAX);
        while rounds < ROUNDS_MAX {
            rounds += 1;
            let count = self
                .bounds
                .fit(left.iter().map(|(name, _)| &**name))
                .min(left.len());
            let unchanged = left[..count].iter().filter_map(|(name, token)| {
                let known = self.marks.get(name).filter(|known| known.token == *token)?;
                Some((Arc::clone(name), known.revision))
            });
            let (floors, marks) = (self.floors.floors.after(change), unchanged.collect::<Vec<_>>());
            let step = Step {
                floors: &floors,
                marks: &marks,
                record: record.as_deref().map(|record| (self.next_audit, record)),
            };
            let transaction = self
                .floors
                .transaction(&self.cluster.keys, self.tenure.revision, &step);
            match self.cluster.write(transaction).await {
                Ok(answer) if answer.succeeded() => {
                    self.floors.revision = Revision(answer.origin().map_err(over)?.revision);
                    self.floors.floors = floors;
                    marks.iter().for_each(|(name, _)| self.marks.forget(name));
                    self.next_audit += u64::from(record.is_some());
                    (left, rounds) = (&left[count..], 0);
                    if left.is_empty() {
                        return Ok(Ok(()));
                    }
                }
                Ok(answer) if self.step_refused(&step, &answer)? => return Ok(Ok(())),
                Ok(_) => {}
                Err(Failure::Busy) => tokio::time::sleep(pause.next()).await,
                Err(Failure::TooManyOperations) if count > 1 => self.bounds.count = count / 2,
                Err(Failure::RequestTooLarge) if count > 1 => self.bounds.bytes /= 2,
                Err(failure) => return Ok(Err(failure.told())),
            }
        }
        Ok(Err(Failure::Busy.told()))
    }

    /// Learns what a refused step has read. True if it is a reset that has taken effect without an answer.
    fn step_refused(&mut self, step: &Step<'_>, answer: &TxnResponse) -> Result<bool, WriterExit> {
        let mut reads = keys_read(answer);
        let mut read = || reads.next().flatten();
        if read().map(|kv| Revision(kv.create_revision())) != Some(self.tenure.revision) {
            return Err(over(NOT_THE_OWNER));
        }
        self.floors
            .learn_again(&self.cluster.keys, read())
            .map_err(over)?;
        for (name, _) in step.marks {
            match read().as_ref().map(held).transpose().map_err(over)? {
                Some(held) => self.marks.learn(name, held),
                None => self.marks.forget(name),
            }
        }
        let recorded = step.record.zip(read());
        self.next_audit += u64::from(recorded.is_some());
        Ok(recorded.is_some_and(|((_, record), entry)| record == entry.value()))
    }

    /// Halves the batch if it was too large for the server, and puts the rest back into the queue. False if
    /// that can't help.
    fn shrink(&mut self, failure: &Failure, batch: &mut Vec<Pending>, queue: &mut VecDeque<Pending>) -> bool {
        if batch.len() < 2 {
            return false;
        }
        let keep = batch.len() / 2;
        match failure {
            Failure::TooManyOperations => self.bounds.count = keep,
            Failure::RequestTooLarge => self.bounds.bytes /= 2,
            _ => return false,
        }
        for pending in batch.drain(keep..).rev() {
            queue.push_front(pending);
        }
        true
    }
}

/// Tells the callers that the changes are not known to be durable. The keeper submits a raise again, and then
/// this owner reads the mark.
fn give_up(batch: Vec<Pending>, failure: &Failure) {
    for pending in batch {
        pending.answer(Err(failure.told()));
    }
}

fn refuse_long_names(queue: &mut VecDeque<Pending>) {
    let fits = |pending: &Pending| pending.change.name().len() <= NAME_BYTES_MAX;
    let (taken, long): (Vec<_>, Vec<_>) = queue.drain(..).partition(fits);
    queue.extend(taken);
    for pending in long {
        let bytes = pending.change.name().len();
        let what = format!("the resource's name has {bytes} bytes, and etcd takes {NAME_BYTES_MAX} at most");
        pending.answer(Err(StoreError::Failed(what)));
    }
}

/// Whether an entry of the audit trail is exactly the one that this change adds.
fn is_record_of(pending: &Pending, entry: &KeyValue) -> bool {
    pending.record().is_some_and(|record| record == entry.value())
}

const NOT_THE_OWNER: &str = "another gate owns the marks, or they have no owner";
/// How often in a row a transaction may be refused before its changes go back to their callers.
const ROUNDS_MAX: usize = 12;
const BUSY_MIN: Duration = Duration::from_millis(50);
const BUSY_MAX: Duration = Duration::from_millis(800);
const LOAD_MIN: Duration = Duration::from_millis(200);
const LOAD_MAX: Duration = Duration::from_secs(2);
