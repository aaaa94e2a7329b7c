//! The errors that `fencegate store import` can find in a line of an export file.

use std::io;

use super::{FORMAT, FORMAT_ID};
use crate::base::TokenFormat;

#[derive(Debug, thiserror::Error)]
pub(in crate::cli::store) enum ExportError {
    #[error("can't be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error("the end of the export is missing; export again")]
    Truncated,
    #[error("there is more after the last line of the export")]
    AfterEnd,
    #[error("the line is not {0}; export again")]
    Encoding(String),
    #[error("the line is longer than {bytes_max} bytes")]
    LongLine { bytes_max: u64 },
    #[error(
        "the export has format {format}, and this version of fencegate reads {FORMAT} to {FORMAT_ID}; use the version that wrote it"
    )]
    UnknownFormat { format: u64 },
    #[error("the first line of the export is missing")]
    NoFirstLine,
    #[error("an export of format 1 has no floors")]
    UnexpectedFloor,
    #[error("an export of format {format} has no memos")]
    UnexpectedMetadata { format: u64 },
    #[error("a second export begins here; import each export on its own")]
    SecondExport,
    #[error(
        "the checksum or the number of lines is wrong, so the export was changed; export again, and name the file instead of redirecting the output"
    )]
    Changed,
    #[error("{0:?} is not a pattern of a floor")]
    WrongPattern(String),
    #[error("the floors are not sorted by pattern and format, or one appears twice")]
    UnsortedFloors,
    #[error("a mark comes after a reset; marks come first")]
    MarkAfterReset,
    #[error("the marks are not sorted by the bytes of their names, or a name appears twice")]
    UnsortedMarks,
    #[error("the resets are not sorted by their sequence")]
    UnsortedResets,
    #[error("the token format {format:?} is unknown; it must be integer, hex or pair")]
    UnknownTokenFormat { format: String },
    #[error("{token:?} is not a token of the format {}", format.as_str())]
    WrongToken { token: String, format: TokenFormat },
    /// The message drops the parser's line number. The parser sees only one line, so that number is always 1.
    #[error("not a line of an export: {}", .0.to_string().replace("at line 1 column", "at column"))]
    Json(#[from] serde_json::Error),
}
