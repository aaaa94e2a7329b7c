//! Classifies an HTTP request of the job (the user's command) for `hold --strict` and `--exact`. These options need to
//! know whether the job has repeated a failed write. So this file says whether a request reads or writes, and gives a
//! write a fingerprint. Values that differ between two tries, such as signatures and dates, are left out of it.

use std::net::IpAddr;

use super::head::RawHttpHead;
use crate::hold::verdict::{JobRequestTarget, RequestEffect, WriteFingerprint};
use crate::wire::report::QUESTION_FIELD;

/// The path and the query, without the parameters that differ in a second try.
pub(super) fn target(head: &RawHttpHead) -> JobRequestTarget {
    let query = head.target().split_once('?').map_or("", |(_, query)| query);
    let stays = |parameter: &&str| {
        let parameter = parameter.to_ascii_lowercase();
        !parameter.is_empty()
            && !PER_ATTEMPT_PARAMETERS
                .iter()
                .any(|start| parameter.starts_with(start))
    };
    let kept: Vec<&str> = query.split('&').filter(stays).collect();
    let mark = if kept.is_empty() { "" } else { "?" };
    JobRequestTarget {
        name: format!("{}{mark}{}", head.path(), kept.join("&")),
        host: head.field("host").map(str::to_owned),
    }
}

pub(super) fn effect(head: &RawHttpHead, target: &JobRequestTarget, is_write: bool) -> RequestEffect {
    let method = head.method();
    // The gate answers such a HEAD itself. It only presents the token, or asks what the gate would do with a write.
    if method == "HEAD"
        && head
            .field("fencegate-claim")
            .or(head.field(QUESTION_FIELD))
            .is_some()
    {
        return RequestEffect::None;
    }
    if !is_write || matches!(method, "QUERY" | "TRACE" | "UNLOCK") {
        return RequestEffect::Read;
    }
    // A PUT's path identifies what it changes. Other methods may say that in the body, so its digest is included.
    let digests = DIGESTS.map(|name| head.field(name).filter(|_| method != "PUT"));
    let fingerprint = WriteFingerprint::of((method, target, head.field("destination"), digests));
    match method == "MKCOL" || method == "PUT" && is_folder(head, target) {
        true => RequestEffect::NewFolder(fingerprint),
        false => RequestEffect::Write(fingerprint),
    }
}

/// The fingerprint of a write's request line and header fields, for `--exact`. An exact repetition has the same
/// fingerprint. `None` if the request is no write.
pub(super) fn head_of_write(head: &RawHttpHead, is_write: bool) -> Option<WriteFingerprint> {
    let target = target(head);
    effect(head, &target, is_write).fingerprint()?;
    let fields = head
        .fields()
        .map(|(name, value)| (name.to_ascii_lowercase(), value));
    let mut fields: Vec<_> = fields.filter(|(name, _)| !is_per_attempt_field(name)).collect();
    fields.sort();
    // A restarted multipart upload has another id, so the id is left out. But aborting an upload must differ from
    // a delete.
    let is_of_upload = head.target().contains("uploadId=");
    Some(WriteFingerprint::of((
        head.method(),
        target,
        is_of_upload,
        fields,
    )))
}

/// Whether a field only says how, when or by whom a request is sent. All other fields count as data, as does all
/// metadata.
fn is_per_attempt_field(name: &str) -> bool {
    let is_per_attempt = |word| PER_ATTEMPT_WORDS.split(' ').any(|known| known == word);
    !name.contains("-meta-") && name.split('-').any(is_per_attempt)
}

/// Whether a PUT creates a bucket of S3, or an empty object that stands for a folder.
fn is_folder(head: &RawHttpHead, target: &JobRequestTarget) -> bool {
    let path = &target.name;
    let is_empty = head.field("content-length").is_none_or(|len| len == "0")
        && head
            .field("transfer-encoding")
            .or(head.field("x-amz-copy-source"))
            .is_none();
    let is_s3 = head
        .field("authorization")
        .is_some_and(|login| login.starts_with("AWS"));
    let host = target.host.as_deref().unwrap_or_default();
    let host = host.rsplit_once(':').map_or(host, |(name, _port)| name);
    // With the bucket in the host, the first segment is an object.
    let has_bucket_in_path = !host.contains('.') || host.parse::<IpAddr>().is_ok();
    let is_bucket = is_s3 && !path.trim_matches('/').contains('/') && (is_empty || has_bucket_in_path);
    !path.contains('?') && (is_bucket || is_empty && path.ends_with('/'))
}

/// The prefixes of the query parameters that differ between two tries.
const PER_ATTEMPT_PARAMETERS: [&str; 6] = [
    "x-amz-",
    "x-goog-",
    "x-id=",
    "signature=",
    "expires=",
    "uploadid=",
];
/// A header field may differ between two tries if its name has one of these words.
const PER_ATTEMPT_WORDS: &str = "authorization auth signature token cookie nonce dpop date time timestamp timeout deadline \
    request requestid correlation invocation idempotency attempt retry client agent referer \
    trace traceparent tracestate baggage b3 datadog newrelic accept connection keep te expect upgrade http2 if";
/// The header fields with a digest of the body.
const DIGESTS: [&str; 3] = ["content-md5", "x-amz-content-sha256", "x-amz-checksum-crc32"];
