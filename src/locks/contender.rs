//! What `hold` needs of a lock, beyond the public [`Lock`].

use futures_util::future::LocalBoxFuture;

use super::holder::Holder;
use super::obstacle::Progress;
use super::runs::{RunsError, StoredRuns};
use super::{Doing, Lock, LockClient, Taken};

/// A lock that tells what it waits for, who has it, and how its runs have ended.
pub(crate) trait Contender: Lock {
    /// Like [`Lock::take`]. It notes in `progress` what each answer of the service shows.
    fn take_noting<'a>(&'a mut self, wait: bool, progress: &'a Progress) -> Doing<'a, Option<Taken>>;

    /// Whether a number from [`Lock::holder`] proves that the lock is busy.
    fn is_holder_proof(&self) -> bool;

    /// Returns as soon as the connection that the lock lives in has ended. Otherwise it never returns.
    fn until_cut(&self) -> LocalBoxFuture<'_, ()>;

    /// `None` if the lock is free. It only reads.
    fn describe_holder(&mut self) -> Doing<'_, Option<Holder>>;

    /// It only reads.
    fn load_runs(&mut self) -> LocalBoxFuture<'_, Result<StoredRuns, RunsError>>;

    /// Replaces the record of the runs, unless a holder with a higher token has written it.
    fn save_runs<'a>(&'a mut self, token: u64, text: &'a str) -> LocalBoxFuture<'a, Result<(), RunsError>>;
}

impl<C: LockClient> Contender for C {
    fn take_noting<'a>(&'a mut self, wait: bool, progress: &'a Progress) -> Doing<'a, Option<Taken>> {
        Box::pin(LockClient::take(self, wait, progress))
    }

    fn is_holder_proof(&self) -> bool {
        C::IS_HOLDER_PROOF
    }

    fn until_cut(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(LockClient::until_cut(self))
    }

    fn describe_holder(&mut self) -> Doing<'_, Option<Holder>> {
        Box::pin(LockClient::describe_holder(self))
    }

    fn load_runs(&mut self) -> LocalBoxFuture<'_, Result<StoredRuns, RunsError>> {
        Box::pin(LockClient::load_runs(self))
    }

    fn save_runs<'a>(&'a mut self, token: u64, text: &'a str) -> LocalBoxFuture<'a, Result<(), RunsError>> {
        Box::pin(LockClient::save_runs(self, token, text))
    }
}
