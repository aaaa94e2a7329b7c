//! The job that runs under the lock: the command, and every process that it has started.
//!
//! The command leads a process group of its own. At a terminal it stays in the group of this process, so that
//! Ctrl-C, Ctrl-Z and pipelines work as without a lock. `timeout` and shells with job control put their
//! processes into other groups, but these belong to the job too. Daemons, which have left the session, are
//! not waited for. Only a lost lock ends them as well. But a process in another session whose parent still
//! runs when a signal comes is a worker: it gets the signal, and is waited for.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use rustix::process::{self as system, Pid, WaitOptions};
use rustix::stdio::stdin;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout_at};

use super::Stop;
use super::kill_on_exit::KillOnExit;
use super::processes::{self, Process};
use super::say::say;
use super::signals::{self, Signal, exit_code_of};
use crate::locks;

/// The command and the processes that it has started.
pub(super) struct Job {
    /// The process of the command itself.
    command: i32,
    /// How the command has ended.
    status: Option<ExitStatus>,
    /// The process group of the command.
    group: i32,
    /// Processes that get a signal when the leader of their group has ended. Until then the leader alone has
    /// got it: `timeout`, for example, passes signals on to its group itself.
    owed: Vec<(i32, i32)>,
    was_asked_to_end: bool,
    was_told_to_stop: bool,
    /// The sessions whose processes belong to the job.
    sessions: Vec<i32>,
    includes_daemons: bool,
    has_told_of_rest: bool,
    /// The settings that the terminal had before the command, if there is a terminal.
    terminal: Option<Termios>,
    /// Receives a signal when a child process has ended.
    children: unix::Signal,
    _kill_on_exit: KillOnExit,
}

/// The processes that outlive the command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rest {
    KeepsLock,
    /// They are not waited for after a crash: they could keep the term of a dead service for ever.
    FailsToo,
}

impl Job {
    /// Starts the command with these variables and those of this process. A variable without a value is removed.
    pub(super) fn start(
        command: &[OsString],
        variables: Vec<(String, Option<String>)>,
        spawn: impl FnOnce(Command) -> io::Result<Child>,
    ) -> Result<Job, Stop> {
        let children = signal(SignalKind::child())
            .map_err(|error| Stop::failed(format!("signals can't be received: {error}")))?;
        // A process whose parent has ended becomes a child of this process, which can still find it then.
        let own_id = system::getpid();
        let _since_linux_3_4 = system::set_child_subreaper(Some(own_id));
        let mut process = Command::new(&command[0]);
        process.args(&command[1..]);
        for (name, value) in variables {
            match value {
                Some(value) => process.env(name, value),
                None => process.env_remove(name),
            };
        }
        let terminal = terminal_settings();
        if terminal.is_none() {
            process.process_group(0);
        }
        // SAFETY: the function makes only system calls that are allowed between fork and exec.
        unsafe {
            process.pre_exec(|| {
                signals::reset();
                Ok(())
            })
        };
        let kill_on_exit = KillOnExit::add_to(&mut process)
            .map_err(|error| Stop::failed(format!("no pipe can be opened: {error}")))?;
        let child = spawn(process).map_err(|error| {
            let exit_code = match error.kind() {
                ErrorKind::NotFound => 127,
                _ => 126,
            };
            Stop::new(exit_code, not_started(&command[0], &error))
        })?;
        let command = child.id().cast_signed();
        Ok(Job {
            command,
            status: None,
            group: match terminal {
                Some(_) => own_group(),
                None => command,
            },
            owed: Vec::new(),
            was_asked_to_end: false,
            was_told_to_stop: false,
            sessions: vec![own_session()],
            includes_daemons: false,
            has_told_of_rest: false,
            terminal,
            children,
            _kill_on_exit: kill_on_exit,
        })
    }

    /// Passes a signal on, once, to the processes that the job has at this moment. Those that it starts later
    /// may be its way to clean up.
    pub(super) fn signal(&mut self, signal: Signal) {
        self.was_asked_to_end |= signal.asks_to_end();
        self.was_told_to_stop |= matches!(signal.number, libc::SIGTERM | libc::SIGINT);
        let running = match signal.number {
            libc::SIGKILL => self.running(),
            _ => {
                let all = processes::descendants_without_inner_jobs();
                if !signal.stops() {
                    self.adopt_workers(&all);
                }
                self.of_job(all)
            }
        };
        let (own, others): (Vec<&Process>, _) =
            running.iter().partition(|process| process.group == self.group);
        if self.terminal.is_none() && !own.is_empty() {
            // This also reaches a process that is being started.
            send(-self.group, signal.number);
        } else if !signal.is_from_terminal {
            for process in own {
                send(process.id, signal.number);
            }
        }
        for process in others {
            match signal.asks_to_end() && is_led(process, &running) {
                true => self.owed.push((process.id, signal.number)),
                false => send(process.id, signal.number),
            }
        }
    }

    /// Stops the whole job, and then this process. Returns when this process goes on; the job is still
    /// stopped then.
    pub(super) fn pause(&mut self, signal: Signal) {
        signals::obey(signal.number, || {
            self.signal(signal);
            // An editor, for example, restores the terminal before it stops itself.
            let deadline = Instant::now() + LOOK_AGAIN;
            while Instant::now() < deadline && !self.running().iter().all(|process| process.is_stopped) {
                std::thread::sleep(STOPPED_SOON);
            }
            stop_all();
        });
    }

    /// Lets the job go on after [`Job::pause`].
    pub(super) fn resume() {
        for process in processes::descendants() {
            send(process.id, libc::SIGCONT);
        }
    }

    /// A process that has left the job's sessions, and still runs.
    pub(super) fn daemon(&self) -> Option<i32> {
        let mut all = processes::descendants().into_iter();
        Some(all.find(|process| !self.sessions.contains(&process.session))?.id)
    }

    /// Whether the job has got TERM, or a similar signal.
    pub(super) fn was_asked_to_end(&self) -> bool {
        self.was_asked_to_end
    }

    /// Whether the job has got TERM or INT. A service outlives HUP, and some outlive QUIT.
    pub(super) fn was_told_to_stop(&self) -> bool {
        self.was_told_to_stop
    }

    /// Waits until the whole job has ended, and returns the exit code of the command.
    pub(super) async fn ended(&mut self) -> u8 {
        self.wait(Rest::KeepsLock).await
    }

    /// As [`Job::ended`], but `rest` says what the processes mean that the command leaves behind.
    pub(super) async fn wait(&mut self, rest: Rest) -> u8 {
        loop {
            let children = self.reap();
            let running = self.running();
            self.send_owed(&running);
            match (self.status, running.first()) {
                // A process may have started another one and ended while the lists were read. The other one
                // is a new child then.
                (Some(status), None)
                    if processes::can_list() && own_children().iter().all(|id| children.contains(id)) =>
                {
                    return code_of(status);
                }
                (Some(status), Some(_))
                    if rest == Rest::FailsToo && !status.success() && !self.was_told_to_stop =>
                {
                    return code_of(status);
                }
                (Some(_), Some(process)) => self.tell_of_rest(process.id, rest),
                _ => {}
            }
            tokio::select! {
                _ = self.children.recv() => {}
                () = sleep(LOOK_AGAIN) => {}
            }
        }
    }

    /// Ends the whole job, with its daemons: sends TERM now, and KILL after `grace`.
    pub(super) async fn end(&mut self, grace: Duration) {
        self.includes_daemons = true;
        let (signal, mut deadline) = match grace {
            Duration::ZERO => (libc::SIGKILL, Instant::now()),
            _ => (libc::SIGTERM, Instant::now() + grace),
        };
        self.was_asked_to_end = true;
        self.signal(Signal::own(signal));
        while timeout_at(deadline, self.ended()).await.is_err() {
            // This is repeated, because a process may have started another one before it was killed.
            self.signal(Signal::own(libc::SIGKILL));
            deadline = Instant::now() + KILL_AGAIN;
        }
        if let Some(settings) = self.terminal.as_ref().filter(|_| is_in_foreground()) {
            // A command that was killed could not restore them itself.
            let _terminal_may_be_gone = tcsetattr(stdin(), OptionalActions::Drain, settings);
        }
    }

    /// Sends the signals that were held back, where the leader of the group has ended.
    fn send_owed(&mut self, running: &[Process]) {
        // The list may lack a process whose parent has just ended, so each one is looked up.
        self.owed.retain(|&(id, signal)| match processes::find(id) {
            Some(process) if is_led(&process, running) => true,
            Some(_) => {
                send(id, signal);
                false
            }
            None => false,
        });
    }

    /// Says once that the command has ended and others of its processes still run.
    fn tell_of_rest(&mut self, id: i32, rest: Rest) {
        if self.was_asked_to_end || std::mem::replace(&mut self.has_told_of_rest, true) {
            return;
        }
        let then = match rest {
            Rest::KeepsLock => "the lock is kept",
            Rest::FailsToo => "hold waits for it",
        };
        say!("the command has ended, but it has left process {id} running: {then}");
    }

    /// Frees the entries of child processes that have ended: the command, and processes whose parents have
    /// ended. Returns all children.
    fn reap(&mut self) -> Vec<u32> {
        let children = own_children();
        for &child in &children {
            let Some(id) = Pid::from_raw(child.cast_signed()).filter(|_| !locks::is_asked(child)) else {
                continue;
            };
            if let Ok(Some((_, status))) = system::waitpid(Some(id), WaitOptions::NOHANG)
                && child.cast_signed() == self.command
            {
                self.status = Some(ExitStatus::from_raw(status.as_raw()));
            }
        }
        children
    }

    fn running(&self) -> Vec<Process> {
        self.of_job(processes::descendants())
    }

    fn of_job(&self, mut running: Vec<Process>) -> Vec<Process> {
        running.retain(|process| self.includes_daemons || self.sessions.contains(&process.session));
        running
    }

    /// The signal may end a parent. Its worker in another session would look like a daemon after that.
    fn adopt_workers(&mut self, all: &[Process]) {
        let mut members = HashSet::new();
        for process in all {
            let is_known = self.sessions.contains(&process.session);
            if is_known || process.id == self.command || members.contains(&process.parent) {
                members.insert(process.id);
                self.sessions.extend((!is_known).then_some(process.session));
            }
        }
    }
}

/// An assignment or a whole command line in the place of the program may have a password, so only its start is shown.
fn not_started(program: &OsStr, error: &io::Error) -> String {
    let program = program.to_string_lossy();
    match program.split_once(|sign: char| sign == '=' || sign.is_whitespace()) {
        Some((start, _)) if !Path::new(&*program).exists() => {
            format!(
                "{start}…: {error}; hold starts no shell, so put a command line behind `sh -c`, or a variable behind `env`"
            )
        }
        _ => format!("{program}: {error}"),
    }
}

fn code_of(status: ExitStatus) -> u8 {
    match status.code() {
        Some(code) => u8::try_from(code).unwrap_or(u8::MAX),
        None => exit_code_of(status.signal().unwrap_or_default()),
    }
}

/// Sends a signal to a process, or to the group `-id`. This uses libc, because rustix sends no real-time signals.
fn send(id: i32, signal: i32) {
    // SAFETY: no memory is involved. The process ran a moment ago, and the kernel does not reuse its id so soon.
    unsafe {
        libc::kill(id, signal);
        if matches!(signal, libc::SIGTERM | libc::SIGHUP) {
            // A stopped process would get the signal only when it goes on.
            libc::kill(id, libc::SIGCONT);
        }
    }
}

/// Sends STOP to all processes below this one, also to those that are started meanwhile.
fn stop_all() {
    let mut told = HashSet::new();
    loop {
        let mut new = processes::descendants();
        new.retain(|process| told.insert(process.id));
        if new.is_empty() {
            return;
        }
        for process in new {
            send(process.id, libc::SIGSTOP);
        }
    }
}

/// Whether another running process leads the group of this one.
fn is_led(process: &Process, running: &[Process]) -> bool {
    process.group != process.id && running.iter().any(|other| other.id == process.group)
}

fn own_children() -> Vec<u32> {
    processes::children(std::process::id())
}

/// Whether this process is in the foreground of the terminal that it reads from.
pub(super) fn is_in_foreground() -> bool {
    // SAFETY: no memory is involved.
    unsafe { libc::tcgetpgrp(0) == own_group() }
}

/// The settings of this session's terminal, if this process reads from it. That also counts in the
/// background, because the shell may bring the process to the foreground.
fn terminal_settings() -> Option<Termios> {
    // SAFETY: no memory is involved.
    let is_own = unsafe { libc::tcgetsid(0) } == own_session();
    tcgetattr(stdin()).ok().filter(|_| is_own)
}

/// In a container, a group or session whose leader is outside has the id 0. rustix's ids can't be 0, so all
/// questions for groups and sessions use libc.
fn own_group() -> i32 {
    // SAFETY: no memory is involved.
    unsafe { libc::getpgrp() }
}

fn own_session() -> i32 {
    // SAFETY: no memory is involved.
    unsafe { libc::getsid(0) }
}

const LOOK_AGAIN: Duration = Duration::from_millis(200);
const STOPPED_SOON: Duration = Duration::from_millis(10);
const KILL_AGAIN: Duration = Duration::from_millis(50);
