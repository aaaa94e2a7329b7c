//! The attempt at an HTTP, WebDAV or S3 store: a new, empty file, which is removed again. It is tried without
//! credentials first, and the refusal shows whether the store is S3. No redirect is followed.

use std::io;

use bytes::Bytes;
use hyper::Response;

use super::account;
use super::claims::UNKNOWN_REQUEST;
use super::demands::{Demand, is_denied, policy_in, policy_of};
use crate::base::percent::{encoded, encoded_path};
use crate::clients::http::{Head, Login, PASSWORD, field, s3_code};
use crate::clients::{ClientError, connect, in_time};
use crate::setup::probe::{Probe, Verdict};

/// The file that the attempt writes.
struct Upload<'p> {
    probe: &'p Probe<'p>,
    path: String,
    login: Login,
    demand: Demand,
}

pub(super) async fn attempt(probe: &Probe<'_>) -> Result<Verdict, ClientError> {
    let mut upload = Upload::new(probe);
    // Every gate refuses this malformed claim, whatever its rules are. For a store it is a normal HEAD.
    let answer = upload
        .ask("HEAD", &upload.path, &[("fencegate-claim", "?")])
        .await?;
    if field(&answer, "fencegate-reason").is_some() {
        return Ok(Verdict::Gate);
    }
    let mut answer = upload.put().await?;
    if answer.status().is_client_error() {
        match (
            Login::after(&answer, probe.server).await?,
            answer.status().as_u16(),
        ) {
            (Some(login), _) => {
                upload.login = login;
                answer = upload.put().await?;
            }
            (None, 401 | 403) if s3_code(&answer).is_some() => {
                if let Some(other) = upload.put_as_demanded(&answer).await? {
                    return Ok(upload.judge(&other).await);
                }
                return Ok(probe.lacks_credentials(
"AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (for the role of a machine, `aws configure export-credentials` prints them)"));
            }
            (None, 401) => return Ok(probe.lacks_credentials(PASSWORD)),
            (None, _) => {}
        }
    }
    if upload.login.learn_region(&answer) {
        answer = upload.put().await?;
    }
    if let Some(other) = upload.put_as_demanded(&answer).await? {
        answer = other;
    }
    Ok(upload.judge(&answer).await)
}

impl<'p> Upload<'p> {
    fn new(probe: &'p Probe<'p>) -> Upload<'p> {
        let folder = probe.server.login().place;
        let path = encoded_path(&format!("{folder}/{}{}", probe.job.prefix, probe.name));
        Upload {
            probe,
            path,
            login: Login::Anonymous,
            demand: Demand::default(),
        }
    }

    async fn put(&self) -> io::Result<Response<Bytes>> {
        let fields = [("if-none-match", "*"), ("content-length", "0")];
        let fields = Vec::from_iter(fields.into_iter().chain(self.demand.fields("PUT")));
        let answer = self.ask("PUT", &self.path, &fields).await;
        answer.map_err(|error| io::Error::other(format!("{error}. Remove {} if it exists", self.path)))
    }

    /// After a denial by S3: the first answer to a PUT with further fields that shows more. The store asks its KMS only
    /// for a write that it allows. Any other error says that it lacks such a feature.
    async fn put_as_demanded(&mut self, plain: &Response<Bytes>) -> io::Result<Option<Response<Bytes>>> {
        if !is_denied(plain) {
            return Ok(None);
        }
        let of_bucket = policy_in(self.ask("GET", &policy_of(&self.path), &[]).await);
        let of_user = in_time(account::policy(self.probe.server, &self.login)).await;
        for demand in Demand::all(
            &[of_bucket, of_user.unwrap_or_default()],
            self.probe.server.checks_certificate(),
        ) {
            self.demand = demand;
            let answer = self.put().await?;
            let is_of_kms = s3_code(&answer).is_some_and(|code| code.to_ascii_lowercase().starts_with("kms"));
            if answer.status().is_success() || is_of_kms {
                return Ok(Some(answer));
            }
        }
        self.demand = Demand::default();
        Ok(None)
    }

    /// The verdict for the answer to the PUT. A file that was written is removed.
    async fn judge(&self, answer: &Response<Bytes>) -> Verdict {
        let status = answer.status();
        let code = s3_code(answer);
        let url = self.probe.server;
        let how = match self.login {
            Login::Anonymous => "without credentials",
            Login::Password { .. } | Login::S3(_) => "with the job's credentials",
        };
        let detail = code.map(|code| format!(" ({code})")).unwrap_or_default();
        let fields = self.demand.in_words();
        let text = format!("the store answers a PUT {how}{fields} with {status}{detail}");
        match (status.as_u16(), code) {
            (200..=299, _) if self.remove(answer).await => {
                Verdict::Open(format!("{text}. The file was removed again"))
            }
            (200..=299, _) => Verdict::Open(format!(
                "{text}. Remove {} by hand: the DELETE has failed",
                self.path
            )),
            (_, Some(_)) if url.login().place.is_empty() && !url.host().contains(".s3.") => {
                Verdict::Unknown(format!("{text}. Name the bucket in the URL's path"))
            }
            (401, None) if self.offers_other_login(answer) => Verdict::Unknown(format!(
                "{text}. The store offers a kind of login that was not tried; try a write with the job's own client"
            )),
            (401, None) | (401 | 403, Some("InvalidAccessKeyId")) => {
                Verdict::Closed(format!("{text}. Mistyped credentials look the same"))
            }
            (401 | 403, None | Some("AccessDenied" | "AllAccessDisabled")) => Verdict::Closed(text),
            (status, None) if UNKNOWN_REQUEST.contains(&status) => Verdict::Unknown(format!(
                "{text}. If the store takes no plain files, as an API or Subversion, it may still be open for other writes, so \
                 lock it down by address. Otherwise name a folder or a bucket that exists"
            )),
            (404 | 409, _) => Verdict::Unknown(format!("{text}. Name a folder or a bucket that exists")),
            _ => Verdict::Unknown(text),
        }
    }

    /// Whether the refusal offers another kind of login than the one that was tried, such as Digest.
    fn offers_other_login(&self, refusal: &Response<Bytes>) -> bool {
        let Login::Password { user, .. } = &self.login else {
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

    /// In a bucket with versions, a DELETE without the version would only hide the file.
    async fn remove(&self, created: &Response<Bytes>) -> bool {
        let version = field(created, "x-amz-version-id").map(|id| format!("?versionId={}", encoded(id)));
        let target = format!("{}{}", self.path, version.unwrap_or_default());
        self.ask("DELETE", &target, &[])
            .await
            .is_ok_and(|answer| answer.status().is_success())
    }

    async fn ask(&self, method: &str, target: &str, fields: &[(&str, &str)]) -> io::Result<Response<Bytes>> {
        let host = &self.probe.server.short_address();
        let fields = &[fields, &[("user-agent", "fencegate-bypass")]].concat();
        let head = Head {
            method,
            host,
            target,
            fields,
        };
        in_time(async { self.login.ask(connect(self.probe.server).await?, head, b"").await }).await
    }
}
