//! The requests from the ledger to the agent's thread, and the callers that wait for their answers.

use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use super::cluster::Cluster;
use super::pages::{ReadError, audit_trail, scan};
use super::{raisers, values};
use crate::marks::ledger::{AuditEntry, Change, Done, FloorChange, NamedMarks, RaisedBy, StoreError, tell};

/// A request to the agent's thread. The keeper bounds how many raises wait at once, and so the length of the
/// queue.
pub(super) enum Job {
    Change(Pending),
    Floors(FloorChange, Caller),
    Scan {
        prefix: String,
        after: Option<String>,
        limit: usize,
        reply: SyncSender<Result<NamedMarks, StoreError>>,
    },
    AuditTrail(usize, SyncSender<Result<Vec<AuditEntry>, StoreError>>),
    Raiser(String, SyncSender<Result<RaisedBy, StoreError>>),
    Settle(Duration, SyncSender<Result<(), StoreError>>),
    Close(bool, SyncSender<Result<(), StoreError>>),
}

/// Why the writing has ended.
pub(super) enum WriterExit {
    /// The tenure is over, for this reason.
    Over(String),
    /// The ledger was closed, with this result. The caller gets it once everything is done.
    Closed(SyncSender<Result<(), StoreError>>, Result<(), StoreError>),
}

/// A caller that waits for an answer. If it is dropped without one, the answer is that this instance is not
/// the owner any more; its change may be durable or not.
pub(super) struct Caller(Option<Done>);

impl Caller {
    pub(super) fn new(done: Done) -> Caller {
        Caller(Some(done))
    }

    pub(super) fn tell(&mut self, result: Result<(), StoreError>) {
        tell(self.0.take(), &result);
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.tell(Err(StoreError::NotOwner));
    }
}

/// A change with its caller.
pub(super) struct Pending {
    pub(super) change: Change,
    pub(super) raised_by: RaisedBy,
    caller: Caller,
}

impl Pending {
    pub(super) fn new(change: Change, raised_by: RaisedBy, done: Done) -> Pending {
        let caller = Caller::new(done);
        Pending {
            change,
            raised_by,
            caller,
        }
    }

    /// The value that this change adds to the audit trail, if any.
    pub(super) fn record(&self) -> Option<Vec<u8>> {
        let audit = self.change.audit()?;
        Some(values::write_reset(self.change.name(), self.change.mark(), audit))
    }

    pub(super) fn answer(mut self, result: Result<(), StoreError>) {
        self.caller.tell(result);
    }
}

/// Starts a job that only reads, and gives any other back. Reads have tasks of their own, because the writes must not
/// wait for an operator's page.
pub(super) fn read_aside(cluster: &Arc<Cluster>, job: Job) -> Option<Job> {
    let cluster = Arc::clone(cluster);
    match job {
        Job::Scan {
            prefix,
            after,
            limit,
            reply,
        } => tokio::task::spawn_local(async move {
            let found = scan(&cluster, (&prefix, after.as_deref()), limit, 0).await;
            let _gone = reply.send(found.map_err(|unread| unread.told()));
        }),
        Job::AuditTrail(limit, reply) => tokio::task::spawn_local(async move {
            let found = audit_trail(&cluster, limit, 0).await;
            let _gone = reply.send(found.map_err(|unread| unread.told()));
        }),
        Job::Raiser(name, reply) => tokio::task::spawn_local(async move {
            let _gone = reply.send(raisers::fetch(&cluster, &name).await);
        }),
        Job::Change(_) | Job::Floors(..) | Job::Settle(..) | Job::Close(..) => return Some(job),
    };
    None
}

impl ReadError {
    pub(super) fn told(&self) -> StoreError {
        match self {
            ReadError::Failure(failure) => failure.told(),
            ReadError::Fatal(error) => StoreError::Failed(error.to_string()),
        }
    }
}

pub(super) fn over(why: impl std::fmt::Display) -> WriterExit {
    WriterExit::Over(why.to_string())
}
