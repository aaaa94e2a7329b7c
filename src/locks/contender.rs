//! Extends the public [`Lock`] with the methods that only `fencegate hold` needs, which runs a user's command (the job)
//! under a lock. They tell why a client is still waiting and which process holds the lock, and they store a record of
//! the job's earlier runs.

use futures_util::future::LocalBoxFuture;

use super::holder::LockHolder;
use super::runs::{RunsError, StoredRuns};
use super::wait_reason::AcquireProgress;
use super::{BoxFuture, Grant, Lock, LockClient};

/// A lock client that also reports what it waits for, describes the holder, and stores the results of runs.
pub(crate) trait LockContender: Lock {
    /// Acquires the lock like [`Lock::take`], and records in `progress` what each response of the service shows.
    fn acquire_with_progress<'a>(
        &'a mut self,
        wait: bool,
        progress: &'a AcquireProgress,
    ) -> BoxFuture<'a, Option<Grant>>;

    /// Whether a token from [`Lock::holder`] proves that the lock is busy.
    fn is_holder_proof(&self) -> bool;

    /// Returns as soon as the connection to which the lock is tied has ended. Never returns for other locks.
    fn until_cut(&self) -> LocalBoxFuture<'_, ()>;

    /// Describes the present holder, or returns `None` if the lock is free. It changes nothing at the service.
    fn describe_holder(&mut self) -> BoxFuture<'_, Option<LockHolder>>;

    /// Reads the record of the job's runs. It changes nothing at the service.
    fn load_runs(&mut self) -> LocalBoxFuture<'_, Result<StoredRuns, RunsError>>;

    /// Replaces the record of the runs, unless a holder with a higher token has written it.
    fn save_runs<'a>(&'a mut self, token: u64, text: &'a str) -> LocalBoxFuture<'a, Result<(), RunsError>>;
}

impl<C: LockClient> LockContender for C {
    fn acquire_with_progress<'a>(
        &'a mut self,
        wait: bool,
        progress: &'a AcquireProgress,
    ) -> BoxFuture<'a, Option<Grant>> {
        Box::pin(LockClient::acquire(self, wait, progress))
    }

    fn is_holder_proof(&self) -> bool {
        C::IS_HOLDER_PROOF
    }

    fn until_cut(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(LockClient::until_cut(self))
    }

    fn describe_holder(&mut self) -> BoxFuture<'_, Option<LockHolder>> {
        Box::pin(LockClient::describe_holder(self))
    }

    fn load_runs(&mut self) -> LocalBoxFuture<'_, Result<StoredRuns, RunsError>> {
        Box::pin(LockClient::load_runs(self))
    }

    fn save_runs<'a>(&'a mut self, token: u64, text: &'a str) -> LocalBoxFuture<'a, Result<(), RunsError>> {
        Box::pin(LockClient::save_runs(self, token, text))
    }
}
