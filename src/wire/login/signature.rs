//! Parses and verifies AWS Signature Version 4, in the field `Authorization` or in a presigned URL. S3 clients log
//! in at the gate with it. Only the request line and the header fields are checked. The gate takes the body's hash as
//! the client states it, and doesn't recompute it.

use std::borrow::Cow;
use std::hint::black_box;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use jiff::civil::DateTime;
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::tz::Offset;

use super::canonical::{self, BODY_HASH};
use super::{ALGORITHM, HttpLoginError, INCOMPLETE, LoginRequestHead, UNSUPPORTED_SIGNATURE};

/// A client's signature, and the text that it must be computed from.
pub struct SigV4Signature<'a> {
    /// `ACCESS_KEY/DAY/REGION/SERVICE/aws4_request`
    credential: Cow<'a, str>,
    /// The offset of `DAY` in `credential`.
    scope_at: usize,
    signed_text: &'a [u8],
    /// The signature itself, in hexadecimal.
    hex: &'a [u8; 64],
    /// In seconds since 1970.
    signed_at: i64,
    /// For how many seconds a presigned URL lasts.
    lifetime: Option<i64>,
    /// The body's hash, if only the query has it.
    pub(crate) hash_in_query: Option<&'a str>,
}

/// A key that is derived from a secret for one day, region and service. Deriving it costs more than a check.
pub struct SigV4Key {
    scope: Box<str>,
    key: hmac::Key,
}

/// The parts of a signature, from the field `Authorization` or from a presigned URL.
struct SigV4Parts<'a> {
    credential: Cow<'a, str>,
    /// The names of the signed header fields, with `;` between them.
    names: Cow<'a, str>,
    hex: &'a str,
    time: Cow<'a, str>,
    body_hash: &'a str,
}

impl<'a> SigV4Signature<'a> {
    /// Parses the field `Authorization`. `list` is its text after the algorithm.
    pub(super) fn in_field(
        list: &'a str,
        request: LoginRequestHead<'a>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Self, HttpLoginError> {
        let mut entries = list.splitn(3, ',');
        let mut next = |start| {
            let entry = entries.next().unwrap_or_default();
            entry.trim_ascii().strip_prefix(start).ok_or(INCOMPLETE)
        };
        let parts = SigV4Parts {
            credential: next("Credential=")?.into(),
            names: next("SignedHeaders=")?.into(),
            hex: next("Signature=")?,
            time: time_in_fields(request)?,
            body_hash: match request.single_field(BODY_HASH)? {
                Some(hash) => hash,
                None if request.has_body => return Err(NO_HASH),
                None => EMPTY_BODY_HASH,
            },
        };
        parts.into_signature(request, buffer)
    }

    pub(super) fn in_query(
        request: LoginRequestHead<'a>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Self, HttpLoginError> {
        let written = |name| request.parameter(name)?.ok_or(INCOMPLETE);
        if written("X-Amz-Algorithm")? != ALGORITHM {
            return Err(UNSUPPORTED_SIGNATURE);
        }
        let lifetime = number(written("X-Amz-Expires")?).filter(|seconds| *seconds <= LIFETIME_SECONDS_MAX);
        let lifetime = lifetime.ok_or(HttpLoginError::Malformed(
            "X-Amz-Expires must be at most 604800 seconds",
        ))?;
        let credential = request.decoded("X-Amz-Credential")?;
        let in_field = request.single_field(BODY_HASH)?;
        let in_query = request.parameter(BODY_HASH)?;
        let parts = SigV4Parts {
            names: request.decoded("X-Amz-SignedHeaders")?,
            hex: written("X-Amz-Signature")?,
            time: request.decoded("X-Amz-Date")?,
            body_hash: match (in_field, in_query) {
                (Some(one), Some(other)) if one != other => return Err(HttpLoginError::Unsigned),
                (Some(hash), _) | (None, Some(hash)) => hash,
                (None, None) if credential.ends_with(S3_SCOPE_SUFFIX) => "UNSIGNED-PAYLOAD",
                (None, None) => EMPTY_BODY_HASH,
            },
            credential,
        };
        Ok(SigV4Signature {
            lifetime: Some(lifetime.into()),
            hash_in_query: in_query.filter(|_| in_field.is_none()),
            ..parts.into_signature(request, buffer)?
        })
    }

    pub(crate) fn access_key(&self) -> &str {
        &self.credential[..self.scope_at - 1]
    }

    pub(crate) fn is_presigned(&self) -> bool {
        self.lifetime.is_some()
    }

    pub(crate) fn is_for_s3(&self) -> bool {
        self.credential.ends_with(S3_SCOPE_SUFFIX)
    }

    /// Checks that the signature is valid at `now`, in seconds since 1970.
    pub fn check_time(&self, now: i64) -> Result<(), HttpLoginError> {
        let age = now - self.signed_at;
        match self.lifetime {
            _ if age < -SKEW_SECONDS_MAX => Err(HttpLoginError::Skewed),
            None if age > SKEW_SECONDS_MAX => Err(HttpLoginError::Skewed),
            Some(lifetime) if age >= lifetime => Err(HttpLoginError::Expired),
            Some(_) | None => Ok(()),
        }
    }

    /// Derives the signing key from a client's secret, for the day, region and service of this signature.
    pub fn derive_key(&self, secret: &str) -> SigV4Key {
        let first = hmac::Key::new(HMAC_SHA256, format!("AWS4{secret}").as_bytes());
        let next = |key, part: &str| hmac::Key::new(HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref());
        SigV4Key {
            scope: self.scope().into(),
            key: self.scope().split('/').fold(first, next),
        }
    }

    /// Whether this key has made the signature. The comparison takes constant time.
    pub fn is_made_with(&self, key: &SigV4Key) -> bool {
        if *key.scope != *self.scope() {
            return false;
        }
        let right = hex(hmac::sign(&key.key, self.signed_text).as_ref());
        let differences = right.iter().zip(self.hex).map(|(one, other)| one ^ other);
        black_box(differences.fold(0, |all, bits| all | bits)) == 0
    }

    fn scope(&self) -> &str {
        &self.credential[self.scope_at..]
    }
}

impl<'a> SigV4Parts<'a> {
    fn into_signature(
        self,
        request: LoginRequestHead<'a>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<SigV4Signature<'a>, HttpLoginError> {
        let signed_at = signature_time(&self.time).ok_or(NO_TIME)?;
        // Search from the end, because the access key may contain slashes too.
        let mut slashes = memchr::memrchr_iter(b'/', self.credential.as_bytes());
        let scope_at = slashes.nth(3).ok_or(WRONG_SCOPE)? + 1;
        let scope = &self.credential[scope_at..];
        // The credential's day must be the request's. Otherwise the key of one day would be valid for ever.
        let rest = scope.strip_prefix(&self.time[..8]).ok_or(WRONG_SCOPE)?;
        if !rest.starts_with('/') || !rest.ends_with("/aws4_request") {
            return Err(WRONG_SCOPE);
        }
        canonical::write(buffer, request, &self.names, self.body_hash)?;
        let hash = digest(&SHA256, buffer);
        buffer.clear();
        for line in [ALGORITHM, &self.time, scope] {
            buffer.extend_from_slice(line.as_bytes());
            buffer.push(b'\n');
        }
        buffer.extend_from_slice(&hex(hash.as_ref()));
        Ok(SigV4Signature {
            credential: self.credential,
            scope_at,
            signed_text: buffer,
            hex: self.hex.as_bytes().try_into().map_err(|_| INCOMPLETE)?,
            signed_at,
            lifetime: None,
            hash_in_query: None,
        })
    }
}

fn time_in_fields(request: LoginRequestHead<'_>) -> Result<Cow<'_, str>, HttpLoginError> {
    if let Some(time) = request.single_field("x-amz-date")? {
        return Ok(time.into());
    }
    let date = request.single_field("date")?.ok_or(NO_TIME)?;
    Ok(match DateTimeParser::new().parse_timestamp(date) {
        Ok(time) => time.strftime("%Y%m%dT%H%M%SZ").to_string().into(),
        Err(_) => date.into(),
    })
}

/// The seconds since 1970 of a time such as `20150830T123600Z`.
pub(crate) fn signature_time(time: &str) -> Option<i64> {
    let part = |start: usize| i8::try_from(number(time.get(start..start + 2)?)?).ok();
    if time.get(8..9)? != "T" || time.get(15..)? != "Z" {
        return None;
    }
    let year = number(time.get(..4)?)?.try_into().ok()?;
    let time = DateTime::new(year, part(4)?, part(6)?, part(9)?, part(11)?, part(13)?, 0).ok()?;
    Some(Offset::UTC.to_timestamp(time).ok()?.as_second())
}

fn number(digits: &str) -> Option<u32> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

fn hex(hash: &[u8]) -> [u8; 64] {
    let mut hex = [0; 64];
    for (pair, byte) in hex.as_chunks_mut().0.iter_mut().zip(hash) {
        *pair = [byte >> 4, byte & 15];
    }
    for digit in &mut hex {
        *digit += if *digit < 10 { b'0' } else { b'a' - 10 };
    }
    hex
}

/// This limit and the next are the same as in S3.
const SKEW_SECONDS_MAX: i64 = 15 * 60;
const LIFETIME_SECONDS_MAX: u32 = 7 * 24 * 3600;
const S3_SCOPE_SUFFIX: &str = "/s3/aws4_request";
const EMPTY_BODY_HASH: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
const NO_TIME: HttpLoginError =
    HttpLoginError::Malformed("the signature needs x-amz-date, such as 20150830T123600Z");
const NO_HASH: HttpLoginError =
    HttpLoginError::Malformed("a signed request with a body needs x-amz-content-sha256");
const WRONG_SCOPE: HttpLoginError = HttpLoginError::Malformed(
    "the credential must be KEY/DAY/REGION/s3/aws4_request, with the day of x-amz-date",
);
