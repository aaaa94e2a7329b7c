//! Parses the head of an HTTP/1 request: its request line and header fields. It refuses a head that is malformed or
//! that a backend could parse in another way, and extracts what the gate needs to forward the request. Paths and
//! fencing tokens are checked later, in `decide/rules/`.

use httparse::{Header, Request, Status};

use super::fields::{HopFields, MessageSide, bad_request, read_fields};
use super::head::{HeaderStorage, ends_lines_with_crlf, leading_blank_lines_len};
use super::target::{read_host, read_target, same_authority};
use super::violation::{HeadViolation, UNSUPPORTED_METHOD, ViolationPolicy};
use super::{BodyFraming, HeadError, HttpVersion};

/// A request's head. Names, values and target are the bytes as they came.
#[derive(Debug)]
pub struct RequestHead<'h, 'b> {
    /// The method.
    pub method: &'b str,
    /// Path and query, or `*`: what is forwarded.
    pub target: &'b str,
    /// The client's version.
    pub version: HttpVersion,
    /// All fields in their order, also those that are not forwarded.
    pub fields: &'h [Header<'b>],
    /// How the body ends; never [`BodyFraming::UntilClose`].
    pub framing: BodyFraming,
    /// The client keeps its connection after this request.
    pub keep_alive: bool,
    /// The client waits for a 100 before it sends its body.
    pub expect_continue: bool,
    /// The client asks for an upgrade to another protocol. A request for `h2c` or TLS is dropped and doesn't count.
    pub wants_upgrade: bool,
    /// The Host field's value. HTTP/1.0 needs no such field: then it is the host in the target, or empty.
    pub host: &'b str,
    /// The client authenticates the connection as a whole (NTLM, Negotiate).
    pub connection_auth: bool,
    /// A defect that `ViolationPolicy::Record` has let pass. [`parse_request`] would have refused this head.
    pub(crate) violation: Option<HeadViolation>,
    pub(super) raw: &'b [u8],
    pub(super) hop_fields: HopFields<'b>,
}

impl RequestHead<'_, '_> {
    /// Whether a `Connection` field names this field, which makes it hop-by-hop.
    #[must_use]
    pub(crate) fn connection_names(&self, field: &str) -> bool {
        self.hop_fields.names(field)
    }
}

/// Reads the head of a request: `head` is what [`find_head_end`](super::find_head_end) delimited.
///
/// # Errors
/// [`HeadError`] for a head that is malformed or ambiguous, or that asks for something that the gate doesn't support.
pub fn parse_request<'h, 'b>(
    head: &'b [u8],
    storage: &'h mut HeaderStorage<'b>,
) -> Result<RequestHead<'h, 'b>, HeadError> {
    parse_request_with(head, storage, ViolationPolicy::Refuse)
}

/// Like [`parse_request`], but may accept a violation that leaves the framing intact.
pub(crate) fn parse_request_with<'h, 'b>(
    head: &'b [u8],
    storage: &'h mut HeaderStorage<'b>,
    policy: ViolationPolicy,
) -> Result<RequestHead<'h, 'b>, HeadError> {
    let raw = &head[leading_blank_lines_len(head)..];
    if matches!(raw.first(), Some(b'\r' | b'\n')) {
        return Err(bad_request("blank lines instead of a request line"));
    }
    let mut request = Request::new(&mut []);
    let parsed = storage.parse(|room| request.parse_with_uninit_headers(raw, room));
    let is_whole = parsed.map_err(|error| from_httparse_error(raw, error))? == Status::Complete(raw.len());
    let (true, Some(method), Some(path), Some(minor)) =
        (is_whole, request.method, request.path, request.version)
    else {
        return Err(bad_request("the head is incomplete"));
    };
    let fields: &'h [Header<'b>] = request.headers;
    if !ends_lines_with_crlf(raw, fields) {
        return Err(bad_request("a line ends with a bare LF"));
    }
    // The letter case is ignored, because some backends ignore it. A tunnel can't be fenced.
    if method.eq_ignore_ascii_case("CONNECT") {
        return Err(UNSUPPORTED_METHOD);
    }
    let mut violation = policy.check(HeadViolation::of_line(method, path))?;
    let version = if minor == 0 {
        HttpVersion::V10
    } else {
        HttpVersion::V11
    };
    let target = read_target(method, path).map_err(bad_request)?;
    let hop_fields = read_fields(raw, fields, MessageSide::Request, version)?;
    let host = match (hop_fields.host, version) {
        (Some(host), _) => host,
        (None, HttpVersion::V10) => target.authority.map_or("", |(authority, _)| authority),
        (None, HttpVersion::V11) => {
            violation = policy.check(violation.or(Some(HeadViolation::NoHost)))?;
            ""
        }
    };
    if let Some((authority, port)) = target.authority {
        read_host(authority.as_bytes()).map_err(bad_request)?;
        if !same_authority(host, authority, port) {
            return Err(bad_request("the Host differs from the request target's"));
        }
    }
    let framing = hop_fields.framing().unwrap_or(BodyFraming::None);
    Ok(RequestHead {
        method,
        target: target.origin,
        version,
        fields,
        framing,
        keep_alive: hop_fields.stays_open(version),
        expect_continue: hop_fields.expect_continue && !framing.is_empty(),
        wants_upgrade: hop_fields.wants_upgrade,
        host,
        connection_auth: hop_fields.connection_auth,
        violation,
        raw,
        hop_fields,
    })
}

/// Translates an error of `httparse` into the status and text of the refusal.
fn from_httparse_error(raw: &[u8], error: httparse::Error) -> HeadError {
    use httparse::Error;
    let (status, detail) = match error {
        Error::TooManyHeaders => (431, "too many fields"),
        Error::Version if names_other_version(raw) => (505, "only HTTP/1.0 and HTTP/1.1 are supported"),
        Error::Version | Error::Token | Error::Status => (400, "the request line is malformed"),
        Error::NewLine => (400, "a CR without its LF"),
        Error::HeaderName => (400, "a field's name is malformed, followed by space, or folded"),
        Error::HeaderValue => (400, "a field's value holds a control byte"),
    };
    HeadError { status, detail }
}

/// Whether this is a well-formed request line of another version of HTTP.
fn names_other_version(raw: &[u8]) -> bool {
    let line = raw.split(|b| *b == b'\n').next().unwrap_or_default();
    let words = line.strip_suffix(b"\r").unwrap_or(line).split(|b| *b == b' ');
    match words.collect::<Vec<_>>()[..] {
        [_, _, [b'H', b'T', b'T', b'P', b'/', a, b'.', b]] => a.is_ascii_digit() && b.is_ascii_digit(),
        _ => false,
    }
}
