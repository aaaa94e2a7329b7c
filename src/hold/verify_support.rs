//! The parts of `hold` that `fencegate verify` reuses. A job is the user's command that `hold` runs under a lock.
//! `verify` tests a job's setup with two real tokens, an older and a newer one. This file lists the gates that the
//! job's options name, and acquires the real lock twice to get the tokens.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::held_locks::HeldLocks;
use super::presented::{HeldLock, PresentedTokens};
use super::signals::SignalStream;
use super::term::HolderTerm;
use super::via::{InternalPort, claim_over_tcp};
use super::{HoldError, HoldOptions, HoldPlan, LOST, prepared_locks, say};
use crate::base::percent::decoded;
use crate::endpoint::Endpoint;
use crate::locks::LockToken;
use crate::wire::destination::PrefaceResponse;

/// The checked options of the job that is verified.
pub(crate) struct VerifyPlan<'o> {
    plan: HoldPlan<'o>,
    /// The names of the locks, as they are sent to the gate.
    pub(crate) lock_names: Vec<String>,
    /// Whether `verify` can get tokens. It can't if the lock is an election or a barrier, because a new token then
    /// depends on other processes.
    pub(crate) has_tokens: bool,
}

/// The tokens of one acquisition of the job's locks.
#[derive(Clone)]
pub(crate) struct HolderTokens {
    term: Arc<HolderTerm>,
    header: String,
    /// The token of the only lock, or of the first one.
    pub(crate) first: LockToken,
}

impl VerifyPlan<'_> {
    pub(crate) fn new(options: &HoldOptions) -> Result<VerifyPlan<'_>, HoldError> {
        say::begin(&options.locks);
        let plan = HoldPlan::new(options)?;
        let mut has_tokens = false;
        let lock_names = match &options.identity {
            Some(pattern) => Vec::from_iter(prepared_locks::follow(options, pattern)?.0.name),
            None => {
                let (locks, _reported_later) = prepared_locks::open(options)?;
                has_tokens = options.parties.is_none() && !locks.iter().any(|lock| lock.is_command());
                locks.into_iter().filter_map(|lock| lock.name).collect()
            }
        };
        Ok(VerifyPlan {
            plan,
            lock_names,
            has_tokens,
        })
    }

    /// The gates of `--via` and `--catch`. A gate of `--catch` comes with the address that the job uses for the store.
    pub(crate) fn gates(&self) -> impl Iterator<Item = (&Endpoint, Option<String>)> {
        let vias = self.plan.vias.iter().map(|via| (&via.gate, None));
        vias.chain(
            self.plan
                .catches
                .iter()
                .map(|catch| (&catch.gate, Some(catch.addresses[0].to_string()))),
        )
    }

    /// The gates of `--claim`.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &Endpoint> {
        self.plan.claims.iter().map(|claim| &claim.gate)
    }

    /// Acquires the lock, releases it, and acquires it again. Then it runs `work` with the older and the newer token.
    /// `work` must poll the future that it gets. That future renews the lock, and completes at a signal or when the
    /// lock is lost.
    pub(crate) async fn with_two_tokens(
        &self,
        work: impl AsyncFnOnce([HolderTokens; 2], LocalBoxFuture<'_, ()>),
    ) -> Result<(), HoldError> {
        let options = self.plan.options;
        let token = |held: &[HeldLock]| HolderTokens {
            term: Arc::new(HolderTerm::of(
                PresentedTokens::new(held, options),
                &options.command[0],
            )),
            header: options.header.clone(),
            first: held[0].token,
        };
        let acquiring = async {
            let signals = &mut SignalStream::new().map_err(|error| HoldError::failed(error.to_string()))?;
            let locks = HeldLocks::acquire(&self.plan, signals).await?;
            let first = token(&locks.held);
            locks.release(Ok(()), options, signals).await?;
            let mut locks = HeldLocks::acquire(&self.plan, signals).await?;
            let (mut renewals, held) = locks.renewals();
            let mut outcome = Ok(());
            let interrupted = async {
                outcome = Err(tokio::select! {
                    loss = renewals.loss() => HoldError::new(LOST, loss.to_string()),
                    signal = signals.next_terminating() => HoldError::by_signal(signal, "before the last check"),
                });
            };
            work([first, token(held)], interrupted.boxed_local()).await;
            drop(renewals);
            locks.release(outcome, options, signals).await
        };
        let ended = acquiring.await;
        say::finish();
        ended
    }
}

impl HolderTokens {
    /// The token, or the list of tokens.
    pub(crate) fn shown(&self) -> &str {
        self.term.job_marker()
    }

    /// `NAME=TOKEN,NAME=TOKEN`, if there are several locks.
    pub(crate) fn list(&self) -> Option<&str> {
        self.term.presented()?.list()
    }

    /// The token of the only lock, or of the one with this name, as an integer.
    pub(crate) fn token_of(&self, lock: Option<&str>) -> Option<u128> {
        let is_meant = |name: &str| decoded(name).as_deref() == lock.map(str::as_bytes);
        self.shown()
            .split(',')
            .find_map(|entry| match entry.split_once('=') {
                Some((name, number)) => number.parse().ok().filter(|_| is_meant(name)),
                None => entry.parse().ok(),
            })
    }

    /// Opens a local port that adds this token, as a port of `--via` does.
    pub(crate) fn port(&self, gate: &Endpoint) -> io::Result<InternalPort> {
        InternalPort::open(gate, &self.term, &self.header)
    }

    pub(crate) async fn claim_over_tcp(&self, gate: &Endpoint) -> io::Result<PrefaceResponse> {
        claim_over_tcp(gate, self.term.presented().expect("the lock was taken")).await
    }
}
