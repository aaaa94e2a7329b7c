//! Process 1 of a container ignores the SIGKILL of its own timer. So there the gate runs in a child. Process 1 passes
//! signals on, reaps orphans, and ends with the gate's exit code.

use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::ptr::null_mut;

use rustix::process::{Pid, WaitOptions, WaitStatus, getpid, setsid, wait};

/// Returns in a process that is not process 1. There must be only one thread.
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
    // Otherwise Ctrl-C would reach the gate twice, and a second signal shortens a stop.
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

/// As a shell gives it.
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

/// Blocks exactly these signals, and gives those that were blocked before.
fn block(signals: &libc::sigset_t) -> libc::sigset_t {
    let mut before = *signals;
    // SAFETY: both sets are valid.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, signals, &raw mut before) };
    before
}
