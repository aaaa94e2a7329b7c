//! HTTP/1.1 on the wire, without I/O: heads are found, parsed strictly and written; bodies are read piece by
//! piece. `httparse` reads the tokens. Framing, chunks, and which fields go on are decided here.
//!
//! A message that is let through has exactly one reading, so that the backend sees the request that the fence
//! saw. A message that could be read in two ways is refused.
//!
//! A request passes [`find_head_end`], [`parse_request`] and [`write_request_head`], and its body a
//! [`BodyReader`]. An answer passes [`find_head_end`], [`parse_response`] and [`write_response_head`].
//! If the strict reader refuses an answer, `repair.rs` and `body/lenient.rs` try it again.

mod body;
mod fields;
mod head;
mod loose_lines;
mod repair;
mod request;
mod response;
mod target;
#[cfg(test)]
mod tests;
mod violation;
mod write;

pub use body::{BodyFramingError, BodyPiece, BodyReader, check_trailers, trailer_fields};
pub use head::{HeaderStorage, find_head_end};
pub use httparse::Header;
pub(crate) use repair::repair_response_head;
pub(crate) use request::parse_request_with;
pub use request::{RequestHead, parse_request};
pub use response::{ResponseError, ResponseHead, parse_response};
pub(crate) use violation::ViolationPolicy;
pub use write::{
    ForwardedFields, ResponseOptions, write_chunk, write_last_chunk, write_request_head, write_response_head,
};

#[doc(hidden)]
pub use crate::released::names::wire::http1::*;

/// The minor version of HTTP/1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpVersion {
    /// HTTP/1.0
    V10,
    /// HTTP/1.1
    V11,
}

/// How the end of a body is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BodyFraming {
    /// There is no body.
    None,
    /// The body has this many bytes; zero is possible.
    Length(u64),
    /// The body comes in chunks.
    Chunked,
    /// The body ends with the connection. Only answers have this.
    UntilClose,
}

impl BodyFraming {
    /// Whether the message has no payload.
    #[must_use]
    pub fn is_empty(self) -> bool {
        matches!(self, BodyFraming::None | BodyFraming::Length(0))
    }
}

/// Why a request's head is refused. Its connection must be closed, because nobody knows where the next
/// request starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct HeadError {
    /// The status of the answer: 400, 417, 431, 501 or 505.
    pub status: u16,
    /// What is wrong, for the answer's detail.
    pub detail: &'static str,
}
