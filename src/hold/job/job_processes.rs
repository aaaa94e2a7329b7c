//! Decides which processes belong to the job (the user's command that `fencegate hold` runs under a lock), and delivers
//! a signal to each of them exactly once. "Session" means a session of processes, as in setsid(2).
//!
//! - All descendants in the session of `hold` belong to the job, even if `timeout` or a shell with job control has put
//!   them into another process group.
//! - A *daemon* has left the session, and doesn't belong to the job. It is terminated only if the lock is lost.
//! - A *worker* is in another session, but its parent still runs, as under `su -c`. It dies with `hold`. When a signal
//!   comes, the worker gets it too, and belongs to the job from then on.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use crate::hold::processes::{self, ProcessInfo, own_group, own_session};
use crate::hold::signals::JobSignal;

pub(super) struct JobProcesses {
    /// The process of the command itself.
    command: i32,
    /// The process group of the command.
    group: i32,
    /// If false, the group is shared with `hold` and its caller, and is never signalled as a whole.
    has_own_group: bool,
    /// The sessions whose processes belong to the job.
    sessions: HashSet<i32>,
    /// The sessions of workers, each with the time when a scan first found no worker in it.
    workers: HashMap<i32, Option<Instant>>,
    includes_daemons: bool,
    /// Pairs of a process id and a signal. The process gets the signal when the leader of its group has exited. Until
    /// then only the leader has got the signal, because a leader such as `timeout` passes it on to its group itself.
    deferred_signals: Vec<(i32, i32)>,
}

pub(super) struct ProcessScan {
    pub(super) running: Vec<ProcessInfo>,
    /// The workers in other sessions, which don't belong to the job yet.
    pub(super) workers: Vec<ProcessInfo>,
}

impl JobProcesses {
    pub(super) fn new(command: i32, has_own_group: bool) -> JobProcesses {
        JobProcesses {
            command,
            group: if has_own_group { command } else { own_group() },
            has_own_group,
            sessions: HashSet::from([own_session()]),
            workers: HashMap::new(),
            includes_daemons: false,
            deferred_signals: Vec::new(),
        }
    }

    pub(super) fn command(&self) -> i32 {
        self.command
    }

    /// Lists the job's running processes and its workers, and records the workers' sessions.
    pub(super) fn scan(&mut self) -> ProcessScan {
        let all = processes::descendants();
        let workers = self.sessions_of_workers(&all);
        let now = Instant::now();
        self.workers
            .retain(|_, missed| now - *missed.get_or_insert(now) < WORKER_MEMORY);
        self.workers
            .extend(workers.iter().map(|session| (*session, None)));
        let (running, mut others): (Vec<_>, Vec<_>) = all.into_iter().partition(|process| self.has(process));
        others.retain(|process| workers.contains(&process.session));
        ProcessScan {
            running,
            workers: others,
        }
    }

    fn running(&self) -> Vec<ProcessInfo> {
        self.filter_job_processes(processes::descendants())
    }

    pub(super) fn daemon(&self) -> Option<i32> {
        let mut all = processes::descendants().into_iter();
        Some(all.find(|process| !self.sessions.contains(&process.session))?.id)
    }

    pub(super) fn include_daemons(&mut self) {
        self.includes_daemons = true;
    }

    pub(super) fn signal_command(&self, signal: JobSignal) {
        let has_got_it = |command: &ProcessInfo| signal.has_reached_group && command.group == own_group();
        if processes::find(self.command).is_some_and(|command| !has_got_it(&command)) {
            send(self.command, signal.number);
        }
    }

    /// Signals the processes that the job has at this moment. Later ones are spared, because they may do its clean-up.
    pub(super) fn signal_all(&mut self, signal: JobSignal) {
        let all = match signal.number {
            libc::SIGKILL => processes::descendants(),
            _ => processes::descendants_without_inner_jobs(),
        };
        if signal.may_terminate() {
            self.adopt(&all);
        }
        let running = self.filter_job_processes(all);
        let (own, others): (Vec<&ProcessInfo>, _) =
            running.iter().partition(|process| process.group == self.group);
        if self.has_own_group && !own.is_empty() {
            // A signal to the group also reaches a process that is just being forked.
            send(-self.group, signal.number);
        } else if !signal.has_reached_group {
            for process in own {
                send(process.id, signal.number);
            }
        }
        for process in others {
            match signal.asks_to_end() && has_running_leader(process, &running) {
                true => self.deferred_signals.push((process.id, signal.number)),
                false => send(process.id, signal.number),
            }
        }
    }

    /// Kills the job, but sends TERM instead to each parent of a process that `hold` may not signal. sudo passes
    /// TERM on, whereas KILL would leave its command running. If there is no such parent, this does nothing and
    /// returns false.
    pub(super) fn kill_through_parents(&self) -> bool {
        let running = self.running();
        let (own, foreign): (Vec<&ProcessInfo>, Vec<_>) =
            running.iter().partition(|process| may_signal(process.id));
        let is_parent = |process: &ProcessInfo| foreign.iter().any(|other| other.parent == process.id);
        if !own.iter().any(|process| is_parent(process)) {
            return false;
        }
        for process in own {
            send(
                process.id,
                if is_parent(process) {
                    libc::SIGTERM
                } else {
                    libc::SIGKILL
                },
            );
        }
        true
    }

    /// Sends each deferred signal whose process no longer has a running group leader.
    pub(super) fn send_deferred(&mut self, running: &[ProcessInfo]) {
        // The list may lack a process whose parent has just ended, so each one is looked up.
        self.deferred_signals
            .retain(|&(id, signal)| match processes::find(id) {
                Some(process) if has_running_leader(&process, running) => true,
                Some(_) => {
                    send(id, signal);
                    false
                }
                None => false,
            });
    }

    /// Suspends all processes. They get `signal` first, and STOP after a short time.
    pub(super) fn stop(&mut self, signal: JobSignal) {
        self.signal_all(signal);
        // Give them time to suspend themselves. An editor, for example, restores the terminal first.
        let deadline = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < deadline && !self.running().iter().all(|process| process.is_stopped) {
            std::thread::sleep(STOP_POLL_INTERVAL);
        }
        stop_all();
    }

    /// Makes the current workers part of the job. If a signal ended a worker's parent first, the worker would look
    /// like a daemon.
    pub(super) fn adopt_workers(&mut self) {
        self.adopt(&processes::descendants_without_inner_jobs());
    }

    fn adopt(&mut self, all: &[ProcessInfo]) {
        let mut new = self.sessions_of_workers(all);
        new.extend(self.workers.drain().map(|(session, _)| session));
        self.sessions.extend(new);
    }

    fn sessions_of_workers(&self, all: &[ProcessInfo]) -> HashSet<i32> {
        let mut members = HashSet::new();
        let mut sessions = HashSet::new();
        for process in all {
            let is_known = self.sessions.contains(&process.session);
            if is_known || process.id == self.command || members.contains(&process.parent) {
                members.insert(process.id);
                sessions.extend((!is_known).then_some(process.session));
            }
        }
        sessions
    }

    fn filter_job_processes(&self, mut running: Vec<ProcessInfo>) -> Vec<ProcessInfo> {
        running.retain(|process| self.has(process));
        running
    }

    fn has(&self, process: &ProcessInfo) -> bool {
        self.includes_daemons || self.sessions.contains(&process.session)
    }
}

pub(super) fn resume() {
    for process in processes::descendants() {
        send(process.id, libc::SIGCONT);
    }
}

/// Sends STOP to all processes below this one, also to those that are started meanwhile.
fn stop_all() {
    let mut signalled = HashSet::new();
    loop {
        let mut new = processes::descendants();
        new.retain(|process| signalled.insert(process.id));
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
            // A suspended process would handle the signal only when it continues.
            libc::kill(id, libc::SIGCONT);
        }
    }
}

fn may_signal(id: i32) -> bool {
    Pid::from_raw(id).is_none_or(|id| test_kill_process(id) != Err(Errno::PERM))
}

/// Whether another running process leads the group of this one.
fn has_running_leader(process: &ProcessInfo, running: &[ProcessInfo]) -> bool {
    process.group != process.id && running.iter().any(|other| other.id == process.group)
}

/// How long a session still counts as a worker's, after `hold` has seen the end of the worker's parent. Ctrl-C reaches
/// that parent directly, and it may exit before `hold` has read the signal.
const WORKER_MEMORY: Duration = Duration::from_millis(300);
const STOP_TIMEOUT: Duration = Duration::from_millis(200);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
