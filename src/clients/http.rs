//! Sends fencegate's own requests to an HTTP, WebDAV or S3 store, with the credentials of the job (the user's program).
//! The store's first refusal shows which kind of credentials it wants. No redirect is followed.

use std::io;

use aws_sigv4::http_request::SignableBody;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response};

use super::aws::{KeysError, S3Keys};
use super::xml::xml_element;
use crate::clients::variable;
use crate::endpoint::Endpoint;
use crate::net::{NetStream, send_request};
use crate::report::{GateRefusal, LoginKind};

pub(crate) enum HttpStoreLogin {
    Anonymous,
    /// Basic authentication, or a Bearer token if there is no user.
    Password {
        user: Option<String>,
        password: String,
    },
    S3(S3Keys),
}

impl Endpoint {
    /// The job's login for an HTTP listener whose `clients` have these kinds. An AWS role is tried last, because a gate
    /// can't check temporary keys.
    pub(crate) async fn http_login(&self, kinds: &[LoginKind]) -> Result<HttpStoreLogin, KeysError> {
        let crate::endpoint::UrlLogin { user, password, .. } = self.login();
        let found = kinds.iter().find_map(|kind| match (kind, user.as_deref()) {
            (LoginKind::S3, None) => S3Keys::find_fixed(None).map(HttpStoreLogin::S3),
            (LoginKind::Password, user @ Some(_)) | (LoginKind::Bearer, user @ None) => {
                HttpStoreLogin::with_password(user, password.clone())
            }
            _ => None,
        });
        if found.is_none() && user.is_none() && kinds.contains(&LoginKind::S3) {
            return Ok(S3Keys::find(None)
                .await?
                .map_or(HttpStoreLogin::Anonymous, HttpStoreLogin::S3));
        }
        Ok(found.unwrap_or(HttpStoreLogin::Anonymous))
    }
}

/// A request without its body and its login.
#[derive(Clone, Copy)]
pub(crate) struct OutgoingHead<'h> {
    pub(crate) method: &'h str,
    pub(crate) host: &'h str,
    pub(crate) target: &'h str,
    pub(crate) fields: &'h [(&'h str, &'h str)],
}

impl HttpStoreLogin {
    /// The job's credentials for the store that has sent this refusal.
    pub(crate) async fn for_refusal(
        refusal: &Response<Bytes>,
        url: &Endpoint,
    ) -> Result<Option<HttpStoreLogin>, KeysError> {
        let crate::endpoint::UrlLogin { user, password, .. } = url.login();
        let with_password = HttpStoreLogin::with_password(user.as_deref(), password);
        if s3_code(refusal).is_none() {
            return Ok(with_password);
        }
        let region = region_in(refusal);
        // A gate can have clients with passwords and clients with S3 keys.
        match with_password.filter(|_| refusal.status() == 401) {
            Some(login) => Ok(Some(S3Keys::find_fixed(region).map_or(login, HttpStoreLogin::S3))),
            None => Ok(S3Keys::find(region).await?.map(HttpStoreLogin::S3)),
        }
    }

    /// Adopts the region that a refusal of S3 names, as the AWS tools do. Returns true if a retry is worthwhile.
    pub(crate) fn learn_region(&mut self, response: &Response<Bytes>) -> bool {
        match (self, region_in(response)) {
            (HttpStoreLogin::S3(keys), Some(region))
                if keys.region != region && matches!(response.status().as_u16(), 301 | 400) =>
            {
                region.clone_into(&mut keys.region);
                true
            }
            _ => false,
        }
    }

    pub(crate) fn with_password(user: Option<&str>, password: Option<String>) -> Option<HttpStoreLogin> {
        Some(HttpStoreLogin::Password {
            user: user.map(str::to_owned),
            password: password.or_else(|| variable(PASSWORD))?,
        })
    }

    /// All header fields of the request, including `host` and those of the login.
    pub(crate) fn fields<'h>(
        &self,
        head: OutgoingHead<'h>,
        body: SignableBody<'_>,
    ) -> io::Result<Vec<(&'h str, String)>> {
        let given = [("host", head.host)]
            .into_iter()
            .chain(head.fields.iter().copied());
        let own = match self {
            HttpStoreLogin::Anonymous => Vec::new(),
            HttpStoreLogin::Password { user: None, password } => {
                vec![("authorization", format!("Bearer {password}"))]
            }
            HttpStoreLogin::Password {
                user: Some(user),
                password,
            } => {
                let pair = BASE64_STANDARD.encode(format!("{user}:{password}"));
                vec![("authorization", format!("Basic {pair}"))]
            }
            HttpStoreLogin::S3(keys) => {
                keys.signing_headers(head.method, head.host, head.target, head.fields, body)?
            }
        };
        Ok(given
            .map(|(name, value)| (name, value.to_owned()))
            .chain(own)
            .collect())
    }

    pub(crate) async fn send(
        &self,
        stream: NetStream,
        head: OutgoingHead<'_>,
        body: &[u8],
    ) -> io::Result<Response<Bytes>> {
        let mut request = Request::builder().method(head.method).uri(head.target);
        for (name, value) in self.fields(head, SignableBody::Bytes(body))? {
            request = request.header(name, value);
        }
        let request = request
            .body(Full::from(body.to_vec()))
            .map_err(io::Error::other)?;
        send_request(stream, request, RESPONSE_BYTES_MAX).await
    }
}

pub(crate) fn is_s3_response(response: &Response<Bytes>) -> bool {
    // Other stores have errors of the same form, but other codes.
    matches!(
        s3_code(response),
        Some("AccessDenied" | "NoSuchKey" | "NoSuchBucket")
    ) || field(response, "x-amz-request-id").is_some()
        || memchr::memmem::find(response.body(), b"xmlns=\"http://s3.amazonaws.com/").is_some()
}

/// The code of an S3 error. The rest of the body is never shown, because it may repeat a session token.
pub(crate) fn s3_code(response: &Response<Bytes>) -> Option<&str> {
    xml_element(response, "Code").filter(|code| code.len() <= 64)
}

/// The bucket that an S3 error names.
pub(crate) fn s3_bucket(response: &Response<Bytes>) -> Option<&str> {
    xml_element(response, "BucketName").filter(|name| !name.is_empty())
}

/// A gate's refusal, or `None` if the response is the store's own. The detail is in a header, in JSON, or in S3's XML.
pub(crate) fn refusal_in(response: &Response<Bytes>) -> Option<GateRefusal> {
    let reason = field(response, "fencegate-reason")?;
    let problem: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let detail = field(response, "fencegate-detail")
        .or(problem["detail"].as_str())
        .or(xml_element(response, "Message"));
    Some(GateRefusal::new(reason, detail.unwrap_or_default()))
}

fn region_in(response: &Response<Bytes>) -> Option<&str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let named = [
        field(response, "x-amz-bucket-region"),
        xml_element(response, "Region"),
    ];
    named
        .into_iter()
        .flatten()
        .find(|name| (1..=64).contains(&name.len()) && name.bytes().all(is_plain))
}

pub(crate) fn field<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

pub(crate) const PASSWORD: &str = "FENCEGATE_STORE_PASSWORD";
const RESPONSE_BYTES_MAX: usize = 1 << 20;
