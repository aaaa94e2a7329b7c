//! The parts of `hold` for `fencegate verify`: the gates that its arguments name, and two tokens of the real lock.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::holding::Holding;
use super::presented::{Held, Presented};
use super::signals::Signals;
use super::term::Term;
use super::via::{OwnPort, claim_over_tcp};
use super::{LOST, Options, Plan, Stop, choice, say};
use crate::base::percent::decoded;
use crate::endpoint::Endpoint;
use crate::locks::Number;
use crate::wire::destination::Answer;

/// The checked arguments.
pub(crate) struct Trial<'o> {
    plan: Plan<'o>,
    /// The names that the gate gets.
    pub(crate) lock_names: Vec<String>,
    /// False for an election or a barrier. Others decide there when the number grows.
    pub(crate) has_tokens: bool,
}

/// What one holder of the lock presents.
#[derive(Clone)]
pub(crate) struct Token {
    term: Arc<Term>,
    header: String,
    /// The number of the only lock, or of the first one.
    pub(crate) first: Number,
}

impl Trial<'_> {
    pub(crate) fn new(options: &Options) -> Result<Trial<'_>, Stop> {
        say::begin(&options.locks);
        let plan = Plan::new(options)?;
        let mut has_tokens = false;
        let lock_names = match &options.identity {
            Some(pattern) => Vec::from_iter(choice::follow(options, pattern)?.0.name),
            None => {
                let (locks, _told_later) = choice::open(options)?;
                has_tokens = options.parties.is_none() && !locks.iter().any(|lock| lock.is_command());
                locks.into_iter().filter_map(|lock| lock.name).collect()
            }
        };
        Ok(Trial {
            plan,
            lock_names,
            has_tokens,
        })
    }

    /// The gates of `--via` and `--catch`. The latter come with the name that the job has for the store.
    pub(crate) fn gates(&self) -> impl Iterator<Item = (&Endpoint, Option<String>)> {
        let vias = self.plan.vias.iter().map(|via| (&via.gate, None));
        vias.chain(
            self.plan
                .catches
                .iter()
                .map(|catch| (&catch.gate, Some(catch.addresses[0].to_string()))),
        )
    }

    pub(crate) fn claims(&self) -> impl Iterator<Item = &Endpoint> {
        self.plan.claims.iter().map(|claim| &claim.gate)
    }

    /// Takes the lock twice, and runs `work` with both tokens while it has the second. `work` must poll its last
    /// argument, which renews the lock, and which ends at a signal or when the lock is lost.
    pub(crate) async fn with_two_tokens(
        &self,
        work: impl AsyncFnOnce([Token; 2], LocalBoxFuture<'_, ()>),
    ) -> Result<(), Stop> {
        let options = self.plan.options;
        let token = |held: &[Held]| Token {
            term: Arc::new(Term::of(Presented::new(held, options), &options.command[0])),
            header: options.header.clone(),
            first: held[0].number,
        };
        let taking = async {
            let signals = &mut Signals::new().map_err(|error| Stop::failed(error.to_string()))?;
            let holding = Holding::take(&self.plan, signals).await?;
            let first = token(&holding.held);
            holding.release(Ok(()), options, signals).await?;
            let mut holding = Holding::take(&self.plan, signals).await?;
            let (mut renewals, held) = holding.renewals();
            let mut outcome = Ok(());
            let interrupted = async {
                outcome = Err(tokio::select! {
                    loss = renewals.loss() => Stop::new(LOST, loss.to_string()),
                    signal = signals.ending() => Stop::by_signal(signal, "before the last check"),
                });
            };
            work([first, token(held)], interrupted.boxed_local()).await;
            drop(renewals);
            holding.release(outcome, options, signals).await
        };
        let ended = taking.await;
        say::finish();
        ended
    }
}

impl Token {
    /// The number, or the list of numbers.
    pub(crate) fn shown(&self) -> &str {
        self.term.mark()
    }

    /// `NAME=TOKEN,NAME=TOKEN`, if there are several locks.
    pub(crate) fn list(&self) -> Option<&str> {
        self.term.presented()?.list()
    }

    /// The plain number of the only lock, or of the one with this name.
    pub(crate) fn number_of(&self, lock: Option<&str>) -> Option<u128> {
        let is_meant = |name: &str| decoded(name).as_deref() == lock.map(str::as_bytes);
        self.shown()
            .split(',')
            .find_map(|entry| match entry.split_once('=') {
                Some((name, number)) => number.parse().ok().filter(|_| is_meant(name)),
                None => entry.parse().ok(),
            })
    }

    /// A port that adds this token, as that of `--via` does.
    pub(crate) fn port(&self, gate: &Endpoint) -> io::Result<OwnPort> {
        OwnPort::open(gate, &self.term, &self.header)
    }

    pub(crate) async fn claim_over_tcp(&self, gate: &Endpoint) -> io::Result<Answer> {
        claim_over_tcp(gate, self.term.presented().expect("the lock was taken")).await
    }
}
