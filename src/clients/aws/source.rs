//! Fetches the temporary keys of an AWS role, from STS or from a `credential_process`. Nothing is cached here: `role.rs`
//! caches a gate's keys, and `job.rs` those of the user's program (the job). No error shows a key, a token, or a
//! command's arguments or output.

use std::fmt;
use std::io;
use std::time::Duration;

use aws_credential_types::Credentials;
use tokio::time::timeout;

use super::process::{self, StderrMode};
use super::profile_error::ProfileError;
use super::response::FetchKeysError;
use super::web_identity::WebIdentity;

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum RoleSource {
    WebIdentity(WebIdentity),
    /// The program of a `credential_process`, and its arguments.
    Process(Vec<String>),
}

/// Why there are no keys.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeysError {
    #[error("{origin} gives no keys for S3: {cause}")]
    Failed { origin: String, cause: FetchKeysError },
    #[error("the job has a web identity token but no role; set AWS_ROLE_ARN, or role_arn in its profile")]
    NoRole,
    #[error("the job's address of STS can't be used: {0}; correct AWS_ENDPOINT_URL_STS")]
    StsUrl(&'static str),
    #[error("credential_process in the job's profile is empty, or has a quote or a backslash without an end")]
    MalformedProcessLine,
    #[error(transparent)]
    Profile(Box<ProfileError>),
}

/// The timeout for one fetch.
pub(super) const ATTEMPT_MAX: Duration = Duration::from_secs(30);

impl RoleSource {
    /// Fetches keys that have not expired. A command is killed at the `limit`, or if this call is dropped.
    pub(super) async fn fetch(&self, limit: Duration, stderr: StderrMode) -> Result<Credentials, KeysError> {
        let asking = async {
            match self {
                RoleSource::WebIdentity(identity) => identity.fetch().await,
                RoleSource::Process(words) => process::fetch(words, stderr).await,
            }
        };
        let fetched = timeout(limit, Box::pin(asking)).await;
        let fetched = fetched.unwrap_or(Err(FetchKeysError::TimedOut(limit)));
        fetched.map_err(|cause| KeysError::Failed {
            origin: self.to_string(),
            cause,
        })
    }
}

impl fmt::Display for RoleSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RoleSource::WebIdentity(identity) => {
                write!(f, "the role {} at {}", identity.role_arn, identity.sts_url)
            }
            RoleSource::Process(words) => {
                write!(f, "credential_process {}", words.first().map_or("", |word| word))
            }
        }
    }
}

/// Leaves out a command's arguments, which may be secret.
impl fmt::Debug for RoleSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<ProfileError> for KeysError {
    fn from(error: ProfileError) -> KeysError {
        KeysError::Profile(Box::new(error))
    }
}

impl From<KeysError> for io::Error {
    fn from(error: KeysError) -> io::Error {
        io::Error::other(error)
    }
}
