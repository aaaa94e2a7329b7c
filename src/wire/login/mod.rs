//! Parses the credentials with which an HTTP client logs in at the gate: Basic, Bearer, or an AWS signature. This
//! module knows no client's secret. The caller looks it up, and checks the login against it.
//!
//! This folder imports nothing from the rest of the crate, because `tests/fuzz` compiles it too.

mod canonical;
mod signature;
mod version_2;

use std::borrow::Cow;

use httparse::Header;
use percent_encoding::percent_decode_str;

pub(crate) use self::signature::{SigV4Key, SigV4Signature, signature_time};
use self::version_2::SigV2Url;

/// The head of a request.
#[derive(Clone, Copy, Debug)]
pub struct LoginRequestHead<'a> {
    pub method: &'a str,
    /// The path and the query.
    pub target: &'a str,
    pub fields: &'a [Header<'a>],
    pub has_body: bool,
}

/// The credentials of a request. The type has no `Debug`, because that would show the secret.
pub enum HttpLogin<'a> {
    Password {
        user: &'a [u8],
        password: &'a [u8],
    },
    /// `USER:PASSWORD` in base64, without padding. It stays encoded, because comparing is cheaper than decoding.
    Basic(&'a [u8]),
    Bearer(&'a [u8]),
    Signature(SigV4Signature<'a>),
    SigV2Url(SigV2Url<'a>),
}

/// Why a request's login is invalid, whatever the client's secret is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpLoginError {
    Missing,
    /// The text says what is wrong, or how to correct it.
    Malformed(&'static str),
    /// The store would get a header field that is not signed, or would not get a field that is signed.
    Unsigned,
    /// The signature's time is too far from the present.
    Skewed,
    Expired,
}

impl<'a> HttpLogin<'a> {
    /// Parses the login of a request. The text that a signature covers is built in `buffer`, which the requests of a
    /// connection reuse.
    #[inline]
    pub fn read(
        request: LoginRequestHead<'a>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<HttpLogin<'a>, HttpLoginError> {
        let field = at_most_one(request.values("authorization"))?;
        let behind = |scheme: &[u8]| {
            let (start, rest) = field?.split_at_checked(scheme.len())?;
            start
                .eq_ignore_ascii_case(scheme)
                .then(|| rest.trim_ascii_start())
        };
        if let Some([pair @ .., b'=', b'='] | [pair @ .., b'='] | pair) = behind(b"basic ") {
            Ok(HttpLogin::Basic(pair))
        } else if let Some(token) = behind(b"bearer ") {
            Ok(HttpLogin::Bearer(token))
        } else {
            HttpLogin::signed(field.map(text).transpose()?, request, buffer)
        }
    }

    #[inline(never)]
    fn signed(
        field: Option<&'a str>,
        request: LoginRequestHead<'a>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<HttpLogin<'a>, HttpLoginError> {
        buffer.clear();
        let is_presigned = request.parameter("X-Amz-Signature")?.is_some();
        match field {
            Some(_) if is_presigned => Err(HttpLoginError::Malformed("send only one login")),
            Some(field) if let Some(list) = field.strip_prefix(ALGORITHM) => {
                SigV4Signature::in_field(list, request, buffer).map(HttpLogin::Signature)
            }
            Some(field) if field.starts_with("AWS") => Err(UNSUPPORTED_SIGNATURE),
            Some(_) => Err(HttpLoginError::Malformed(
                "log in with Basic, Bearer or Signature Version 4",
            )),
            None if is_presigned => SigV4Signature::in_query(request, buffer).map(HttpLogin::Signature),
            None if request.parameter("AWSAccessKeyId")?.is_some() => {
                SigV2Url::read(request, buffer).map(HttpLogin::SigV2Url)
            }
            None => Err(HttpLoginError::Missing),
        }
    }
}

impl<'a> LoginRequestHead<'a> {
    #[inline]
    fn values(&self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        let named = self
            .fields
            .iter()
            .filter(move |field| is_same_field_name(field.name, name));
        named.map(|field| field.value.trim_ascii())
    }

    /// The value of a field that must not be repeated.
    #[inline]
    fn single_field(&self, name: &str) -> Result<Option<&'a str>, HttpLoginError> {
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
    fn decoded(&self, name: &str) -> Result<Cow<'a, str>, HttpLoginError> {
        percent_decode_str(self.parameter(name)?.ok_or(INCOMPLETE)?)
            .decode_utf8()
            .map_err(|_| INCOMPLETE)
    }

    /// The value of a query parameter that must not be repeated. The name also matches in percent-encoded form,
    /// because that form has the same signature.
    fn parameter(&self, name: &str) -> Result<Option<&'a str>, HttpLoginError> {
        let named = self
            .parameters()
            .filter(|(other, _)| canonical::is_named(other, name));
        at_most_one(named.map(|(_, value)| value))
    }
}

/// Compares field names, ignoring case. The exact comparison comes first, because most clients send a name as they
/// sign it.
#[inline]
fn is_same_field_name(written: &str, name: &str) -> bool {
    written.len() == name.len() && (written == name || written.eq_ignore_ascii_case(name))
}

fn text(value: &[u8]) -> Result<&str, HttpLoginError> {
    str::from_utf8(value).map_err(|_| HttpLoginError::Malformed("the login is not UTF-8"))
}

#[inline]
fn at_most_one<T>(mut all: impl Iterator<Item = T>) -> Result<Option<T>, HttpLoginError> {
    let first = all.next();
    match all.next() {
        Some(_) => Err(HttpLoginError::Malformed("a part of the login is sent twice")),
        None => Ok(first),
    }
}

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const INCOMPLETE: HttpLoginError =
    HttpLoginError::Malformed("a part of the signature is missing or malformed");
const UNSUPPORTED_SIGNATURE: HttpLoginError =
    HttpLoginError::Malformed("the gate can't check this kind of signature; sign with AWS4-HMAC-SHA256");
