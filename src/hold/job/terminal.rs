//! Saves the settings of the controlling terminal before `fencegate hold` starts its job (the user's command), and
//! restores them if `hold` had to kill the job. A job can use the terminal even if its standard input is a file, for
//! example to prompt for a password.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use rustix::fs::{Mode, OFlags, open};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::hold::processes::{own_group, own_session};

pub(super) struct ControllingTerminal {
    file: OwnedFd,
    /// The terminal's settings from before the command started.
    settings: Termios,
}

impl ControllingTerminal {
    /// Opens the controlling terminal, if there is one. That includes a `hold` in the background, because the shell may
    /// bring it to the foreground later.
    pub(super) fn open() -> Option<ControllingTerminal> {
        let flags = OFlags::RDONLY | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        // A chroot may lack /dev/tty, so standard input is the fallback.
        let file =
            open("/dev/tty", flags, Mode::empty()).or_else(|_| io::stdin().as_fd().try_clone_to_owned());
        let file = file.ok()?;
        // SAFETY: no memory is involved.
        let is_own = unsafe { libc::tcgetsid(file.as_raw_fd()) } == own_session();
        let settings = tcgetattr(&file).ok().filter(|_| is_own)?;
        Some(ControllingTerminal { file, settings })
    }

    /// Restores the saved settings, if `hold` is in the foreground. Otherwise the settings belong to another program.
    pub(super) fn restore(&self) {
        // SAFETY: no memory is involved.
        if unsafe { libc::tcgetpgrp(self.file.as_raw_fd()) } == own_group() {
            // `Now` doesn't wait for pending output, which Ctrl-S may have stopped.
            let _terminal_may_be_gone = tcsetattr(&self.file, OptionalActions::Now, &self.settings);
        }
    }
}
