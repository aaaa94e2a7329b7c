//! The error for user input that a setup command, such as `init`, can't work with. It involves no I/O.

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

/// For callers that return `io::Error` because they also connect to a store. Their errors are only shown to the user.
impl From<SetupInputError> for io::Error {
    fn from(error: SetupInputError) -> io::Error {
        io::Error::other(error)
    }
}
