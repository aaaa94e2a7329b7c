//! The probe of `fencegate bypass` for an HTTP, WebDAV or S3 store: can the job (the user's program) write there
//! directly, past the gate?
//!
//! The probe creates an empty file, and removes it again. It first tries without credentials, and the refusal shows
//! whether the store is S3. It follows no redirect.

use std::io;

use bytes::Bytes;
use hyper::Response;

use super::account;
use super::claims::UNSUPPORTED_STATUSES;
use super::required_headers::{RequiredHeaders, is_denied, policy_in, policy_target};
use crate::base::context::ContextError;
use crate::base::percent::{encoded, encoded_path};
use crate::clients::http::{HttpStoreLogin, OutgoingHead, PASSWORD, field, s3_code};
use crate::clients::{ClientError, connect, with_step_timeout};
use crate::setup::probe::{BypassProbe, BypassVerdict};

/// The file that the probe writes.
struct ProbeUpload<'p> {
    probe: &'p BypassProbe<'p>,
    path: String,
    login: HttpStoreLogin,
    required_headers: RequiredHeaders,
}

pub(super) async fn attempt(probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError> {
    let mut upload = ProbeUpload::new(probe);
    // This detects a gate. Every gate refuses this malformed field, whatever its rules are. A store sees a normal HEAD.
    let response = upload
        .request("HEAD", &upload.path, &[("fencegate-claim", "?")])
        .await?;
    if field(&response, "fencegate-reason").is_some() {
        return Ok(BypassVerdict::Gate);
    }
    let mut response = upload.put().await?;
    if response.status().is_client_error() {
        match (
            HttpStoreLogin::for_refusal(&response, probe.server).await?,
            response.status().as_u16(),
        ) {
            (Some(login), _) => {
                upload.login = login;
                response = upload.put().await?;
            }
            (None, 401 | 403) if s3_code(&response).is_some() => {
                if let Some(other) = upload.put_with_required_headers(&response).await? {
                    return Ok(upload.judge(&other).await);
                }
                return Ok(probe.lacks_credentials(
"AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (for the role of a machine, `aws configure export-credentials` prints them)"));
            }
            (None, 401) => return Ok(probe.lacks_credentials(PASSWORD)),
            (None, _) => {}
        }
    }
    if upload.login.learn_region(&response) {
        response = upload.put().await?;
    }
    if let Some(other) = upload.put_with_required_headers(&response).await? {
        response = other;
    }
    Ok(upload.judge(&response).await)
}

impl<'p> ProbeUpload<'p> {
    fn new(probe: &'p BypassProbe<'p>) -> ProbeUpload<'p> {
        let folder = probe.server.login().path;
        let path = encoded_path(&format!("{folder}/{}{}", probe.job.prefix, probe.name));
        ProbeUpload {
            probe,
            path,
            login: HttpStoreLogin::Anonymous,
            required_headers: RequiredHeaders::default(),
        }
    }

    async fn put(&self) -> io::Result<Response<Bytes>> {
        let fields = [("if-none-match", "*"), ("content-length", "0")];
        let fields = Vec::from_iter(fields.into_iter().chain(self.required_headers.fields("PUT")));
        let response = self.request("PUT", &self.path, &fields).await;
        response.map_err(|error| {
            ContextError::hint_only(error, format!(". Remove {} if it exists", self.path)).into()
        })
    }

    /// If S3 has denied the plain PUT, retries it with the fields that a policy may require. Returns the first
    /// response that shows the write to be allowed: a success, or an error of the KMS, which the store asks only
    /// for an allowed write. Any other error only says that the store lacks such a feature.
    async fn put_with_required_headers(
        &mut self,
        plain: &Response<Bytes>,
    ) -> io::Result<Option<Response<Bytes>>> {
        if !is_denied(plain) {
            return Ok(None);
        }
        let of_bucket = policy_in(self.request("GET", &policy_target(&self.path), &[]).await);
        let of_user = with_step_timeout(account::policy(self.probe.server, &self.login)).await;
        for required_headers in RequiredHeaders::all(
            &[of_bucket, of_user.unwrap_or_default()],
            self.probe.server.checks_certificate(),
        ) {
            self.required_headers = required_headers;
            let response = self.put().await?;
            let is_of_kms =
                s3_code(&response).is_some_and(|code| code.to_ascii_lowercase().starts_with("kms"));
            if response.status().is_success() || is_of_kms {
                return Ok(Some(response));
            }
        }
        self.required_headers = RequiredHeaders::default();
        Ok(None)
    }

    /// Turns the response to the PUT into a verdict, and removes the file if it was written.
    async fn judge(&self, response: &Response<Bytes>) -> BypassVerdict {
        let status = response.status();
        let code = s3_code(response);
        let url = self.probe.server;
        let how = match self.login {
            HttpStoreLogin::Anonymous => "without credentials",
            HttpStoreLogin::Password { .. } | HttpStoreLogin::S3(_) => "with the job's credentials",
        };
        let detail = code.map(|code| format!(" ({code})")).unwrap_or_default();
        let fields = self.required_headers.in_words();
        let text = format!("the store answers a PUT {how}{fields} with {status}{detail}");
        match (status.as_u16(), code) {
            (200..=299, _) if self.remove(response).await => {
                BypassVerdict::Open(format!("{text}. The file was removed again"))
            }
            (200..=299, _) => BypassVerdict::Open(format!(
                "{text}. Remove {} by hand: the DELETE has failed",
                self.path
            )),
            (_, Some(_)) if url.login().path.is_empty() && !url.host().contains(".s3.") => {
                BypassVerdict::Unknown(format!("{text}. Name the bucket in the URL's path"))
            }
            (401, None) if self.offers_other_login(response) => BypassVerdict::Unknown(format!(
                "{text}. The store offers a kind of login that was not tried; try a write with the job's own client"
            )),
            (401, None) | (401 | 403, Some("InvalidAccessKeyId")) => {
                BypassVerdict::Closed(format!("{text}. Mistyped credentials look the same"))
            }
            (401 | 403, None | Some("AccessDenied" | "AllAccessDisabled")) => BypassVerdict::Closed(text),
            (status, None) if UNSUPPORTED_STATUSES.contains(&status) => BypassVerdict::Unknown(format!(
                "{text}. If the store takes no plain files, as an API or Subversion, it may still be open for other writes, so \
                 lock it down by address. Otherwise name a folder or a bucket that exists"
            )),
            (404 | 409, _) => {
                BypassVerdict::Unknown(format!("{text}. Name a folder or a bucket that exists"))
            }
            _ => BypassVerdict::Unknown(text),
        }
    }

    /// Whether the refusal offers another kind of login than the one that was tried, such as Digest.
    fn offers_other_login(&self, refusal: &Response<Bytes>) -> bool {
        let HttpStoreLogin::Password { user, .. } = &self.login else {
            return false;
        };
        let sent = if user.is_some() { "Basic" } else { "Bearer" };
        let scheme = |text: &[u8]| {
            text.split(|byte| *byte == b' ')
                .next()
                .map(<[u8]>::to_ascii_lowercase)
        };
        let mut offers = refusal.headers().get_all("www-authenticate").iter();
        offers.any(|offer| scheme(offer.as_bytes()) != scheme(sent.as_bytes()))
    }

    /// Removes the file. It names the version, because in a versioned bucket a plain DELETE would only hide the file.
    async fn remove(&self, created: &Response<Bytes>) -> bool {
        let version = field(created, "x-amz-version-id").map(|id| format!("?versionId={}", encoded(id)));
        let target = format!("{}{}", self.path, version.unwrap_or_default());
        self.request("DELETE", &target, &[])
            .await
            .is_ok_and(|response| response.status().is_success())
    }

    async fn request(
        &self,
        method: &str,
        target: &str,
        fields: &[(&str, &str)],
    ) -> io::Result<Response<Bytes>> {
        let host = &self.probe.server.short_address();
        let fields = &[fields, &[("user-agent", "fencegate-bypass")]].concat();
        let head = OutgoingHead {
            method,
            host,
            target,
            fields,
        };
        with_step_timeout(async {
            self.login
                .send(connect(self.probe.server).await?, head, b"")
                .await
        })
        .await
    }
}
