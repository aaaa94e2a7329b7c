//! Starts, signals and waits for the *job*: the command that `fencegate hold` runs under the lock, and every process
//! that the command has started.
//!
//! The command gets a process group of its own. At a terminal it stays in the group of `hold`, so that Ctrl-C, Ctrl-Z,
//! prompts and pipelines work as without a lock. `job_processes.rs` finds the job's processes and signals them.
//! `reaper.rs` keeps them apart from children that `hold` has inherited, and `kill_on_exit.rs` has them killed when
//! `hold` dies.

mod job_processes;
mod kill_on_exit;
mod reaper;
mod terminal;
mod time_limit;

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use rustix::process::setpgid;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use self::job_processes::{JobProcesses, ProcessScan};
use self::kill_on_exit::KillOnExit;
use self::reaper::Reaper;
use self::terminal::ControllingTerminal;
pub(super) use self::time_limit::TimeLimit;
use super::processes::{self, ProcessInfo};
use super::say::say;
use super::signals::{self, JobSignal, exit_code_of};
use super::{HoldError, SignalReceivers, TIMED_OUT, WAIT_NOTICE_DELAY};
use crate::base::clock::boot_now;

/// The command and the processes that it has started.
pub(super) struct RunningJob {
    processes: JobProcesses,
    /// The command's exit status, once it has exited.
    status: Option<ExitStatus>,
    receivers: SignalReceivers,
    /// A signal that only the command has got so far. The processes that outlive the command get it when it exits.
    signal_for_leftovers: Option<JobSignal>,
    limit: Option<TimeLimit>,
    was_asked_to_end: bool,
    got_term_or_int: bool,
    /// The message that `hold` still waits for processes that the command has left behind.
    leftover_notice: DelayedNotice,
    /// The message that a process has outlived KILL.
    survivor_notice: DelayedNotice,
    terminal: Option<ControllingTerminal>,
    /// Receives a signal when a child process has ended.
    children: unix::Signal,
    kill_on_exit: KillOnExit,
    reaper: Reaper,
}

/// How `hold` treats the processes that outlive the command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LeftoverPolicy {
    /// `hold` waits for them, and keeps the lock meanwhile.
    WaitAlways,
    /// If the command has failed, `hold` doesn't wait for these processes. They could keep a crashed service the leader
    /// for ever.
    WaitUnlessFailed,
}

/// A message that is shown at most once, when its cause has lasted for some time.
#[derive(Default)]
struct DelayedNotice {
    since: Option<Instant>,
    is_shown: bool,
}

impl RunningJob {
    /// Starts the command with these variables and those of this process. A variable without a value is removed.
    pub(super) fn start(
        command: &[OsString],
        variables: Vec<(String, Option<String>)>,
        receivers: SignalReceivers,
        limit: Option<TimeLimit>,
        spawn: impl FnOnce(Command) -> io::Result<Child>,
    ) -> Result<RunningJob, HoldError> {
        let children = signal(SignalKind::child())
            .map_err(|error| HoldError::failed(format!("signals can't be received: {error}")))?;
        let no_pipe = |error| HoldError::failed(format!("no pipe can be opened: {error}"));
        let mut reaper = Reaper::new().map_err(no_pipe)?;
        let kill_on_exit = KillOnExit::new().map_err(no_pipe)?;
        let terminal = ControllingTerminal::open();
        let has_own_group = terminal.is_none();
        let mut process = build_command(command, variables);
        let move_below_reaper = reaper.pre_exec_hook();
        let die_with = kill_on_exit.pre_exec_hook();
        let prepare = move || {
            let parent = move_below_reaper()?;
            if has_own_group {
                setpgid(None, None)?;
            }
            signals::inherited::restore();
            die_with(parent, has_own_group)
        };
        // SAFETY: the function makes only system calls that are allowed between fork and exec.
        unsafe { process.pre_exec(prepare) };
        let started = spawn(process).and_then(|child| reaper.record_start(&child));
        let command = started.map_err(|error| start_error(&command[0], &error))?;
        Ok(RunningJob {
            processes: JobProcesses::new(command, has_own_group),
            status: None,
            receivers,
            signal_for_leftovers: None,
            limit,
            was_asked_to_end: false,
            got_term_or_int: false,
            leftover_notice: DelayedNotice::default(),
            survivor_notice: DelayedNotice::default(),
            terminal,
            children,
            kill_on_exit,
            reaper,
        })
    }

    /// Whether a signal to the process group of `hold` reaches the command too.
    pub(super) fn shares_group(&self) -> bool {
        self.terminal.is_some()
    }

    /// Passes a signal that `hold` has received on to the job.
    pub(super) fn signal(&mut self, signal: JobSignal) {
        let is_for_all = self.receivers == SignalReceivers::All;
        // Some signals are passed on although the caller of `hold` has set them to be ignored. A shell ignores INT and
        // QUIT for background programs, but those programs may set their own handlers. The HUP of a logout must not
        // reach a job under `nohup` at all.
        let may_be_handled =
            !is_for_all || matches!(signal.number, libc::SIGINT | libc::SIGQUIT | libc::SIGTERM);
        if signal.is_ignored && (signal.has_reached_group || !may_be_handled) {
            return;
        }
        self.got_term_or_int |= signal.is_term_or_int();
        self.was_asked_to_end |= signal.is_term_or_int() || is_for_all && signal.asks_to_end();
        self.deliver(signal);
    }

    fn deliver(&mut self, signal: JobSignal) {
        if self.receivers == SignalReceivers::All || self.status.is_some() {
            return self.processes.signal_all(signal);
        }
        if signal.is_term_or_int() {
            self.processes.adopt_workers();
            self.signal_for_leftovers = Some(signal);
        }
        self.processes.signal_command(signal);
    }

    /// Whether the signal is going to suspend the job. Some programs, such as gunicorn, handle TTIN and TTOU as
    /// commands.
    pub(super) fn is_stopped_by(&self, signal: JobSignal) -> bool {
        let may_be_control_signal = self.receivers == SignalReceivers::Command
            && signal.number != libc::SIGTSTP
            && !signal.has_reached_group;
        signal.stops()
            && !(may_be_control_signal && processes::has_handler(self.processes.command(), signal.number))
    }

    /// Suspends the whole job, and then `hold` itself. It returns when `hold` continues; the job is still
    /// suspended then.
    pub(super) fn pause(&mut self, signal: JobSignal) {
        signals::raise_with_default_action(signal.number, || self.processes.stop(signal));
    }

    /// Lets the job go on after [`RunningJob::pause`].
    pub(super) fn resume() {
        job_processes::resume();
    }

    /// The id of a running process that has left the job's sessions (see setsid(2)), if there is one.
    pub(super) fn daemon(&self) -> Option<i32> {
        self.processes.daemon()
    }

    /// Whether `hold` has passed TERM or a similar signal on to the job.
    pub(super) fn was_asked_to_end(&self) -> bool {
        self.was_asked_to_end
    }

    /// Whether the job has got TERM or INT. HUP and QUIT don't count, because services often survive them.
    pub(super) fn got_term_or_int(&self) -> bool {
        self.got_term_or_int
    }

    /// Returns the command's exit code, or an error if the job was terminated because of `--at-most`.
    pub(super) fn outcome(&self, code: u8) -> Result<u8, HoldError> {
        match self.limit.as_ref().and_then(TimeLimit::exceeded) {
            Some(why) => Err(HoldError::new(TIMED_OUT, why)),
            None => Ok(code),
        }
    }

    /// Waits until the whole job has ended, and returns the exit code of the command.
    pub(super) async fn ended(&mut self) -> u8 {
        self.wait(LeftoverPolicy::WaitAlways).await
    }

    /// Waits for the job, and returns the command's exit code. `leftovers` says whether to wait for leftover processes.
    pub(super) async fn wait(&mut self, leftovers: LeftoverPolicy) -> u8 {
        loop {
            let children = self.reap();
            let ProcessScan { running, workers } = self.processes.scan();
            self.processes.send_deferred(&running);
            self.kill_on_exit
                .arm_for_processes(running.iter().chain(&workers));
            match (self.status, running.first()) {
                // The scan can miss a process whose parent forked it and exited meanwhile. That process is a new
                // child of the reaper, which `has_no_children_but` detects.
                (Some(status), None) if self.reaper.has_no_children_but(&children) => {
                    if self.limit.as_ref().and_then(TimeLimit::exceeded).is_some() {
                        self.restore_terminal();
                    }
                    return exit_code_of_status(status);
                }
                (Some(status), Some(_))
                    if leftovers == LeftoverPolicy::WaitUnlessFailed
                        && !status.success()
                        && !self.got_term_or_int =>
                {
                    return exit_code_of_status(status);
                }
                (Some(_), Some(process)) => self.report_leftover(process, leftovers),
                _ => {}
            }
            self.enforce_limit();
            tokio::select! {
                _ = self.children.recv() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Ends the whole job, with its daemons: sends TERM now, and KILL after `grace`.
    pub(super) async fn end(&mut self, grace: Duration) {
        self.processes.include_daemons();
        self.got_term_or_int = true;
        self.signal_for_leftovers = None;
        self.leftover_notice.is_shown = true;
        let mut wait_max = grace;
        if !grace.is_zero() {
            self.processes.signal_all(JobSignal::own(libc::SIGTERM));
        } else if self.processes.kill_through_parents() {
            wait_max = SIGNAL_RELAY_TIMEOUT;
        } else {
            self.kill();
        }
        while timeout(wait_max, self.ended()).await.is_err() {
            self.kill();
            wait_max = KILL_INTERVAL;
        }
        self.restore_terminal();
    }

    fn enforce_limit(&mut self) {
        match self.limit.as_mut().and_then(|limit| limit.due(boot_now())) {
            // Don't send a second TERM. Many workers would take it as the order to drop their running task.
            Some(time_limit::TimeLimitAction::Terminate) if self.got_term_or_int => {}
            Some(time_limit::TimeLimitAction::Terminate) => {
                self.got_term_or_int = true;
                self.deliver(JobSignal::own(libc::SIGTERM));
            }
            Some(time_limit::TimeLimitAction::Kill) => self.kill(),
            None => {}
        }
    }

    /// Sends KILL to all processes. Call it repeatedly, because a process may have forked just before it was killed.
    fn kill(&mut self) {
        self.processes.signal_all(JobSignal::own(libc::SIGKILL));
        if self.survivor_notice.is_due(WAIT_NOTICE_DELAY)
            && let Some(process) = self.processes.scan().running.first()
        {
            say!(
                "process {} of the job outlives KILL, and hold waits for it. It may belong to another user, or wait for a disk",
                process.id
            );
        }
    }

    /// Restores the terminal's settings, which a killed command could not do itself.
    fn restore_terminal(&self) {
        if let Some(terminal) = &self.terminal {
            terminal.restore();
        }
    }

    /// Prints once that the command has exited, but other processes of the job still run.
    fn report_leftover(&mut self, process: &ProcessInfo, leftovers: LeftoverPolicy) {
        let wait_max = match self.was_asked_to_end || self.got_term_or_int {
            true => WAIT_NOTICE_DELAY,
            false => Duration::ZERO,
        };
        if !self.leftover_notice.is_due(wait_max) {
            return;
        }
        let then = match leftovers {
            LeftoverPolicy::WaitAlways => "the lock is kept",
            LeftoverPolicy::WaitUnlessFailed => "hold waits for it",
        };
        say!(
            "the command has ended, but it has left process {} running: {then}",
            process.id
        );
    }

    /// Reaps exited children, and records the command's exit status. Returns the reaper's children from before the call.
    fn reap(&mut self) -> Vec<u32> {
        let reaped = self.reaper.reap(self.processes.command());
        self.status = self.status.or(reaped.status);
        if reaped.has_lost_track {
            self.kill_on_exit.kill_now();
        }
        if self.status.is_some()
            && let Some(signal) = self.signal_for_leftovers.take()
        {
            self.processes.signal_all(signal);
        }
        reaped.children
    }
}

impl DelayedNotice {
    /// Returns true once, when the cause has lasted for `wait_max`. Call this repeatedly while the cause lasts.
    fn is_due(&mut self, wait_max: Duration) -> bool {
        let has_lasted = self.since.get_or_insert_with(Instant::now).elapsed() >= wait_max;
        has_lasted && !std::mem::replace(&mut self.is_shown, true)
    }
}

fn build_command(command: &[OsString], variables: Vec<(String, Option<String>)>) -> Command {
    let mut process = Command::new(&command[0]);
    process.args(&command[1..]);
    for (name, value) in variables {
        match value {
            Some(value) => process.env(name, value),
            None => process.env_remove(name),
        };
    }
    process
}

/// The error for a command that could not be started. If the program's name looks like an assignment or a whole
/// command line, it may contain a password, so only its start is shown.
fn start_error(program: &OsStr, error: &io::Error) -> HoldError {
    let program = program.to_string_lossy();
    let message = match program.split_once(|sign: char| sign == '=' || sign.is_whitespace()) {
        Some((start, _)) if !Path::new(&*program).exists() => {
            format!(
                "{start}…: {error}; hold starts no shell, so put a command line behind `sh -c`, or a variable behind `env`. \
                 In a job's file, put commas between the words of a list"
            )
        }
        _ if error.kind() == ErrorKind::NotFound && Path::new(&*program).is_file() => {
            match program.contains('/') {
                true => format!(
                    "{program}: the file is there, but its interpreter is not; check its #! line, and save it without CRLF"
                ),
                false => format!("{program}: {error}; for the file in the job's folder, write ./{program}"),
            }
        }
        _ => format!("{program}: {error}"),
    };
    match error.kind() {
        ErrorKind::NotFound => HoldError::new(127, message),
        _ => HoldError::new(126, message),
    }
}

fn exit_code_of_status(status: ExitStatus) -> u8 {
    match status.code() {
        Some(code) => u8::try_from(code).unwrap_or(u8::MAX),
        None => exit_code_of(status.signal().unwrap_or_default()),
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a parent such as sudo has to pass TERM on, before it gets KILL.
const SIGNAL_RELAY_TIMEOUT: Duration = Duration::from_secs(1);
const KILL_INTERVAL: Duration = Duration::from_millis(50);
