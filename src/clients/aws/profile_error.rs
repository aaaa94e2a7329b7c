//! The errors in the AWS variables and files from which the job (the user's program) gets its S3 keys. Each message
//! says how to fix the error.

use std::io::ErrorKind;
use std::path::PathBuf;

use super::ini::IniSyntaxError;

/// Why the job's keys are not known. No variant shows a value from a file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProfileError {
    #[error("{} can't be read: {cause}; run this as the job's user, or {BY_VARIABLES}", path.display())]
    Unread { path: PathBuf, cause: ErrorKind },
    #[error("{} is not UTF-8; save it as UTF-8 without a byte order mark", path.display())]
    NoText { path: PathBuf },
    #[error("{}:{line}: {syntax_error}", path.display())]
    Syntax {
        path: PathBuf,
        line: usize,
        syntax_error: IniSyntaxError,
    },
    #[error("{variable} names {}, which doesn't exist; correct it, or set it to /dev/null if the job has no keys", path.display())]
    Missing { variable: &'static str, path: PathBuf },
    #[error(
        "AWS_PROFILE and AWS_DEFAULT_PROFILE name different profiles, and the AWS tools disagree on which one counts; unset one"
    )]
    TwoNames,
    #[error(
        "the job's profile {name:?} doesn't exist; correct AWS_PROFILE, or write [{name}] in {}, or [profile {name}] in {}",
        credentials.display(),
        config.display()
    )]
    NoProfile {
        name: String,
        credentials: PathBuf,
        config: PathBuf,
    },
    #[error(
        "the job's profile {name:?} has no keys, but the section at {}:{line} has some; set AWS_PROFILE, or correct that heading \
         to [{name}] in credentials, or to [profile {name}] in config. If the job has no keys, unset AWS_PROFILE, and set \
         AWS_SHARED_CREDENTIALS_FILE and AWS_CONFIG_FILE to /dev/null",
        path.display()
    )]
    KeysElsewhere {
        name: String,
        path: PathBuf,
        line: usize,
    },
    #[error(
        "{place} has only half a pair of keys; give both aws_access_key_id and aws_secret_access_key, with the same indentation"
    )]
    HalfPair { place: String },
    #[error("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set; set both, or neither")]
    HalfPairInVariables,
    #[error(
        "{key} in {place} has quotes, a comment or an indented line below it, and botocore takes these for a part of the key; \
         remove them"
    )]
    NotPlain { key: &'static str, place: String },
    #[error(
        "the job gets its keys by {0}, which fencegate can't follow; {BY_VARIABLES}, as with \
         `eval \"$(aws configure export-credentials --format env)\"`"
    )]
    Unsupported(&'static str),
}

const BY_VARIABLES: &str = "put the job's keys into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
