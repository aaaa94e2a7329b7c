//! The error for a request's body that is malformed, or that stores could read in different ways. Its text goes to the
//! client and to the log, so it quotes only a few bytes of the body.

use std::fmt::Display;

/// A body, or a selected value in it, that can't be read or that stores could read in different ways.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct UnreadableBodyError {
    text: Box<str>,
    is_too_large: bool,
}

impl UnreadableBodyError {
    /// Whether the only cause is the size of the body, as after gzip.
    pub(crate) fn is_too_large(&self) -> bool {
        self.is_too_large
    }

    #[cold]
    pub(super) fn new(cause: impl Display) -> UnreadableBodyError {
        UnreadableBodyError {
            text: cause.to_string().into(),
            is_too_large: false,
        }
    }

    pub(super) fn too_large(cause: impl Display) -> UnreadableBodyError {
        UnreadableBodyError {
            is_too_large: true,
            ..UnreadableBodyError::new(cause)
        }
    }

    /// The cause, followed by the start of a text from the client.
    pub(super) fn about(cause: &str, text: &[u8]) -> UnreadableBodyError {
        let shown = text[..text.len().min(QUOTED_BYTES_MAX)].escape_ascii();
        let dots = if text.len() > QUOTED_BYTES_MAX { "..." } else { "" };
        UnreadableBodyError::new(format_args!("{cause} \"{shown}{dots}\""))
    }

    /// Adds the line and the column of `source[offset]`. Both count from 1, and the column counts bytes.
    pub(super) fn at_offset(self, source: &[u8], offset: usize) -> UnreadableBodyError {
        let before = &source[..offset.min(source.len())];
        let line = 1 + memchr::memchr_iter(b'\n', before).count();
        let line_start = memchr::memrchr(b'\n', before).map_or(0, |at| at + 1);
        let column = 1 + before.len() - line_start;
        UnreadableBodyError::new(format_args!("{self}, at line {line}, column {column}"))
    }
}

const QUOTED_BYTES_MAX: usize = 40;
