//! Redlock: a lock that is held on a majority of independent Redis servers.
//!
//! Each server issues its own token. The client takes the highest, and writes it to a majority before it uses the lock.
//! Any two majorities share a server, so the next holder gets a higher token.
//!
//! At each renewal, the holder also sets its key on each server that lacks it. Otherwise a server that was busy or
//! restarted could not stand in for the next server that fails.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use super::RedisAttempt;
use super::fan_out::{FanOut, QueuedRequestPolicy, fan_out};
use super::keys::{LockScript, OwnerHash, RedisLocker, ScriptReply};
use super::primary::PrimaryRouter;
use super::target::RedisTarget;
use crate::base::Moment;
use crate::clients::warnings::warn;
use crate::locks::LockError;

pub(super) struct Redlock {
    pub(super) servers: Vec<Arc<Mutex<PrimaryRouter>>>,
    pub(super) hedge_delay: Duration,
}

#[derive(Default)]
struct RedlockVotes {
    /// The token from each server that has agreed, and when its request was sent.
    yes: Vec<(u64, Moment)>,
    /// How many of `yes` come from servers that may have forgotten a lock when they were restarted.
    restarted: usize,
    no: usize,
    /// The owner of the key at each server that has refused.
    owners: Vec<OwnerHash>,
    errors: Vec<LockError>,
}

impl Redlock {
    pub(super) fn new(target: &RedisTarget) -> Redlock {
        let server = |host| Arc::new(Mutex::new(PrimaryRouter::new(target, host)));
        Redlock {
            servers: target.hosts.chunks(1).map(server).collect(),
            hedge_delay: target.config.hedge_delay,
        }
    }

    pub(super) fn majority(&self) -> usize {
        self.servers.len() / 2 + 1
    }

    pub(super) async fn acquire(&self, locker: &mut RedisLocker) -> Result<RedisAttempt, LockError> {
        let attempt = self.try_acquire(locker).await;
        if !matches!(attempt, Ok(RedisAttempt::Acquired(..))) {
            // A minority of the servers may have granted the lock, so it is released everywhere.
            let mut released = self.run_on_all(LockScript::Release, locker);
            locker.change_id();
            released.limit_wait(self.hedge_delay);
            while released.next().await.is_some() {}
        }
        attempt
    }

    async fn try_acquire(&self, locker: &RedisLocker) -> Result<RedisAttempt, LockError> {
        let votes = self.vote(LockScript::Acquire, locker).await;
        if votes.yes.len() == self.servers.len() || votes.yes.len() - votes.restarted >= self.majority() {
            let token = votes.yes.iter().map(|(token, _)| *token).max().unwrap_or(0);
            let renewed = self.renew(locker, token).await?;
            return Ok(renewed.map_or(RedisAttempt::NoMajority, |sent_at| {
                RedisAttempt::Acquired(token, sent_at)
            }));
        }
        if votes.yes.len() >= self.majority() {
            let ttl = locker.ttl.max(Duration::from_secs(60));
            return Err(LockError::Unavailable(format!(
                "a server was started less than {ttl:?} ago and may have forgotten a lock, and not all others agree"
            )));
        }
        match votes.yes.len() + votes.no >= self.majority() {
            true if votes.most_votes_of_other_owner() >= self.majority() => Ok(RedisAttempt::Busy),
            true => Ok(RedisAttempt::NoMajority),
            false => Err(self.no_majority_error(votes.errors)),
        }
    }

    /// Renews the lock on a majority. Returns the start of the new lease, or `None` if the lock is lost.
    pub(super) async fn renew(&self, locker: &RedisLocker, token: u64) -> Result<Option<Moment>, LockError> {
        let mut votes = self.vote(LockScript::RenewOrSet(token), locker).await;
        if votes.yes.len() < self.majority() && (1..=self.servers.len() - self.majority()).contains(&votes.no)
        {
            // A server that has just got the key counts only in a second vote. The last lease still runs, so no
            // other holder can have had a majority in between.
            votes = self.vote(LockScript::RenewOrSet(token), locker).await;
        }
        match votes.yes.len() >= self.majority() {
            true => Ok(votes.yes.iter().map(|(_, sent_at)| *sent_at).min()),
            false if votes.no > self.servers.len() - self.majority() => Ok(None),
            false => Err(self.no_majority_error(votes.errors)),
        }
    }

    /// Releases the lock on all servers. It is free once a majority has deleted the key.
    pub(super) async fn release(&self, locker: &RedisLocker) -> Result<(), LockError> {
        let mut pending = self.run_on_all(LockScript::Release, locker);
        let mut done = 0;
        let mut errors = Vec::new();
        while let Some(result) = pending.next().await {
            match result {
                Ok(_) => done += 1,
                Err(error) => errors.push(error),
            }
            if done >= self.majority() {
                pending.limit_wait(self.hedge_delay);
            }
        }
        match done >= self.majority() {
            true => Ok(()),
            false => Err(self.no_majority_error(errors)),
        }
    }

    /// Runs a script on all servers, and collects votes until a majority agrees or the remaining servers are late.
    async fn vote(&self, script: LockScript, locker: &RedisLocker) -> RedlockVotes {
        let mut pending = self.run_on_all(script, locker);
        let mut votes = RedlockVotes::default();
        while let Some(result) = pending.next().await {
            votes.add(result);
            let against = match script {
                LockScript::Acquire => votes.most_votes_of_other_owner(),
                _ => votes.no,
            };
            if votes.yes.len() - votes.restarted >= self.majority() || against >= self.majority() {
                break;
            }
            if votes.no > 0 && votes.yes.len() + votes.no >= self.majority() {
                pending.limit_wait(self.hedge_delay);
            }
        }
        if votes.yes.len() + votes.no >= self.majority() {
            let refusals = votes
                .errors
                .iter()
                .filter(|error| matches!(error, LockError::Refused(_)));
            refusals.for_each(|refusal| warn(&format!("one of Redlock's servers has no vote: {refusal}")));
        }
        votes
    }

    fn run_on_all(
        &self,
        script: LockScript,
        locker: &RedisLocker,
    ) -> FanOut<Result<(ScriptReply, Moment), LockError>> {
        let policy = match script {
            LockScript::Acquire => QueuedRequestPolicy::Dropped,
            LockScript::Renew(_) | LockScript::RenewOrSet(_) | LockScript::Release => {
                QueuedRequestPolicy::Sent
            }
        };
        let locker = locker.clone();
        fan_out(&self.servers, policy, move |mut server| async move {
            server.run(script, &locker).await
        })
    }

    /// The error if too few servers have voted. It is a permanent refusal only if so many servers refuse that the others
    /// could never form a majority.
    pub(super) fn no_majority_error(&self, errors: Vec<LockError>) -> LockError {
        let (mut refusals, mut others): (Vec<_>, Vec<_>) = errors
            .into_iter()
            .partition(|error| matches!(error, LockError::Refused(_)));
        if refusals.len() > self.servers.len() - self.majority() {
            return refusals.remove(0);
        }
        let first = others.pop().or(refusals.pop());
        LockError::Unavailable(
            first.map_or("too few of Redlock's servers answer".into(), |first| {
                first.to_string()
            }),
        )
    }
}

impl RedlockVotes {
    fn add(&mut self, result: Result<(ScriptReply, Moment), LockError>) {
        match result {
            Ok((ScriptReply::Yes(token), sent_at)) => self.yes.push((token, sent_at)),
            Ok((ScriptReply::Restarted(token), sent_at)) => {
                self.yes.push((token, sent_at));
                self.restarted += 1;
            }
            Ok((ScriptReply::No(owner), _)) => {
                self.no += 1;
                self.owners.push(owner);
            }
            Ok((ScriptReply::KeyWasSet, _)) => self.no += 1,
            Err(error) => self.errors.push(error),
        }
    }

    /// The largest number of servers at which the same other client has the key. That client holds the lock only if
    /// these servers are a majority.
    fn most_votes_of_other_owner(&self) -> usize {
        let count = |owner: &OwnerHash| self.owners.iter().filter(|other| *other == owner).count();
        self.owners.iter().map(count).max().unwrap_or(0)
    }
}
