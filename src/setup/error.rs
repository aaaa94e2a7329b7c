//! The error of a setup step that does no input or output, and that can't work with the user's input.

use std::io;

/// The arguments or the configuration don't allow a step. The message says what the user can change.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct SetupInputError(String);

impl SetupInputError {
    pub(super) fn new(message: impl Into<String>) -> SetupInputError {
        SetupInputError(message.into())
    }
}

/// For a caller that also connects to a store, and whose errors are only shown.
impl From<SetupInputError> for io::Error {
    fn from(error: SetupInputError) -> io::Error {
        io::Error::other(error)
    }
}
