//! Renews the lock while the command runs, and for the time of `--at-least` after it.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::say::say;
use super::signals::Signals;
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::{Lease, Lock, Next, Trouble};

/// The lock can't be kept.
pub(super) struct Loss {
    pub(super) why: Trouble,
    /// When all of the job must have ended.
    pub(super) kill_at: Moment,
}

/// Renews the lock until that fails for too long. When it returns, the command has to end.
pub(super) async fn keep(lock: &mut dyn Lock, mut lease: Lease) -> Loss {
    let why = renew(lock, &mut lease).await;
    let kill_at = match why {
        // Another process may have the lock already.
        Trouble::Lost(_) => boot_now(),
        Trouble::Away(_) | Trouble::Refused(_) => lease.kill_at(),
    };
    Loss { why, kill_at }
}

/// Goes on `keeping` the lock after the command has ended. A signal or a lost lock cuts that short.
pub(super) async fn keep_until(end: Moment, keeping: impl Future<Output = Loss>, signals: &mut Signals) {
    let waiting = async {
        while boot_now() < end {
            sleep(end.since(boot_now()).min(LOOK_AGAIN)).await;
        }
    };
    tokio::select! {
        biased;
        () = waiting => {}
        _ = signals.ending() => say!("the command has ended; a signal ends the time of --at-least"),
        Loss { why, .. } = keeping => {
            say!("warning: the command has ended, but the lock is lost before --at-least is over: {why}");
        }
    }
}

async fn renew(lock: &mut dyn Lock, lease: &mut Lease) -> Trouble {
    let late = Trouble::Away("it could not be renewed in time".into());
    let mut trouble = None;
    loop {
        if lock.is_cut() {
            return Trouble::Lost("the connection that holds it has ended".into());
        }
        match lease.next(boot_now()) {
            // The runtime's clock stops while the machine is suspended. After a long sleep the lease could be
            // over.
            Next::Wait(wait) => sleep(wait.min(LOOK_AGAIN)).await,
            Next::Renew => match timeout(lease.end_at().since(boot_now()), lock.keep()).await {
                Ok(Ok(asked_at)) => {
                    lease.renewed(asked_at);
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
