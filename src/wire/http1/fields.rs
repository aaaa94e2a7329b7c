//! Reads the header fields of an HTTP/1 message that concern the gate as a proxy, in one pass: the framing fields,
//! `Connection` and the fields that it names, `Host`, `Expect` and `Upgrade`. It refuses ambiguous framing, and
//! lists the hop-by-hop fields, which must not be forwarded.

use httparse::Header;
use smallvec::SmallVec;

use super::head::{line_end, line_start};
use super::target::read_host;
use super::{BodyFraming, HeadError, HttpVersion};
use crate::base::field::{is_named, overridden_by, same_variable};

/// The most fields that a Connection field may name. Real clients name two or three.
const CONNECTION_OPTIONS_MAX: usize = 32;

/// The result of one pass over the header fields of a message.
#[derive(Debug, Default)]
pub(super) struct HopFields<'b> {
    pub(crate) host: Option<&'b str>,
    pub(crate) length: Option<u64>,
    pub(crate) chunked: bool,
    pub(crate) close: bool,
    pub(crate) keep_alive: bool,
    pub(crate) expect_continue: bool,
    /// `Upgrade` names a protocol other than `h2c` and TLS.
    pub(crate) wants_upgrade: bool,
    pub(crate) has_forwarded_proto: bool,
    /// NTLM or Negotiate: the connection as a whole is authenticated.
    pub(crate) connection_auth: bool,
    /// The field names that are listed in `Connection`.
    pub(crate) named: SmallVec<&'b str, 4>,
    /// The indexes of the fields that are not forwarded, in ascending order.
    pub(crate) dropped: SmallVec<u16, 8>,
    /// `Content-Length` had whitespace other than one space before its value. The gate drops that line, and writes
    /// the field again in standard form.
    pub(crate) restates_length: bool,
}

/// Whether the fields belong to a request or to a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageSide {
    Request,
    Response,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HopFieldKind {
    Plain,
    Host,
    ContentLength,
    TransferEncoding,
    /// The name of a framing field with another character in place of its `-`. Some backends treat both as one field.
    Disguised,
    /// A field that only the gate may set. It is removed from a backend's response, where it would mislead the client.
    Gate,
    Connection,
    Upgrade,
    Expect,
    OtherHopByHop,
    Auth,
    ForwardedProto,
}

fn kind(name: &str) -> HopFieldKind {
    let is = |known: &str| name.eq_ignore_ascii_case(known);
    match name.len() {
        2 if is("te") => HopFieldKind::OtherHopByHop,
        4 if is("host") => HopFieldKind::Host,
        6 if is("expect") => HopFieldKind::Expect,
        7 if is("upgrade") => HopFieldKind::Upgrade,
        10 if is("connection") => HopFieldKind::Connection,
        10 if is("keep-alive") => HopFieldKind::OtherHopByHop,
        13 if is("authorization") => HopFieldKind::Auth,
        14 if is_named(name, b"content-length") => HopFieldKind::ContentLength,
        14 if is("http2-settings") => HopFieldKind::OtherHopByHop,
        14 if same_variable(name, "content-length") => HopFieldKind::Disguised,
        15 if is("fencegate-login") => HopFieldKind::Gate,
        16 if is("fencegate-reason") || is("fencegate-access") => HopFieldKind::Gate,
        16 if is("proxy-connection") => HopFieldKind::OtherHopByHop,
        16 if is("www-authenticate") => HopFieldKind::Auth,
        17 if is("fencegate-fencing") => HopFieldKind::Gate,
        17 if is("transfer-encoding") => HopFieldKind::TransferEncoding,
        17 if same_variable(name, "transfer-encoding") => HopFieldKind::Disguised,
        17 if is("x-forwarded-proto") => HopFieldKind::ForwardedProto,
        18 if is("fencegate-resource") => HopFieldKind::Gate,
        21 if is("fencing-token-highest") => HopFieldKind::Gate,
        _ => HopFieldKind::Plain,
    }
}

/// Whether a field is forbidden in trailers, because some backends merge trailers into the header fields. This applies
/// to fields for framing, routing and authentication, to hop-by-hop fields, and to fields that change which range,
/// destination, path or method the request means.
pub(super) fn is_forbidden_in_trailers(name: &str) -> bool {
    const HEADER_ONLY_FIELDS: [&str; 4] = ["trailer", "content-encoding", "content-range", "destination"];
    match kind(name) {
        HopFieldKind::Plain | HopFieldKind::Gate | HopFieldKind::ForwardedProto => {
            overridden_by(name).is_some() || HEADER_ONLY_FIELDS.iter().any(|known| same_variable(name, known))
        }
        _ => true,
    }
}

pub(super) fn bad_request(detail: &'static str) -> HeadError {
    HeadError { status: 400, detail }
}

/// Reads the header fields. `raw` is the head (start line and fields) that they were parsed from. The caller has
/// checked its line ends.
pub(super) fn read_fields<'b>(
    raw: &'b [u8],
    fields: &[Header<'b>],
    side: MessageSide,
    version: HttpVersion,
) -> Result<HopFields<'b>, HeadError> {
    let mut hop_fields = HopFields::default();
    for (index, field) in fields.iter().enumerate() {
        let kind = kind(field.name);
        if kind == HopFieldKind::Plain {
            continue;
        }
        if side == MessageSide::Request
            && matches!(kind, HopFieldKind::ContentLength | HopFieldKind::TransferEncoding)
            && has_extra_whitespace(raw, fields, index)
        {
            if kind == HopFieldKind::TransferEncoding {
                // No client writes that by accident.
                return Err(bad_request("stray whitespace in a Transfer-Encoding field"));
            }
            hop_fields.dropped.push(to_field_index(index));
            hop_fields.restates_length = true;
        }
        if hop_fields.take(kind, field.value, side, version)? {
            hop_fields.dropped.push(to_field_index(index));
        }
    }
    if hop_fields.chunked && hop_fields.length.is_some() {
        return Err(bad_request("Content-Length together with Transfer-Encoding"));
    }
    hop_fields.drop_connection_options(fields);
    Ok(hop_fields)
}

fn to_field_index(index: usize) -> u16 {
    u16::try_from(index).expect("the storage's limit keeps the number of fields in 16 bits")
}

impl<'b> HopFields<'b> {
    /// Processes one field that is not [`HopFieldKind::Plain`]. Returns true if the field must not be forwarded.
    fn take(
        &mut self,
        kind: HopFieldKind,
        value: &'b [u8],
        side: MessageSide,
        version: HttpVersion,
    ) -> Result<bool, HeadError> {
        match (kind, side) {
            (HopFieldKind::Host, MessageSide::Request) => {
                let host = read_host(value).map_err(bad_request)?;
                if self.host.replace(host).is_some() {
                    return Err(bad_request("more than one Host"));
                }
            }
            (HopFieldKind::ContentLength, _) => {
                let length = read_length(value)?;
                if self.length.replace(length).is_some() {
                    return Err(bad_request("more than one Content-Length"));
                }
            }
            (HopFieldKind::TransferEncoding, _) => self.take_coding(value, version)?,
            (HopFieldKind::Disguised, MessageSide::Request) => {
                return Err(bad_request(
                    "a field name looks like Content-Length or Transfer-Encoding, with another character in place of the -",
                ));
            }
            (HopFieldKind::Connection, _) => {
                self.take_connection(value)?;
                return Ok(true);
            }
            (HopFieldKind::Upgrade, _) => {
                self.wants_upgrade |= upgrades(value).next().is_some();
                return Ok(true);
            }
            (HopFieldKind::Expect, MessageSide::Request) => return self.take_expect(value, version),
            (HopFieldKind::OtherHopByHop, _) | (HopFieldKind::Gate, MessageSide::Response) => {
                return Ok(true);
            }
            (HopFieldKind::Auth, _) => self.connection_auth |= binds_connection(value, side),
            (HopFieldKind::ForwardedProto, _) => self.has_forwarded_proto = true,
            (HopFieldKind::Host | HopFieldKind::Disguised | HopFieldKind::Expect, MessageSide::Response)
            | (HopFieldKind::Gate, MessageSide::Request)
            | (HopFieldKind::Plain, _) => {}
        }
        Ok(false)
    }

    fn take_coding(&mut self, value: &[u8], version: HttpVersion) -> Result<(), HeadError> {
        if version == HttpVersion::V10 {
            return Err(bad_request("Transfer-Encoding in HTTP/1.0"));
        }
        if self.chunked {
            return Err(bad_request("more than one Transfer-Encoding"));
        }
        if !value.eq_ignore_ascii_case(b"chunked") {
            return Err(bad_request("a Transfer-Encoding other than chunked alone"));
        }
        self.chunked = true;
        Ok(())
    }

    fn take_connection(&mut self, value: &'b [u8]) -> Result<(), HeadError> {
        for name in elements(value) {
            let Some(name) = token(name) else {
                return Err(bad_request("the Connection field is not a list of names"));
            };
            if name.eq_ignore_ascii_case("close") {
                self.close = true;
            } else if name.eq_ignore_ascii_case("keep-alive") {
                self.keep_alive = true;
            } else if must_be_forwarded(name) {
                return Err(bad_request(
                    "the Connection field names a field that must be forwarded",
                ));
            } else if self.named.len() == CONNECTION_OPTIONS_MAX {
                return Err(bad_request("the Connection field names too many fields"));
            } else {
                self.named.push(name);
            }
        }
        Ok(())
    }

    /// Processes `Expect`, and returns true if the field must be dropped. HTTP/1.0 doesn't define the field, but it
    /// would take effect at the backend, because the gate forwards the request as HTTP/1.1.
    fn take_expect(&mut self, value: &[u8], version: HttpVersion) -> Result<bool, HeadError> {
        if version == HttpVersion::V10 {
            return Ok(true);
        }
        if !value.eq_ignore_ascii_case(b"100-continue") {
            let status = 417;
            let detail = "an expectation other than 100-continue";
            return Err(HeadError { status, detail });
        }
        self.expect_continue = true;
        Ok(false)
    }

    /// Adds the fields that `Connection` names to `dropped`.
    fn drop_connection_options(&mut self, fields: &[Header<'b>]) {
        if self.named.is_empty() {
            return;
        }
        for (index, field) in fields.iter().enumerate() {
            let index = to_field_index(index);
            if self.names(field.name) && !self.dropped.contains(&index) {
                self.dropped.push(index);
            }
        }
        self.dropped.sort_unstable();
        self.has_forwarded_proto &= !self.names("x-forwarded-proto");
    }

    /// Whether Connection names this field.
    pub(crate) fn names(&self, field: &str) -> bool {
        self.named.iter().any(|name| name.eq_ignore_ascii_case(field))
    }

    pub(crate) fn framing(&self) -> Option<BodyFraming> {
        match self.chunked {
            true => Some(BodyFraming::Chunked),
            false => self.length.map(BodyFraming::Length),
        }
    }

    /// Whether the peer keeps its connection after this message.
    pub(crate) fn stays_open(&self, version: HttpVersion) -> bool {
        !self.close && (version == HttpVersion::V11 || self.keep_alive)
    }
}

/// Whether a field has any whitespace around its value, apart from one space before it. HTTP allows that, but
/// backends have read a length with a tab beside it in different ways.
fn has_extra_whitespace(raw: &[u8], fields: &[Header<'_>], index: usize) -> bool {
    let field = &fields[index];
    let line = &raw[line_start(raw, field) + field.name.len() + 1..line_end(raw, fields, index) - 2];
    let line = line.strip_prefix(b" ").unwrap_or(line);
    line.len() != field.value.len()
}

fn read_length(value: &[u8]) -> Result<u64, HeadError> {
    let is_plain = matches!(value, [b'0'] | [b'1'..=b'9', ..]) && value.iter().all(u8::is_ascii_digit);
    if !is_plain || value.len() > 19 {
        return Err(bad_request("a Content-Length that is not a plain number"));
    }
    // 19 digits are less than 2^64.
    let length = value
        .iter()
        .fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    match length > i64::MAX as u64 {
        true => Err(bad_request("a Content-Length of more than 2^63-1")),
        false => Ok(length),
    }
}

/// Whether the value of a Connection field is valid.
pub(super) fn is_valid_connection(value: &[u8]) -> bool {
    HopFields::default().take_connection(value).is_ok()
}

/// Whether the gate has to forward this field, so that `Connection` must not name it.
fn must_be_forwarded(name: &str) -> bool {
    name.eq_ignore_ascii_case("authorization")
        || matches!(
            kind(name),
            HopFieldKind::Host
                | HopFieldKind::ContentLength
                | HopFieldKind::TransferEncoding
                | HopFieldKind::Expect
        )
}

/// The protocols that an Upgrade field names, except `h2c` and TLS. Clients offer these two with ordinary requests, and
/// continue if the offer is ignored. After such an upgrade, the gate would no longer see the requests.
pub(super) fn upgrades(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    elements(value).filter(|protocol| !is_ignored_upgrade(protocol))
}

/// Whether the protocol is `h2c`, `TLS` of any version, or `HTTP/1.1`, which an offer of TLS may also list.
fn is_ignored_upgrade(protocol: &[u8]) -> bool {
    let name = protocol.split(|b| *b == b'/').next();
    name.is_some_and(|name| name.eq_ignore_ascii_case(b"tls"))
        || protocol.eq_ignore_ascii_case(b"h2c")
        || protocol.eq_ignore_ascii_case(b"http/1.1")
}

/// The elements of a comma-separated list, without the empty ones.
fn elements(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value
        .split(|b| *b == b',')
        .map(<[u8]>::trim_ascii)
        .filter(|element| !element.is_empty())
}

/// Returns the text if all its bytes are allowed in an HTTP token (RFC 9110, 5.6.2). This is not a fencing token.
pub(super) fn token(text: &[u8]) -> Option<&str> {
    let is_token = |b: &u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(b);
    let text = std::str::from_utf8(text).ok()?;
    text.as_bytes().iter().all(is_token).then_some(text)
}

/// Whether the value names a scheme that authenticates the connection as a whole. A request names one scheme,
/// at the start of a value that may be long. A response may list several.
fn binds_connection(value: &[u8], side: MessageSide) -> bool {
    let binds = |word: &[u8]| word.eq_ignore_ascii_case(b"ntlm") || word.eq_ignore_ascii_case(b"negotiate");
    let mut words = value.split(|b| matches!(b, b' ' | b'\t' | b','));
    match side {
        MessageSide::Request => words.next().is_some_and(binds),
        MessageSide::Response => words.any(binds),
    }
}
