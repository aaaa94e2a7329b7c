//! The problems or the warnings of one configuration while they are collected. Their number and their length
//! are limited: through aliases, one mistake can appear a million times.

use super::problem::{ConfigProblem, FilePosition};

/// Messages with their places. It keeps the first `MAX` of them.
#[derive(Debug, Default)]
pub(super) struct Diagnostics<const MAX: usize> {
    kept: Vec<(FilePosition, String)>,
    /// Whether there may be more than those that are kept.
    is_truncated: bool,
}

/// The problems.
pub(super) type ErrorDiagnostics = Diagnostics<100>;
/// The warnings.
pub(super) type WarningDiagnostics = Diagnostics<1000>;

impl<const MAX: usize> Diagnostics<MAX> {
    pub(super) fn add(&mut self, at: FilePosition, message: String) {
        match self.kept.len() < MAX {
            true => self.kept.push((at, shortened(message))),
            false => self.is_truncated = true,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Whether the rest of the file is no longer read. Then there is at least one message.
    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated && !self.is_empty()
    }

    /// Ends the reading after the next message, because a limit is reached.
    pub(super) fn truncate(&mut self) {
        self.is_truncated = true;
    }

    /// All in the order of the file. `noun` says what they are.
    pub(super) fn in_order(mut self, file: &str, noun: &str) -> Vec<ConfigProblem> {
        let is_full = self.is_truncated && self.kept.len() == MAX;
        self.kept.sort();
        self.kept.dedup();
        if let Some(&(at, _)) = self.kept.last().filter(|_| is_full) {
            let message = format!("there are more than {MAX} {noun}; correct these, and check again");
            self.kept.push((at, message));
        }
        let problem = |(at, message)| ConfigProblem {
            file: file.to_owned(),
            at: Some(at),
            message,
        };
        self.kept.into_iter().map(problem).collect()
    }
}

/// A long message loses its middle: the key stands at its start, and the cure at its end.
fn shortened(message: String) -> String {
    const BYTES_MAX: usize = 4096;
    const KEPT_BYTES: usize = 300;
    if message.len() <= BYTES_MAX {
        return message;
    }
    let start = &message[..message.floor_char_boundary(KEPT_BYTES)];
    let end = &message[message.ceil_char_boundary(message.len() - KEPT_BYTES)..];
    format!("{start} … {end}")
}
