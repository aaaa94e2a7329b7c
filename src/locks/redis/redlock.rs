//! Redlock: a lock on most of several independent servers.
//!
//! The highest of their numbers counts, and the client writes it to most of them before the work begins. Any
//! two majorities share a server, so the next holder gets a higher number. The holder also sets its key on
//! each server that lacks it. Otherwise a server that was busy or restarted could not stand in for the next
//! one that fails.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use super::Outcome;
use super::fan_out::{Answers, Unneeded, ask_each};
use super::keys::{Locker, Owner, Reply, Script};
use super::primary::Primary;
use super::target::Target;
use crate::base::Moment;
use crate::clients::warnings::warn;
use crate::locks::Trouble;

pub(super) struct Redlock {
    pub(super) servers: Vec<Arc<Mutex<Primary>>>,
    pub(super) hedge_delay: Duration,
}

#[derive(Default)]
struct Votes {
    /// Each number, and when it was asked for.
    yes: Vec<(u64, Moment)>,
    /// How many of `yes` come from servers that may have forgotten a lock when they were restarted.
    restarted: usize,
    no: usize,
    /// The owner of the key at each server that has refused.
    owners: Vec<Owner>,
    troubles: Vec<Trouble>,
}

impl Redlock {
    pub(super) fn new(target: &Target) -> Redlock {
        let server = |host| Arc::new(Mutex::new(Primary::new(target, host)));
        Redlock {
            servers: target.hosts.chunks(1).map(server).collect(),
            hedge_delay: target.access.hedge_delay,
        }
    }

    pub(super) fn majority(&self) -> usize {
        self.servers.len() / 2 + 1
    }

    pub(super) async fn take(&self, locker: &mut Locker) -> Result<Outcome, Trouble> {
        let taken = self.try_it(locker).await;
        if !matches!(taken, Ok(Outcome::Taken(..))) {
            // Some servers may have given the lock.
            let mut released = self.ask_all(Script::Release, locker);
            locker.change_id();
            released.limit_wait(self.hedge_delay);
            while released.next().await.is_some() {}
        }
        taken
    }

    async fn try_it(&self, locker: &Locker) -> Result<Outcome, Trouble> {
        let votes = self.vote(Script::Take, locker).await;
        if votes.yes.len() == self.servers.len() || votes.yes.len() - votes.restarted >= self.majority() {
            let number = votes.yes.iter().map(|(number, _)| *number).max().unwrap_or(0);
            let kept = self.keep(locker, number).await?;
            return Ok(kept.map_or(Outcome::NoMajority, |sent_at| Outcome::Taken(number, sent_at)));
        }
        if votes.yes.len() >= self.majority() {
            let ttl = locker.ttl.max(Duration::from_secs(60));
            return Err(Trouble::Away(format!(
                "a server was started less than {ttl:?} ago and may have forgotten a lock, and not all others agree"
            )));
        }
        match votes.yes.len() + votes.no >= self.majority() {
            true if votes.of_one_owner() >= self.majority() => Ok(Outcome::Busy),
            true => Ok(Outcome::NoMajority),
            false => Err(self.why_too_few(votes.troubles)),
        }
    }

    /// The start of the new lease, or `None` if the lock is lost.
    pub(super) async fn keep(&self, locker: &Locker, number: u64) -> Result<Option<Moment>, Trouble> {
        let mut votes = self.vote(Script::Spread(number), locker).await;
        if votes.yes.len() < self.majority() && (1..=self.servers.len() - self.majority()).contains(&votes.no)
        {
            // A server that has just got the key counts the second time. The last lease still runs, so no
            // other holder can have had a majority in between.
            votes = self.vote(Script::Spread(number), locker).await;
        }
        match votes.yes.len() >= self.majority() {
            true => Ok(votes.yes.iter().map(|(_, sent_at)| *sent_at).min()),
            false if votes.no > self.servers.len() - self.majority() => Ok(None),
            false => Err(self.why_too_few(votes.troubles)),
        }
    }

    /// The lock is free once most servers have deleted it.
    pub(super) async fn release(&self, locker: &Locker) -> Result<(), Trouble> {
        let mut answers = self.ask_all(Script::Release, locker);
        let mut done = 0;
        let mut troubles = Vec::new();
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(_) => done += 1,
                Err(trouble) => troubles.push(trouble),
            }
            if done >= self.majority() {
                answers.limit_wait(self.hedge_delay);
            }
        }
        match done >= self.majority() {
            true => Ok(()),
            false => Err(self.why_too_few(troubles)),
        }
    }

    /// Runs a script on all servers, until most have said the same, or the rest is late.
    async fn vote(&self, script: Script, locker: &Locker) -> Votes {
        let mut answers = self.ask_all(script, locker);
        let mut votes = Votes::default();
        while let Some(answer) = answers.next().await {
            votes.add(answer);
            let against = match script {
                Script::Take => votes.of_one_owner(),
                _ => votes.no,
            };
            if votes.yes.len() - votes.restarted >= self.majority() || against >= self.majority() {
                break;
            }
            if votes.no > 0 && votes.yes.len() + votes.no >= self.majority() {
                answers.limit_wait(self.hedge_delay);
            }
        }
        if votes.yes.len() + votes.no >= self.majority() {
            let refusals = votes
                .troubles
                .iter()
                .filter(|trouble| matches!(trouble, Trouble::Refused(_)));
            refusals.for_each(|refusal| warn(&format!("one of Redlock's servers has no vote: {refusal}")));
        }
        votes
    }

    fn ask_all(&self, script: Script, locker: &Locker) -> Answers<Result<(Reply, Moment), Trouble>> {
        let unneeded = match script {
            Script::Take => Unneeded::Dropped,
            Script::Keep(_) | Script::Spread(_) | Script::Release => Unneeded::Sent,
        };
        let locker = locker.clone();
        ask_each(&self.servers, unneeded, move |mut server| async move {
            server.run(script, &locker).await
        })
    }

    /// A refusal counts only if the other servers could never make up a majority.
    pub(super) fn why_too_few(&self, troubles: Vec<Trouble>) -> Trouble {
        let (mut refusals, mut others): (Vec<_>, Vec<_>) = troubles
            .into_iter()
            .partition(|trouble| matches!(trouble, Trouble::Refused(_)));
        if refusals.len() > self.servers.len() - self.majority() {
            return refusals.remove(0);
        }
        let first = others.pop().or(refusals.pop());
        Trouble::Away(
            first.map_or("too few of Redlock's servers answer".into(), |first| {
                first.to_string()
            }),
        )
    }
}

impl Votes {
    fn add(&mut self, answer: Result<(Reply, Moment), Trouble>) {
        match answer {
            Ok((Reply::Yes(number), sent_at)) => self.yes.push((number, sent_at)),
            Ok((Reply::Restarted(number), sent_at)) => {
                self.yes.push((number, sent_at));
                self.restarted += 1;
            }
            Ok((Reply::No(owner), _)) => {
                self.no += 1;
                self.owners.push(owner);
            }
            Ok((Reply::Joined, _)) => self.no += 1,
            Err(trouble) => self.troubles.push(trouble),
        }
    }

    /// The most servers that one other client has. Clients that have split the votes are no holders.
    fn of_one_owner(&self) -> usize {
        let count = |owner: &Owner| self.owners.iter().filter(|other| *other == owner).count();
        self.owners.iter().map(count).max().unwrap_or(0)
    }
}
