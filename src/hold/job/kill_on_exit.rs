//! Makes the kernel kill the job (the user's command and its processes) when `fencegate hold` exits, even if `hold`
//! gets SIGKILL. Otherwise the job would run on without its lock.
//!
//! The parent-death signal is not enough: it reaches only the command, and is cleared when that changes its user. So
//! `hold` also keeps both ends of a pipe, set up with `O_ASYNC`, `F_SETOWN` and `F_SETSIG` (see fcntl(2)). When one end
//! closes, the other sends KILL to its owner, which is a process group or a process of the job.
//!
//! The command gets its pipe before it starts. Other process groups get theirs when `hold` first sees them. In a group
//! that the job shares with the caller of `hold`, each process of the job gets its own.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, Signal, getpid, getppid, set_parent_process_death_signal};

use crate::hold::processes::{ProcessInfo, own_group};

/// The pipes that kill the job when `hold` exits. Dropping this value kills the job too.
pub(super) struct KillOnExit {
    of_command: Option<KillPipe>,
    of_others: BTreeMap<SignalOwner, KillPipe>,
}

/// The receiver of the signal, as `F_SETOWN` takes it: a process id, or a negated process group id.
type SignalOwner = i32;

struct KillPipe([OwnedFd; 2]);

impl KillOnExit {
    pub(super) fn new() -> io::Result<KillOnExit> {
        Ok(KillOnExit {
            of_command: Some(KillPipe::new()?),
            of_others: BTreeMap::new(),
        })
    }

    /// Returns a function that the command's process calls between fork and exec. Its arguments are the parent's
    /// id, and whether the process leads a group of its own.
    pub(super) fn pre_exec_hook(&self) -> impl Fn(Pid, bool) -> io::Result<()> + use<> {
        let ends = self.of_command.as_ref().map(KillPipe::raw_fds);
        move |parent, leads_group| {
            let own = getpid().as_raw_pid();
            if let Some(ends) = ends {
                arm(ends, if leads_group { -own } else { own });
            }
            die_with(parent)
        }
    }

    /// Arms a pipe for each of these processes, and disarms all others. The command's own pipe always stays armed.
    pub(super) fn arm_for_processes<'p>(&mut self, running: impl Iterator<Item = &'p ProcessInfo>) {
        let shared = own_group();
        let owner_of = |process: &ProcessInfo| match process.group == shared {
            true => process.id,
            false => -process.group,
        };
        let owners: BTreeSet<SignalOwner> = running.map(owner_of).collect();
        for (_, pipe) in self.of_others.extract_if(.., |owner, _| !owners.contains(owner)) {
            // Disarm before the pipe is dropped, because the process may live on as a daemon.
            pipe.disarm();
        }
        for owner in owners {
            if self.of_others.len() < PIPES_MAX
                && !self.of_others.contains_key(&owner)
                && let Ok(pipe) = KillPipe::new()
            {
                arm(pipe.raw_fds(), owner);
                self.of_others.insert(owner, pipe);
            }
        }
    }

    pub(super) fn kill_now(&mut self) {
        self.of_command = None;
        self.of_others.clear();
    }
}

impl KillPipe {
    fn new() -> io::Result<KillPipe> {
        Ok(KillPipe(pipe_with(PipeFlags::CLOEXEC)?.into()))
    }

    fn raw_fds(&self) -> [RawFd; 2] {
        self.0.each_ref().map(AsRawFd::as_raw_fd)
    }

    fn disarm(&self) {
        for end in self.raw_fds() {
            // SAFETY: no memory is involved.
            unsafe { libc::fcntl(end, libc::F_SETFL, 0) };
        }
    }
}

/// Lets the kernel kill this process when its parent ends. This may be called between fork and exec.
pub(super) fn die_with(parent: Pid) -> io::Result<()> {
    let _the_signal_is_valid = set_parent_process_death_signal(Some(Signal::KILL));
    // The parent may have ended before this call.
    match getppid() == Some(parent) {
        true => Ok(()),
        false => Err(io::ErrorKind::NotConnected.into()),
    }
}

/// Makes the pipe send KILL to `owner` when it is closed. Both ends are armed, because either may be closed first.
fn arm(ends: [RawFd; 2], owner: SignalOwner) {
    for end in ends {
        // SAFETY: no memory is involved.
        unsafe {
            libc::fcntl(end, libc::F_SETOWN, owner);
            libc::fcntl(end, F_SETSIG, libc::SIGKILL);
            libc::fcntl(end, libc::F_SETFL, libc::O_ASYNC);
        }
    }
}

const F_SETSIG: libc::c_int = 10;
/// The most pipes at one time. The local ports need open files too.
const PIPES_MAX: usize = 64;
