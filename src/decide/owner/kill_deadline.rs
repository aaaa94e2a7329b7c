//! When the kernel has to kill a gate, so that it sends nothing after a pause (S16).
//!
//! A thread checks the ownership, and then sends. It may be paused in between, for any time. So a timer is set before
//! the gate may send. When the gate stops sending, each thread has to *confirm* that it is not between those two steps.
//! Only then is the timer disarmed.

use std::time::Duration;

use crate::base::Moment;

/// How long a gate that runs may take to confirm. The gate records it as a part of `settle_after`, so the others wait
/// for it too.
pub(crate) const KILL_GRACE: Duration = Duration::from_secs(2);

/// The timer of one tenure.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct KillDeadline {
    at: Option<Moment>,
    may_send: bool,
    unconfirmed_stops: u32,
}

impl KillDeadline {
    /// When the process must die. `None` if no thread can send.
    pub(crate) fn at(&self) -> Option<Moment> {
        self.at
    }

    /// The gate is about to let its threads send until this moment. A renewal shows that no other gate has taken over,
    /// so it also covers the threads that have not confirmed an earlier stop.
    pub(crate) fn allow(&mut self, until: Moment) {
        self.at = Some(until.plus(KILL_GRACE));
        self.may_send = true;
    }

    /// Each further check of the ownership fails. The gate may now tell the others not to wait for the rest of its lease.
    pub(crate) fn stop(&mut self, now: Moment) {
        self.at = self.at.map(|at| at.min(now.plus(KILL_GRACE)));
        self.may_send = false;
        self.unconfirmed_stops += 1;
    }

    /// All threads have confirmed one stop.
    pub(crate) fn confirm(&mut self) {
        self.unconfirmed_stops -= 1;
        if self.unconfirmed_stops == 0 && !self.may_send {
            self.at = None;
        }
    }
}
