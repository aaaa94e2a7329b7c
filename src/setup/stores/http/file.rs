//! The scratch file of `verify`. The store's first refusal shows which login it wants.

use bytes::Bytes;
use hyper::Response;

use super::account;
use super::demands::{Demand, is_denied, policy_in, policy_of};
use crate::base::Reason;
use crate::base::percent::encoded;
use crate::clients::http::{Head, Login, field, is_of_s3, refusal_in, s3_code};
use crate::clients::{ClientError, Rejection, in_time};
use crate::hold::{OwnPort, Token};
use crate::setup::place::{Gate, Place};

pub(super) struct File<'p> {
    pub place: &'p Place,
    pub is_s3: bool,
    /// Known only after a PUT has failed.
    pub is_dav: bool,
    pub login: Login,
    /// In a bucket with versions, each write leaves one.
    pub versions: Vec<String>,
    /// No such file can be written, so claims stand in for the writes.
    pub is_claimed: bool,
    /// What the bucket's policy demands of a write.
    pub demand: Demand,
    /// The token of the first write, for a listener at which a GET needs one too.
    token: Option<Token>,
}

/// The store's answer. A refusal of the gate is an error.
type Answered = Result<Response<Bytes>, ClientError>;

impl<'p> File<'p> {
    pub fn new(place: &'p Place) -> File<'p> {
        File {
            place,
            is_s3: false,
            is_dav: false,
            login: Login::Anonymous,
            versions: Vec::new(),
            is_claimed: place.is_exact(),
            demand: Demand::default(),
            token: None,
        }
    }

    /// Also finds out what the bucket's policy demands.
    pub async fn first_put(&mut self, token: &Token) -> Answered {
        let Place {
            gates, name, subject, ..
        } = self.place;
        self.token = Some(token.clone());
        let plain = self.put(&gates[0], token, name).await?;
        if !is_denied(&plain) {
            return Ok(plain);
        }
        let mut policies = vec![policy_in(
            self.request(&gates[0], None, "GET", &policy_of(subject), "")
                .await,
        )];
        if let Some(store) = &self.place.store {
            let server = store.first().with_place(&self.place.path);
            policies.extend(in_time(account::policy(&server, &self.login)).await);
        }
        // The gate may have TLS to the store.
        for demand in Demand::all(&policies, true) {
            self.demand = demand;
            let answer = self.put(&gates[0], token, name).await?;
            if answer.status().is_success() {
                return Ok(answer);
            }
        }
        self.demand = Demand::default();
        Ok(plain)
    }

    pub async fn put(&mut self, gate: &Gate, token: &Token, content: &str) -> Answered {
        self.request(gate, Some(token), "PUT", &self.place.subject, content)
            .await
    }

    /// Removes each version.
    pub async fn delete(&mut self, token: &Token) -> Result<(), ClientError> {
        loop {
            let version = self
                .versions
                .last()
                .map(|id| format!("?versionId={}", encoded(id)));
            let target = format!("{}{}", self.place.subject, version.unwrap_or_default());
            let answer = self
                .request(&self.place.gates[0], Some(token), "DELETE", &target, "")
                .await?;
            if answer.status() != 404 {
                succeeded(answer)?;
            }
            self.versions.pop();
            if self.versions.is_empty() {
                return Ok(());
            }
        }
    }

    /// Whether this target has the content of the first write.
    pub async fn is_at(&mut self, target: &str) -> Result<bool, ClientError> {
        let content = self.read(target).await?;
        Ok(content.is_some_and(|content| content == self.place.name))
    }

    /// `None` if there is no such file.
    pub async fn read(&mut self, target: &str) -> Result<Option<Bytes>, ClientError> {
        match in_time(self.request(&self.place.gates[0], None, "GET", target, "")).await? {
            answer if answer.status() == 404 => Ok(None),
            answer => succeeded(answer).map(Some),
        }
    }

    /// Finds the login that the gate asks for, or renews the keys of a role.
    async fn log_in(&mut self) -> Result<(), ClientError> {
        let kinds = self.place.gates[0].report().map(|report| &report.logins[..]);
        match &mut self.login {
            Login::Anonymous => self.login = self.place.url().http_login(kinds.unwrap_or_default()).await?,
            Login::S3(keys) => keys.renew().await?,
            Login::Password { .. } => {}
        }
        Ok(())
    }

    /// A read goes without a token, unless the gate takes it for a write.
    pub async fn request(
        &mut self,
        gate: &Gate,
        token: Option<&Token>,
        method: &str,
        target: &str,
        body: &str,
    ) -> Answered {
        match (
            self.request_once(gate, token, method, target, body).await,
            self.token.clone(),
        ) {
            (Err(error), Some(own)) if token.is_none() && error.reason() == Some(Reason::MissingToken) => {
                self.request_once(gate, Some(&own), method, target, body).await
            }
            (answered, _) => answered,
        }
    }

    async fn request_once(
        &mut self,
        gate: &Gate,
        token: Option<&Token>,
        method: &str,
        target: &str,
        body: &str,
    ) -> Answered {
        let (port, demand) = (gate.port(token)?, self.demand.clone());
        let head = Head {
            method,
            host: &host(gate, &port),
            target,
            fields: &Vec::from_iter(demand.fields(method)),
        };
        self.send(gate, &port, head, body).await
    }

    /// A claim or a question about the file.
    pub async fn head(&mut self, gate: &Gate, token: Option<&Token>, field: (&str, &str)) -> Answered {
        let port = gate.port(token)?;
        let head = Head {
            method: "HEAD",
            host: &host(gate, &port),
            target: &self.place.subject,
            fields: &[field],
        };
        self.send(gate, &port, head, "").await
    }

    async fn send(&mut self, gate: &Gate, port: &OwnPort, head: Head<'_>, body: &str) -> Answered {
        self.log_in().await?;
        let send = async |login: &Login| {
            let answer = login.ask(port.connect().await?, head, body.as_bytes()).await?;
            match refusal_in(&answer) {
                Some(refusal) => Err(ClientError::Refused(refusal)),
                None => Ok(answer),
            }
        };
        let mut answer = send(&self.login).await?;
        if matches!(
            (&self.login, answer.status().as_u16()),
            (Login::Anonymous, 400..=403)
        ) && let Some(login) = Login::after(&answer, &gate.url).await?
        {
            self.is_s3 = is_of_s3(&answer);
            self.login = login;
            answer = send(&self.login).await?;
        }
        if self.login.learn_region(&answer) {
            answer = send(&self.login).await?;
        }
        self.is_s3 |= is_of_s3(&answer);
        let version = field(&answer, "x-amz-version-id").filter(|_| head.method == "PUT");
        self.versions.extend(version.map(str::to_owned));
        Ok(answer)
    }
}

pub(super) fn host(gate: &Gate, port: &OwnPort) -> String {
    gate.host
        .clone()
        .unwrap_or_else(|| format!("127.0.0.1:{}", port.number))
}

pub(super) fn succeeded(answer: Response<Bytes>) -> Result<Bytes, ClientError> {
    let cure = match (answer.status().as_u16(), s3_code(&answer)) {
        (200..=299, _) => return Ok(answer.into_body()),
        (403, Some("AccessDenied")) => {
            "; a policy denies it. Check the job's rights here, a condition such as one on a KMS key, and the lock-down's secret"
        }
        (401 | 403, Some(_)) => "; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the gate's own keys",
        (401 | 403, None) => {
            "; put the job's user into the URL and its password into FENCEGATE_STORE_PASSWORD, and let the gate's address write"
        }
        _ => "; the URL must name a folder or a bucket that exists, and that takes a PUT",
    };
    let code = s3_code(&answer)
        .map(|code| format!(" ({code})"))
        .unwrap_or_default();
    let kind = match answer.status().as_u16() {
        401 | 403 => Rejection::Forbidden,
        500.. => Rejection::Internal,
        _ => Rejection::Other,
    };
    let message = format!("the store answers {}{code}{cure}", answer.status());
    Err(ClientError::Rejected { kind, message })
}
