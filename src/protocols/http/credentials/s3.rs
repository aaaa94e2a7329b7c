//! Signs a client's S3 request with the gate's own keys (`upstream.credentials.s3`), using the signer of the AWS SDK.
//! The body is never hashed: the signature has the hash that the client has sent, and the store compares the body with
//! it.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::SystemTime;

use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
    UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::SigningParams;

use super::head::EditableHead;
use crate::base::{Reason, percent};
use crate::clients::aws::{AwsRole, NoKeysError};
use crate::protocols::http::gate_response::HttpRefusal;

/// The gate's keys for one store.
#[derive(Clone)]
pub struct S3Signer {
    pub(super) keys: S3KeySource,
    pub(super) region: String,
    /// Replaces the client's Host field.
    pub(super) host: Option<String>,
}

#[derive(Clone)]
pub(super) enum S3KeySource {
    Fixed(aws_credential_types::Credentials),
    Role(Arc<AwsRole>),
}

/// The reason tells the client that nothing was sent. The status 503 tells it to try again.
impl From<NoKeysError> for HttpRefusal {
    fn from(why: NoKeysError) -> HttpRefusal {
        HttpRefusal {
            status: Some(503),
            ..HttpRefusal::new(Reason::UpstreamUnreachable, why.to_string())
        }
    }
}

impl S3Signer {
    /// Adds the signature and its fields.
    pub(super) fn sign(&self, head: &mut EditableHead<'_>, now: SystemTime) -> Result<(), HttpRefusal> {
        let identity = match &self.keys {
            S3KeySource::Fixed(keys) => keys.clone().into(),
            S3KeySource::Role(role) => role.keys(now)?.into(),
        };
        let params = SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name("s3")
            .time(now)
            .settings(settings());
        let params = params.build().expect("all parameters are set").into();
        let request = self.prepare(head)?;
        // The signer's log would show the signed fields, and a client's encryption key can be among them.
        let signed = tracing::dispatcher::with_default(&tracing::Dispatch::none(), || sign(request, &params));
        let signed = signed.map_err(|_| bad_request(UNSIGNABLE))?;
        let (fields, _no_query) = signed.into_parts().0.into_parts();
        for field in fields {
            head.set(field.name(), field.value());
        }
        Ok(())
    }

    /// Moves the bucket from the client's Host field into the path, if the store won't get that field. True if
    /// the head has changed.
    pub(super) fn move_bucket_to_path(&self, head: &mut EditableHead<'_>, host_bucket: Option<&str>) -> bool {
        let (Some(_), Some(bucket)) = (&self.host, host_bucket) else {
            return false;
        };
        head.path = format!("/{}{}", percent::encoded(bucket), head.path).into();
        true
    }

    /// Removes the rest of the client's signature. Returns the parts that the gate's signature covers.
    pub(super) fn prepare<'h>(
        &self,
        head: &'h mut EditableHead<'_>,
    ) -> Result<SignableRequest<'h>, HttpRefusal> {
        head.path = canonical_path(&head.path)
            .ok_or_else(|| bad_request(UNSIGNABLE))?
            .into();
        // A store decodes the whole path before it checks the signature.
        let path = head.path.replace("%2F", "/");
        refuse_other_services(head, &path)?;
        let body = SignableBody::Precomputed(take_body_hash(head)?);
        head.remove_parameters(&["awsaccesskeyid", "signature", "expires"]);
        for name in ["date", "x-amz-date", "x-amz-region-set"] {
            head.take(name);
        }
        if let Some(host) = &self.host {
            head.set("Host", host.as_str());
        }
        let mut fields = Vec::new();
        for (name, value) in head.fields.iter().filter(|(name, _)| is_signed(name)) {
            fields.push((
                *name,
                std::str::from_utf8(value).map_err(|_| bad_request(UNSIGNABLE))?,
            ));
        }
        // The signer takes the host from the Host field, and not from this URL.
        let url = format!("http://store{path}{}", head.query());
        SignableRequest::new(head.method, url, fields.into_iter(), body).map_err(|_| bad_request(UNSIGNABLE))
    }
}

fn settings() -> SigningSettings {
    let mut settings = SigningSettings::default();
    settings.percent_encoding_mode = PercentEncodingMode::Single;
    settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
    settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
    settings
}

/// The path as the SDKs encode it. For any other encoding, stores disagree about the signature.
fn canonical_path(path: &str) -> Option<String> {
    let segment = |text: &str| {
        let name = String::from_utf8(percent::decoded(text)?).ok()?;
        Some(format!("/{}", percent::encoded(&name)))
    };
    path.strip_prefix('/')?.split('/').map(segment).collect()
}

/// Whether the gate signs this field. It signs only the fields that S3 requires, because a load balancer may change
/// the others.
fn is_signed(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with("x-amz-") || matches!(&*name, "host" | "content-md5" | "content-type")
}

fn take_body_hash(head: &mut EditableHead<'_>) -> Result<String, HttpRefusal> {
    let hash = match &head.take(PAYLOAD_HASH)[..] {
        [] => UNSIGNED.to_owned(),
        [hash] => String::from_utf8_lossy(hash).into_owned(),
        _ => return Err(bad_request(WRONG_HASH)),
    };
    match &*hash {
        UNSIGNED | UNSIGNED_CHUNKS => Ok(hash),
        _ if hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) => Ok(hash),
        _ => Err(bad_request(WRONG_HASH)),
    }
}

/// Refuses requests with which a client could obtain access keys. Some stores hand out keys at their S3 address: by
/// STS, by `CreateSession`, or by an admin API. Forms are refused too: a form is a request to STS, or an upload with
/// the client's signature in its body.
fn refuse_other_services(head: &EditableHead<'_>, path: &str) -> Result<(), HttpRefusal> {
    let has_form_type = |(name, value): &(&str, Cow<'_, [u8]>)| {
        name.eq_ignore_ascii_case("content-type")
            && value.to_ascii_lowercase().starts_with(b"application/x-www-form")
    };
    let is_for_sts = path == "/" && head.fields.iter().any(has_form_type);
    let is_form = head.method.eq_ignore_ascii_case("POST")
        && !head.has_parameter(&["uploads", "uploadid", "delete", "restore", "select"]);
    let mut segments = path.split('/').filter(|segment| !segment.is_empty());
    if is_form
        || is_for_sts
        || matches!(
            (segments.next(), segments.next()),
            (Some("minio" | "rustfs"), Some("admin"))
        )
        || head.has_parameter(&["action", "session"])
    {
        let detail = "the gate does not sign forms, requests for keys, or requests to the store's admin API";
        return Err(HttpRefusal::new(Reason::NotAllowed, detail));
    }
    Ok(())
}

pub(super) fn bad_request(detail: &str) -> HttpRefusal {
    HttpRefusal::new(Reason::BadRequest, detail)
}

pub(super) const PAYLOAD_HASH: &str = "x-amz-content-sha256";
pub(super) const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
pub(super) const UNSIGNED_CHUNKS: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";
const UNSIGNABLE: &str = "the gate can't sign this request: its URL must be valid, and its path and its x-amz- fields must be UTF-8";
const WRONG_HASH: &str =
    "x-amz-content-sha256 must be one SHA-256 hash, UNSIGNED-PAYLOAD, or one of the STREAMING- values of S3";
