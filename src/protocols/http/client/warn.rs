//! Warns operators about HTTP requests that show a gap in the listener's configuration: a write whose token is never
//! compared, or an S3 request at a listener without the key `s3`. Nothing is refused here.

use memchr::memmem;

use crate::base::field::is_named;
use crate::decide::rules::{HttpRuleInput, RequestContent, RuleScratch};
use crate::observe::UncomparedWrite;
use crate::protocols::http::HttpGate;

/// Returns a sample for the warning, if this write carries a token but no rule compares that token. `scratch` holds the
/// result of the rules.
#[inline]
pub(super) fn sample_uncompared_write(
    gate: &HttpGate,
    request: &HttpRuleInput<'_>,
    content: RequestContent<'_>,
    scratch: &RuleScratch,
) -> Option<UncomparedWrite> {
    let settings = &gate.settings;
    (scratch.claims.is_uncompared() && settings.rules.carries_token(request)).then(|| {
        let examine = || {
            settings
                .rules
                .near_miss(request, |scratch| _ = settings.extract(request, content, scratch))
        };
        gate.decisions(None).warnings.sample(examine)
    })
}

/// Warns if the request is signed for S3, and the listener lacks the key `s3`. `path` is the start of its target.
#[inline]
pub(super) fn warn_if_signed_for_s3(gate: &HttpGate, request: &HttpRuleInput<'_>, path: &str) {
    if gate.settings.keys.s3.is_some() {
        return;
    }
    let warnings = &gate.decisions(None).warnings;
    let query = &request.target[path.len()..];
    let mut logins = request
        .fields
        .iter()
        .filter(|field| is_named(field.name, b"authorization"));
    if !warnings.has_seen_s3()
        && (logins.any(|login| is_signature(login.value))
            || query.len() >= PRESIGNED_BYTES_MIN && is_presigned(query))
    {
        warnings.warn_of_s3_request(format!("{} {path}", request.method), request.from.ip);
    }
}

/// Whether an `Authorization` value is an AWS signature for S3, of version 2 or 4. Other services, such as
/// `OpenSearch`, use version 4 too.
fn is_signature(login: &[u8]) -> bool {
    login.starts_with(b"AWS ") || login.starts_with(b"AWS4-") && has_scope_of_s3(login)
}

fn is_presigned(query: &str) -> bool {
    query[1..]
        .split('&')
        .any(|pair| match pair.strip_prefix("X-Amz-Credential=") {
            Some(scope) => crate::base::percent::decoded(scope).is_some_and(|scope| has_scope_of_s3(&scope)),
            None => pair.starts_with("AWSAccessKeyId="),
        })
}

/// Whether a signature's scope names S3 as its service. That includes `s3express` and `s3-outposts`.
fn has_scope_of_s3(text: &[u8]) -> bool {
    let service =
        memmem::find(text, b"/aws4_request").and_then(|end| text[..end].rsplit(|byte| *byte == b'/').next());
    service.is_some_and(|service| service.starts_with(b"s3"))
}

const PRESIGNED_BYTES_MIN: usize = "?AWSAccessKeyId=&Signature=".len();
