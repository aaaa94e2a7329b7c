//! Parses the head (status line and header fields) of a backend's HTTP/1 response, as strictly as a request's. If the
//! head is refused here and `repair.rs` can't repair it, the response counts as lost. The gate then can't know whether
//! the write has taken effect.

use httparse::{Header, ParserConfig, Response, Status};

use super::fields::{HopFields, MessageSide, read_fields};
use super::head::{HeaderStorage, ends_lines_with_crlf};
use super::{BodyFraming, HttpVersion};
use crate::wire::report::{ACCESS_FIELD, FENCING_FIELD, FencingStatus, RequestAccess};

/// A response's head. Names and values are the bytes as they came.
#[derive(Debug)]
pub struct ResponseHead<'h, 'b> {
    /// The status, 100 to 999.
    pub status: u16,
    /// All fields in their order, also those that are not forwarded.
    pub(crate) fields: &'h [Header<'b>],
    /// How the body ends, given the request's method.
    pub framing: BodyFraming,
    /// The backend keeps its connection after this response.
    pub keep_alive: bool,
    /// The backend authenticates the connection as a whole (NTLM, Negotiate).
    pub(crate) connection_auth: bool,
    /// Whether the write was fenced. The gate adds this field for a client that has named the holder of its lock.
    pub(crate) fencing: Option<FencingStatus>,
    /// Whether the rules counted the request as a read or a write. The gate adds this field if the method suggests
    /// the opposite.
    pub(crate) access: Option<RequestAccess>,
    pub(super) raw: &'b [u8],
    pub(super) hop_fields: HopFields<'b>,
}

impl ResponseHead<'_, '_> {
    /// Whether another response to the same request will follow. None follows a 101.
    #[must_use]
    pub fn is_interim(&self) -> bool {
        self.status < 200 && self.status != 101
    }

    /// Removes all fields of this name from the response that the client gets.
    pub(crate) fn drop_fields(&mut self, name: &str) {
        let named = (0u16..)
            .zip(self.fields)
            .filter(|(_, field)| field.name.eq_ignore_ascii_case(name));
        self.hop_fields.dropped.extend(named.map(|(at, _)| at));
        self.hop_fields.dropped.sort_unstable();
        self.hop_fields.dropped.dedup();
    }

    /// The fields that the client gets, in their order.
    pub(crate) fn kept_fields(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let fields = self.fields.iter().enumerate();
        fields
            .filter(|(at, _)| {
                !self
                    .hop_fields
                    .dropped
                    .iter()
                    .any(|dropped| usize::from(*dropped) == *at)
            })
            .map(|(_, field)| (field.name, field.value))
            .chain(
                self.fencing
                    .map(|fencing| (FENCING_FIELD, fencing.word().as_bytes())),
            )
            .chain(self.access.map(|access| (ACCESS_FIELD, access.word().as_bytes())))
    }

    /// How the body is framed towards a client of this version. HTTP/1.0 knows no chunks. If the backend ends
    /// its body by closing, a client of HTTP/1.1 gets chunks, so that it notices a body that was broken off.
    #[must_use]
    pub fn framing_for(&self, client: HttpVersion) -> BodyFraming {
        match (self.framing, client) {
            (BodyFraming::Chunked, HttpVersion::V10) => BodyFraming::UntilClose,
            (BodyFraming::UntilClose, HttpVersion::V11) => BodyFraming::Chunked,
            (framing, _) => framing,
        }
    }
}

/// A response that can't be used: the state of its connection is unknown, and the response counts as lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the store's answer is malformed: {0}")]
pub struct ResponseError(pub(crate) &'static str);

/// Reads the head of a response to a request with `method`: `head` is what
/// [`find_head_end`](super::find_head_end) delimited.
///
/// # Errors
/// [`ResponseError`] for a head that is malformed or ambiguous.
pub fn parse_response<'h, 'b>(
    head: &'b [u8],
    method: &str,
    storage: &'h mut HeaderStorage<'b>,
) -> Result<ResponseHead<'h, 'b>, ResponseError> {
    if matches!(head.first(), Some(b'\r' | b'\n')) {
        return Err(ResponseError("blank lines before the status line"));
    }
    let config = ParserConfig::default();
    let mut response = Response::new(&mut []);
    let parsed = storage.parse(|room| config.parse_response_with_uninit_headers(&mut response, head, room));
    let is_whole = parsed.map_err(from_httparse_error)? == Status::Complete(head.len());
    let (true, Some(status), Some(minor)) = (is_whole, response.code, response.version) else {
        return Err(ResponseError("the head is incomplete"));
    };
    let fields: &'h [Header<'b>] = response.headers;
    if !ends_lines_with_crlf(head, fields) {
        return Err(ResponseError("a line ends with a bare LF"));
    }
    if status < 100 {
        return Err(ResponseError("a status below 100"));
    }
    let version = if minor == 0 {
        HttpVersion::V10
    } else {
        HttpVersion::V11
    };
    let hop_fields = read_fields(head, fields, MessageSide::Response, version)
        .map_err(|error| ResponseError(error.detail))?;
    let framing = match hop_fields.framing() {
        _ if method == "HEAD" || status < 200 || status == 204 || status == 304 => BodyFraming::None,
        Some(framing) => framing,
        None => BodyFraming::UntilClose,
    };
    Ok(ResponseHead {
        status,
        fields,
        framing,
        keep_alive: hop_fields.stays_open(version) && framing != BodyFraming::UntilClose,
        connection_auth: hop_fields.connection_auth,
        fencing: None,
        access: None,
        raw: head,
        hop_fields,
    })
}

fn from_httparse_error(error: httparse::Error) -> ResponseError {
    use httparse::Error;
    ResponseError(match error {
        Error::TooManyHeaders => "too many fields",
        Error::HeaderName | Error::HeaderValue => "a malformed field",
        Error::NewLine | Error::Status | Error::Token | Error::Version => "the status line is malformed",
    })
}
