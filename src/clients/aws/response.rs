//! Validates the temporary AWS keys that STS or a `credential_process` has returned, and lists the ways in which
//! fetching them can fail.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;

use crate::base::Secret;
use crate::base::time::parse_rfc3339;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchKeysError {
    #[error("it has not finished within {0:.0?}")]
    TimedOut(Duration),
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
    MissingField(&'static str),
    #[error("its keys have expired {0} s ago; check this machine's clock, and the source's cache")]
    Expired(u64),
}

/// The unvalidated fields of a response from STS or from a `credential_process`.
pub(super) struct KeysResponse<'a> {
    pub(super) access_key: Option<&'a str>,
    pub(super) secret_key: Option<&'a str>,
    pub(super) session_token: Option<&'a str>,
    pub(super) expiration: Option<&'a str>,
}

impl KeysResponse<'_> {
    pub(super) fn credentials(&self) -> Result<Credentials, FetchKeysError> {
        // The access key and the session token go into header fields, so they must be valid there.
        let for_field = |text: &str| Some(Secret::of_file(text.as_bytes())?.reveal().to_owned());
        let access_key = self.access_key.and_then(for_field);
        let session_token = self.session_token.filter(|token| !token.is_empty());
        let session_token = session_token
            .map(|token| for_field(token).ok_or(FetchKeysError::MissingField("a valid SessionToken")));
        let secret_key = self.secret_key.filter(|key| !key.is_empty());
        Ok(Credentials::new(
            access_key.ok_or(FetchKeysError::MissingField("a valid AccessKeyId"))?,
            secret_key.ok_or(FetchKeysError::MissingField("a SecretAccessKey"))?,
            session_token.transpose()?,
            self.expiration.map(parse_expiration).transpose()?,
            "role",
        ))
    }
}

fn parse_expiration(text: &str) -> Result<SystemTime, FetchKeysError> {
    let time = parse_rfc3339(text).ok_or(FetchKeysError::MissingField(
        "an Expiration like 2030-01-31T12:00:00Z",
    ))?;
    match SystemTime::now().duration_since(time) {
        Ok(ago) => Err(FetchKeysError::Expired(ago.as_secs())),
        Err(_ahead) => Ok(time),
    }
}
