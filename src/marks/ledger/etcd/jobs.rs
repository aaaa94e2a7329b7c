//! The requests from the ledger to the agent's thread, and the callers that wait for their answers.

use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use super::cluster::EtcdCluster;
use super::pages::{EtcdReadError, audit_trail, scan};
use super::{raisers, values};
use crate::marks::ledger::{
    AuditEntry, CommitCallback, FloorChange, LedgerError, MarkChange, NamedMarks, RaisedBy, notify_callers,
};

/// A request to the agent's thread. The keeper bounds how many raises wait at once, and so the length of the
/// queue.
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

/// Why the writing has ended.
pub(super) enum WriterExit {
    /// The tenure is over, for this reason.
    Over(String),
    /// The ledger was closed, with this result. The caller gets it once everything is done.
    Closed(SyncSender<Result<(), LedgerError>>, Result<(), LedgerError>),
}

/// A caller that waits for an answer. If it is dropped without one, the answer is that this instance is not
/// the owner any more; its change may be durable or not.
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

/// A change with its caller.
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

/// Starts a job that only reads, and gives any other back. Reads have tasks of their own, because the writes must not
/// wait for an operator's page.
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
