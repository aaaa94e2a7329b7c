//! Works out how much of an upload the backend needs before it can carry out the write.
//!
//! The gate compares the token once more just before it sends the last byte that the backend needs. That moment is the
//! commit point (rule S5 in `contributing/design.md`). It can come earlier than the end of the HTTP body: a backend may
//! stop reading at the end of a JSON document, or not read a body at all. So the gate relies on the last byte only for
//! the upload of a plain file. For every other request, it assumes that any part may be enough.

use crate::base::field::is_named;
use crate::wire::http1::RequestHead;

/// Where a body ends for the backend.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BodyEnd {
    /// With the last byte of its payload.
    LastByte,
    /// The headers announce a plain file, and the first byte of the payload decides: see [`BodyEnd::of_first_byte`].
    Undecided,
    /// Not before this many bytes, which is the length of the object in an `aws-chunked` body.
    NotBefore(u64),
    /// Anywhere. Even the request line and the headers may be enough.
    Unknown,
}

/// How the data is encoded inside HTTP's own framing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PayloadEncoding {
    Data,
    /// An object in S3's own framing, `aws-chunked`.
    AwsChunks,
    /// An empty object in `aws-chunked` framing. A store need not read such a body.
    EmptyAwsChunks,
}

/// Suffixes of header names that can change where a body ends. Such a header may state another length, make the backend
/// unpack the body, or name another source for the data.
const BODY_CHANGING_SUFFIXES: &[&str] = &["-length", "-size", "-extract", "-source", "-from", "-rename"];
/// Prefixes of the media types that a backend stores without parsing them.
const PLAIN_TYPES: &[&str] = &[
    "application/octet-stream",
    "binary/octet-stream",
    // This is curl's default type. The format has no end marker.
    "application/x-www-form-urlencoded",
    "text/plain",
    "text/csv",
];
/// Prefixes of the query fields in S3's uploads. Any other field may select another operation.
const PLAIN_QUERIES: &[&str] = &["partNumber=", "uploadId=", "x-id=", "x-amz-"];

impl BodyEnd {
    /// Where the body of a write ends, as far as the request's head shows it.
    pub(crate) fn of(head: &RequestHead<'_, '_>) -> BodyEnd {
        if head.method != "PUT" || !has_plain_query(head.target) {
            return BodyEnd::Unknown;
        }
        let mut object_length = None;
        let mut payload_hash = None;
        let mut is_parsed = false;
        for field in head.fields {
            if field.name.len() < 9 || is_named(field.name, b"content-length") {
                continue;
            } else if is_named(field.name, b"content-type") {
                is_parsed |= !begins_with_any(field.value, PLAIN_TYPES);
            } else if is_named(field.name, b"content-encoding") {
                is_parsed = true;
            } else if is_named(field.name, b"x-amz-content-sha256") {
                payload_hash = Some(field.value);
            } else if is_named(field.name, b"x-amz-decoded-content-length") && object_length.is_none() {
                object_length = Some(field.value);
            } else if may_change_body_end(field.name) {
                return BodyEnd::Unknown;
            }
        }
        match (object_length, payload_hash) {
            (Some(length), _) => match str::from_utf8(length).map(str::parse) {
                Ok(Ok(length @ 1..)) => BodyEnd::NotBefore(length),
                _ => BodyEnd::Unknown,
            },
            (None, Some(hash)) if begins_with_any(hash, &["STREAMING-"]) => BodyEnd::Unknown,
            // Type and encoding matter only without S3's hash header, because S3 never parses an object.
            (None, None) if is_parsed => BodyEnd::Unknown,
            (None, _) => BodyEnd::Undecided,
        }
    }

    /// Many backends parse a document whatever its `Content-Type` says. These bytes can begin JSON, XML, YAML,
    /// a form, a byte order mark or gzip.
    pub(crate) fn of_first_byte(byte: u8) -> BodyEnd {
        match b"{[\"<- \t\r\n\xef\xfe\xff\x1f".contains(&byte) {
            true => BodyEnd::Unknown,
            false => BodyEnd::LastByte,
        }
    }
}

fn has_plain_query(target: &str) -> bool {
    memchr::memchr(b'?', target.as_bytes()).is_none_or(|at| {
        let mut fields = target[at + 1..].split('&');
        fields.all(|field| begins_with_any(field.as_bytes(), PLAIN_QUERIES))
    })
}

fn begins_with_any(text: &[u8], beginnings: &[&str]) -> bool {
    beginnings.iter().any(|beginning| {
        let own = text.get(..beginning.len());
        own.is_some_and(|own| own.eq_ignore_ascii_case(beginning.as_bytes()))
    })
}

fn may_change_body_end(name: &str) -> bool {
    // The last letter rules out most fields.
    let last_letter = name.bytes().last().map(|byte| byte.to_ascii_lowercase());
    if !BODY_CHANGING_SUFFIXES
        .iter()
        .any(|end| end.bytes().last() == last_letter)
    {
        return false;
    }
    let last_word = &name[name.bytes().rposition(|byte| byte == b'-').unwrap_or(0)..];
    BODY_CHANGING_SUFFIXES
        .iter()
        .any(|end| last_word.eq_ignore_ascii_case(end))
}
