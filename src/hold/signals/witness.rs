//! Tells a signal to the process group of `hold` from a signal to `hold` alone. The kernel doesn't say which it was.
//!
//! At a terminal the job is in that group, so after `kill %1` it has its signal already. A worker would take a second
//! one for the order to drop its task. So `hold` keeps an idle process in the group, in which the signals are blocked
//! and stay pending. The kernel signals the newest member of a group first, so that process has a signal before `hold`.
//!
//! It is `cat`, and no copy of this program, which `pkill fencegate` would hit too.

use std::process::{Child, Command, Stdio};

use crate::hold::processes::{self, SignalSet};

pub(super) struct GroupSignalWitness {
    /// `None` if there is no `cat`.
    process: Option<Child>,
    /// What earlier processes have got, and `hold` has not yet read.
    unread: SignalSet,
}

impl GroupSignalWitness {
    pub(super) fn start() -> GroupSignalWitness {
        GroupSignalWitness {
            process: spawn(),
            unread: SignalSet::default(),
        }
    }

    /// Whether the signal that `hold` has just read went to the whole group.
    pub(super) fn has_got(&mut self, number: i32) -> bool {
        self.collect();
        self.unread.remove(number)
    }

    /// Drops the signals that only the idle process has got, as from `killall cat`. They would swallow later ones.
    pub(super) fn forget_strays(&mut self) {
        self.collect();
        if processes::pending(std::process::id().cast_signed()) == SignalSet::default() {
            self.unread = SignalSet::default();
        }
    }

    fn collect(&mut self) {
        let pending = self
            .process
            .as_ref()
            .map(|child| processes::pending(child.id().cast_signed()));
        if let Some(pending) = pending.filter(|pending| *pending != SignalSet::default()) {
            self.unread.add(pending);
            // Only a new process has no pending signal.
            self.end();
            self.process = spawn();
        }
    }

    fn end(&mut self) {
        if let Some(mut child) = self.process.take() {
            let _may_have_ended = child.kill();
            let _is_reaped = child.wait();
            processes::leave_out(None);
        }
    }
}

impl Drop for GroupSignalWitness {
    fn drop(&mut self) {
        self.end();
    }
}

/// It inherits the blocked signals. If `hold` is killed, it ends with its input.
fn spawn() -> Option<Child> {
    let mut command = Command::new("cat");
    command.stdin(Stdio::piped());
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let child = command.spawn().ok()?;
    processes::leave_out(Some(child.id()));
    Some(child)
}
