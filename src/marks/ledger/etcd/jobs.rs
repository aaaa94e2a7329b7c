//! The jobs that [`super::EtcdLedger`] sends to the *agent*, the thread that does all I/O with etcd. They read or
//! change the marks, each resource's highest token. Each job carries the callback or channel of its caller, so the
//! caller also gets an error if the job is dropped.

use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use super::cluster::EtcdCluster;
use super::pages::{EtcdReadError, audit_trail, scan};
use super::{raisers, values};
use crate::marks::ledger::{
    AuditEntry, CommitCallback, FloorChange, LedgerError, MarkChange, NamedMarks, RaisedBy, notify_callers,
};

/// A request to the agent's thread. The queue needs no limit, because the number of waiting callers has one.
pub(super) enum AgentJob {
    Change(QueuedChange),
    Floors(FloorChange, WaitingCaller),
    Scan {
        prefix: String,
        after: Option<String>,
        limit: usize,
        reply: SyncSender<Result<NamedMarks, LedgerError>>,
    },
    AuditTrail(usize, SyncSender<Result<Vec<AuditEntry>, LedgerError>>),
    Raiser(String, SyncSender<Result<RaisedBy, LedgerError>>),
    Settle(Duration, SyncSender<Result<(), LedgerError>>),
    Close(bool, SyncSender<Result<(), LedgerError>>),
}

/// Why the task that runs the jobs has returned.
pub(super) enum WriterExit {
    /// The term (the period in which this gate may admit writes) has ended, for this reason.
    Over(String),
    /// The ledger was closed, with this result. The caller gets the result after the cleanup.
    Closed(SyncSender<Result<(), LedgerError>>, Result<(), LedgerError>),
}

/// The callback of a caller that waits for a result. If it is dropped without one, the caller gets
/// [`LedgerError::NotOwner`]. Its change may then be durable or not.
pub(super) struct WaitingCaller(Option<CommitCallback>);

impl WaitingCaller {
    pub(super) fn new(done: CommitCallback) -> WaitingCaller {
        WaitingCaller(Some(done))
    }

    pub(super) fn notify(&mut self, result: Result<(), LedgerError>) {
        notify_callers(self.0.take(), &result);
    }
}

impl Drop for WaitingCaller {
    fn drop(&mut self) {
        self.notify(Err(LedgerError::NotOwner));
    }
}

/// A change of a mark, with the caller that waits for it.
pub(super) struct QueuedChange {
    pub(super) change: MarkChange,
    pub(super) raised_by: RaisedBy,
    caller: WaitingCaller,
}

impl QueuedChange {
    pub(super) fn new(change: MarkChange, raised_by: RaisedBy, done: CommitCallback) -> QueuedChange {
        let caller = WaitingCaller::new(done);
        QueuedChange {
            change,
            raised_by,
            caller,
        }
    }

    /// The value that this change adds to the audit trail, if any.
    pub(super) fn audit_value(&self) -> Option<Vec<u8>> {
        let audit = self.change.audit()?;
        Some(values::write_reset(self.change.name(), self.change.mark(), audit))
    }

    pub(super) fn complete(mut self, result: Result<(), LedgerError>) {
        self.caller.notify(result);
    }
}

/// Spawns a task for a job that only reads, and returns any other job. Reads have their own tasks, so that writes
/// don't wait while an operator lists marks.
pub(super) fn spawn_if_read(cluster: &Arc<EtcdCluster>, job: AgentJob) -> Option<AgentJob> {
    let cluster = Arc::clone(cluster);
    match job {
        AgentJob::Scan {
            prefix,
            after,
            limit,
            reply,
        } => tokio::task::spawn_local(async move {
            let found = scan(&cluster, (&prefix, after.as_deref()), limit, 0).await;
            let _gone = reply.send(found.map_err(|read_error| read_error.to_ledger_error()));
        }),
        AgentJob::AuditTrail(limit, reply) => tokio::task::spawn_local(async move {
            let found = audit_trail(&cluster, limit, 0).await;
            let _gone = reply.send(found.map_err(|read_error| read_error.to_ledger_error()));
        }),
        AgentJob::Raiser(name, reply) => tokio::task::spawn_local(async move {
            let _gone = reply.send(raisers::fetch(&cluster, &name).await);
        }),
        AgentJob::Change(_) | AgentJob::Floors(..) | AgentJob::Settle(..) | AgentJob::Close(..) => {
            return Some(job);
        }
    };
    None
}

impl EtcdReadError {
    pub(super) fn to_ledger_error(&self) -> LedgerError {
        match self {
            EtcdReadError::Failure(failure) => failure.to_ledger_error(),
            EtcdReadError::Fatal(error) => LedgerError::Failed(error.to_string()),
        }
    }
}

pub(super) fn over(why: impl std::fmt::Display) -> WriterExit {
    WriterExit::Over(why.to_string())
}
