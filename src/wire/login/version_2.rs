//! Parses and verifies a presigned URL of AWS Signature Version 2, which boto3 and s3fs make by default. This signature
//! doesn't cover `Host`, so the caller must make sure that the bucket is in the path.

use std::borrow::Cow;
use std::collections::BTreeMap;

use aws_lc_rs::hmac::{self, HMAC_SHA1_FOR_LEGACY_USE_ONLY};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use percent_encoding::percent_decode_str;

use super::canonical::{drops_signed_field, has_amz_prefix};
use super::{HttpLoginError, INCOMPLETE, LoginRequestHead};

/// The signature in a presigned URL, and the text that it must be computed from.
pub struct SigV2Url<'a> {
    pub(crate) access_key: Cow<'a, str>,
    signed_text: &'a [u8],
    /// The signature itself: an HMAC-SHA1 of `signed_text`.
    tag: Vec<u8>,
    /// In seconds since 1970.
    expires_at: i64,
}

impl<'a> SigV2Url<'a> {
    pub(super) fn read(
        request: LoginRequestHead<'a>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Self, HttpLoginError> {
        let expires = request.decoded("Expires")?;
        let [md5, kind] =
            CONTENT_FIELDS.map(|name| request.single_field(name).map(Option::unwrap_or_default));
        buffer.extend_from_slice(format!("{}\n{}\n{}\n{expires}\n", request.method, md5?, kind?).as_bytes());
        write_fields(buffer, request)?;
        write_resource(buffer, request)?;
        Ok(SigV2Url {
            access_key: request.decoded("AWSAccessKeyId")?,
            signed_text: buffer,
            tag: BASE64_STANDARD
                .decode(&*request.decoded("Signature")?)
                .map_err(|_| INCOMPLETE)?,
            expires_at: expires.parse().map_err(|_| INCOMPLETE)?,
        })
    }

    pub(crate) fn check_time(&self, now: i64) -> Result<(), HttpLoginError> {
        if now <= self.expires_at {
            Ok(())
        } else {
            Err(HttpLoginError::Expired)
        }
    }

    pub fn is_made_with(&self, secret: &str) -> bool {
        let key = hmac::Key::new(HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
        hmac::verify(&key, self.signed_text, &self.tag).is_ok()
    }
}

fn write_fields(out: &mut Vec<u8>, request: LoginRequestHead<'_>) -> Result<(), HttpLoginError> {
    let mut fields = BTreeMap::<String, Vec<&[u8]>>::new();
    for field in request.fields.iter().filter(|field| has_amz_prefix(field.name)) {
        fields
            .entry(field.name.to_ascii_lowercase())
            .or_default()
            .push(field.value.trim_ascii());
    }
    for (name, values) in &fields {
        out.extend([name.as_bytes(), b":", &values.join(&b','), b"\n"].concat());
    }
    match drops_signed_field(request, fields.keys().map(String::as_str).chain(CONTENT_FIELDS)) {
        true => Err(HttpLoginError::Unsigned),
        false => Ok(()),
    }
}

/// Appends the path and the signed query parameters. Any other parameter could choose another operation, so it is
/// refused.
fn write_resource(out: &mut Vec<u8>, request: LoginRequestHead<'_>) -> Result<(), HttpLoginError> {
    out.extend(request.target.bytes().take_while(|byte| *byte != b'?'));
    let mut parameters = Vec::from_iter(request.parameters());
    parameters.sort_by_key(|(name, _)| *name);
    let mut separator = b'?';
    for (name, value) in parameters {
        let value = Vec::from_iter(percent_decode_str(&value.replace('+', " ")));
        let is_in = |names: &str| names.split(' ').any(|known| known == name);
        // boto3 repeats the signed fields in the query.
        let repeats_a_field = || {
            (has_amz_prefix(name) || CONTENT_FIELDS.contains(&name)) && request.values(name).eq([&value[..]])
        };
        if is_in(SIGNED_PARAMETERS) {
            let equals = if value.is_empty() { "" } else { "=" };
            out.extend([&[separator], name.as_bytes(), equals.as_bytes(), &value].concat());
            separator = b'&';
        } else if !is_in("AWSAccessKeyId Expires Signature") && !repeats_a_field() {
            return Err(HttpLoginError::Malformed(
                "Signature Version 2 doesn't cover this query; in boto3, set signature_version to s3v4",
            ));
        }
    }
    Ok(())
}

const CONTENT_FIELDS: [&str; 2] = ["content-md5", "content-type"];
/// The query parameters that the signature covers.
const SIGNED_PARAMETERS: &str = "acl delete partNumber response-cache-control response-content-disposition response-content-encoding \
    response-content-language response-content-type response-expires tagging uploadId uploads versionId";
