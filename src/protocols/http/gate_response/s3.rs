//! Writes the gate's refusals in the error format of S3: an XML body, with a code that tells an SDK what to do next.
//!
//! An SDK trusts the code more than the status. So a request that can't succeed never gets a code that SDKs
//! retry, such as `SlowDown`, `RequestTimeout`, `InternalError`, `Throttling…` or `ServiceUnavailable`.

use std::fmt::Write as _;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::HttpRefusal;
use crate::base::Reason;

/// A new id for a refused request. It appears in the response and in the log.
#[must_use]
pub(crate) fn request_id() -> String {
    // Each process starts at a random number, so that the logs of two runs don't share ids.
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| AtomicU64::new(RandomState::new().hash_one(0u8)));
    format!("{:016X}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// The XML body. In S3, `<Resource>` is the request's path, so the fenced resource goes into `<Fence>`.
pub(super) fn xml(rejection: &HttpRefusal, path: &str, id: &str, rule: Option<&str>) -> String {
    let refusal = &rejection.refusal;
    let mut xml = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error>");
    let elements = [
        ("Code", Some(code(rejection))),
        ("Message", Some(&*refusal.detail)),
        ("Resource", Some(path)),
        ("RequestId", Some(id)),
        ("Reason", Some(refusal.reason.as_str())),
        ("Fence", refusal.resource.as_deref()),
        ("Token", refusal.token.as_deref()),
        ("Highest", refusal.highest.as_deref()),
        ("Rule", rule),
        ("Applied", Some(rejection.applied())),
    ];
    for (name, text) in elements {
        let Some(text) = text else { continue };
        let _ = write!(xml, "<{name}>");
        escape(&mut xml, text);
        let _ = write!(xml, "</{name}>");
    }
    xml.push_str("</Error>");
    xml
}

/// The error code of S3 for this response.
pub(super) fn code(rejection: &HttpRefusal) -> &'static str {
    match rejection.refusal.reason {
        // Never `PreconditionFailed`: aws-cli 2 reads it as "exists already" and reports success, and restic
        // tries again and again.
        Reason::StaleToken
        | Reason::MissingToken
        | Reason::UnmatchedWrite
        | Reason::UnknownToken
        | Reason::WrongLock
        | Reason::NotAllowed
        | Reason::UpgradeRefused => "AccessDenied",
        Reason::MalformedToken | Reason::AmbiguousPath | Reason::MethodOverride | Reason::StepTooLarge => {
            "InvalidRequest"
        }
        Reason::BadRequest => match rejection.status() {
            408 => "RequestTimeout",
            431 => "RequestHeaderSectionTooLarge",
            501 => "NotImplemented",
            _ => "InvalidRequest",
        },
        Reason::Draining
        | Reason::StoreUnavailable
        | Reason::NotOwner
        | Reason::Overloaded
        | Reason::UpstreamUnreachable => "ServiceUnavailable",
        Reason::UpstreamFailed | Reason::UpstreamTimeout => "InternalError",
    }
}

/// Appends text that may come from the client. Characters that XML can't hold become U+FFFD.
fn escape(xml: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '&' => xml.push_str("&amp;"),
            '<' => xml.push_str("&lt;"),
            '>' => xml.push_str("&gt;"),
            '"' => xml.push_str("&quot;"),
            '\'' => xml.push_str("&apos;"),
            // An XML parser would turn a raw carriage return into a line feed.
            '\r' => xml.push_str("&#13;"),
            '\t' | '\n' => xml.push(c),
            '\0'..='\u{1f}' | '\u{fffe}' | '\u{ffff}' => xml.push('\u{fffd}'),
            _ => xml.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ErrorBodyFormat;
    use super::{HttpRefusal, code, escape, request_id, xml};
    use crate::base::Reason;

    /// The codes that botocore 1.43 retries, whatever the status (`retries/standard.py`, `data/_retry.json`).
    const RETRIED: [&str; 18] = [
        "RequestTimeout",
        "RequestTimeoutException",
        "PriorRequestNotComplete",
        "Throttling",
        "ThrottlingException",
        "ThrottledException",
        "RequestThrottledException",
        "TooManyRequestsException",
        "ProvisionedThroughputExceededException",
        "TransactionInProgressException",
        "RequestLimitExceeded",
        "BandwidthLimitExceeded",
        "LimitExceededException",
        "RequestThrottled",
        "SlowDown",
        "EC2ThrottledException",
        "InternalError",
        "BadDigest",
    ];

    #[test]
    fn what_cannot_succeed_has_no_code_that_is_retried() {
        for reason in [
            Reason::StaleToken,
            Reason::MissingToken,
            Reason::MalformedToken,
            Reason::AmbiguousPath,
            Reason::MethodOverride,
            Reason::BadRequest,
            Reason::StepTooLarge,
            Reason::UnmatchedWrite,
            Reason::NotAllowed,
            Reason::UpgradeRefused,
        ] {
            for conditional in [false, true] {
                let rejection = HttpRefusal {
                    conditional,
                    ..HttpRefusal::new(reason, "")
                };
                assert!(
                    !RETRIED.contains(&code(&rejection)) && code(&rejection) != "ServiceUnavailable",
                    "{reason:?}"
                );
                assert!(
                    rejection.status() < 429 || rejection.status() == 431,
                    "{reason:?}"
                );
            }
        }
    }

    #[test]
    fn a_stale_token_is_never_the_stores_failed_condition() {
        let mut rejection = HttpRefusal::new(Reason::StaleToken, "");
        assert_eq!((code(&rejection), rejection.status()), ("AccessDenied", 412));
        rejection.conditional = true;
        assert_eq!((code(&rejection), rejection.status()), ("AccessDenied", 403));
    }

    #[test]
    fn a_response_without_a_body_has_its_code_in_a_field() {
        let form = ErrorBodyFormat::S3 {
            path: "/b/k",
            id: "1",
        };
        let reply = HttpRefusal::new(Reason::StaleToken, "too\r\nlow").reply(form, None, true);
        for (name, value) in [
            ("x-minio-error-code", "AccessDenied"),
            ("x-minio-error-desc", "too??low"),
        ] {
            assert!(reply.fields.contains(&(name, value.to_owned())), "{reply:?}");
        }
    }

    #[test]
    fn nothing_that_came_from_a_client_ends_an_element() {
        let mut rejection = HttpRefusal::new(Reason::StaleToken, "a]]><b>\u{0}\u{1b}&'\"\r");
        rejection.refusal.resource = Some("</Fence><Code>SlowDown</Code>".into());
        let text = xml(&rejection, "/b/<Code>", "00000000000000FF", None);
        assert!(
            text.contains("<Message>a]]&gt;&lt;b&gt;\u{fffd}\u{fffd}&amp;&apos;&quot;&#13;</Message>"),
            "{text}"
        );
        assert!(
            text.contains("<Resource>/b/&lt;Code&gt;</Resource><RequestId>00000000000000FF</RequestId>"),
            "{text}"
        );
        assert_eq!(text.matches("<Code>").count(), 1, "{text}");
        let mut plain = String::new();
        escape(&mut plain, "é/\u{10ffff}\t");
        assert_eq!(plain, "é/\u{10ffff}\t");
    }

    #[test]
    fn no_two_requests_share_a_name() {
        assert_ne!(request_id(), request_id());
    }
}
