//! Finds out whether a seccomp filter around `hold` kills it for a system call, as systemd's `SystemCallFilter` does.

use std::io;

use libc::c_long;
use rustix::io::{read, retry_on_intr, write};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{DumpableBehavior, Pid, WaitOptions, set_dumpable_behavior, waitpid};

/// Lets a child process make the call. Its first argument is -1, with which it must have no effect.
pub(super) fn is_fatal(call: c_long) -> io::Result<bool> {
    // The child's exit status would be lost if CHLD is ignored, or if another thread reaps it.
    let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
    // SAFETY: the child makes only system calls.
    match unsafe { libc::fork() } {
        ..0 => Err(io::Error::last_os_error()),
        0 => {
            let _leaves_no_core_file = set_dumpable_behavior(DumpableBehavior::NotDumpable);
            let [invalid, zero]: [c_long; 2] = [-1, 0];
            // SAFETY: no memory is involved.
            unsafe {
                libc::syscall(call, invalid, zero, zero, zero, zero, zero);
                let _the_parent_waits = write(&writer, &[0]);
                libc::_exit(0)
            }
        }
        child => {
            drop(writer);
            let len = retry_on_intr(|| read(&reader, &mut [0_u8]));
            let _is_reaped = waitpid(Pid::from_raw(child), WaitOptions::empty());
            Ok(len? == 0)
        }
    }
}
