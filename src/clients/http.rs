//! Requests to an HTTP, WebDAV or S3 store. The first refusal shows which credentials it wants. No redirect is followed.

use std::io;

use aws_sigv4::http_request::SignableBody;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response};

use super::aws;
use crate::clients::variable;
use crate::endpoint::Endpoint;
use crate::net::{Stream, ask};
use crate::report::{LoginKind, Refusal};

pub(crate) enum Login {
    Anonymous,
    /// Basic, or without a user Bearer.
    Password {
        user: Option<String>,
        password: String,
    },
    S3(aws::Keys),
}

impl Endpoint {
    /// The job's login for an HTTP listener whose `clients` have these kinds.
    pub(crate) fn http_login(&self, kinds: &[LoginKind]) -> Login {
        let crate::endpoint::Login { user, password, .. } = self.login();
        let found = kinds.iter().find_map(|kind| match (kind, user.as_deref()) {
            (LoginKind::S3, None) => aws::Keys::find(None).map(Login::S3),
            (LoginKind::Password, user @ Some(_)) | (LoginKind::Bearer, user @ None) => {
                Login::with_password(user, password.clone())
            }
            _ => None,
        });
        found.unwrap_or(Login::Anonymous)
    }
}

/// A request without its body and its login.
#[derive(Clone, Copy)]
pub(crate) struct Head<'h> {
    pub method: &'h str,
    pub host: &'h str,
    pub target: &'h str,
    pub fields: &'h [(&'h str, &'h str)],
}

impl Login {
    /// The job's credentials for the store that has sent this refusal.
    pub fn after(refusal: &Response<Bytes>, url: &Endpoint) -> Option<Login> {
        let crate::endpoint::Login { user, password, .. } = url.login();
        let user = user.as_deref();
        if s3_code(refusal).is_none() {
            return Login::with_password(user, password);
        }
        let keys = aws::Keys::find(region_in(refusal)).map(Login::S3);
        // A gate can have clients of both kinds.
        keys.or_else(|| Login::with_password(user, password).filter(|_| refusal.status() == 401))
    }

    /// Takes the region that a refusal of S3 names, as the AWS tools do. True if the request is worth another try.
    pub fn learn_region(&mut self, answer: &Response<Bytes>) -> bool {
        match (self, region_in(answer)) {
            (Login::S3(keys), Some(region))
                if keys.region != region && matches!(answer.status().as_u16(), 301 | 400) =>
            {
                region.clone_into(&mut keys.region);
                true
            }
            _ => false,
        }
    }

    pub fn with_password(user: Option<&str>, password: Option<String>) -> Option<Login> {
        Some(Login::Password {
            user: user.map(str::to_owned),
            password: password.or_else(|| variable(PASSWORD))?,
        })
    }

    /// All fields of the request.
    pub fn fields<'h>(&self, head: Head<'h>, body: SignableBody<'_>) -> io::Result<Vec<(&'h str, String)>> {
        let given = [("host", head.host)]
            .into_iter()
            .chain(head.fields.iter().copied());
        let own = match self {
            Login::Anonymous => Vec::new(),
            Login::Password { user: None, password } => vec![("authorization", format!("Bearer {password}"))],
            Login::Password {
                user: Some(user),
                password,
            } => {
                let pair = BASE64_STANDARD.encode(format!("{user}:{password}"));
                vec![("authorization", format!("Basic {pair}"))]
            }
            Login::S3(keys) => keys.fields(head.method, head.host, head.target, head.fields, body)?,
        };
        Ok(given
            .map(|(name, value)| (name, value.to_owned()))
            .chain(own)
            .collect())
    }

    pub async fn ask(&self, stream: Stream, head: Head<'_>, body: &[u8]) -> io::Result<Response<Bytes>> {
        let mut request = Request::builder().method(head.method).uri(head.target);
        for (name, value) in self.fields(head, SignableBody::Bytes(body))? {
            request = request.header(name, value);
        }
        let request = request
            .body(Full::from(body.to_vec()))
            .map_err(io::Error::other)?;
        ask(stream, request, ANSWER_BYTES_MAX).await
    }
}

pub(crate) fn is_of_s3(answer: &Response<Bytes>) -> bool {
    // Other stores have errors of the same form, but other codes.
    matches!(
        s3_code(answer),
        Some("AccessDenied" | "NoSuchKey" | "NoSuchBucket")
    ) || field(answer, "x-amz-request-id").is_some()
        || memchr::memmem::find(answer.body(), b"xmlns=\"http://s3.amazonaws.com/").is_some()
}

/// The code of an S3 error. The rest of the body is never shown, because it may repeat a session token.
pub(crate) fn s3_code(answer: &Response<Bytes>) -> Option<&str> {
    element(answer, "Code").filter(|code| code.len() <= 64)
}

/// `None` if the answer is the store's own. The detail is in a field, in JSON, or in an error of S3.
pub(crate) fn refusal_in(answer: &Response<Bytes>) -> Option<Refusal> {
    let reason = field(answer, "fencegate-reason")?;
    let problem: serde_json::Value = serde_json::from_slice(answer.body()).unwrap_or_default();
    let detail = field(answer, "fencegate-detail")
        .or(problem["detail"].as_str())
        .or(element(answer, "Message"));
    Some(Refusal::new(reason, detail.unwrap_or_default()))
}

fn region_in(answer: &Response<Bytes>) -> Option<&str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let named = [field(answer, "x-amz-bucket-region"), element(answer, "Region")];
    named
        .into_iter()
        .flatten()
        .find(|name| (1..=64).contains(&name.len()) && name.bytes().all(is_plain))
}

/// The text of an element in an error of S3.
fn element<'a>(answer: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    let body = std::str::from_utf8(answer.body()).ok()?;
    let (_, rest) = body.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

pub(crate) fn field<'a>(answer: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    answer.headers().get(name)?.to_str().ok()
}

pub(crate) const PASSWORD: &str = "FENCEGATE_STORE_PASSWORD";
const ANSWER_BYTES_MAX: usize = 1 << 20;
