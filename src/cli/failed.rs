//! The error of a verb, and how a verb prints its result.

use std::io::{ErrorKind, Write};
use std::ops::ControlFlow;
use std::process::ExitCode;

/// Why a verb failed: the text for standard error, and the exit code.
pub(super) struct Failed {
    code: u8,
    pub(super) message: String,
}

impl Failed {
    /// The verb failed while it ran.
    pub(super) fn now(message: impl Into<String>) -> Failed {
        Failed {
            code: super::FAILED,
            message: message.into(),
        }
    }

    /// The configuration or the arguments are wrong.
    pub(super) fn wrong(message: impl Into<String>) -> Failed {
        Failed {
            code: super::WRONG,
            message: message.into(),
        }
    }

    /// Prints the message and returns the exit code.
    pub(super) fn report(&self) -> ExitCode {
        eprintln!("{}", self.message);
        ExitCode::from(self.code)
    }
}

/// Writes a text and a line end to standard output. It is no error if the reader has closed the pipe, as
/// `head` does.
pub(super) fn print(text: &str) -> Result<(), Failed> {
    print_part(text).map(drop)
}

/// As [`print`], for output that goes on. It breaks if the reader has closed the pipe.
pub(super) fn print_part(text: &str) -> Result<ControlFlow<()>, Failed> {
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(Failed::now(format!("standard output can't be written: {error}"))),
    }
}
