//! Runs a command that answers a question, such as a leader's token or a role's keys. It is never a part of a job.

use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group, setsid};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;

/// The processes of the commands that run now. Only this module waits for these child processes.
static HELPER_PIDS: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// The id of the command's process while the command runs, else 0. Of several, it is the last one that was
/// started.
#[must_use]
pub fn helper_pid() -> u32 {
    HELPER_PIDS.lock().last().copied().unwrap_or(0)
}

/// Whether this child process is one that only this module may wait for.
pub(crate) fn is_helper(id: u32) -> bool {
    HELPER_PIDS.lock().contains(&id)
}

/// Notes the process for as long as this value lives. A guard, since a question that takes too long is
/// dropped in the middle.
struct HelperProcess {
    process: Option<u32>,
    /// The process, until it has ended. It leads a group.
    running: Option<u32>,
}

impl HelperProcess {
    fn register(process: Option<u32>) -> HelperProcess {
        HELPER_PIDS.lock().extend(process);
        HelperProcess {
            process,
            running: process,
        }
    }
}

impl Drop for HelperProcess {
    fn drop(&mut self) {
        HELPER_PIDS.lock().retain(|id| Some(*id) != self.process);
        if let Some(group) = self.running.and_then(|id| Pid::from_raw(id.cast_signed())) {
            // Else each question that hangs would leave its programs behind. The id is still taken, because
            // nobody has waited for the process.
            let _may_have_ended = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs a command that is no part of the job. It is killed if this call is dropped.
///
/// Unless the caller has set it, standard error is inherited, so the user sees the command's own messages.
pub(crate) async fn output_of(mut command: Command, bytes_max: u64) -> io::Result<(ExitStatus, Vec<u8>)> {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    // In a session of its own, so that processes that the command leaves behind don't count as part of
    // the job. SAFETY: `setsid` may be called between fork and exec.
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
            helper.running = None;
            // Processes that the command has started may keep the output open.
            let _or_enough_came = timeout(OUTPUT_WITHIN, reading).await;
            status
        }
    };
    helper.running = None;
    status.map(|status| (status, text))
}

/// `hold` blocks signals, and a process that it starts would inherit that. This may be called between fork and
/// exec.
fn unblock_signals() {
    // SAFETY: all zeros is the empty set, and it lives through the call.
    unsafe {
        let none: libc::sigset_t = std::mem::zeroed();
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
    }
}

const OUTPUT_WITHIN: Duration = Duration::from_millis(100);
