//! Makes the kernel kill the job when `hold` ends, also by KILL.
//!
//! The parent-death signal reaches only the command, which loses it when it changes its user. So `hold` also keeps both
//! ends of a pipe. When one of them closes, the other sends its owner a signal: the owner is a process group or a
//! process of the job, and the signal KILL. The command gets its pipe before it starts. Other groups, and the other
//! processes in a group that the job shares with its caller, get theirs when `hold` has seen them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, Signal, getpid, getppid, set_parent_process_death_signal};

use crate::hold::processes::{ProcessInfo, own_group};

/// The job is killed when this is dropped, too.
pub(super) struct KillOnExit {
    of_command: Option<KillPipe>,
    of_others: BTreeMap<SignalOwner, KillPipe>,
}

/// As `F_SETOWN` takes it: the id of a process, or the negative id of a group.
type SignalOwner = i32;

struct KillPipe([OwnedFd; 2]);

impl KillOnExit {
    pub(super) fn new() -> io::Result<KillOnExit> {
        Ok(KillOnExit {
            of_command: Some(KillPipe::new()?),
            of_others: BTreeMap::new(),
        })
    }

    /// A function for the command's process between fork and exec. It takes that process's parent, and whether it
    /// leads a group of its own.
    pub(super) fn pre_exec_hook(&self) -> impl Fn(Pid, bool) -> io::Result<()> + use<> {
        let ends = self.of_command.as_ref().map(KillPipe::numbers);
        move |parent, leads_group| {
            let own = getpid().as_raw_pid();
            if let Some(ends) = ends {
                arm(ends, if leads_group { -own } else { own });
            }
            die_with(parent)
        }
    }

    /// Covers these processes from now on, and no others but the command and its own group.
    pub(super) fn cover<'p>(&mut self, running: impl Iterator<Item = &'p ProcessInfo>) {
        let shared = own_group();
        let owner_of = |process: &ProcessInfo| match process.group == shared {
            true => process.id,
            false => -process.group,
        };
        let owners: BTreeSet<SignalOwner> = running.map(owner_of).collect();
        for (_, pipe) in self.of_others.extract_if(.., |owner, _| !owners.contains(owner)) {
            // The process may live on as a daemon.
            pipe.disarm();
        }
        for owner in owners {
            if self.of_others.len() < PIPES_MAX
                && !self.of_others.contains_key(&owner)
                && let Ok(pipe) = KillPipe::new()
            {
                arm(pipe.numbers(), owner);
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

    fn numbers(&self) -> [RawFd; 2] {
        self.0.each_ref().map(AsRawFd::as_raw_fd)
    }

    fn disarm(&self) {
        for end in self.numbers() {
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

/// Nobody knows which end the kernel closes first, so both get the owner.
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
/// The local ports need their share of the open files.
const PIPES_MAX: usize = 64;
