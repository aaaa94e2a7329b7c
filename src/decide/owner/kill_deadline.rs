//! Computes when the kernel has to kill a gate, so that a paused gate sends no write after its lease has ended
//! (S16 in `contributing/design.md`).
//!
//! A thread checks that the gate is the *owner* (it holds the lease in etcd, and so may admit writes), and then sends.
//! The thread may be paused in between, for any time. So a kill timer is set before the gate may send. When the gate
//! stops sending, each thread has to *confirm* that it is not between those two steps. Only then is the timer disarmed.

use std::time::Duration;

use crate::base::Moment;

/// How long the threads of a running gate may take to confirm a stop. The gate records how long its writes may still
/// take effect (`settle_after`), and adds this time to that record, so that the other gates wait for it too.
pub(crate) const KILL_GRACE: Duration = Duration::from_secs(2);

/// The state of the kill timer during one term, that is, one period of ownership.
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

    /// Call this before the gate lets its threads send until `until`. A renewed lease shows that no other gate has taken
    /// over, so the new deadline also covers the threads that have not confirmed an earlier stop.
    pub(crate) fn allow(&mut self, until: Moment) {
        self.at = Some(until.plus(KILL_GRACE));
        self.may_send = true;
    }

    /// Call this when the gate stops sending, after it has made every further check of the ownership fail. Afterwards
    /// the gate may tell the other gates not to wait for the rest of its lease.
    pub(crate) fn stop(&mut self, now: Moment) {
        self.at = self.at.map(|at| at.min(now.plus(KILL_GRACE)));
        self.may_send = false;
        self.unconfirmed_stops += 1;
    }

    /// Records that all threads have confirmed one stop.
    pub(crate) fn confirm(&mut self) {
        self.unconfirmed_stops -= 1;
        if self.unconfirmed_stops == 0 && !self.may_send {
            self.at = None;
        }
    }
}
