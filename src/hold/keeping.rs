//! Renews each lock from the moment at which it is taken: while `hold` waits for the next one, while the command
//! runs, and for the time of `--at-least` after it.

use std::cell::Cell;
use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::choice::Chosen;
use super::say::say;
use super::signals::Signals;
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::{Contender, Lease, Next, Trouble};

/// Keeps the locks that were taken. They are renewed only while one of its functions is awaited.
#[derive(Default)]
pub(super) struct Renewals<'a> {
    /// One future for each lock and for the whole time, so that no renewal is dropped in the middle.
    renewing: FuturesUnordered<LocalBoxFuture<'a, Loss>>,
    leases: Vec<SharedLease>,
}

/// It outlives its [`Renewals`].
pub(super) type SharedLease = Rc<Cell<Lease>>;

/// A lock can't be kept.
#[derive(Debug, thiserror::Error)]
#[error("{shown} is lost: {why}")]
pub(super) struct Loss {
    /// The lock's place in the order.
    pub(super) index: usize,
    shown: String,
    why: Trouble,
    /// When all of the job must have ended.
    pub(super) kill_at: Moment,
}

impl<'a> Renewals<'a> {
    pub(super) fn add(&mut self, chosen: &'a mut Chosen, lease: &SharedLease) {
        let index = self.leases.len();
        let lease = Rc::clone(lease);
        self.leases.push(Rc::clone(&lease));
        self.renewing.push(Box::pin(async move {
            let why = renew(&mut *chosen.lock, &lease).await;
            let kill_at = match why {
                // Another process may have the lock already.
                Trouble::Lost(_) => boot_now(),
                Trouble::Away(_) | Trouble::Refused(_) => lease.get().kill_at(),
            };
            let shown = chosen.shown.clone();
            Loss {
                index,
                shown,
                why,
                kill_at,
            }
        }));
    }

    /// Renews the locks until that fails for too long for one of them. When it returns, the command has to end.
    /// It may be dropped and called again.
    pub(super) async fn loss(&mut self) -> Loss {
        let Some(loss) = self.renewing.next().await else {
            return pending().await;
        };
        // After a pause of this process, the lease of another lock may end sooner.
        let ends = self.leases.iter().map(|lease| lease.get().kill_at());
        Loss {
            kill_at: ends.fold(loss.kill_at, Moment::min),
            ..loss
        }
    }

    /// Renews the locks during a step that a lost lock doesn't stop.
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

    /// Keeps the locks after the command has ended. A signal or a lost lock cuts that short.
    pub(super) async fn keep_until(&mut self, end: Moment, signals: &mut Signals) {
        let waiting = async {
            while boot_now() < end {
                sleep(end.since(boot_now()).min(LOOK_AGAIN)).await;
            }
        };
        tokio::select! {
            biased;
            () = waiting => {}
            _ = signals.ending() => say!("the command has ended; a signal ends the time of --at-least"),
            Loss { shown, why, .. } = self.loss() => {
                say!("warning: the command has ended, but {shown} is lost before --at-least is over: {why}");
            }
        }
    }
}

async fn renew(lock: &mut dyn Contender, shared: &Cell<Lease>) -> Trouble {
    let mut lease = shared.get();
    let late = Trouble::Away(lease.lateness().into());
    let mut trouble = None;
    loop {
        if lock.is_cut() {
            return Trouble::Lost("the connection that holds it has ended".into());
        }
        match lease.next(boot_now()) {
            // The runtime's clock stops while the machine is suspended. After a long sleep the lease could be
            // over.
            Next::Wait(wait) => drop(timeout(wait.min(LOOK_AGAIN), lock.until_cut()).await),
            Next::Renew => match timeout(lease.patience(boot_now()), lock.keep()).await {
                Ok(Ok(asked_at)) => {
                    lease.answered(asked_at, boot_now());
                    shared.set(lease);
                    trouble = None;
                }
                Ok(Err(lost @ Trouble::Lost(_))) => return lost,
                Ok(Err(other)) => {
                    trouble = Some(other);
                    // Little time may be left, for example if this process was stopped meanwhile.
                    let left = lease.end_at().since(boot_now());
                    sleep(LOOK_AGAIN.min(left / 4)).await;
                }
                Err(_late) => {}
            },
            Next::End => return trouble.unwrap_or(late),
        }
    }
}

const LOOK_AGAIN: Duration = Duration::from_millis(500);
