//! Writes the heads (start line and header fields) and the chunks of the HTTP/1 messages that the gate forwards. Field
//! lines are copied byte for byte, in their order. Hop-by-hop fields are left out.

use httparse::Header;

use super::fields::upgrades;
use super::head::{line_end, line_start};
use super::{BodyFraming, HttpVersion, RequestHead, ResponseHead};
use crate::wire::report::{ACCESS_FIELD, FENCING_FIELD};

/// What the gate adds to a request.
#[derive(Clone, Copy, Debug)]
pub struct ForwardedFields<'a> {
    /// The client's address, for `X-Forwarded-For`.
    pub client_ip: &'a str,
    /// `http` or `https`, for `X-Forwarded-Proto` where the request has none.
    pub proto: &'a str,
    /// The version of HTTP that the client speaks, for `Via`.
    pub via: &'a str,
}

/// Appends the head as it goes to the backend. `Upgrade` is left out unless `pass_upgrade` is set. The backend gets
/// HTTP/1.1, which needs a `Host` field. If the client has named no host, the gate sends `Host: localhost`.
pub fn write_request_head(
    out: &mut Vec<u8>,
    head: &RequestHead<'_, '_>,
    forwarded: Option<&ForwardedFields<'_>>,
    pass_upgrade: bool,
) {
    out.reserve(head.raw.len() + 128);
    out.extend_from_slice(head.method.as_bytes());
    out.push(b' ');
    out.extend_from_slice(head.target.as_bytes());
    out.extend_from_slice(b" HTTP/1.1\r\n");
    if head.hop_fields.host.is_none() {
        write_missing_host(out, head.host);
    }
    copy_lines(out, head.raw, head.fields, &head.hop_fields.dropped);
    if let (true, BodyFraming::Length(length)) = (head.hop_fields.restates_length, head.framing) {
        write_field(out, b"Content-Length: ", length.to_string().as_bytes());
    }
    if let Some(forwarded) = forwarded {
        write_forwarded(out, forwarded, head.hop_fields.has_forwarded_proto);
    }
    if pass_upgrade && head.wants_upgrade {
        write_upgrade(out, head.fields);
    }
    out.extend_from_slice(b"\r\n");
}

#[cold]
fn write_missing_host(out: &mut Vec<u8>, host: &str) {
    let host = if host.is_empty() { "localhost" } else { host };
    write_field(out, b"Host: ", host.as_bytes());
}

fn write_forwarded(out: &mut Vec<u8>, forwarded: &ForwardedFields<'_>, has_proto: bool) {
    write_field(out, b"X-Forwarded-For: ", forwarded.client_ip.as_bytes());
    if !has_proto {
        write_field(out, b"X-Forwarded-Proto: ", forwarded.proto.as_bytes());
    }
    out.extend_from_slice(b"Via: ");
    out.extend_from_slice(forwarded.via.as_bytes());
    out.extend_from_slice(b" fencegate\r\n");
}

#[inline]
fn write_field(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    out.extend_from_slice(name);
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

fn write_upgrade(out: &mut Vec<u8>, fields: &[Header<'_>]) {
    let fields = fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case("upgrade"));
    for protocol in fields.flat_map(|field| upgrades(field.value)) {
        write_field(out, b"Upgrade: ", protocol);
    }
    out.extend_from_slice(b"Connection: Upgrade\r\n");
}

/// Copies all field lines except those in `dropped`, which holds ascending indexes. Adjacent lines are copied at once.
fn copy_lines(out: &mut Vec<u8>, raw: &[u8], fields: &[Header<'_>], dropped: &[u16]) {
    let Some(first) = fields.first() else { return };
    let mut start = line_start(raw, first);
    for index in dropped.iter().copied().map(usize::from) {
        out.extend_from_slice(&raw[start..line_start(raw, &fields[index])]);
        start = line_end(raw, fields, index);
    }
    out.extend_from_slice(&raw[start..raw.len() - 2]);
}

/// How a response goes to its client.
#[derive(Clone, Copy, Debug)]
pub struct ResponseOptions {
    /// The client's version.
    pub client: HttpVersion,
    /// The gate closes the connection after this response.
    pub close: bool,
    /// How the body is framed towards the client: [`ResponseHead::framing_for`]. [`BodyFraming::UntilClose`] requires
    /// `close`.
    pub body: BodyFraming,
}

/// Appends the head as it goes to the client. An interim response gets no Connection field, and must not go to a
/// client of HTTP/1.0.
pub fn write_response_head(out: &mut Vec<u8>, head: &ResponseHead<'_, '_>, options: ResponseOptions) {
    debug_assert!(options.body != BodyFraming::UntilClose || options.close);
    debug_assert!(options.client == HttpVersion::V11 || !head.is_interim());
    out.reserve(head.raw.len() + 64);
    let first = head.fields.first();
    let status_line = first.map_or(head.raw.len() - 2, |field| line_start(head.raw, field));
    out.extend_from_slice(b"HTTP/1.1");
    out.extend_from_slice(&head.raw[8..status_line]);
    write_response_fields(out, head, options);
    if let Some(fencing) = head.fencing {
        out.extend_from_slice(FENCING_FIELD.as_bytes());
        write_field(out, b": ", fencing.word().as_bytes());
        if let Some(access) = head.access {
            out.extend_from_slice(ACCESS_FIELD.as_bytes());
            write_field(out, b": ", access.word().as_bytes());
        }
    }
    if head.status == 101 {
        write_upgrade(out, head.fields);
    } else if !head.is_interim() {
        match (options.close, options.client) {
            (true, _) => out.extend_from_slice(b"Connection: close\r\n"),
            (false, HttpVersion::V10) => out.extend_from_slice(b"Connection: keep-alive\r\n"),
            (false, HttpVersion::V11) => {}
        }
    }
    out.extend_from_slice(b"\r\n");
}

fn write_response_fields(out: &mut Vec<u8>, head: &ResponseHead<'_, '_>, options: ResponseOptions) {
    let chunked = head.hop_fields.chunked;
    let dropped = &head.hop_fields.dropped;
    if chunked && !keeps_transfer_encoding(head, options) {
        let is_coding = |f: &Header<'_>| f.name.eq_ignore_ascii_case("transfer-encoding");
        let mut dropped = dropped.clone();
        dropped.extend(
            (0..)
                .zip(head.fields)
                .filter_map(|(at, field)| is_coding(field).then_some(at)),
        );
        dropped.sort_unstable();
        dropped.dedup();
        copy_lines(out, head.raw, head.fields, &dropped);
    } else {
        copy_lines(out, head.raw, head.fields, dropped);
    }
    if options.body == BodyFraming::Chunked && !chunked {
        out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
    }
}

/// Whether the response keeps its Transfer-Encoding field. It does if its body is still chunked. It also does in a
/// response to HEAD and in a 304, which have no body and use the field to describe what a GET would get.
fn keeps_transfer_encoding(head: &ResponseHead<'_, '_>, options: ResponseOptions) -> bool {
    match options.body {
        BodyFraming::Chunked => true,
        BodyFraming::None => options.client == HttpVersion::V11 && head.status >= 200 && head.status != 204,
        BodyFraming::Length(_) | BodyFraming::UntilClose => false,
    }
}

/// Appends a chunk. `payload` must not be empty: an empty chunk ends the body.
pub fn write_chunk(out: &mut Vec<u8>, payload: &[u8]) {
    debug_assert!(!payload.is_empty(), "an empty chunk ends the body");
    let mut digits = [0u8; 18];
    let mut at = 16;
    digits[16..].copy_from_slice(b"\r\n");
    let mut rest = payload.len();
    while rest > 0 {
        at -= 1;
        digits[at] = b"0123456789abcdef"[rest & 15];
        rest >>= 4;
    }
    out.extend_from_slice(&digits[at..]);
    out.extend_from_slice(payload);
    out.extend_from_slice(b"\r\n");
}

/// Appends the end of a chunked body. `trailers` are the raw lines of [`BodyPiece::End`](super::BodyPiece::End), or
/// empty.
pub fn write_last_chunk(out: &mut Vec<u8>, trailers: &[u8]) {
    debug_assert!(trailers.is_empty() || trailers.ends_with(b"\r\n"));
    out.extend_from_slice(b"0\r\n");
    out.extend_from_slice(trailers);
    out.extend_from_slice(b"\r\n");
}
