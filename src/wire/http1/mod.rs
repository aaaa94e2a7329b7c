//! The HTTP/1.1 codec, without I/O. It finds, parses and writes the head of a message (its start line and header
//! fields), and parses bodies incrementally. `httparse` does the tokenising. This module decides the framing, and which
//! fields are forwarded.
//!
//! A message that could be parsed in two ways is refused. Otherwise the backend could see a different request from the
//! one that the gate has checked, as in request smuggling.
//!
//! A request goes through [`find_head_end`], [`parse_request`] and [`write_request_head`], and its body through a
//! [`BodyReader`]. A response goes through [`find_head_end`], [`parse_response`] and [`write_response_head`].
//! If the strict parser refuses a response, `repair.rs` and `body/lenient.rs` try to repair it.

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

pub(crate) use body::check_trailers;
pub use body::{BodyFramingError, BodyPiece, BodyReader, trailer_fields};
pub use head::{HeaderStorage, find_head_end};
pub use httparse::Header;
pub(crate) use repair::repair_response_head;
pub(crate) use request::parse_request_with;
pub use request::{RequestHead, parse_request};
pub(crate) use response::ResponseError;
pub use response::{ResponseHead, parse_response};
pub(crate) use violation::ViolationPolicy;
pub use write::{
    ForwardedFields, ResponseOptions, write_chunk, write_last_chunk, write_request_head, write_response_head,
};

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
    /// The body ends with the connection. Only responses have this.
    UntilClose,
}

impl BodyFraming {
    /// Whether the message has no payload.
    #[must_use]
    pub(crate) fn is_empty(self) -> bool {
        matches!(self, BodyFraming::None | BodyFraming::Length(0))
    }
}

/// Why a request's head is refused. The connection must be closed, because the start of the next request is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct HeadError {
    /// The status of the response: 400, 417, 431, 501 or 505.
    pub status: u16,
    /// What is wrong, for the response's detail.
    pub(crate) detail: &'static str,
}
