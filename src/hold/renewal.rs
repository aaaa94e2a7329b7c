//! Renews the locks of `fencegate hold`, and detects when one is lost.
//!
//! Each lock is renewed from the moment of its acquisition: while `hold` waits for the next lock, while the command
//! runs, and for the rest of `--at-least` after it.

use std::cell::Cell;
use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::prepared_locks::PreparedLock;
use super::say::say;
use super::signals::SignalStream;
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::{Lease, LeaseAction, LockClient, LockError};

/// Renews the acquired locks. Renewals happen only while one of its methods is awaited.
#[derive(Default)]
pub(super) struct LockRenewals<'a> {
    /// One long-lived future for each lock, so that a cancelled caller never drops a renewal in the middle.
    renewing: FuturesUnordered<LocalBoxFuture<'a, LostLock>>,
    leases: Vec<SharedLease>,
}

/// The timing of one lock's lease. It is shared, because it outlives the [`LockRenewals`] that update it.
pub(super) type SharedLease = Rc<Cell<Lease>>;

/// A lock is lost, or could not be renewed in time.
#[derive(Debug, thiserror::Error)]
#[error("{shown} is lost: {why}")]
pub(super) struct LostLock {
    /// The lock's index in the order of acquisition.
    pub(super) index: usize,
    shown: String,
    why: LockError,
    /// The time by which all processes of the job must have ended.
    pub(super) kill_at: Moment,
}

impl<'a> LockRenewals<'a> {
    pub(super) fn add(&mut self, prepared: &'a mut PreparedLock, lease: &SharedLease) {
        let index = self.leases.len();
        let lease = Rc::clone(lease);
        self.leases.push(Rc::clone(&lease));
        self.renewing.push(Box::pin(async move {
            let why = renew(&mut *prepared.lock, &lease).await;
            let kill_at = match why {
                // Another process may have the lock already.
                LockError::Lost(_) => boot_now(),
                LockError::Unavailable(_) | LockError::Refused(_) => lease.get().kill_at(),
            };
            let shown = prepared.shown.clone();
            LostLock {
                index,
                shown,
                why,
                kill_at,
            }
        }));
    }

    /// Renews the locks until one is lost, or could not be renewed for too long. The command has to end then. This is
    /// cancel safe: the future may be dropped, and the method called again.
    pub(super) async fn loss(&mut self) -> LostLock {
        let Some(loss) = self.renewing.next().await else {
            return pending().await;
        };
        // If `hold` was suspended, the lease of another lock may end even sooner.
        let ends = self.leases.iter().map(|lease| lease.get().kill_at());
        LostLock {
            kill_at: ends.fold(loss.kill_at, Moment::min),
            ..loss
        }
    }

    /// Runs `step` while it renews the locks. A lost lock doesn't cancel the step.
    pub(super) async fn during<T>(&mut self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        loop {
            tokio::select! {
                biased;
                done = &mut step => return done,
                _found_again_later = self.loss() => {}
            }
        }
    }

    /// Renews the locks until `end`, after the command has exited. A signal or a lost lock cuts that short.
    pub(super) async fn renew_until(&mut self, end: Moment, signals: &mut SignalStream) {
        let waiting = async {
            while boot_now() < end {
                sleep(end.since(boot_now()).min(POLL_INTERVAL)).await;
            }
        };
        tokio::select! {
            biased;
            () = waiting => {}
            _ = signals.next_terminating() => say!("the command has ended; a signal ends the time of --at-least"),
            LostLock { shown, why, .. } = self.loss() => {
                say!("warning: the command has ended, but {shown} is lost before --at-least is over: {why}");
            }
        }
    }
}

/// Renews one lock until that is no longer possible, and returns the reason.
async fn renew(lock: &mut dyn LockClient, shared: &Cell<Lease>) -> LockError {
    let mut lease = shared.get();
    let late = LockError::Unavailable(lease.timeout_message().into());
    let mut error = None;
    loop {
        if lock.is_disconnected() {
            return LockError::Lost("the connection that holds it has ended".into());
        }
        match lease.next_action(boot_now()) {
            // Wake up often, because the runtime's clock stops while the machine is suspended. After one long
            // sleep, the lease could already be over.
            LeaseAction::Wait(wait) => {
                drop(timeout(wait.min(POLL_INTERVAL), lock.until_disconnected()).await)
            }
            LeaseAction::Renew => match timeout(lease.renewal_timeout(boot_now()), lock.renew()).await {
                Ok(Ok(sent_at)) => {
                    lease.record_renewal(sent_at, boot_now());
                    shared.set(lease);
                    error = None;
                }
                Ok(Err(lost @ LockError::Lost(_))) => return lost,
                Ok(Err(other)) => {
                    error = Some(other);
                    // Little time may be left, for example if this process was suspended meanwhile.
                    let left = lease.end_at().since(boot_now());
                    sleep(POLL_INTERVAL.min(left / 4)).await;
                }
                Err(_late) => {}
            },
            LeaseAction::End => return error.unwrap_or(late),
        }
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);
