//! Runs a *helper command*: a program of the user whose output fencegate needs, such as a leader's token or a
//! role's keys.
//!
//! `fencegate hold` runs another command of the user, the *job*, under a lock. It reaps and signals all processes of
//! that job. A helper is never a part of the job, so this module tracks which child processes are helpers.

use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group, setsid};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;

/// The process ids of the helpers that run now. Only this module waits for these child processes.
static HELPER_PIDS: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// Whether this child process is a helper, which only this module may wait for.
pub(crate) fn is_helper(id: u32) -> bool {
    HELPER_PIDS.lock().contains(&id)
}

/// Keeps a process in [`HELPER_PIDS`] for as long as this value lives. It is a guard, because a helper's future is
/// dropped if the helper takes too long.
struct HelperProcess {
    process: Option<u32>,
    /// The process id, until the process has ended. It is also the id of the helper's process group.
    unreaped_pid: Option<u32>,
}

impl HelperProcess {
    fn register(process: Option<u32>) -> HelperProcess {
        HELPER_PIDS.lock().extend(process);
        HelperProcess {
            process,
            unreaped_pid: process,
        }
    }
}

impl Drop for HelperProcess {
    fn drop(&mut self) {
        HELPER_PIDS.lock().retain(|id| Some(*id) != self.process);
        if let Some(group) = self.unreaped_pid.and_then(|id| Pid::from_raw(id.cast_signed())) {
            // Otherwise each helper that hangs would leave its child processes behind. The id can't have been reused,
            // because the process has not been reaped.
            let _may_have_ended = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs a helper, and returns its exit status and its output. The helper is killed if this future is dropped.
///
/// Unless the caller has set it, standard error is inherited, so the user sees the command's own messages.
pub(crate) async fn output_of(mut command: Command, bytes_max: u64) -> io::Result<(ExitStatus, Vec<u8>)> {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    // Run the helper in a new session, so that processes that it leaves behind don't count as part of the job.
    // SAFETY: `setsid` may be called between fork and exec.
    unsafe {
        command.pre_exec(|| {
            setsid()?;
            unblock_signals();
            Ok(())
        });
    }
    let mut child = command.spawn()?;
    let mut helper = HelperProcess::register(child.id());
    let stdout = child.stdout.take().expect("the output is piped");
    let mut text = Vec::new();
    let mut output = stdout.take(bytes_max);
    let mut reading = pin!(output.read_to_end(&mut text));
    let status = tokio::select! {
        _read = &mut reading => child.wait().await,
        status = child.wait() => {
            helper.unreaped_pid = None;
            // Processes that the command has started may keep the output open.
            let _or_enough_came = timeout(OUTPUT_DRAIN_TIMEOUT, reading).await;
            status
        }
    };
    helper.unreaped_pid = None;
    status.map(|status| (status, text))
}

/// Unblocks all signals. `hold` blocks signals, and a process that it starts would inherit that. This may be called
/// between fork and exec.
fn unblock_signals() {
    // SAFETY: all zeros is the empty set, and it lives through the call.
    unsafe {
        let none: libc::sigset_t = std::mem::zeroed();
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
    }
}

/// How long the output is still read after the helper has exited.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
