//! What `hold` needs of a lock, beyond the public [`Lock`].

use futures_util::future::LocalBoxFuture;

use super::holder::LockHolder;
use super::runs::{RunsError, StoredRuns};
use super::wait_reason::AcquireProgress;
use super::{BoxFuture, Grant, Lock, LockClient};

/// A lock that tells what it waits for, who has it, and how its runs have ended.
pub(crate) trait LockContender: Lock {
    /// Like [`Lock::take`]. It notes in `progress` what each answer of the service shows.
    fn acquire_with_progress<'a>(
        &'a mut self,
        wait: bool,
        progress: &'a AcquireProgress,
    ) -> BoxFuture<'a, Option<Grant>>;

    /// Whether a number from [`Lock::holder`] proves that the lock is busy.
    fn is_holder_proof(&self) -> bool;

    /// Returns as soon as the connection that the lock lives in has ended. Otherwise it never returns.
    fn until_cut(&self) -> LocalBoxFuture<'_, ()>;

    /// `None` if the lock is free. It only reads.
    fn describe_holder(&mut self) -> BoxFuture<'_, Option<LockHolder>>;

    /// It only reads.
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
