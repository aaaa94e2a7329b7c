//! The subreaper of the job, which is the user's command that `fencegate hold` runs. The subreaper adopts the job's
//! orphans, so that `hold` can find all of the job's processes below it. See `PR_SET_CHILD_SUBREAPER` in prctl(2).
//!
//! Usually `hold` itself is the subreaper. But `hold` may inherit children from a shell, as in `tunnel & exec hold` or
//! `hold > >(tee log)`, and their orphans would look like those of the job. Then a separate reaper process stands
//! between `hold` and the command. It reports the command's process id and exit status through a pipe.

use std::io;
use std::mem::zeroed;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::ptr::null_mut;

use rustix::io::{Errno, read, write};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{
    Pid, Resource, Signal, WaitId, WaitIdOptions, WaitOptions, getpid, getrlimit, kill_process,
    set_child_subreaper, wait, waitid, waitpid,
};

use super::kill_on_exit::die_with;
use crate::hold::processes;
use crate::locks;

pub(super) enum Reaper {
    ThisProcess,
    Separate {
        /// The reaper's process id, once it runs. It is not reaped while the job is in use, so that this id can't
        /// be reused.
        id: Option<Pid>,
        reader: OwnedFd,
        writer: OwnedFd,
    },
}

/// The result of one [`Reaper::reap`].
pub(super) struct ReapResult {
    /// The command's exit status, if it has just been collected.
    pub(super) status: Option<ExitStatus>,
    /// The children that the reaper had before this call.
    pub(super) children: Vec<u32>,
    /// The separate reaper has exited. If it was killed, the job's processes can't be found any more.
    pub(super) has_lost_track: bool,
}

impl Reaper {
    pub(super) fn new() -> io::Result<Reaper> {
        // The helper command of an `exec:` lock may be running right now. It is not an inherited child.
        let is_inherited = |id: u32| !locks::is_helper(id) && processes::find(id.cast_signed()).is_some();
        if !processes::own_children().into_iter().any(is_inherited) {
            let _since_linux_3_4 = set_child_subreaper(Some(getpid()));
            return Ok(Reaper::ThisProcess);
        }
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        Ok(Reaper::Separate {
            id: None,
            reader,
            writer,
        })
    }

    /// Returns a function that the child of `hold` calls between fork and exec. With a separate reaper, the function
    /// forks again, and returns only in the process that is going to run the command. Its result is the id of that
    /// process's parent.
    pub(super) fn pre_exec_hook(&self) -> impl Fn() -> io::Result<Pid> + use<> {
        let hold = getpid();
        let reports = match self {
            Reaper::ThisProcess => None,
            Reaper::Separate { writer, .. } => Some(writer.as_raw_fd()),
        };
        move || reports.map_or(Ok(hold), |reports| become_reaper(hold, reports))
    }

    /// Records the child that `hold` has started, and returns the command's process id.
    pub(super) fn record_start(&mut self, child: &Child) -> io::Result<i32> {
        let Reaper::Separate { id, reader, .. } = self else {
            return Ok(child.id().cast_signed());
        };
        *id = Some(Pid::from_child(child));
        processes::set_reaper(Some(child.id()));
        next_report(reader).ok_or_else(|| io::Error::other("it was killed at its start"))
    }

    /// Reaps all exited children of `hold`. As the first process of a container, `hold` also inherits the orphans of
    /// other programs.
    pub(super) fn reap(&self, command: i32) -> ReapResult {
        let mut reaped = ReapResult {
            status: None,
            children: processes::reaper_children(),
            has_lost_track: false,
        };
        let separate = self.separate();
        let own = match separate {
            Some(_) => processes::own_children(),
            None => reaped.children.clone(),
        };
        for child in own.into_iter().filter(|child| !locks::is_helper(*child)) {
            let child = Pid::from_raw(child.cast_signed());
            if child != separate
                && let Ok(Some((id, status))) = waitpid(child, WaitOptions::NOHANG)
                && id.as_raw_pid() == command
            {
                reaped.status = Some(ExitStatus::from_raw(status.as_raw()));
            }
        }
        if let Reaper::Separate { reader, .. } = self {
            reaped.has_lost_track = self.has_ended();
            // The command dies with its reaper.
            let status = next_report(reader).or(reaped.has_lost_track.then_some(libc::SIGKILL));
            reaped.status = status.map(ExitStatus::from_raw);
        }
        reaped
    }

    /// Whether the reaper has no other children than these, which an earlier [`Reaper::reap`] has returned.
    pub(super) fn has_no_children_but(&self, children: &[u32]) -> bool {
        if self.separate().is_some() && children.is_empty() {
            // A separate reaper may reap a child while `hold` lists its children, so an empty list proves nothing. But
            // that reaper exits with its last child.
            return self.has_ended();
        }
        processes::can_list()
            && processes::reaper_children()
                .iter()
                .all(|id| children.contains(id))
    }

    fn separate(&self) -> Option<Pid> {
        match self {
            Reaper::ThisProcess => None,
            Reaper::Separate { id, .. } => *id,
        }
    }

    fn has_ended(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_ended = |id| matches!(waitid(WaitId::Pid(id), options), Ok(Some(_)));
        self.separate().is_some_and(has_ended)
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        if let Some(id) = self.separate() {
            processes::set_reaper(None);
            // It still runs if the job has left a daemon.
            let _may_have_ended = kill_process(id, Signal::KILL);
            let _is_reaped = waitpid(Some(id), WaitOptions::empty());
        }
    }
}

/// The next number in the pipe. The reaper sends the command's process id, and later its wait status.
fn next_report(reader: &OwnedFd) -> Option<i32> {
    let mut bytes = [0; 4];
    (read(reader, &mut bytes) == Ok(4)).then(|| i32::from_ne_bytes(bytes))
}

/// Turns this process into the separate reaper. It forks, and returns only in the child. Only system calls are
/// allowed here.
fn become_reaper(hold: Pid, reports: RawFd) -> io::Result<Pid> {
    let own = getpid();
    die_with(hold)?;
    let _since_linux_3_4 = set_child_subreaper(Some(own));
    // SAFETY: all zeros is a valid set, and it lives through the calls.
    unsafe {
        let mut all: libc::sigset_t = zeroed();
        libc::sigfillset(&raw mut all);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const all, null_mut());
        match libc::fork() {
            ..0 => Err(io::Error::last_os_error()),
            0 => Ok(own),
            command => reap_job(hold, command, BorrowedFd::borrow_raw(reports), &all),
        }
    }
}

fn reap_job(hold: Pid, command: i32, reports: BorrowedFd<'_>, signals: &libc::sigset_t) -> ! {
    let _hold_reads_it = write(reports, &command.to_ne_bytes());
    // Close the files inherited from `hold`. The connection to the lock service, for example, must close when
    // `hold` dies.
    close_all_but(reports.as_raw_fd());
    loop {
        // SAFETY: all zeros is a valid `siginfo_t`, and it lives through the call.
        let (number, sender) = unsafe {
            let mut info: libc::siginfo_t = zeroed();
            (libc::sigwaitinfo(signals, &raw mut info), info.si_pid())
        };
        if number == libc::SIGCHLD {
            reap_ended(command, reports);
        }
        // Forward SIGCHLD, and each signal from the command: a command that signals its parent wants to reach `hold`.
        if number == libc::SIGCHLD || number > 0 && sender == command {
            // SAFETY: no memory is involved.
            unsafe { libc::kill(hold.as_raw_pid(), number) };
        }
    }
}

/// Reaps the exited children, and reports the command's status. This process exits if no child is left.
fn reap_ended(command: i32, reports: BorrowedFd<'_>) {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((id, status))) if id.as_raw_pid() == command => {
                let _hold_reads_it = write(reports, &status.as_raw().to_ne_bytes());
            }
            Ok(Some(_)) => {}
            // SAFETY: this process owns nothing that needs a clean-up.
            Err(Errno::CHILD) => unsafe { libc::_exit(0) },
            Ok(None) | Err(_) => return,
        }
    }
}

fn close_all_but(kept: RawFd) {
    for (first, last) in [(0, kept - 1), (kept + 1, RawFd::MAX)] {
        // SAFETY: this process uses none of these descriptors any more.
        if unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) } != 0 {
            // `close_range` needs Linux 5.9. On older kernels, close each descriptor.
            let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
            let limit = RawFd::try_from(limit).unwrap_or(RawFd::MAX).min(DESCRIPTORS_MAX);
            for descriptor in first..=last.min(limit) {
                // SAFETY: this process uses none of these descriptors any more.
                unsafe { libc::close(descriptor) };
            }
        }
    }
}

/// The highest descriptor that the fallback closes. `hold` has few files open at the job's start, all with low numbers.
const DESCRIPTORS_MAX: RawFd = 65_536;
