//! The login of a request to a listener with `clients`, and the answer if it fails.

use http::StatusCode;

use super::Gate;
use super::answer::{Reply, request_id};
use super::request::Facts;
use crate::base::Buf;
use crate::config::Client;
use crate::decide::rules::verdict::Claims;
use crate::gate::LoginFailure;
use crate::report::LoginKind;
use crate::wire::http1::RequestHead;
use crate::wire::login::{Flaw, Login, Request};
use crate::wire::report::LOGIN_FIELD;

/// A request whose login is right.
pub(super) struct LoggedIn<'g> {
    pub(super) client: &'g Client,
    /// Anybody may have got such a URL. It allows only the request that was signed.
    is_presigned: bool,
    hash_in_query: Option<String>,
}

impl<'g> LoggedIn<'g> {
    pub(super) fn check(
        gate: &'g Gate,
        head: &RequestHead<'_, '_>,
        room: &mut Vec<u8>,
    ) -> Result<Self, LoginFailure<'g>> {
        let request = Request {
            method: head.method,
            target: head.target,
            fields: head.fields,
            has_body: !head.framing.is_empty(),
        };
        let login = Login::read(request, room)?;
        let (is_presigned, hash_in_query) = match &login {
            Login::Signature(signature) => (signature.is_presigned(), signature.hash_in_query),
            Login::UrlOfVersion2(_) if has_bucket_in_path(gate, head) => (true, None),
            Login::UrlOfVersion2(_) => return Err(Flaw::Malformed(HOST_IS_UNSIGNED).into()),
            Login::Password { .. } | Login::Basic(_) | Login::Bearer(_) => (false, None),
        };
        Ok(LoggedIn {
            client: gate.client_with(&login)?,
            is_presigned,
            hash_in_query: hash_in_query.map(str::to_owned),
        })
    }

    /// Whether the login allows such a request.
    pub(super) fn allows(&self, facts: &Facts) -> bool {
        let is_unsigned_wish = facts.claims || facts.upgrade;
        match self.client.is_read_only {
            true => !facts.write && !is_unsigned_wish,
            false => !(self.is_presigned && is_unsigned_wish),
        }
    }

    /// Whether the tokens of a request with these claims count.
    pub(super) fn may_raise(&self, claims: &Claims) -> bool {
        !self.client.is_read_only
            && (!self.is_presigned || claims.writes_unmatched() || claims.all().any(|claim| claim.write))
    }

    /// Adds a hash from the URL as a field to the head in the outbox, because the gate's credentials replace that
    /// part of the URL.
    pub(super) fn keep_body_hash(&self, outbox: &mut Buf) {
        if let Some(hash) = &self.hash_in_query {
            let head = outbox.end();
            head.truncate(head.len() - "\r\n".len());
            head.extend_from_slice(format!("x-amz-content-sha256: {hash}\r\n\r\n").as_bytes());
        }
    }
}

fn has_bucket_in_path(gate: &Gate, head: &RequestHead<'_, '_>) -> bool {
    let address = gate
        .settings
        .keys
        .s3
        .as_ref()
        .and_then(|domains| domains.read(head.host).ok());
    address.is_some_and(|address| address.bucket.is_none())
}

/// The answer that a store would give. It has no `Fencegate-Reason`, because `hold` would count it as a refused write,
/// and many clients log in only after such an answer.
pub(super) fn refusal(gate: &Gate, failure: LoginFailure<'_>, head_only: bool) -> Reply {
    let kinds = gate.login_kinds();
    let mut reply = match kinds.contains(&LoginKind::S3) {
        true => error_of_s3(failure),
        false => Reply {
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
        (LOGIN_FIELD, failure.word().into()),
        ("Fencegate-Detail", failure.detail().into()),
        // The SDKs correct their clocks by it.
        (
            "Date",
            chrono::Utc::now().format("%a, %d %b %Y %T GMT").to_string(),
        ),
    ]);
    if head_only {
        reply.body.clear();
    }
    reply
}

fn error_of_s3(failure: LoginFailure<'_>) -> Reply {
    let (status, code) = match failure {
        LoginFailure::Unknown => (StatusCode::FORBIDDEN, "InvalidAccessKeyId"),
        LoginFailure::WrongSecret(_) => (StatusCode::FORBIDDEN, "SignatureDoesNotMatch"),
        LoginFailure::Flawed(Flaw::Skewed) => (StatusCode::FORBIDDEN, "RequestTimeTooSkewed"),
        LoginFailure::Flawed(Flaw::Malformed(_)) => (StatusCode::BAD_REQUEST, "InvalidRequest"),
        LoginFailure::Host | LoginFailure::Flawed(Flaw::Missing | Flaw::Unsigned | Flaw::Expired) => {
            (StatusCode::FORBIDDEN, "AccessDenied")
        }
    };
    let id = request_id();
    let body = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>{code}</Code><Message>fencegate: {}</Message>\
         <RequestId>{id}</RequestId></Error>",
        failure.detail()
    );
    Reply {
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
