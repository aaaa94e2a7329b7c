//! The job that runs under the lock: the command, and every process that it has started.
//!
//! The command leads a process group of its own. At a terminal it stays in the group of this process, so that
//! Ctrl-C, Ctrl-Z and pipelines work as without a lock. `timeout` and shells with job control put their
//! processes into other groups, but these belong to the job too. Daemons, which have left the session, are
//! not waited for. Only a lost lock ends them as well.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout_at};

use super::Stop;
use super::processes::{self, Process};
use super::say::say;
use super::signals::exit_code_of;
use crate::locks;

/// The command and the processes that it has started.
pub(super) struct Job {
    /// The process of the command itself.
    command: i32,
    /// How the command has ended.
    status: Option<ExitStatus>,
    /// The process group of the command.
    group: i32,
    /// The signal to pass on, and the processes that have got it.
    signal: Option<(i32, Vec<i32>)>,
    includes_daemons: bool,
    has_told_of_rest: bool,
    /// The settings that the terminal had before the command, if there is a terminal.
    terminal: Option<libc::termios>,
    /// Receives a signal when a child process has ended.
    children: Signal,
}

impl Job {
    /// Starts the command with these variables and those of this process.
    pub(super) fn start(command: &[OsString], variables: Vec<(String, String)>) -> Result<Job, Stop> {
        let children = signal(SignalKind::child())
            .map_err(|error| Stop::failed(format!("signals can't be received: {error}")))?;
        // A process whose parent has ended becomes a child of this process, which can still find it then.
        // SAFETY: no memory is involved.
        unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1) };
        let own_id = std::process::id();
        let mut process = Command::new(&command[0]);
        process.args(&command[1..]).envs(variables);
        let terminal = terminal_settings();
        if terminal.is_none() {
            process.process_group(0);
        }
        // SAFETY: the function makes only system calls that are allowed between fork and exec.
        unsafe { process.pre_exec(move || prepare_command(own_id)) };
        let child = process.spawn().map_err(|error| {
            let exit_code = match error.kind() {
                ErrorKind::NotFound => 127,
                _ => 126,
            };
            Stop::new(exit_code, format!("{}: {error}", command[0].display()))
        })?;
        let command = child.id().cast_signed();
        Ok(Job {
            command,
            status: None,
            group: match terminal {
                // SAFETY: no memory is involved.
                Some(_) => unsafe { libc::getpgrp() },
                None => command,
            },
            signal: None,
            includes_daemons: false,
            has_told_of_rest: false,
            terminal,
            children,
        })
    }

    /// Passes a signal on to the whole job. [`Job::ended`] sends it, once to each process.
    pub(super) fn signal(&mut self, signal: i32) {
        let is_from_terminal =
            matches!(signal, libc::SIGINT | libc::SIGQUIT) && self.terminal.is_some() && is_in_foreground();
        // The terminal has sent such a signal to the job already.
        if !is_from_terminal {
            self.signal = Some((signal, Vec::new()));
        }
    }

    /// Waits until the whole job has ended, and returns the exit code of the command.
    pub(super) async fn ended(&mut self) -> u8 {
        loop {
            let children = self.reap();
            let running = self.running();
            self.send_signal(&running);
            match (self.status, running.first()) {
                // A process may have started another one and ended while the lists were read. The other one
                // is a new child then.
                (Some(status), None) if own_children().iter().all(|id| children.contains(id)) => {
                    return match status.code() {
                        Some(code) => u8::try_from(code).unwrap_or(u8::MAX),
                        None => exit_code_of(status.signal().unwrap_or_default()),
                    };
                }
                (Some(_), Some(process)) => self.tell_of_rest(process.id),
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
        self.signal(signal);
        while timeout_at(deadline, self.ended()).await.is_err() {
            // This is repeated, because a process may have started another one before it was killed.
            self.signal(libc::SIGKILL);
            deadline = Instant::now() + KILL_AGAIN;
        }
        if let Some(settings) = &self.terminal {
            // A command that was killed could not restore them itself.
            // SAFETY: the settings live through the call.
            unsafe { libc::tcsetattr(0, libc::TCSADRAIN, settings) };
        }
    }

    /// Sends the signal to the processes that have not got it yet. While the leader of another group runs, it
    /// alone gets the signal: `timeout`, for example, passes signals on to its group itself.
    fn send_signal(&mut self, running: &[Process]) {
        let Some((signal, told)) = &mut self.signal else {
            return;
        };
        for process in running {
            let is_led = process.group != self.group
                && process.group != process.id
                && running.iter().any(|other| other.id == process.group);
            if told.contains(&process.id) || is_led && *signal != libc::SIGKILL {
                continue;
            }
            told.push(process.id);
            // SAFETY: no memory is involved. The process ran a moment ago, and the kernel does not reuse its
            // id so soon.
            unsafe {
                libc::kill(process.id, *signal);
                if matches!(*signal, libc::SIGTERM | libc::SIGHUP) {
                    // A stopped process would get the signal only when it goes on.
                    libc::kill(process.id, libc::SIGCONT);
                }
            }
        }
    }

    /// Says once that the command has ended and others of its processes still run.
    fn tell_of_rest(&mut self, id: i32) {
        if self.signal.is_some() || std::mem::replace(&mut self.has_told_of_rest, true) {
            return;
        }
        say!("the command has ended, but it has left process {id} running: the lock is kept");
    }

    /// Frees the entries of child processes that have ended: the command, and processes whose parents have
    /// ended. Returns all children.
    fn reap(&mut self) -> Vec<u32> {
        let children = own_children();
        for &child in &children {
            if child == locks::asked() {
                continue;
            }
            let mut status = 0;
            // SAFETY: `status` outlives the call.
            let ended = unsafe { libc::waitpid(child.cast_signed(), &raw mut status, libc::WNOHANG) };
            if ended == self.command {
                self.status = Some(ExitStatus::from_raw(status));
            }
        }
        children
    }

    fn running(&self) -> Vec<Process> {
        // SAFETY: no memory is involved.
        let session = unsafe { libc::getsid(0) };
        let mut running = processes::descendants();
        running.retain(|process| self.includes_daemons || process.session == session);
        running
    }
}

fn own_children() -> Vec<u32> {
    processes::children(std::process::id())
}

/// Runs in the new process, before the command replaces this program.
fn prepare_command(parent: u32) -> io::Result<()> {
    // SAFETY: no memory is involved.
    let present_parent = unsafe {
        // fencegate ignores this signal, and the command would inherit that.
        libc::signal(libc::SIGXFSZ, libc::SIG_DFL);
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        libc::getppid()
    };
    // If the parent had ended before the call of `prctl`, nothing would kill the command.
    match present_parent.cast_unsigned() == parent {
        true => Ok(()),
        false => Err(ErrorKind::NotConnected.into()),
    }
}

/// Whether this process is in the foreground of the terminal that it reads from.
pub(super) fn is_in_foreground() -> bool {
    // SAFETY: no memory is involved.
    unsafe { libc::tcgetpgrp(0) == libc::getpgrp() }
}

/// The settings of this session's terminal, if this process reads from it. That also counts in the
/// background, because the shell may bring the process to the foreground.
fn terminal_settings() -> Option<libc::termios> {
    // SAFETY: all zeros is a valid `termios`, and the call only fills it.
    unsafe {
        let mut settings: libc::termios = std::mem::zeroed();
        let is_own = libc::tcgetsid(0) == libc::getsid(0);
        (is_own && libc::tcgetattr(0, &raw mut settings) == 0).then_some(settings)
    }
}

const LOOK_AGAIN: Duration = Duration::from_millis(200);
const KILL_AGAIN: Duration = Duration::from_millis(50);
