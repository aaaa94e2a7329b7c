//! Where the keys of a role come from. A source is asked once for each call: `role.rs` renews the gate's keys, and
//! `job.rs` remembers those of a job. No error shows a key, a token, or the arguments or the output of a command.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use tokio::time::timeout;

use super::process::{self, Messages};
use super::web_identity::WebIdentity;
use crate::base::Secret;

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Source {
    WebIdentity(WebIdentity),
    /// The program of a `credential_process`, and its arguments.
    Process(Vec<String>),
}

/// Why there are no keys.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeysError {
    #[error("{origin} gives no keys for S3: {cause}")]
    Failed { origin: String, cause: Cause },
    #[error("the job has a web identity token but no role; set AWS_ROLE_ARN, or role_arn in its profile")]
    NoRole,
    #[error("the job's address of STS can't be used: {0}; correct AWS_ENDPOINT_URL_STS")]
    StsUrl(&'static str),
    #[error("credential_process in the job's profile is empty, or has a quote or a backslash without an end")]
    Line,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    #[error("it has not finished within {0:.0?}")]
    Late(Duration),
    #[error("it can't be run: {0}; install it, or give its whole path")]
    NotRun(io::Error),
    #[error("it has failed ({0}); run it yourself as the same user to see why")]
    Exit(ExitStatus),
    #[error("the token file {} can't be used: {error}", path.display())]
    TokenFile { path: PathBuf, error: io::Error },
    #[error("{0}")]
    Authorities(String),
    #[error("STS can't be reached: {0}")]
    Unreachable(io::Error),
    #[error("STS answers {0}")]
    Refused(String),
    #[error("its answer lacks {0}")]
    Lacks(&'static str),
    #[error("its keys have expired {0} s ago; check this machine's clock, and the source's cache")]
    Expired(u64),
}

/// The parts of an answer, as both sources have them.
pub(super) struct Answer<'a> {
    pub(super) access_key: Option<&'a str>,
    pub(super) secret_key: Option<&'a str>,
    pub(super) session_token: Option<&'a str>,
    pub(super) expiration: Option<&'a str>,
}

/// How long a source may take.
pub(super) const ATTEMPT_MAX: Duration = Duration::from_secs(30);

impl Source {
    /// Keys that have not expired. A command is killed at the `limit`, or if this call is dropped.
    pub(super) async fn fetch(&self, limit: Duration, messages: Messages) -> Result<Credentials, KeysError> {
        let asking = async {
            match self {
                Source::WebIdentity(identity) => identity.fetch().await,
                Source::Process(words) => process::fetch(words, messages).await,
            }
        };
        let fetched = timeout(limit, Box::pin(asking)).await;
        let fetched = fetched.unwrap_or(Err(Cause::Late(limit)));
        fetched.map_err(|cause| KeysError::Failed {
            origin: self.to_string(),
            cause,
        })
    }
}

impl Answer<'_> {
    pub(super) fn credentials(&self) -> Result<Credentials, Cause> {
        // These two go into header fields.
        let for_field = |text: &str| Some(Secret::of_file(text.as_bytes())?.reveal().to_owned());
        let access_key = self.access_key.and_then(for_field);
        let session_token = self.session_token.filter(|token| !token.is_empty());
        let session_token =
            session_token.map(|token| for_field(token).ok_or(Cause::Lacks("a valid SessionToken")));
        let secret_key = self.secret_key.filter(|key| !key.is_empty());
        Ok(Credentials::new(
            access_key.ok_or(Cause::Lacks("a valid AccessKeyId"))?,
            secret_key.ok_or(Cause::Lacks("a SecretAccessKey"))?,
            session_token.transpose()?,
            self.expiration.map(time_ahead).transpose()?,
            "role",
        ))
    }
}

fn time_ahead(text: &str) -> Result<SystemTime, Cause> {
    // This also takes the other spellings that commands print, such as `+0000`.
    let time = text.parse::<chrono::DateTime<chrono::FixedOffset>>();
    let time = SystemTime::from(time.map_err(|_| Cause::Lacks("an Expiration like 2030-01-31T12:00:00Z"))?);
    match SystemTime::now().duration_since(time) {
        Ok(ago) => Err(Cause::Expired(ago.as_secs())),
        Err(_ahead) => Ok(time),
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::WebIdentity(identity) => {
                write!(f, "the role {} at {}", identity.role_arn, identity.sts_url)
            }
            Source::Process(words) => {
                write!(f, "credential_process {}", words.first().map_or("", |word| word))
            }
        }
    }
}

/// A command's arguments may be secret.
impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<KeysError> for io::Error {
    fn from(error: KeysError) -> io::Error {
        io::Error::other(error)
    }
}
