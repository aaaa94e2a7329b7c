//! Reads a response of the Kubernetes API server, and turns a failure into an error of the lock. A refusal gets a
//! hint for the user, such as the permission that the Role lacks.

use http::{Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde_json::Value;

use super::client::ApiServerClient;
use super::connection::cause_of;
use crate::locks::LockError;
use crate::net::HttpClient;

/// The kind of a request, by the name that it has in an RBAC Role.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ApiVerb {
    Get,
    List,
    Watch,
    Create,
    Update,
}

/// A response of the API server, or of a proxy in front of it.
pub(super) struct ApiResponse {
    pub(super) status: StatusCode,
    json: Value,
    /// The open body of a watch, with its connection. `None` for other responses.
    pub(super) stream: Option<(Incoming, HttpClient)>,
}

impl ApiResponse {
    pub(super) async fn read(
        (response, connection): (Response<Incoming>, HttpClient),
        client: &ApiServerClient,
        verb: ApiVerb,
    ) -> Result<ApiResponse, LockError> {
        let status = response.status();
        let body = response.into_body();
        if verb == ApiVerb::Watch && status == StatusCode::OK {
            return Ok(ApiResponse {
                status,
                json: Value::Null,
                stream: Some((body, connection)),
            });
        }
        let bytes = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let bytes = bytes.map_err(|error| {
            LockError::Unavailable(format!(
                "the API server's answer has broken: {}",
                cause_of(&*error)
            ))
        })?;
        client.return_to_pool(connection);
        let json = serde_json::from_slice(&bytes.to_bytes()).unwrap_or_default();
        Ok(ApiResponse {
            status,
            json,
            stream: None,
        })
    }

    /// Whether the API server itself says that an object of this kind is missing. A proxy's 404 proves nothing.
    pub(super) fn is_missing(&self, kind: &str) -> bool {
        let details = &self.json["details"];
        self.status == StatusCode::NOT_FOUND && details["kind"] == kind && details["name"].is_string()
    }

    pub(super) fn into_success_json(self) -> Result<Value, LockError> {
        match self.status.is_success() {
            true => Ok(self.json),
            false => Err(self.to_error()),
        }
    }

    pub(super) fn to_error(&self) -> LockError {
        let text = format!(
            "the API server answers {}: {}",
            self.status.as_u16(),
            message_of(&self.json)
        );
        match self.status.as_u16() {
            404 if self.is_missing("namespaces") => LockError::Refused(format!(
                "{text}; make the namespace, or name another one in the URL"
            )),
            400 | 405 | 413 | 415 | 422 => LockError::Refused(text),
            _ => LockError::Unavailable(text),
        }
    }

    pub(super) fn forbidden_message(&self, verb: ApiVerb) -> String {
        let mut text = format!("the API server answers 403: {}", message_of(&self.json));
        if text.contains("User \"system:anonymous\"") {
            return text + "; the request had no credentials, so check the context's user in the kubeconfig";
        }
        // A quota, a policy or a namespace that is being deleted also cause a 403. The hint would be wrong for them.
        if text.contains(" cannot ") {
            text += &format!(
                "; bind a Role with the verb {} for leases in the API group coordination.k8s.io",
                verb.name()
            );
            if verb == ApiVerb::Create {
                text += ", without resourceNames, or make the Lease beforehand";
            }
        }
        text
    }
}

impl ApiVerb {
    fn name(self) -> &'static str {
        ["get", "list", "watch", "create", "update"][self as usize]
    }

    pub(super) fn method(self) -> &'static str {
        match self {
            ApiVerb::Get | ApiVerb::List | ApiVerb::Watch => "GET",
            ApiVerb::Create => "POST",
            ApiVerb::Update => "PUT",
        }
    }
}

/// The message of a Kubernetes `Status` object, as one line.
pub(super) fn message_of(status: &Value) -> String {
    let message = status["message"].as_str().unwrap_or("no reason is given");
    message
        .chars()
        .take(500)
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .collect()
}

pub(super) const RESPONSE_BYTES_MAX: usize = 64 << 20;
