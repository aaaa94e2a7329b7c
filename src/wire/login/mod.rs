//! Finds the login of an HTTP request: Basic, Bearer, or a signature of AWS. It knows no client's secret.
//!
//! This folder imports nothing from the rest of the crate, because `tests/fuzz` compiles it too.

mod canonical;
mod signature;
mod version_2;

use std::borrow::Cow;

use httparse::Header;
use percent_encoding::percent_decode_str;

pub(crate) use self::signature::{Signature, SigningKey};
use self::version_2::UrlOfVersion2;

/// The head of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    pub(crate) method: &'a str,
    /// The path and the query.
    pub(crate) target: &'a str,
    pub(crate) fields: &'a [Header<'a>],
    pub(crate) has_body: bool,
}

/// What a client shows to get in. It has no `Debug`, because that would show the secret.
pub(crate) enum Login<'a> {
    Password {
        user: &'a [u8],
        password: &'a [u8],
    },
    /// `USER:PASSWORD` in base64, without padding. A comparison is cheaper than decoding it.
    Basic(&'a [u8]),
    Bearer(&'a [u8]),
    Signature(Signature<'a>),
    UrlOfVersion2(UrlOfVersion2<'a>),
}

/// Why a request has no login that could be right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flaw {
    Missing,
    /// With the cure.
    Malformed(&'static str),
    /// The store would get a field that the signature lacks, or lose one that it has.
    Unsigned,
    /// The signature's time is too far from the present.
    Skewed,
    Expired,
}

impl<'a> Login<'a> {
    /// `room` is a buffer that the requests of a connection share.
    #[inline]
    pub(crate) fn read(request: Request<'a>, room: &'a mut Vec<u8>) -> Result<Login<'a>, Flaw> {
        let field = at_most_one(request.values("authorization"))?;
        let behind = |scheme: &[u8]| {
            let (start, rest) = field?.split_at_checked(scheme.len())?;
            start
                .eq_ignore_ascii_case(scheme)
                .then(|| rest.trim_ascii_start())
        };
        if let Some([pair @ .., b'=', b'='] | [pair @ .., b'='] | pair) = behind(b"basic ") {
            Ok(Login::Basic(pair))
        } else if let Some(token) = behind(b"bearer ") {
            Ok(Login::Bearer(token))
        } else {
            Login::signed(field.map(text).transpose()?, request, room)
        }
    }

    #[inline(never)]
    fn signed(
        field: Option<&'a str>,
        request: Request<'a>,
        room: &'a mut Vec<u8>,
    ) -> Result<Login<'a>, Flaw> {
        room.clear();
        let is_presigned = request.parameter("X-Amz-Signature")?.is_some();
        match field {
            Some(_) if is_presigned => Err(Flaw::Malformed("send only one login")),
            Some(field) if let Some(list) = field.strip_prefix(ALGORITHM) => {
                Signature::in_field(list, request, room).map(Login::Signature)
            }
            Some(field) if field.starts_with("AWS") => Err(OTHER_VERSION),
            Some(_) => Err(Flaw::Malformed(
                "log in with Basic, Bearer or Signature Version 4",
            )),
            None if is_presigned => Signature::in_query(request, room).map(Login::Signature),
            None if request.parameter("AWSAccessKeyId")?.is_some() => {
                UrlOfVersion2::read(request, room).map(Login::UrlOfVersion2)
            }
            None => Err(Flaw::Missing),
        }
    }
}

impl<'a> Request<'a> {
    #[inline]
    fn values(&self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        let named = self.fields.iter().filter(move |field| is_same(field.name, name));
        named.map(|field| field.value.trim_ascii())
    }

    /// The value of a field that must not be repeated.
    #[inline]
    fn only(&self, name: &str) -> Result<Option<&'a str>, Flaw> {
        at_most_one(self.values(name))?.map(text).transpose()
    }

    /// The names and values of the query, still encoded.
    fn parameters(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let query = self.target.split_once('?').into_iter();
        let parts = query
            .flat_map(|(_, query)| query.split('&'))
            .filter(|part| !part.is_empty());
        parts.map(|part| part.split_once('=').unwrap_or((part, "")))
    }

    /// The decoded value of a parameter that a signature needs.
    fn decoded(&self, name: &str) -> Result<Cow<'a, str>, Flaw> {
        percent_decode_str(self.parameter(name)?.ok_or(INCOMPLETE)?)
            .decode_utf8()
            .map_err(|_| INCOMPLETE)
    }

    /// The value of a parameter that must not be repeated. Each spelling of its name has the same signature.
    fn parameter(&self, name: &str) -> Result<Option<&'a str>, Flaw> {
        let named = self
            .parameters()
            .filter(|(other, _)| canonical::is_named(other, name));
        at_most_one(named.map(|(_, value)| value))
    }
}

/// Whether a field has this name. Most senders of a signature spell the name as they sign it.
#[inline]
fn is_same(written: &str, name: &str) -> bool {
    written.len() == name.len() && (written == name || written.eq_ignore_ascii_case(name))
}

fn text(value: &[u8]) -> Result<&str, Flaw> {
    str::from_utf8(value).map_err(|_| Flaw::Malformed("the login is not UTF-8"))
}

#[inline]
fn at_most_one<T>(mut all: impl Iterator<Item = T>) -> Result<Option<T>, Flaw> {
    let first = all.next();
    match all.next() {
        Some(_) => Err(Flaw::Malformed("a part of the login is sent twice")),
        None => Ok(first),
    }
}

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const INCOMPLETE: Flaw = Flaw::Malformed("a part of the signature is missing or malformed");
const OTHER_VERSION: Flaw =
    Flaw::Malformed("the gate can't check this kind of signature; sign with AWS4-HMAC-SHA256");
