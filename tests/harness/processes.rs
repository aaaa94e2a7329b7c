//! The processes that a test starts, and signals to them.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::process::Command;
use std::time::Duration;

use super::poll::becomes_true;
use super::programs::installed;

/// A command whose process is killed when the calling thread ends, also if the test program is killed.
///
/// Not with `pre_exec`: it needs a `fork`, which copies the large test program and stalls its other tests.
pub fn tied_to_thread(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(installed("/usr/bin/setpriv"));
    command.args(["--pdeathsig", "KILL"]).arg(program);
    command
}

/// Makes all runs alike. At a terminal, a job of `hold` would share the process group of the tests. In the background of
/// a script, each program would ignore INT. Ctrl-C still ends the tests.
pub fn detach_from_caller() {
    // SAFETY: no memory is involved.
    unsafe {
        libc::signal(libc::SIGINT, libc::SIG_DFL);
        // A session's leader would hang the terminal up.
        if libc::getsid(0) != libc::getpid()
            && let Ok(terminal) = File::open("/dev/tty")
        {
            libc::ioctl(terminal.as_raw_fd(), libc::TIOCNOTTY);
        }
    }
}

/// Sends a signal to a process, or to the process group `-pid`.
///
/// The caller must not have waited for the process yet. Otherwise its id can belong to another process.
#[track_caller]
pub fn send_signal(pid: i32, signal: i32) {
    let is_sent = try_signal(pid, signal);
    assert!(is_sent, "can't send signal {signal} to process {pid}");
}

/// Like [`send_signal`], for a process that may have ended already. False if there is no such process.
pub fn try_signal(pid: i32, signal: i32) -> bool {
    // SAFETY: `kill` uses no memory of this process.
    let is_sent = unsafe { libc::kill(pid, signal) == 0 };
    // One thread gets SIGSTOP. The others run on until that thread has had its turn.
    let has_stopped = || signal != libc::SIGSTOP || !has_active_thread(pid);
    let _may_be_in_the_kernel = becomes_true(Duration::from_secs(5), Duration::from_millis(1), has_stopped);
    is_sent
}

fn has_active_thread(pid: i32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten();
    threads
        .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok())
        .any(|stat| !stat.contains(") T") && !stat.contains(") Z"))
}

/// Whether the process exists and has not exited.
pub fn is_alive(pid: impl Display) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z"))
}

/// Whether the process is stopped, or will be before it runs again.
///
/// A shell waits in `vfork` until its child has become another program. If the child is stopped before that, the shell
/// stays in the kernel and its own SIGSTOP stays pending.
pub fn is_stopped(pid: impl Display) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
    let pending = field("ShdPnd:\t").map_or(0, |bits| u64::from_str_radix(bits, 16).unwrap());
    match field("State:\t") {
        Some("T (stopped)") => true,
        Some("D (disk sleep)") => pending & (1 << (libc::SIGSTOP - 1)) != 0,
        _ => false,
    }
}

/// Whether each thread of a stopped process was waiting for an event or a time.
pub fn all_threads_wait(pid: i32) -> bool {
    const WAITS: &[libc::c_long] = &[
        libc::SYS_futex,
        libc::SYS_epoll_pwait,
        libc::SYS_ppoll,
        libc::SYS_nanosleep,
        libc::SYS_clock_nanosleep,
        libc::SYS_restart_syscall,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_epoll_wait,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_poll,
    ];
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    threads
        .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("syscall")).ok())
        .all(|call| WAITS.iter().any(|wait| call.starts_with(&format!("{wait} "))))
}
