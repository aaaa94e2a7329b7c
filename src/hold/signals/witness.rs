//! Finds out whether a signal was sent to the whole process group of `fencegate hold`, or to `hold` alone. The kernel
//! doesn't report that.
//!
//! At a terminal, the job (the user's command) is in that group, so after `kill %1` it has the signal already. If
//! `hold` passed the signal on, a worker could take the second one as the order to drop its task. So `hold` keeps an
//! idle process in the group, the *witness*. Its signals are blocked and stay pending, where `/proc` shows them. The
//! kernel signals the newest member of a group first, so the witness has a signal before `hold` does.
//!
//! The witness is `cat`, and not a copy of this program, because `pkill fencegate` would signal that copy too.

use std::process::{Child, Command, Stdio};

use crate::hold::processes::{self, SignalSet};

pub(super) struct GroupSignalWitness {
    /// The idle process. `None` if `cat` could not be started.
    process: Option<Child>,
    /// The signals that earlier witness processes have received, and that `hold` has not yet read itself.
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
    pub(super) fn was_sent_to_group(&mut self, number: i32) -> bool {
        self.collect();
        self.unread.remove(number)
    }

    /// Drops the signals that only the witness has got, as from `killall cat`. Otherwise a later signal to `hold` alone
    /// would look like a signal to the group.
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
            // Pending signals can't be cleared from outside, so the witness is replaced.
            self.end();
            self.process = spawn();
        }
    }

    fn end(&mut self) {
        if let Some(mut child) = self.process.take() {
            let _may_have_ended = child.kill();
            let _is_reaped = child.wait();
            processes::set_excluded_child(None);
        }
    }
}

impl Drop for GroupSignalWitness {
    fn drop(&mut self) {
        self.end();
    }
}

/// Starts the witness. It inherits the blocked signals. If `hold` is killed, it exits at the end of its input.
fn spawn() -> Option<Child> {
    let mut command = Command::new("cat");
    command.stdin(Stdio::piped());
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let child = command.spawn().ok()?;
    processes::set_excluded_child(Some(child.id()));
    Some(child)
}
