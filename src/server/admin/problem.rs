//! The error type of the admin API. It becomes a JSON response in the "problem details" format of RFC 9457, with
//! extra fields for the reason, the resource and the tokens.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use crate::base::Reason;
use crate::marks::ledger::LedgerError;

/// A refusal or a failure. It is boxed, so that results stay small.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct AdminProblem(Box<ProblemFields>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct ProblemFields {
    r#type: &'static str,
    title: &'static str,
    #[serde(serialize_with = "as_number")]
    status: StatusCode,
    detail: String,
    reason: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    highest: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reloaded: Option<serde_json::Value>,
}

impl AdminProblem {
    /// Creates a problem. `detail` should say what to do.
    pub(super) fn new(status: StatusCode, reason: &'static str, detail: impl Into<String>) -> AdminProblem {
        AdminProblem(Box::new(ProblemFields {
            r#type: "about:blank",
            title: status.canonical_reason().unwrap_or("Refused"),
            status,
            detail: detail.into(),
            reason,
            resource: None,
            token: None,
            highest: None,
            reloaded: None,
        }))
    }

    /// Status 400: the request can't be understood.
    pub(super) fn bad_request(detail: impl Into<String>) -> AdminProblem {
        AdminProblem::new(StatusCode::BAD_REQUEST, Reason::BadRequest.as_str(), detail)
    }

    /// Status 503: the request can't be carried out now, but perhaps later.
    pub(super) fn unavailable(reason: Reason, detail: impl Into<String>) -> AdminProblem {
        AdminProblem::new(StatusCode::SERVICE_UNAVAILABLE, reason.as_str(), detail)
    }

    /// Status 503: the marks can't be read.
    pub(super) fn ledger_unreadable(error: &LedgerError) -> AdminProblem {
        let reason = match error {
            LedgerError::NotOwner => Reason::NotOwner,
            LedgerError::Full(_)
            | LedgerError::Failed(_)
            | LedgerError::Unavailable(_)
            | LedgerError::Closed => Reason::StoreUnavailable,
        };
        AdminProblem::unavailable(reason, format!("{error}; nothing was shown or changed"))
    }

    /// Adds the resource that the problem is about.
    pub(super) fn about(mut self, resource: &str) -> AdminProblem {
        self.0.resource = Some(resource.into());
        self
    }

    /// Adds the token that was presented.
    pub(super) fn with_token(mut self, token: String) -> AdminProblem {
        self.0.token = Some(token);
        self
    }

    /// Adds the highest token seen.
    pub(super) fn with_highest(mut self, highest: String) -> AdminProblem {
        self.0.highest = Some(highest);
        self
    }

    /// Adds what a reload has changed despite the problem.
    pub(super) fn with_reloaded(mut self, reloaded: serde_json::Value) -> AdminProblem {
        self.0.reloaded = Some(reloaded);
        self
    }
}

impl IntoResponse for AdminProblem {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self.0).expect("strings and numbers are always JSON");
        let kind = [(header::CONTENT_TYPE, "application/problem+json")];
        let mut response = (self.0.status, kind, body).into_response();
        let headers = response.headers_mut();
        headers.insert("fencegate-reason", HeaderValue::from_static(self.0.reason));
        if self.0.status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

fn as_number<S: serde::Serializer>(status: &StatusCode, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u16(status.as_u16())
}
