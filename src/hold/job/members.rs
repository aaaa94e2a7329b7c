//! Which processes belong to the job, and how a signal reaches each of them once.
//!
//! `timeout` and shells with job control put their processes into other groups, but these belong to the job too.
//! Daemons, which have left the session, don't. Only a lost lock ends them as well. But a process in another session
//! whose parent still runs when a signal comes is a worker: it gets the signal, and is waited for.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use crate::hold::processes::{self, Process, own_group, own_session};
use crate::hold::signals::Signal;

pub(super) struct Members {
    /// The process of the command itself.
    command: i32,
    /// The process group of the command.
    group: i32,
    /// Otherwise the group is that of `hold` and its caller, and is never signalled as a whole.
    has_own_group: bool,
    /// The sessions whose processes belong to the job.
    sessions: Vec<i32>,
    includes_daemons: bool,
    /// Processes that get a signal when the leader of their group has ended. Until then the leader alone has
    /// got it: `timeout`, for example, passes signals on to its group itself.
    owed: Vec<(i32, i32)>,
}

impl Members {
    pub(super) fn new(command: i32, has_own_group: bool) -> Members {
        Members {
            command,
            group: if has_own_group { command } else { own_group() },
            has_own_group,
            sessions: vec![own_session()],
            includes_daemons: false,
            owed: Vec::new(),
        }
    }

    pub(super) fn command(&self) -> i32 {
        self.command
    }

    pub(super) fn running(&self) -> Vec<Process> {
        self.of_job(processes::descendants())
    }

    pub(super) fn daemon(&self) -> Option<i32> {
        let mut all = processes::descendants().into_iter();
        Some(all.find(|process| !self.sessions.contains(&process.session))?.id)
    }

    pub(super) fn include_daemons(&mut self) {
        self.includes_daemons = true;
    }

    pub(super) fn signal_command(&self, signal: Signal) {
        let has_got_it = |command: &Process| signal.has_reached_group && command.group == own_group();
        if processes::find(self.command).is_some_and(|command| !has_got_it(&command)) {
            send(self.command, signal.number);
        }
    }

    /// Signals the processes that the job has at this moment. Those that it starts later may be its way to clean up.
    pub(super) fn signal_all(&mut self, signal: Signal) {
        let all = match signal.number {
            libc::SIGKILL => processes::descendants(),
            _ => processes::descendants_without_inner_jobs(),
        };
        if signal.may_end() {
            self.adopt(&all);
        }
        let running = self.of_job(all);
        let (own, others): (Vec<&Process>, _) =
            running.iter().partition(|process| process.group == self.group);
        if self.has_own_group && !own.is_empty() {
            // This also reaches a process that is being started.
            send(-self.group, signal.number);
        } else if !signal.has_reached_group {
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

    /// Sends the signals that were held back, where the leader of the group has ended.
    pub(super) fn send_owed(&mut self, running: &[Process]) {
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

    /// Stops all processes, also those that don't obey the signal.
    pub(super) fn stop(&mut self, signal: Signal) {
        self.signal_all(signal);
        // An editor, for example, restores the terminal before it stops itself.
        let deadline = Instant::now() + OBEYED_WITHIN;
        while Instant::now() < deadline && !self.running().iter().all(|process| process.is_stopped) {
            std::thread::sleep(STOPPED_SOON);
        }
        stop_all();
    }

    /// A signal may end a parent. Its worker in another session would look like a daemon after that.
    pub(super) fn adopt_workers(&mut self) {
        self.adopt(&processes::descendants_without_inner_jobs());
    }

    fn adopt(&mut self, all: &[Process]) {
        let mut members = HashSet::new();
        for process in all {
            let is_known = self.sessions.contains(&process.session);
            if is_known || process.id == self.command || members.contains(&process.parent) {
                members.insert(process.id);
                self.sessions.extend((!is_known).then_some(process.session));
            }
        }
    }

    fn of_job(&self, mut running: Vec<Process>) -> Vec<Process> {
        running.retain(|process| self.includes_daemons || self.sessions.contains(&process.session));
        running
    }
}

pub(super) fn resume() {
    for process in processes::descendants() {
        send(process.id, libc::SIGCONT);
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

/// Whether another running process leads the group of this one.
fn is_led(process: &Process, running: &[Process]) -> bool {
    process.group != process.id && running.iter().any(|other| other.id == process.group)
}

const OBEYED_WITHIN: Duration = Duration::from_millis(200);
const STOPPED_SOON: Duration = Duration::from_millis(10);
