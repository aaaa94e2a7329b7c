//! Makes the kernel kill the command when `hold` ends, also by KILL.
//!
//! The parent-death signal does that, but a process loses it when it changes its user. So `hold` also keeps both ends
//! of a pipe. When one of them closes, the other sends its owner a signal: the owner is the command, and the signal KILL.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

/// The command is killed when this is dropped, too.
pub(super) struct KillOnExit {
    _ends: [OwnedFd; 2],
}

impl KillOnExit {
    pub(super) fn add_to(command: &mut Command) -> io::Result<KillOnExit> {
        let ends: [OwnedFd; 2] = pipe_with(PipeFlags::CLOEXEC)?.into();
        let (numbers, parent) = (ends.each_ref().map(AsRawFd::as_raw_fd), getpid());
        let prepare = move || {
            let _the_signal_is_valid = set_parent_process_death_signal(Some(Signal::KILL));
            for end in numbers {
                // SAFETY: no memory is involved.
                unsafe {
                    libc::fcntl(end, libc::F_SETOWN, libc::getpid());
                    libc::fcntl(end, F_SETSIG, libc::SIGKILL);
                    libc::fcntl(end, libc::F_SETFL, libc::O_ASYNC);
                }
            }
            // The parent may have ended before these calls.
            match getppid() == Some(parent) {
                true => Ok(()),
                false => Err(io::ErrorKind::NotConnected.into()),
            }
        };
        // SAFETY: the function makes only system calls that are allowed between fork and exec.
        unsafe { command.pre_exec(prepare) };
        Ok(KillOnExit { _ends: ends })
    }
}

const F_SETSIG: libc::c_int = 10;
