//! The *scratch file*: a temporary file that `fencegate verify` writes, reads and removes through a gate, to test an
//! HTTP, WebDAV or S3 store. If its requests have no login yet, the store's first refusal shows which kind it needs.

use bytes::Bytes;
use hyper::Response;

use super::account;
use super::required_headers::{RequiredHeaders, is_denied, policy_in, policy_target};
use crate::base::Reason;
use crate::base::percent::encoded;
use crate::clients::http::{HttpStoreLogin, OutgoingHead, field, is_s3_response, refusal_in, s3_code};
use crate::clients::{ClientError, StoreErrorKind, with_step_timeout};
use crate::hold::{HolderTokens, InternalPort};
use crate::setup::target::{TargetGate, VerifyTarget};

pub(super) struct ScratchFile<'p> {
    pub(crate) target: &'p VerifyTarget,
    pub(crate) is_s3: bool,
    /// Whether the store is WebDAV. This is known only after a PUT has failed.
    pub(crate) is_dav: bool,
    pub(crate) login: HttpStoreLogin,
    /// The version ids that the writes have created in a versioned bucket.
    pub(crate) versions: Vec<String>,
    /// Whether no file can be written. Each write is then replaced by a HEAD that only the gate judges (`claims.rs`).
    pub(crate) uses_claims: bool,
    /// The header fields that the bucket's policy requires on a write.
    pub(crate) required_headers: RequiredHeaders,
    /// The token of the first write, for a listener at which a GET needs one too.
    token: Option<HolderTokens>,
}

/// The store's response. A refusal of the gate is an error.
type StoreResponse = Result<Response<Bytes>, ClientError>;

impl<'p> ScratchFile<'p> {
    pub(crate) fn new(target: &'p VerifyTarget) -> ScratchFile<'p> {
        ScratchFile {
            target,
            is_s3: false,
            is_dav: false,
            login: HttpStoreLogin::Anonymous,
            versions: Vec::new(),
            uses_claims: target.is_exact(),
            required_headers: RequiredHeaders::default(),
            token: None,
        }
    }

    /// Creates the file. After a denial, it retries with the header fields that the bucket's policy may require.
    pub(crate) async fn first_put(&mut self, token: &HolderTokens) -> StoreResponse {
        let VerifyTarget {
            gates, name, subject, ..
        } = self.target;
        self.token = Some(token.clone());
        let plain = self.put(&gates[0], token, name).await?;
        if !is_denied(&plain) {
            return Ok(plain);
        }
        let mut policies = vec![policy_in(
            self.request(&gates[0], None, "GET", &policy_target(subject), "")
                .await,
        )];
        if let Some(store) = &self.target.store {
            let server = store.first().with_path(&self.target.path);
            policies.extend(with_step_timeout(account::policy(&server, &self.login)).await);
        }
        // `true`, because the gate may use TLS to the store.
        for required_headers in RequiredHeaders::all(&policies, true) {
            self.required_headers = required_headers;
            let response = self.put(&gates[0], token, name).await?;
            if response.status().is_success() {
                return Ok(response);
            }
        }
        self.required_headers = RequiredHeaders::default();
        Ok(plain)
    }

    pub(crate) async fn put(
        &mut self,
        gate: &TargetGate,
        token: &HolderTokens,
        content: &str,
    ) -> StoreResponse {
        self.request(gate, Some(token), "PUT", &self.target.subject, content)
            .await
    }

    /// Removes the file, with each of its versions.
    pub(crate) async fn delete(&mut self, token: &HolderTokens) -> Result<(), ClientError> {
        loop {
            let version = self
                .versions
                .last()
                .map(|id| format!("?versionId={}", encoded(id)));
            let request_target = format!("{}{}", self.target.subject, version.unwrap_or_default());
            let response = self
                .request(&self.target.gates[0], Some(token), "DELETE", &request_target, "")
                .await?;
            if response.status() != 404 {
                success_body(response)?;
            }
            self.versions.pop();
            if self.versions.is_empty() {
                return Ok(());
            }
        }
    }

    /// Whether a read of this path returns the content of the first write.
    pub(crate) async fn has_first_content_at(&mut self, request_target: &str) -> Result<bool, ClientError> {
        let content = self.read(request_target).await?;
        Ok(content.is_some_and(|content| content == self.target.name))
    }

    /// Reads a file through the first gate. `None` if there is no such file.
    pub(crate) async fn read(&mut self, request_target: &str) -> Result<Option<Bytes>, ClientError> {
        match with_step_timeout(self.request(&self.target.gates[0], None, "GET", request_target, "")).await? {
            response if response.status() == 404 => Ok(None),
            response => success_body(response).map(Some),
        }
    }

    /// Finds the login that the gate asks for, or renews the keys of a role.
    async fn log_in(&mut self) -> Result<(), ClientError> {
        let kinds = self.target.gates[0].report().map(|report| &report.logins[..]);
        match &mut self.login {
            HttpStoreLogin::Anonymous => {
                self.login = self.target.url().http_login(kinds.unwrap_or_default()).await?
            }
            HttpStoreLogin::S3(keys) => keys.renew().await?,
            HttpStoreLogin::Password { .. } => {}
        }
        Ok(())
    }

    /// Sends a request. A read is sent without a token first, and again with one if the gate counts it as a write.
    pub(crate) async fn request(
        &mut self,
        gate: &TargetGate,
        token: Option<&HolderTokens>,
        method: &str,
        request_target: &str,
        body: &str,
    ) -> StoreResponse {
        match (
            self.request_once(gate, token, method, request_target, body).await,
            self.token.clone(),
        ) {
            (Err(error), Some(own)) if token.is_none() && error.reason() == Some(Reason::MissingToken) => {
                self.request_once(gate, Some(&own), method, request_target, body)
                    .await
            }
            (answered, _) => answered,
        }
    }

    async fn request_once(
        &mut self,
        gate: &TargetGate,
        token: Option<&HolderTokens>,
        method: &str,
        request_target: &str,
        body: &str,
    ) -> StoreResponse {
        let port = gate.port(token)?;
        let required_headers = self.required_headers.clone();
        let head = OutgoingHead {
            method,
            host: &host(gate, &port),
            target: request_target,
            fields: &Vec::from_iter(required_headers.fields(method)),
        };
        self.send(gate, &port, head, body).await
    }

    /// Sends a HEAD for the file with one extra header field. The field asks the gate either to check the HEAD as if it
    /// were a write (`claims.rs`), or to report how it would fence a write.
    pub(crate) async fn head(
        &mut self,
        gate: &TargetGate,
        token: Option<&HolderTokens>,
        field: (&str, &str),
    ) -> StoreResponse {
        let port = gate.port(token)?;
        let head = OutgoingHead {
            method: "HEAD",
            host: &host(gate, &port),
            target: &self.target.subject,
            fields: &[field],
        };
        self.send(gate, &port, head, "").await
    }

    async fn send(
        &mut self,
        gate: &TargetGate,
        port: &InternalPort,
        head: OutgoingHead<'_>,
        body: &str,
    ) -> StoreResponse {
        self.log_in().await?;
        let send = async |login: &HttpStoreLogin| {
            let response = login.send(port.connect().await?, head, body.as_bytes()).await?;
            match refusal_in(&response) {
                Some(refusal) => Err(ClientError::Refused(refusal)),
                None => Ok(response),
            }
        };
        let mut response = send(&self.login).await?;
        if matches!(
            (&self.login, response.status().as_u16()),
            (HttpStoreLogin::Anonymous, 400..=403)
        ) && let Some(login) = HttpStoreLogin::for_refusal(&response, &gate.url).await?
        {
            self.is_s3 = is_s3_response(&response);
            self.login = login;
            response = send(&self.login).await?;
        }
        if self.login.learn_region(&response) {
            response = send(&self.login).await?;
        }
        self.is_s3 |= is_s3_response(&response);
        let version = field(&response, "x-amz-version-id").filter(|_| head.method == "PUT");
        self.versions.extend(version.map(str::to_owned));
        Ok(response)
    }
}

pub(super) fn host(gate: &TargetGate, port: &InternalPort) -> String {
    gate.host
        .clone()
        .unwrap_or_else(|| format!("127.0.0.1:{}", port.number))
}

pub(super) fn success_body(response: Response<Bytes>) -> Result<Bytes, ClientError> {
    let hint = match (response.status().as_u16(), s3_code(&response)) {
        (200..=299, _) => return Ok(response.into_body()),
        (403, Some("AccessDenied")) => {
            "; a policy denies it. Check the job's rights here, a condition such as one on a KMS key, and the lock-down's secret"
        }
        (401 | 403, Some(_)) => "; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the gate's own keys",
        (401 | 403, None) => {
            "; put the job's user into the URL and its password into FENCEGATE_STORE_PASSWORD, and let the gate's address write"
        }
        _ => "; the URL must name a folder or a bucket that exists, and that takes a PUT",
    };
    let code = s3_code(&response)
        .map(|code| format!(" ({code})"))
        .unwrap_or_default();
    let kind = match response.status().as_u16() {
        401 | 403 => StoreErrorKind::Forbidden,
        500.. => StoreErrorKind::Internal,
        _ => StoreErrorKind::Other,
    };
    let message = format!("the store answers {}{code}{hint}", response.status());
    Err(ClientError::Rejected { kind, message })
}
