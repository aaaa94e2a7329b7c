//! Keeps the gate from running as PID 1 in a container.
//!
//! A gate can use a timer that kills it with SIGKILL if it is paused past its lease, but PID 1 ignores that
//! signal. So PID 1 forks, and the gate runs in the child. PID 1 then forwards signals, reaps orphaned processes,
//! and exits with the gate's exit code.

use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::ptr::null_mut;

use rustix::process::{Pid, WaitOptions, WaitStatus, getpid, setsid, wait};

/// Forks if this process is PID 1, and then returns only in the child. The process must have only one thread.
pub(super) fn fork_if_pid_one() -> io::Result<()> {
    if !getpid().is_init() {
        return Ok(());
    }
    let signals = all_signals();
    // Before the fork, so that no signal is lost.
    let before = block(&signals);
    // SAFETY: the default action needs no handler. With an ignored SIGCHLD, the gate's exit code would be lost.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
    // SAFETY: there is no other thread, which could hold a lock.
    let child = unsafe { libc::fork() };
    if child < 0 {
        return Err(io::Error::last_os_error());
    }
    if let Some(gate) = Pid::from_raw(child) {
        std::process::exit(exit_code(supervise(gate, &signals)));
    }
    // Without its own session, the gate would get Ctrl-C twice, and a second signal shortens a graceful shutdown.
    setsid()?;
    block(&before);
    Ok(())
}

fn supervise(gate: Pid, signals: &libc::sigset_t) -> WaitStatus {
    loop {
        // SAFETY: the set is valid, and the second argument may be null.
        let signal = unsafe { libc::sigwaitinfo(signals, null_mut()) };
        if signal > 0 && signal != libc::SIGCHLD {
            // SAFETY: no memory is involved. The gate has not been reaped, so no other process has its id.
            unsafe { libc::kill(gate.as_raw_pid(), signal) };
        }
        while let Ok(Some((child, status))) = wait(WaitOptions::NOHANG) {
            if child == gate {
                return status;
            }
        }
    }
}

/// The exit code as a shell reports it: 128 plus the signal's number if a signal ended the process.
fn exit_code(status: WaitStatus) -> i32 {
    let signal = status.terminating_signal().unwrap_or_default();
    if signal == libc::SIGKILL {
        let _closed = writeln!(
            io::stderr(),
            "the gate was killed, perhaps after a pause past store.owner_ttl, or for lack of memory; start it again"
        );
    }
    status.exit_status().unwrap_or(128 + signal)
}

fn all_signals() -> libc::sigset_t {
    let mut set = MaybeUninit::zeroed();
    // SAFETY: a set of zeros is valid, and the call fills it.
    unsafe {
        libc::sigfillset(set.as_mut_ptr());
        set.assume_init()
    }
}

/// Blocks exactly these signals, and returns the set that was blocked before.
fn block(signals: &libc::sigset_t) -> libc::sigset_t {
    let mut before = *signals;
    // SAFETY: both sets are valid.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, signals, &raw mut before) };
    before
}
