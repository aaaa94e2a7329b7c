//! A leadership that another program manages: a Raft term, Kafka's epochs, HDFS's NameNode epoch.
//! There is nothing to lock, only a number to read. A command prints the number while this
//! machine leads, exits with 75 if it can't tell, and fails in another way otherwise.

use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group, setsid};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::observer::{LockState, Observer};
use super::obstacle::{Obstacle, Progress};
use super::{Doing, LockClient, Number, Taken, Trouble};
use crate::base::Moment;
use crate::base::clock::boot_now;

/// The processes of the commands that run now. Only this module waits for these child processes.
static ASKED: Mutex<Vec<u32>> = Mutex::new(Vec::new());

/// The id of the command's process while the command runs, else 0. Of several, it is the last one that was
/// started.
#[must_use]
pub fn asked() -> u32 {
    ASKED.lock().last().copied().unwrap_or(0)
}

/// Whether this child process is one that only this module may wait for.
pub(crate) fn is_asked(id: u32) -> bool {
    ASKED.lock().contains(&id)
}

/// Notes the process for as long as this value lives. A guard, since a question that takes too long is
/// dropped in the middle.
struct Asked {
    process: Option<u32>,
    /// The process, until it has ended. It leads a group.
    running: Option<u32>,
}

impl Asked {
    fn note(process: Option<u32>) -> Asked {
        ASKED.lock().extend(process);
        Asked {
            process,
            running: process,
        }
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        ASKED.lock().retain(|id| Some(*id) != self.process);
        if let Some(group) = self.running.and_then(|id| Pid::from_raw(id.cast_signed())) {
            // Else each question that hangs would leave its programs behind. The id is still taken, because
            // nobody has waited for the process.
            let _may_have_ended = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs a command that is no part of the job. It is killed if this call is dropped.
///
/// Standard error is inherited, so the user sees the command's own messages.
pub(super) async fn output_of(mut command: Command, bytes_max: u64) -> io::Result<(ExitStatus, Vec<u8>)> {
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
    let mut asked = Asked::note(child.id());
    let stdout = child.stdout.take().expect("the output is piped");
    let mut text = Vec::new();
    let mut output = stdout.take(bytes_max);
    let mut reading = pin!(output.read_to_end(&mut text));
    let status = tokio::select! {
        _read = &mut reading => child.wait().await,
        status = child.wait() => {
            asked.running = None;
            // Processes that the command has started may keep the output open.
            let _or_enough_came = timeout(OUTPUT_WITHIN, reading).await;
            status
        }
    };
    asked.running = None;
    status.map(|status| (status, text))
}

/// A leadership whose number a command prints.
pub(super) struct Leadership {
    command: String,
    /// The name from `--name`.
    name: Option<String>,
    ttl: Duration,
    /// What the ttl grows to if the command is slow.
    ttl_max: Duration,
    number: Option<Number>,
}

#[derive(Debug, thiserror::Error)]
#[error("exec: lacks its command, as exec:./term.sh")]
pub(crate) struct NoCommand;

impl Leadership {
    pub(super) fn new(
        command: &str,
        name: Option<&str>,
        ttl: Duration,
        ttl_max: Duration,
    ) -> Result<Leadership, NoCommand> {
        match command.trim() {
            "" => Err(NoCommand),
            command => Ok(Leadership {
                command: command.to_owned(),
                name: name.map(str::to_owned),
                ttl,
                ttl_max,
                number: None,
            }),
        }
    }

    /// The number, or `None` if this machine does not lead.
    async fn ask(&self, lock: Option<&str>) -> Result<Option<Number>, Trouble> {
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", &self.command])
            .envs(lock.or(self.name.as_deref()).map(|lock| ("FENCEGATE_LOCK", lock)));
        let patience = self.ttl_max / 3;
        let asking = output_of(command, OUTPUT_BYTES_MAX);
        let (status, text) = timeout(patience, asking)
            .await
            .map_err(|_late| {
                Trouble::Away(format!(
                    "the command did not end within {patience:.1?}, a third of the ttl"
                ))
            })?
            .map_err(|error| Trouble::Away(format!("/bin/sh can't be run: {error}")))?;
        match status.code() {
            Some(0) => {}
            Some(126 | 127) => return Err(Trouble::Refused("the command can't be run".into())),
            Some(NO_ANSWER) => {
                return Err(Trouble::Away(format!(
                    "the command can't tell who leads (exit code {NO_ANSWER})"
                )));
            }
            None => return Err(Trouble::Away(format!("the command was ended by {status}"))),
            Some(_) => return Ok(None),
        }
        let text = String::from_utf8_lossy(&text);
        let number = Number::read(text.trim());
        number.map(Some).ok_or_else(|| {
            let shown: String = text.trim().chars().take(60).collect();
            Trouble::Refused(format!(
                "the command printed {shown:?}, and not a number, as 34 or 3.7"
            ))
        })
    }
}

impl LockClient for Leadership {
    /// The command prints a number only if this machine leads.
    const IS_HOLDER_PROOF: bool = false;

    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        loop {
            let asked_at = boot_now();
            self.number = self.ask(None).await?;
            match self.number {
                Some(number) => return Ok(Some(Taken { number, asked_at })),
                None if wait => progress.note(Obstacle::Holder),
                None => return Ok(None),
            }
            sleep(self.ttl / 10).await;
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let asked_at = boot_now();
        match self.ask(None).await? {
            None => Err(Trouble::Lost("this machine is no longer the leader".into())),
            now if now == self.number => Ok(asked_at),
            Some(now) => Err(Trouble::Lost(format!("another term has begun: {now}"))),
        }
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        self.ask(None).await
    }
}

/// A command that fails proves nothing: the leader may only be out of the gate's reach.
impl Observer for Leadership {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async move {
            let Some(lock) = locks.first() else {
                return Ok(Vec::new());
            };
            let number = self.ask(Some(lock)).await?;
            Ok(vec![number.map_or(LockState::Unclear, LockState::Held)])
        })
    }

    fn batch_max(&self) -> usize {
        1
    }
}

/// `hold` blocks signals, and a process that it starts would inherit that. This may be called between fork and
/// exec.
pub(crate) fn unblock_signals() {
    // SAFETY: all zeros is the empty set, and it lives through the call.
    unsafe {
        let none: libc::sigset_t = std::mem::zeroed();
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
    }
}

/// `EX_TEMPFAIL` of sysexits.h.
const NO_ANSWER: i32 = 75;
/// Longer than any number.
const OUTPUT_BYTES_MAX: u64 = 4096;
const OUTPUT_WITHIN: Duration = Duration::from_millis(100);
