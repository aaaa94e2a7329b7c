//! A kernel timer that kills this process if it is paused past its lease in etcd (S16 in `contributing/design.md`).
//! Otherwise the process could wake up after another instance has taken over, and send a write that it had already
//! checked. [`KillDeadline`] computes when the timer fires.
//!
//! When the gate stops sending, the timer is disarmed only after each core (worker thread) has confirmed that it is
//! not between a check of the ownership and a send. Only the cores send fenced bytes, and no task awaits anything
//! between those two steps. So a core confirms by handling its next message, and requests need no extra work.

use std::io;
use std::ptr::null_mut;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::core::{CoreMessage, WorkerCores};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::decide::owner::KillDeadline;
use crate::marks::ledger::etcd::ValidityWatchdog;

/// The kill timer for one term: one period in which this instance holds the lease and may send writes.
#[derive(Debug)]
pub(super) struct KillTimer {
    timer: Arc<KernelTimer>,
    cores: WorkerCores,
}

/// Each time the gate stops sending, all cores get a reference to one such value. The stop is confirmed when the last
/// core has dropped its reference.
#[derive(Debug)]
struct StopConfirmation(Arc<KernelTimer>);

/// A POSIX timer that sends SIGKILL, on the clock of [`boot_now`].
#[derive(Debug)]
struct KernelTimer {
    id: libc::timer_t,
    time: Mutex<KillDeadline>,
}

/// The kernel refuses to create a timer.
#[derive(Debug, thiserror::Error)]
#[error(
    "timer_create: {0}. A gate with its marks in etcd needs this timer, or it could send late writes after a pause. Allow \
     timer_create and timer_settime in the seccomp profile (under systemd: SystemCallFilter=@timer), and raise `ulimit -i`"
)]
struct TimerCreateError(io::Error);

impl KillTimer {
    /// Creates a timer that is not armed.
    pub(super) fn new(cores: WorkerCores) -> io::Result<KillTimer> {
        let timer = Arc::new(KernelTimer::new()?);
        Ok(KillTimer { timer, cores })
    }
}

impl ValidityWatchdog for KillTimer {
    fn allow(&self, until: Moment) {
        self.timer.change(|time| time.allow(until));
    }

    fn stop(&self) {
        self.timer.change(|time| time.stop(boot_now()));
        let confirmation = Arc::new(StopConfirmation(Arc::clone(&self.timer)));
        self.cores
            .broadcast(|| CoreMessage::Release(confirmation.clone()));
    }
}

impl Drop for StopConfirmation {
    fn drop(&mut self) {
        self.0.change(KillDeadline::confirm);
    }
}

impl KernelTimer {
    fn new() -> io::Result<KernelTimer> {
        // SAFETY: all members are numbers or pointers, for which zero is valid.
        let mut event: libc::sigevent = unsafe { std::mem::zeroed() };
        event.sigev_notify = libc::SIGEV_SIGNAL;
        event.sigev_signo = libc::SIGKILL;
        let mut id = null_mut();
        // SAFETY: both pointers are valid during the call.
        if unsafe { libc::timer_create(libc::CLOCK_BOOTTIME, &raw mut event, &raw mut id) } != 0 {
            return Err(io::Error::other(TimerCreateError(io::Error::last_os_error())));
        }
        let time = Mutex::default();
        Ok(KernelTimer { id, time })
    }

    fn change(&self, change: impl FnOnce(&mut KillDeadline)) {
        // The lock is held during the call, so that the kernel gets the changes in their order.
        let mut time = self.time.lock();
        change(&mut time);
        let setting = libc::itimerspec {
            it_interval: timespec(Moment(0)),
            // Zero disarms the timer.
            it_value: timespec(time.at().unwrap_or(Moment(0))),
        };
        // SAFETY: the timer exists, and the pointer is valid during the call.
        let result =
            unsafe { libc::timer_settime(self.id, libc::TIMER_ABSTIME, &raw const setting, null_mut()) };
        assert_eq!(result, 0, "a timer that exists takes any valid time");
    }
}

impl Drop for KernelTimer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is not used again.
        unsafe { libc::timer_delete(self.id) };
    }
}

// SAFETY: the id has the type of a pointer, but only names a timer of the whole process.
unsafe impl Send for KernelTimer {}
// SAFETY: the id only names a timer of the whole process, so any thread may use it.
unsafe impl Sync for KernelTimer {}

fn timespec(moment: Moment) -> libc::timespec {
    let since_boot = Duration::from_nanos(moment.0);
    libc::timespec {
        tv_sec: since_boot.as_secs() as _,
        tv_nsec: since_boot.subsec_nanos() as _,
    }
}
