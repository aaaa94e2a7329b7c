//! An error that adds text to its cause: what has failed, or what to do now. It is for errors that the caller only
//! shows. A caller that acts on an error needs a type with variants.

use std::error::Error;
use std::io;

/// A cause with a text before it and a hint after it. Both texts bring their own punctuation and spaces.
///
/// The message contains the cause, so [`Error::source`] returns `None`. Otherwise code that prints all sources would
/// show the cause twice.
#[derive(Debug, thiserror::Error)]
#[error("{context}{cause}{hint}")]
pub(crate) struct ContextError<E> {
    context: String,
    cause: E,
    hint: String,
}

impl<E> ContextError<E> {
    /// Puts `context` before the cause.
    pub(crate) fn new(context: impl Into<String>, cause: E) -> ContextError<E> {
        ContextError {
            context: context.into(),
            cause,
            hint: String::new(),
        }
    }

    /// Puts `hint` after the cause, and nothing before it.
    pub(crate) fn hint_only(cause: E, hint: impl Into<String>) -> ContextError<E> {
        ContextError::new("", cause).with_hint(hint)
    }

    /// Puts `hint` after the cause.
    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> ContextError<E> {
        self.hint = hint.into();
        self
    }
}

/// The kind is always [`io::ErrorKind::Other`], even if the cause has a kind of its own.
impl<E: Error + Send + Sync + 'static> From<ContextError<E>> for io::Error {
    fn from(error: ContextError<E>) -> io::Error {
        io::Error::other(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_shown_once_and_its_kind_is_not_passed_on() {
        let cause = io::Error::new(io::ErrorKind::NotFound, "no such file");
        let error = io::Error::from(ContextError::new("a.pem: ", cause).with_hint("; name another"));
        assert_eq!(error.to_string(), "a.pem: no such file; name another");
        assert_eq!(error.kind(), io::ErrorKind::Other);
        assert!(error.source().is_none());
    }
}
