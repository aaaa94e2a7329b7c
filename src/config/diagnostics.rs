//! Collects the problems or the warnings of a configuration while it is read. Their number and their length are
//! limited, because YAML aliases can repeat one mistake a million times.

use super::problem::{ConfigProblem, FilePosition};

/// Messages with their positions in the file. Only the first `MAX` messages are kept.
#[derive(Debug, Default)]
pub(super) struct Diagnostics<const MAX: usize> {
    kept: Vec<(FilePosition, String)>,
    /// Whether there may be more messages than `kept` has.
    is_truncated: bool,
}

/// The problems, which make a configuration unusable.
pub(super) type ErrorDiagnostics = Diagnostics<100>;
/// The warnings, which don't stop a configuration from being used.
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

    /// Whether a limit was reached, so that reading should stop. It is true only if there is at least one message.
    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated && !self.is_empty()
    }

    /// Records that the caller has reached a limit of its own. Reading stops as soon as there is a message.
    pub(super) fn mark_truncated(&mut self) {
        self.is_truncated = true;
    }

    /// All messages in the order of the file. `noun` is "problems" or "warnings", for the message that there are more.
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

/// Cuts the middle out of a long message. The start names the key and the end has the hint, so both stay.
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
