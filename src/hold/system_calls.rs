//! Tests whether a system call would kill `hold`. An outer seccomp filter, such as systemd's `SystemCallFilter`, may
//! kill the process instead of returning an error. So a child process tries the call first.

use std::io;

use libc::c_long;
use rustix::io::{read, retry_on_intr, write};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{DumpableBehavior, Pid, WaitOptions, set_dumpable_behavior, waitpid};

/// Whether the call kills a child process. The child passes -1 as the first argument; the call must have no effect
/// then.
pub(super) fn is_fatal_syscall(call: c_long) -> io::Result<bool> {
    // The child reports through a pipe. Its exit status would be lost if CHLD is ignored, or if another thread
    // reaps it.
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
