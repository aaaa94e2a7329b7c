//! Reading a request's head: what is refused, and what the gate needs to know about the rest. Paths and
//! tokens are judged in `rules/`.

use httparse::{Header, Request, Status};

use super::fields::{Found, Side, bad, read_fields};
use super::flaw::{Flaw, Flaws, NOT_SERVED};
use super::head::{HeaderStorage, blank_lines, ends_lines_with_crlf};
use super::target::{read_host, read_target, same_place};
use super::{Framing, HeadError, Version};

/// A request's head. Names, values and target are the bytes as they came.
#[derive(Debug)]
pub struct RequestHead<'h, 'b> {
    /// The method.
    pub method: &'b str,
    /// Path and query, or `*`: what is forwarded.
    pub target: &'b str,
    /// The client's version.
    pub version: Version,
    /// All fields in their order, also those that are not forwarded.
    pub fields: &'h [Header<'b>],
    /// How the body ends; never [`Framing::UntilClose`].
    pub framing: Framing,
    /// The client keeps its connection after this request.
    pub keep_alive: bool,
    /// The client waits for a 100 before it sends its body.
    pub expect_continue: bool,
    /// The client wants to speak another protocol. A wish for `h2c` or TLS is dropped and doesn't count.
    pub wants_upgrade: bool,
    /// The Host field's value. HTTP/1.0 needs no such field: then it is the host in the target, or empty.
    pub host: &'b str,
    /// The client authenticates the connection as a whole (NTLM, Negotiate).
    pub connection_auth: bool,
    /// Why [`parse_request`] would have refused it.
    pub(crate) flaw: Option<Flaw>,
    pub(super) raw: &'b [u8],
    pub(super) found: Found<'b>,
}

impl RequestHead<'_, '_> {
    /// Whether a Connection field names this field, so that it would end at this hop.
    #[must_use]
    pub fn connection_names(&self, field: &str) -> bool {
        self.found.names(field)
    }
}

/// Reads the head of a request: `head` is what [`find_head_end`](super::find_head_end) delimited.
///
/// # Errors
/// [`HeadError`] for a head that is malformed, has two readings, or asks for something that isn't served
/// here.
pub fn parse_request<'h, 'b>(
    head: &'b [u8],
    storage: &'h mut HeaderStorage<'b>,
) -> Result<RequestHead<'h, 'b>, HeadError> {
    parse_request_with(head, storage, Flaws::Refused)
}

/// [`parse_request`], which may let a flaw pass.
pub(crate) fn parse_request_with<'h, 'b>(
    head: &'b [u8],
    storage: &'h mut HeaderStorage<'b>,
    flaws: Flaws,
) -> Result<RequestHead<'h, 'b>, HeadError> {
    let raw = &head[blank_lines(head)..];
    if matches!(raw.first(), Some(b'\r' | b'\n')) {
        return Err(bad("blank lines instead of a request line"));
    }
    let mut request = Request::new(&mut []);
    let parsed = storage.parse(|room| request.parse_with_uninit_headers(raw, room));
    let is_whole = parsed.map_err(|error| token_error(raw, error))? == Status::Complete(raw.len());
    let (true, Some(method), Some(path), Some(minor)) =
        (is_whole, request.method, request.path, request.version)
    else {
        return Err(bad("the head is incomplete"));
    };
    let fields: &'h [Header<'b>] = request.headers;
    if !ends_lines_with_crlf(raw, fields) {
        return Err(bad("a line ends with a bare LF"));
    }
    // The letter case is ignored, because some backends ignore it. A tunnel can't be fenced.
    if method.eq_ignore_ascii_case("CONNECT") {
        return Err(NOT_SERVED);
    }
    let mut flaw = flaws.check(Flaw::of_line(method, path))?;
    let version = if minor == 0 { Version::V10 } else { Version::V11 };
    let target = read_target(method, path).map_err(bad)?;
    let found = read_fields(raw, fields, Side::Request, version)?;
    let host = match (found.host, version) {
        (Some(host), _) => host,
        (None, Version::V10) => target.authority.map_or("", |(authority, _)| authority),
        (None, Version::V11) => {
            flaw = flaws.check(flaw.or(Some(Flaw::NoHost)))?;
            ""
        }
    };
    if let Some((authority, port)) = target.authority {
        read_host(authority.as_bytes()).map_err(bad)?;
        if !same_place(host, authority, port) {
            return Err(bad("the Host differs from the request target's"));
        }
    }
    let framing = found.framing().unwrap_or(Framing::None);
    Ok(RequestHead {
        method,
        target: target.origin,
        version,
        fields,
        framing,
        keep_alive: found.stays_open(version),
        expect_continue: found.expect_continue && !framing.is_empty(),
        wants_upgrade: found.wants_upgrade,
        host,
        connection_auth: found.connection_auth,
        flaw,
        raw,
        found,
    })
}

fn token_error(raw: &[u8], error: httparse::Error) -> HeadError {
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
