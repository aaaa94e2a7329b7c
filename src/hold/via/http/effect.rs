//! What a request of HTTP means for `--strict`.

use std::net::IpAddr;

use super::head::Head;
use crate::hold::verdict::{Effect, Fingerprint, Target};
use crate::wire::report::QUESTION_FIELD;

/// The path and the query, without the parameters that differ in a second try.
pub(super) fn target(head: &Head) -> Target {
    let query = head.target().split_once('?').map_or("", |(_, query)| query);
    let stays = |parameter: &&str| {
        let parameter = parameter.to_ascii_lowercase();
        !parameter.is_empty() && !CHANGING.iter().any(|start| parameter.starts_with(start))
    };
    let kept: Vec<&str> = query.split('&').filter(stays).collect();
    let mark = if kept.is_empty() { "" } else { "?" };
    Target {
        name: format!("{}{mark}{}", head.path(), kept.join("&")),
        host: head.field("host").map(str::to_owned),
    }
}

pub(super) fn effect(head: &Head, target: &Target, is_write: bool) -> Effect {
    let method = head.method();
    // The gate answers these itself.
    if method == "HEAD"
        && head
            .field("fencegate-claim")
            .or(head.field(QUESTION_FIELD))
            .is_some()
    {
        return Effect::None;
    }
    if !is_write || matches!(method, "QUERY" | "TRACE" | "UNLOCK") {
        return Effect::Read;
    }
    // The path of a PUT says what it changes. Other methods may have that in their body.
    let digests = DIGESTS.map(|name| head.field(name).filter(|_| method != "PUT"));
    let fingerprint = Fingerprint::of((method, target, head.field("destination"), digests));
    match method == "MKCOL" || method == "PUT" && is_folder(head, target) {
        true => Effect::NewFolder(fingerprint),
        false => Effect::Write(fingerprint),
    }
}

/// What the same write has in its head too, for `--exact`. `None` if the request is no write.
pub(super) fn head_of_write(head: &Head, is_write: bool) -> Option<Fingerprint> {
    let target = target(head);
    effect(head, &target, is_write).fingerprint()?;
    let fields = head
        .fields()
        .map(|(name, value)| (name.to_ascii_lowercase(), value));
    let mut fields: Vec<_> = fields.filter(|(name, _)| !may_differ(name)).collect();
    fields.sort();
    // A client may begin its upload again, with another id. But the end of an upload doesn't delete its object.
    let is_of_upload = head.target().contains("uploadId=");
    Some(Fingerprint::of((head.method(), target, is_of_upload, fields)))
}

/// Whether a field says how, when or by whom a request is sent. Any other field may be data, and so is all metadata.
fn may_differ(name: &str) -> bool {
    let is_of_try = |word| WORDS_OF_A_TRY.split(' ').any(|known| known == word);
    !name.contains("-meta-") && name.split('-').any(is_of_try)
}

/// Whether a PUT creates a bucket of S3, or the marker of a folder.
fn is_folder(head: &Head, target: &Target) -> bool {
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

const CHANGING: [&str; 6] = [
    "x-amz-",
    "x-goog-",
    "x-id=",
    "signature=",
    "expires=",
    "uploadid=",
];
const WORDS_OF_A_TRY: &str = "authorization auth signature token cookie nonce dpop date time timestamp timeout deadline \
    request requestid correlation invocation idempotency attempt retry client agent referer \
    trace traceparent tracestate baggage b3 datadog newrelic accept connection keep te expect upgrade http2 if";
const DIGESTS: [&str; 3] = ["content-md5", "x-amz-content-sha256", "x-amz-checksum-crc32"];
