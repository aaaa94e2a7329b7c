//! The error type of all commands, with its exit code, and the functions that print a command's result.

use std::io::{ErrorKind, Write};
use std::ops::ControlFlow;
use std::process::ExitCode;

/// The error of a command: the text for standard error, and the exit code.
pub(super) struct CliError {
    code: u8,
    pub(super) message: String,
}

impl CliError {
    /// The command failed while it ran (exit code 1).
    pub(super) fn runtime(message: impl Into<String>) -> CliError {
        CliError {
            code: super::EXIT_FAILURE,
            message: message.into(),
        }
    }

    /// The configuration or the arguments are wrong (exit code 2).
    pub(super) fn usage(message: impl Into<String>) -> CliError {
        CliError {
            code: super::EXIT_USAGE,
            message: message.into(),
        }
    }

    /// Prints the message and returns the exit code.
    pub(super) fn report(&self) -> ExitCode {
        self::print_notice!("{}", self.message);
        ExitCode::from(self.code)
    }
}

/// Like `eprintln!`, but with [`print_to_stderr`].
macro_rules! print_notice {
    ($($text:tt)*) => { $crate::cli::error::print_to_stderr(&(format!($($text)*) + "\n")) };
}
pub(super) use print_notice;

/// Writes a text to standard error, if it can. A full disk or a closed pipe there must not stop a command half-way,
/// or change its exit code.
pub(super) fn print_to_stderr(text: &str) {
    drop(std::io::stderr().write_all(text.as_bytes()));
}

/// Writes a text and a line end to standard output. It is no error if the reader has closed the pipe, as
/// `head` does.
pub(super) fn print(text: &str) -> Result<(), CliError> {
    print_part(text).map(drop)
}

/// Like [`print()`], for one part of a longer output. Returns `Break` if the reader has closed the pipe.
pub(super) fn print_part(text: &str) -> Result<ControlFlow<()>, CliError> {
    match writeln!(std::io::stdout(), "{}", text.trim_end()) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(CliError::runtime(format!(
            "standard output can't be written: {error}"
        ))),
    }
}
