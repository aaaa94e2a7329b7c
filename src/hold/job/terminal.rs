//! The controlling terminal. A job can use it although its standard input is a file, as for a password.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use rustix::fs::{Mode, OFlags, open};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::hold::processes::{own_group, own_session};

pub(super) struct ControllingTerminal {
    file: OwnedFd,
    /// As they were before the command.
    settings: Termios,
}

impl ControllingTerminal {
    /// The terminal of this session. It also counts in the background, because the shell may bring `hold` to the
    /// foreground.
    pub(super) fn open() -> Option<ControllingTerminal> {
        let flags = OFlags::RDONLY | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        // A chroot may lack that file.
        let file =
            open("/dev/tty", flags, Mode::empty()).or_else(|_| io::stdin().as_fd().try_clone_to_owned());
        let file = file.ok()?;
        // SAFETY: no memory is involved.
        let is_own = unsafe { libc::tcgetsid(file.as_raw_fd()) } == own_session();
        let settings = tcgetattr(&file).ok().filter(|_| is_own)?;
        Some(ControllingTerminal { file, settings })
    }

    /// In the background, the settings are those of another program.
    pub(super) fn restore(&self) {
        // SAFETY: no memory is involved.
        if unsafe { libc::tcgetpgrp(self.file.as_raw_fd()) } == own_group() {
            // This doesn't wait for the output, which Ctrl-S may have stopped.
            let _terminal_may_be_gone = tcsetattr(&self.file, OptionalActions::Now, &self.settings);
        }
    }
}
