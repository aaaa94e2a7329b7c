//! What an owner writes: the raises that wait at the same time in one transaction, and resets.
//!
//! A transaction without an answer is sent again, also to the next member. That is safe, because it compares
//! what its own success changes: if the first one has taken effect, the second one is refused, and reads what
//! is there.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use etcd_client::{KeyValue, TxnResponse};
use tokio::sync::mpsc::UnboundedReceiver;

use super::OpenError;
use super::batch::{Bounds, Marks, Pending, held};
use super::cluster::{Answer, Cluster, keys_read};
use super::failure::Failure;
use super::marker::MarkerWriter;
use super::pages::{Unread, all_marks, audit_trail, next_audit, scan};
use super::pause::Pause;
use super::tenure::Tenure;
use super::values::NAME_BYTES_MAX;
use crate::ledger::{AuditEntry, NamedMarks, StoreError};
use crate::owner::{Revision, StoredMark, Verdict, judge};

/// A request to the agent's thread. The keeper bounds how many raises wait at once, and so the length of the
/// queue.
pub(super) enum Job {
    Change(Pending),
    Scan {
        prefix: String,
        after: Option<String>,
        limit: usize,
        reply: SyncSender<Result<NamedMarks, StoreError>>,
    },
    AuditTrail(usize, SyncSender<Result<Vec<AuditEntry>, StoreError>>),
    Settle(Duration, SyncSender<Result<(), StoreError>>),
    Close(bool, SyncSender<Result<(), StoreError>>),
}

/// Why the writing has ended.
pub(super) enum Written {
    /// The tenure is over, for this reason.
    Over(String),
    /// The ledger was closed, with this result. The caller gets it once everything is done.
    Closed(SyncSender<Result<(), StoreError>>, Result<(), StoreError>),
}

pub(super) struct Writer {
    cluster: Arc<Cluster>,
    tenure: Arc<Tenure>,
    marks: Marks,
    bounds: Bounds,
    next_audit: u64,
    on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
}

impl Writer {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        tenure: Arc<Tenure>,
        on_commit: Arc<dyn Fn(Duration) + Send + Sync>,
    ) -> Writer {
        Writer {
            cluster,
            tenure,
            marks: Marks::new(),
            bounds: Bounds::USUAL,
            next_audit: 0,
            on_commit,
        }
    }

    /// Reads all marks, which has to happen before [`Writer::run`]. `is_new` means that the prefix had no
    /// marker.
    pub(super) async fn load(&mut self, is_new: bool) -> Result<NamedMarks, OpenError> {
        let stored = all_marks(&self.cluster, self.tenure.revision.0).await?;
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

    /// Does the jobs until the tenure is over or the ledger is closed.
    pub(super) async fn run(
        &mut self,
        jobs: &mut UnboundedReceiver<Job>,
        marker: &MarkerWriter<'_>,
    ) -> Written {
        // The job that came after some changes.
        let mut next = None;
        loop {
            let job = match next.take() {
                Some(job) => Some(job),
                None => jobs.recv().await,
            };
            match job {
                Some(Job::Change(first)) => {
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
                Some(Job::Close(clean, reply)) => {
                    let result = marker.resign(clean).await;
                    return Written::Closed(reply, result);
                }
                Some(Job::Settle(wait, reply)) => {
                    let _gone = reply.send(marker.settle(wait).await);
                }
                // The reads have tasks of their own, because the writes must not wait for an operator's page.
                Some(Job::Scan {
                    prefix,
                    after,
                    limit,
                    reply,
                }) => {
                    let cluster = self.cluster.clone();
                    tokio::task::spawn_local(async move {
                        let found = scan(&cluster, (&prefix, after.as_deref()), limit, 0).await;
                        let _gone = reply.send(found.map_err(|unread| unread.told()));
                    });
                }
                Some(Job::AuditTrail(limit, reply)) => {
                    let cluster = self.cluster.clone();
                    tokio::task::spawn_local(async move {
                        let found = audit_trail(&cluster, limit, 0).await;
                        let _gone = reply.send(found.map_err(|unread| unread.told()));
                    });
                }
                // Without a ledger, no gate can let anything through.
                None => return Written::Over("the ledger was dropped".to_owned()),
            }
        }
    }

    /// Commits the queued changes, in several transactions if they don't fit into one.
    async fn changes(&mut self, mut queue: VecDeque<Pending>) -> Result<(), Written> {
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
    ) -> Result<(), Written> {
        let mut pause = Pause::new(BUSY_MIN, BUSY_MAX);
        for _ in 0..ROUNDS_MAX {
            let started = Instant::now();
            let tenure = self.tenure.revision;
            let transaction = self
                .marks
                .transaction(&self.cluster.keys, tenure, &batch, self.next_audit);
            match self.cluster.transact(&transaction).await {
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
    fn landed(&mut self, batch: Vec<Pending>, answer: &TxnResponse) -> Result<(), Written> {
        let origin = answer
            .origin()
            .map_err(|failure| Written::Over(failure.to_string()))?;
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
    fn refused(&mut self, batch: Vec<Pending>, answer: &TxnResponse) -> Result<Vec<Pending>, Written> {
        let mut reads = keys_read(answer);
        let mut read = || reads.next().flatten();
        let owner = read().map(|kv| Revision(kv.create_revision()));
        let mut again = Vec::new();
        for pending in batch {
            if pending.change.is_note() {
                again.extend(self.note_refused(pending, owner, read())?);
                continue;
            }
            let name = pending.change.name().clone();
            let held = read().as_ref().map(held).transpose();
            let held = held.map_err(|error| Written::Over(error.to_string()))?;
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
                Verdict::NotOwner => return Err(Written::Over(NOT_THE_OWNER.to_owned())),
                Verdict::Foreign => {
                    return Err(Written::Over(format!(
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
    ) -> Result<Option<Pending>, Written> {
        if owner != Some(self.tenure.revision) {
            return Err(Written::Over(NOT_THE_OWNER.to_owned()));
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

impl Unread {
    fn told(&self) -> StoreError {
        match self {
            Unread::Failure(failure) => failure.told(),
            Unread::Fatal(error) => StoreError::Failed(error.to_string()),
        }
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

const NOT_THE_OWNER: &str = "another instance owns the store, or it has no owner";
/// How often in a row a transaction may be refused before its changes go back to their callers.
const ROUNDS_MAX: usize = 12;
const BUSY_MIN: Duration = Duration::from_millis(50);
const BUSY_MAX: Duration = Duration::from_millis(800);
const LOAD_MIN: Duration = Duration::from_millis(200);
const LOAD_MAX: Duration = Duration::from_secs(2);
