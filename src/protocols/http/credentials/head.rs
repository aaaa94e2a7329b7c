//! An editable copy of a request's head (its request line and headers), for a listener that replaces the client's
//! credentials with its own. Parsing the head already removes the client's credentials, from the headers and the query.

use std::borrow::Cow;

use crate::base::percent;
use crate::wire::http1::{find_head_end, trailer_fields};

/// A head in parts that can be changed.
pub(crate) struct EditableHead<'a> {
    pub(crate) method: &'a str,
    pub(crate) path: Cow<'a, str>,
    /// The parts of the query, as the client wrote them.
    parameters: Vec<&'a str>,
    pub(crate) fields: Vec<(&'a str, Cow<'a, [u8]>)>,
}

impl<'a> EditableHead<'a> {
    /// Reads a head that the gate itself has written. Also returns the bytes behind it.
    pub(crate) fn read(request: &'a [u8]) -> (EditableHead<'a>, &'a [u8]) {
        const CHECKED: &str = "the gate has written this head from a request that it has parsed";
        let (head, body) = request.split_at(find_head_end(request, 0).expect(CHECKED));
        let (line, lines) = head.split_at(memchr::memchr(b'\n', head).expect(CHECKED));
        let mut words = std::str::from_utf8(line).expect(CHECKED).split(' ');
        let method = words.next().expect(CHECKED);
        let target = words.next().expect(CHECKED);
        let (path, parameters) = match target.split_once('?') {
            Some((path, query)) => (path, query.split('&').collect()),
            None => (target, Vec::new()),
        };
        let fields = trailer_fields(lines).filter(|(name, _)| !is_credential_field(name));
        let fields = fields.map(|(name, value)| (name, value.into())).collect();
        let mut head = EditableHead {
            method,
            path: path.into(),
            parameters,
            fields,
        };
        head.remove_parameters(CREDENTIAL_PARAMETERS);
        (head, body)
    }

    /// Whether the query has a parameter with one of these names.
    pub(crate) fn has_parameter(&self, names: &[&str]) -> bool {
        self.parameters.iter().any(|parameter| is_named(parameter, names))
    }

    pub(crate) fn remove_parameters(&mut self, names: &[&str]) {
        self.parameters.retain(|parameter| !is_named(parameter, names));
    }

    /// The values of all fields of this name.
    pub(crate) fn values(&self, name: &'static str) -> impl Iterator<Item = &[u8]> {
        let named = self
            .fields
            .iter()
            .filter(move |field| field.0.eq_ignore_ascii_case(name));
        named.map(|(_, value)| &**value)
    }

    /// The field's value, if there is exactly one field of this name.
    pub(crate) fn single_field(&self, name: &'static str) -> Option<&[u8]> {
        let mut values = self.values(name);
        values.next().filter(|_| values.next().is_none())
    }

    /// Removes all fields of this name, and returns their values.
    pub(crate) fn take(&mut self, name: &str) -> Vec<Cow<'a, [u8]>> {
        let taken = self
            .fields
            .extract_if(.., |field| field.0.eq_ignore_ascii_case(name));
        taken.map(|(_, value)| value).collect()
    }

    /// Replaces all fields of this name.
    pub(crate) fn set(&mut self, name: &'static str, value: impl Into<Vec<u8>>) {
        self.take(name);
        self.fields.push((name, value.into().into()));
    }

    /// The query with its `?`; empty if there is none.
    pub(crate) fn query(&self) -> String {
        match self.parameters.is_empty() {
            true => String::new(),
            false => format!("?{}", self.parameters.join("&")),
        }
    }

    /// The head, with `body` behind it.
    pub(crate) fn to_bytes(&self, body: &[u8]) -> Vec<u8> {
        let mut out = format!("{} {}{} HTTP/1.1\r\n", self.method, self.path, self.query()).into_bytes();
        for (name, value) in &self.fields {
            for part in [name.as_bytes(), b": ", &value[..], b"\r\n"] {
                out.extend_from_slice(part);
            }
        }
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(body);
        out
    }
}

/// Whether a client can log in with this field. Some backends read `_` as `-`.
pub(crate) fn is_credential_field(name: &str) -> bool {
    let plain = |byte: u8| {
        if byte == b'_' {
            b'-'
        } else {
            byte.to_ascii_lowercase()
        }
    };
    CREDENTIAL_FIELDS
        .iter()
        .any(|known| name.bytes().map(plain).eq(known.bytes()))
}

fn is_named(parameter: &str, names: &[&str]) -> bool {
    let name = percent::decoded(parameter.split('=').next().unwrap_or_default()).unwrap_or_default();
    names
        .iter()
        .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

const CREDENTIAL_FIELDS: &[&str] = &[
    "authorization",
    "proxy-authorization",
    "cookie",
    "x-amz-security-token",
    "x-amz-s3session-token",
];

/// A bearer token (RFC 6750), and the parts of a presigned URL.
const CREDENTIAL_PARAMETERS: &[&str] = &[
    "access_token",
    "x-amz-algorithm",
    "x-amz-content-sha256",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-region-set",
    "x-amz-s3session-token",
    "x-amz-security-token",
    "x-amz-signature",
    "x-amz-signedheaders",
];
