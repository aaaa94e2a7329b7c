//! Checks the login of an HTTP request at a listener with `clients`, where the gate itself authenticates its clients. A
//! login is a password, a bearer token or an S3 signature. If it fails, the client gets a response like a store's.

use http::StatusCode;

use super::HttpGate;
use super::gate_response::{GateResponse, request_id};
use super::request::RequestFacts;
use crate::base::ByteBuf;
use crate::config::AllowedClient;
use crate::decide::rules::verdict::RequestClaims;
use crate::gate::LoginFailure;
use crate::report::LoginKind;
use crate::wire::http1::RequestHead;
use crate::wire::login::{HttpLogin, HttpLoginError, LoginRequestHead};
use crate::wire::report::LOGIN_FIELD;

/// The accepted login of a request.
pub(super) struct CheckedHttpLogin<'g> {
    pub(super) client: &'g AllowedClient,
    /// The login is a presigned URL. Anybody may have obtained it, so it allows only the request that was signed.
    is_presigned: bool,
    /// The body's hash, if a presigned URL has it in its query.
    hash_in_query: Option<String>,
}

impl<'g> CheckedHttpLogin<'g> {
    pub(super) fn check(
        gate: &'g HttpGate,
        head: &RequestHead<'_, '_>,
        room: &mut Vec<u8>,
    ) -> Result<Self, LoginFailure<'g>> {
        let request = LoginRequestHead {
            method: head.method,
            target: head.target,
            fields: head.fields,
            has_body: !head.framing.is_empty(),
        };
        let login = HttpLogin::read(request, room)?;
        let (is_presigned, hash_in_query) = match &login {
            HttpLogin::Signature(signature) => (signature.is_presigned(), signature.hash_in_query),
            HttpLogin::SigV2Url(_) if has_bucket_in_path(gate, head) => (true, None),
            HttpLogin::SigV2Url(_) => return Err(HttpLoginError::Malformed(HOST_IS_UNSIGNED).into()),
            HttpLogin::Password { .. } | HttpLogin::Basic(_) | HttpLogin::Bearer(_) => (false, None),
        };
        Ok(CheckedHttpLogin {
            client: gate.find_client(&login)?,
            is_presigned,
            hash_in_query: hash_in_query.map(str::to_owned),
        })
    }

    /// Whether the login allows such a request.
    pub(super) fn allows(&self, facts: &RequestFacts) -> bool {
        let claims_or_upgrades = facts.claims || facts.upgrade;
        match self.client.is_read_only {
            true => !facts.write && !claims_or_upgrades,
            false => !(self.is_presigned && claims_or_upgrades),
        }
    }

    /// Whether the request's tokens count, so that they may raise a resource's highest token. They don't for a
    /// read-only client, or for a presigned URL that only reads.
    pub(super) fn tokens_count(&self, claims: &RequestClaims) -> bool {
        !self.client.is_read_only
            && (!self.is_presigned || claims.writes_unmatched() || claims.all().any(|claim| claim.write))
    }

    /// Copies the body's hash from the URL into a header of the request in `outbox`. The gate removes that part of the
    /// URL when it adds its own credentials.
    pub(super) fn keep_body_hash(&self, outbox: &mut ByteBuf) {
        if let Some(hash) = &self.hash_in_query {
            let head = outbox.end();
            head.truncate(head.len() - "\r\n".len());
            head.extend_from_slice(format!("x-amz-content-sha256: {hash}\r\n\r\n").as_bytes());
        }
    }
}

fn has_bucket_in_path(gate: &HttpGate, head: &RequestHead<'_, '_>) -> bool {
    let address = gate
        .settings
        .keys
        .s3
        .as_ref()
        .and_then(|domains| domains.read(head.host).ok());
    address.is_some_and(|address| address.bucket.is_none())
}

/// The response to a failed login, in the form that a store would send. Many clients log in only after such a response,
/// so it has no `Fencegate-Reason`. With that field, the command `fencegate hold` would count a refused write.
pub(super) fn refusal(gate: &HttpGate, failure: LoginFailure<'_>, head_only: bool) -> GateResponse {
    let kinds = gate.login_kinds();
    let mut reply = match kinds.contains(&LoginKind::S3) {
        true => error_of_s3(failure),
        false => GateResponse {
            status: StatusCode::UNAUTHORIZED,
            fields: vec![("Content-Type", "text/plain".into())],
            body: format!("fencegate: {}\n", failure.detail()).into(),
        },
    };
    for kind in kinds {
        let challenge = match kind {
            LoginKind::Password => "Basic realm=\"fencegate\", charset=\"UTF-8\"",
            LoginKind::Bearer => "Bearer realm=\"fencegate\"",
            LoginKind::S3 => continue,
        };
        reply.status = StatusCode::UNAUTHORIZED;
        reply.fields.push(("WWW-Authenticate", challenge.into()));
    }
    reply.fields.extend([
        ("Content-Length", reply.body.len().to_string()),
        (LOGIN_FIELD, failure.label().into()),
        ("Fencegate-Detail", failure.detail().into()),
        // The SDKs use this field to correct their clocks.
        (
            "Date",
            jiff::Timestamp::now().strftime("%a, %d %b %Y %T GMT").to_string(),
        ),
    ]);
    if head_only {
        reply.body.clear();
    }
    reply
}

fn error_of_s3(failure: LoginFailure<'_>) -> GateResponse {
    let (status, code) = match failure {
        LoginFailure::Unknown => (StatusCode::FORBIDDEN, "InvalidAccessKeyId"),
        LoginFailure::WrongSecret(_) => (StatusCode::FORBIDDEN, "SignatureDoesNotMatch"),
        LoginFailure::Invalid(HttpLoginError::Skewed) => (StatusCode::FORBIDDEN, "RequestTimeTooSkewed"),
        LoginFailure::Invalid(HttpLoginError::Malformed(_)) => (StatusCode::BAD_REQUEST, "InvalidRequest"),
        LoginFailure::HostNotAllowed
        | LoginFailure::Invalid(
            HttpLoginError::Missing | HttpLoginError::Unsigned | HttpLoginError::Expired,
        ) => (StatusCode::FORBIDDEN, "AccessDenied"),
    };
    let id = request_id();
    let body = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>{code}</Code><Message>fencegate: {}</Message>\
         <RequestId>{id}</RequestId></Error>",
        failure.detail()
    );
    GateResponse {
        status,
        fields: vec![
            ("Content-Type", "application/xml".into()),
            ("x-amz-request-id", id),
            ("x-minio-error-code", code.into()),
        ],
        body: body.into(),
    }
}

const HOST_IS_UNSIGNED: &str = "Signature Version 2 needs the bucket in the path, and a listener with s3; in boto3, set signature_version to s3v4";
