//! Acquires and releases all locks of one `fencegate hold` together.
//!
//! The locks are acquired one after the other in a fixed order, and the earlier ones are renewed during the wait for
//! the next. If one is lost meanwhile, `hold` releases all of them and starts again.

use tokio::time::Instant;

use super::acquire::{AcquireError, acquire, give_up, release_all, wait_for_others};
use super::last_line::add_other_holders;
use super::prepared_locks::{self, PreparedLock};
use super::presented::HeldLock;
use super::renewal::{LockRenewals, LostLock, SharedLease};
use super::say::{self, say};
use super::signals::SignalStream;
use super::{HoldError, HoldOptions, HoldPlan, LOST};
use crate::base::clock::boot_now;

/// The acquired locks. The three lists have the same order.
pub(super) struct HeldLocks {
    pub(super) locks: Vec<PreparedLock>,
    pub(super) leases: Vec<SharedLease>,
    /// The name and the token of each lock.
    pub(super) held: Vec<HeldLock>,
}

/// Why one attempt to acquire all locks has failed.
enum AcquireAllError {
    /// The lock with this index could not be acquired.
    NotAcquired(usize, AcquireError),
    /// An earlier lock was lost during the wait for the one with this index.
    Lost(usize, LostLock),
}

impl HeldLocks {
    pub(super) async fn acquire(
        plan: &HoldPlan<'_>,
        signals: &mut SignalStream,
    ) -> Result<HeldLocks, HoldError> {
        let options = plan.options;
        let (mut locks, warnings) = prepared_locks::open(options)?;
        for warning in warnings {
            say!("warning: {warning}");
        }
        let waits_since = Instant::now();
        loop {
            match try_acquire_all(&mut locks, plan, waits_since, signals).await {
                Ok((leases, held)) => {
                    say::stop_deferring();
                    return Ok(HeldLocks { locks, leases, held });
                }
                Err(AcquireAllError::NotAcquired(at, why)) => {
                    give_up(&mut locks[..=at]).await;
                    return Err(why.explain(&mut locks[at], options).await);
                }
                Err(AcquireAllError::Lost(at, loss)) => {
                    // Release all locks, because acquiring only the lost one again would break the order.
                    release_all(&mut locks[..=at], |index| index == loss.index || index == at).await;
                    if options.once {
                        return Err(HoldError::new(
                            LOST,
                            format!("the command was not started, because {loss}"),
                        ));
                    }
                    say!("beginning again with the first lock, because {loss}");
                    (locks, _) = prepared_locks::open(options)?;
                }
            }
        }
    }

    /// Prepares the renewal of all locks. They are renewed only while a method of the [`LockRenewals`] is awaited.
    pub(super) fn renewals(&mut self) -> (LockRenewals<'_>, &[HeldLock]) {
        let mut renewals = LockRenewals::default();
        for (prepared, lease) in self.locks.iter_mut().zip(&self.leases) {
            renewals.add(prepared, lease);
        }
        (renewals, &self.held)
    }

    /// Releases the locks. `outcome` is the result of the work under them; an error may get more details here.
    pub(super) async fn release<T>(
        mut self,
        mut outcome: Result<T, HoldError>,
        options: &HoldOptions,
        signals: &mut SignalStream,
    ) -> Result<T, HoldError> {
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
        // Exit code 76 may come from a gate's refusal. If there is only one lock, it is then probably lost.
        let is_only_one_lost = locks.len() == 1 && stop.is_some_and(|stop| stop.exit_code == LOST);
        let lost = stop.and_then(|stop| stop.lost);
        if !release_all(locks, |index| is_only_one_lost || lost == Some(index)).await {
            return outcome;
        }
        let others = wait_for_others(&mut *locks[0].lock, signals).await;
        outcome.and_then(|code| others.map(|()| code))
    }
}

/// Acquires the locks in their order. After a failure, the caller has to release them.
async fn try_acquire_all(
    locks: &mut [PreparedLock],
    plan: &HoldPlan<'_>,
    waits_since: Instant,
    signals: &mut SignalStream,
) -> Result<(Vec<SharedLease>, Vec<HeldLock>), AcquireAllError> {
    let mut renewals = LockRenewals::default();
    let mut leases = Vec::new();
    let mut held = Vec::new();
    for (at, prepared) in locks.iter_mut().enumerate() {
        let grant = tokio::select! {
            biased;
            loss = renewals.loss() => return Err(AcquireAllError::Lost(at, loss)),
            grant = acquire(prepared, plan.options, waits_since, signals) => match grant {
                Ok(grant) => grant,
                Err(why) => return Err(AcquireAllError::NotAcquired(at, why)),
            },
        };
        held.push(HeldLock {
            name: prepared.name.clone(),
            token: grant.token,
        });
        let mut lease = plan.lease;
        if prepared.is_command() {
            lease.for_command(plan.options.command_ttl_max);
        }
        lease.record_renewal(grant.sent_at, boot_now());
        let lease = SharedLease::new(lease.into());
        renewals.add(prepared, &lease);
        leases.push(lease);
    }
    Ok((leases, held))
}
