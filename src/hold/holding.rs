//! All locks of a job together: takes them in their order, and releases them.

use tokio::time::Instant;

use super::choice::{self, Chosen};
use super::keeping::{Loss, Renewals, SharedLease};
use super::last_line::add_other_holders;
use super::presented::Held;
use super::say::{self, say};
use super::signals::Signals;
use super::taking::{NotTaken, give_up, release_all, take, wait_for_others};
use super::{LOST, Options, Plan, Stop};
use crate::base::clock::boot_now;

/// The locks that were taken. The lists have the same order.
pub(super) struct Holding {
    pub(super) locks: Vec<Chosen>,
    pub(super) leases: Vec<SharedLease>,
    pub(super) held: Vec<Held>,
}

/// Why one attempt to take all locks has failed.
enum Attempt {
    /// It has not got the lock with this index.
    NotTaken(usize, NotTaken),
    /// It has lost a lock while it waited for the one with this index.
    Lost(usize, Loss),
}

impl Holding {
    pub(super) async fn take(plan: &Plan<'_>, signals: &mut Signals) -> Result<Holding, Stop> {
        let options = plan.options;
        let (mut locks, warnings) = choice::open(options)?;
        for warning in warnings {
            say!("warning: {warning}");
        }
        let waits_since = Instant::now();
        loop {
            match attempt(&mut locks, plan, waits_since, signals).await {
                Ok((leases, held)) => {
                    say::stop_deferring();
                    return Ok(Holding { locks, leases, held });
                }
                Err(Attempt::NotTaken(at, why)) => {
                    give_up(&mut locks[..=at]).await;
                    return Err(why.explain(&mut locks[at], options).await);
                }
                Err(Attempt::Lost(at, loss)) => {
                    // To take only this lock again would break the order.
                    release_all(&mut locks[..=at], |index| index == loss.index || index == at).await;
                    if options.once {
                        return Err(Stop::new(
                            LOST,
                            format!("the command was not started, because {loss}"),
                        ));
                    }
                    say!("beginning again with the first lock, because {loss}");
                    (locks, _) = choice::open(options)?;
                }
            }
        }
    }

    /// The locks are renewed only while the result is awaited.
    pub(super) fn renewals(&mut self) -> (Renewals<'_>, &[Held]) {
        let mut renewals = Renewals::default();
        for (chosen, lease) in self.locks.iter_mut().zip(&self.leases) {
            renewals.add(chosen, lease);
        }
        (renewals, &self.held)
    }

    /// `outcome` is that of the work under the locks.
    pub(super) async fn release<T>(
        mut self,
        mut outcome: Result<T, Stop>,
        options: &Options,
        signals: &mut Signals,
    ) -> Result<T, Stop> {
        let locks = &mut self.locks;
        if let Err(stop) = &mut outcome
            && stop.token.is_some()
            && !stop.keeps_lock
            && options.parties.is_none()
        {
            add_other_holders(stop, locks, &self.held).await;
        }
        let stop = outcome.as_ref().err();
        if stop.is_some_and(|stop| stop.keeps_lock) {
            return outcome;
        }
        // After a refusal, a single lock is probably lost too.
        let is_only_one_lost = locks.len() == 1 && stop.is_some_and(|stop| stop.exit_code == LOST);
        let lost = stop.and_then(|stop| stop.lost);
        if !release_all(locks, |index| is_only_one_lost || lost == Some(index)).await {
            return outcome;
        }
        let others = wait_for_others(&mut *locks[0].lock, signals).await;
        outcome.and_then(|code| others.map(|()| code))
    }
}

/// Takes the locks in their order. It releases none.
async fn attempt(
    locks: &mut [Chosen],
    plan: &Plan<'_>,
    waits_since: Instant,
    signals: &mut Signals,
) -> Result<(Vec<SharedLease>, Vec<Held>), Attempt> {
    let mut renewals = Renewals::default();
    let mut leases = Vec::new();
    let mut held = Vec::new();
    for (at, chosen) in locks.iter_mut().enumerate() {
        let taken = tokio::select! {
            biased;
            loss = renewals.loss() => return Err(Attempt::Lost(at, loss)),
            taken = take(chosen, plan.options, waits_since, signals) => match taken {
                Ok(taken) => taken,
                Err(why) => return Err(Attempt::NotTaken(at, why)),
            },
        };
        held.push(Held {
            name: chosen.name.clone(),
            number: taken.number,
        });
        let mut lease = plan.lease;
        if chosen.is_command() {
            lease.for_command(plan.options.command_ttl_max);
        }
        lease.answered(taken.asked_at, boot_now());
        let lease = SharedLease::new(lease.into());
        renewals.add(chosen, &lease);
        leases.push(lease);
    }
    Ok((leases, held))
}
