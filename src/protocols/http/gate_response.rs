//! Builds the HTTP responses that the gate sends itself, when it refuses a request or has lost the store's response.
//!
//! A [`Reason`] decides the status. The body is JSON (RFC 9457), or the XML that S3 clients expect (`s3.rs`). It also
//! tells the client whether its write may have been applied.

mod s3;

use http::StatusCode;
use serde::Serialize;

pub(crate) use self::s3::request_id;
use crate::base::Reason;
use crate::gate::admission::Refusal;
use crate::wire::http1::HeadError;

/// A response that the gate has built itself, ready to be sent to the client.
#[derive(Debug)]
pub(crate) struct GateResponse {
    /// The status.
    pub(crate) status: StatusCode,
    /// The fields, with the Content-Length if the response has one.
    pub(crate) fields: Vec<(&'static str, String)>,
    /// The body; empty if the response has none.
    pub(crate) body: Vec<u8>,
}

/// Why the gate refuses or fails a request, and the facts that shape its error response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HttpRefusal {
    /// The reason, and the resource and the token that it is about.
    pub(crate) refusal: Refusal,
    /// The status, if it isn't the usual one of the reason.
    pub(crate) status: Option<u16>,
    /// The write was sent and its response is lost: it may have taken effect.
    pub(crate) in_doubt: bool,
    /// The request has a condition such as `If-Match`. Its client would read a 412 as a failure of that condition.
    pub(crate) conditional: bool,
}

/// The format of an error response's body.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ErrorBodyFormat<'a> {
    /// JSON, as RFC 9457 has it.
    Problem,
    /// The XML of S3.
    S3 {
        /// The path that the request named; empty if it was not read.
        path: &'a str,
        /// The id of this request, in the response and in the log. See [`request_id`].
        id: &'a str,
    },
}

/// The body in JSON.
#[derive(Serialize)]
struct ProblemDetails<'a> {
    r#type: String,
    title: &'a str,
    status: u16,
    detail: &'a str,
    reason: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    highest: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule: Option<&'a str>,
    applied: &'a str,
}

impl From<Refusal> for HttpRefusal {
    fn from(refusal: Refusal) -> HttpRefusal {
        HttpRefusal {
            refusal,
            status: None,
            in_doubt: false,
            conditional: false,
        }
    }
}

impl From<HeadError> for HttpRefusal {
    fn from(error: HeadError) -> HttpRefusal {
        HttpRefusal::bad_request(error.status, error.detail)
    }
}

impl HttpRefusal {
    /// A refusal for `reason`, without a resource or a token.
    #[must_use]
    pub fn new(reason: Reason, detail: impl Into<String>) -> HttpRefusal {
        Refusal::new(reason, detail).into()
    }

    /// The response to a request that is malformed, too large or too slow.
    #[must_use]
    pub(crate) fn bad_request(status: u16, detail: impl Into<String>) -> HttpRefusal {
        HttpRefusal {
            status: Some(status),
            ..HttpRefusal::new(Reason::BadRequest, detail)
        }
    }

    /// The response to a head that is larger than allowed.
    #[must_use]
    pub(crate) fn too_large() -> HttpRefusal {
        HttpRefusal::bad_request(431, "the head is larger than max_header_bytes")
    }

    /// The response to a body that a rule reads, and that is larger than allowed.
    pub(super) fn body_too_large(bytes_max: usize) -> HttpRefusal {
        let detail = format!(
            "the rule reads the body, and that has more than {bytes_max} bytes; send less at once, or raise limits.max_body_bytes"
        );
        HttpRefusal::bad_request(413, detail)
    }

    /// The response to a token, or another field that a rule reads, in the trailers. The rules need it before
    /// the body is let through.
    #[must_use]
    pub(crate) fn in_trailers() -> HttpRefusal {
        HttpRefusal::bad_request(
            400,
            "a field that a rule reads was sent as a trailer; send it as a header",
        )
    }

    /// Marks the write as one that may have taken effect. A reason that invites a retry becomes `UpstreamFailed`,
    /// because clients and proxies would repeat the write after a 503.
    pub(crate) fn with_doubt(mut self) -> HttpRefusal {
        let refusal = &mut self.refusal;
        if refusal.reason.invites_retry() {
            refusal.detail = format!(
                "the store has a part of the write, which may be enough; the write was cut with {}: {}",
                refusal.reason.as_str(),
                refusal.detail
            );
            refusal.reason = Reason::UpstreamFailed;
        }
        self.in_doubt = true;
        self
    }

    /// The status on the wire.
    #[must_use]
    pub fn status(&self) -> u16 {
        self.status.unwrap_or(match self.refusal.reason {
            Reason::StaleToken if self.conditional => 403,
            Reason::StaleToken => 412,
            Reason::MissingToken => 428,
            Reason::MalformedToken | Reason::AmbiguousPath | Reason::MethodOverride | Reason::BadRequest => {
                400
            }
            Reason::StepTooLarge => 422,
            Reason::UnmatchedWrite
            | Reason::UnknownToken
            | Reason::WrongLock
            | Reason::NotAllowed
            | Reason::UpgradeRefused => 403,
            Reason::Draining | Reason::StoreUnavailable | Reason::NotOwner | Reason::Overloaded => 503,
            Reason::UpstreamUnreachable | Reason::UpstreamFailed => 502,
            Reason::UpstreamTimeout => 504,
        })
    }

    /// The response as it goes to the client. `rule` is the name of the rule that takes the request. With
    /// `head_only` (the request was a HEAD) the body is left out.
    #[must_use]
    pub(crate) fn reply(
        &self,
        form: ErrorBodyFormat<'_>,
        rule: Option<&str>,
        head_only: bool,
    ) -> GateResponse {
        let refusal = &self.refusal;
        let status = self.status();
        let (kind, body) = self.body(form, rule);
        let mut fields = vec![
            ("Content-Type", kind.to_owned()),
            ("Content-Length", body.len().to_string()),
            ("Fencegate-Reason", refusal.reason.as_str().to_owned()),
        ];
        if let ErrorBodyFormat::S3 { id, .. } = form {
            // S3 clients read the request's id from this field. A response to a HEAD has no body that could hold it.
            fields.push(("x-amz-request-id", id.to_string()));
            if head_only {
                // Without a body, MinIO's SDK would read a 412 as `PreconditionFailed`, which restic retries.
                fields.push(("x-minio-error-code", s3::code(self).to_owned()));
                fields.push(("x-minio-error-desc", one_line(&refusal.detail)));
            }
        }
        if let (Reason::StaleToken, Some(highest)) = (refusal.reason, &refusal.highest) {
            fields.push(("Fencing-Token-Highest", highest.clone()));
        }
        if status == 503 {
            fields.push(("Retry-After", "1".to_owned()));
        }
        // The command `fencegate hold` reads no response bodies, so it gets the detail in a header. The command's user
        // needs details such as the names of both locks, or the configuration key of a limit.
        if head_only
            || refusal.reason == Reason::WrongLock
            || refusal.reason.may_be_a_limit()
            || refusal.is_by_token_regression()
        {
            fields.push(("Fencegate-Detail", one_line(&refusal.detail)));
        }
        GateResponse {
            status: StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            fields,
            body: if head_only { Vec::new() } else { body },
        }
    }

    /// The `Content-Type` and the body.
    fn body(&self, form: ErrorBodyFormat<'_>, rule: Option<&str>) -> (&'static str, Vec<u8>) {
        if let ErrorBodyFormat::S3 { path, id } = form {
            return ("application/xml", s3::xml(self, path, id, rule).into_bytes());
        }
        let refusal = &self.refusal;
        let problem = ProblemDetails {
            // The type is a URN and not a URL. The documentation explains each type.
            r#type: format!("urn:fencegate:{}", refusal.reason.as_str()),
            title: title(refusal.reason),
            status: self.status(),
            detail: &refusal.detail,
            reason: refusal.reason.as_str(),
            resource: refusal.resource.as_deref(),
            token: refusal.token.as_deref(),
            highest: refusal.highest.as_deref(),
            rule,
            applied: self.applied(),
        };
        let body = serde_json::to_vec(&problem).expect("strings and numbers are always JSON");
        ("application/problem+json", body)
    }

    /// Whether the write has taken effect, in the words that the JSON and the XML body use.
    fn applied(&self) -> &'static str {
        if self.in_doubt { "unknown" } else { "no" }
    }
}

/// Makes a text safe as a header value: only printable ASCII, and at most 1000 characters.
fn one_line(text: &str) -> String {
    let shown = |c: char| if matches!(c, ' '..='~') { c } else { '?' };
    text.chars().take(1000).map(shown).collect()
}

fn title(reason: Reason) -> &'static str {
    match reason {
        Reason::StaleToken => "A newer holder has taken over",
        Reason::MissingToken => "A fencing token is required",
        Reason::MalformedToken => "The fencing token is malformed",
        Reason::AmbiguousPath => "The path can be read in more than one way",
        Reason::MethodOverride => "Method overrides are not accepted",
        Reason::BadRequest => "The request is not acceptable",
        Reason::StepTooLarge => "The token is too far ahead",
        Reason::UnmatchedWrite => "No rule allows this write",
        Reason::UnknownToken => "The token does not belong to the holder of the lock",
        Reason::WrongLock => "The token belongs to another lock",
        Reason::NotAllowed => "Not allowed",
        Reason::UpgradeRefused => "Upgrades are not accepted",
        Reason::Draining => "Older writes have not settled yet",
        Reason::StoreUnavailable => "The token can't be made durable now",
        Reason::NotOwner => "This gate does not own the fences",
        Reason::Overloaded => "Too many requests are already waiting",
        Reason::UpstreamUnreachable => "The store can't be reached",
        Reason::UpstreamFailed => "The store's answer is lost",
        Reason::UpstreamTimeout => "The store's answer did not come in time",
    }
}
