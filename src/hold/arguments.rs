//! Usage errors in the options `--header`, `--via`, `--claim` and `--may-skip` of `fencegate hold`. They are found
//! before `hold` acquires a lock.

use super::HoldError;
use crate::endpoint::UrlError;

#[derive(Debug, thiserror::Error)]
pub(super) enum HoldArgumentError {
    #[error("--header {0:?} is not the name of a header field")]
    HeaderIsNoName(String),
    #[error("--header {0} has another meaning in HTTP")]
    HeaderReservedByHttp(String),
    #[error("--header {0} has another meaning for the gate; choose another field")]
    HeaderReservedByGate(String),
    #[error("--via is not NAME=URL, as STORE=http://gate:8080")]
    ViaWithoutName,
    /// The message doesn't quote the text, because it may be a part of a login.
    #[error("--via: the text before the = is not the name of a variable")]
    ViaIsNoVariable,
    #[error("--via {0}: hold sets this variable itself; choose another name")]
    ViaIsReserved(String),
    #[error("--via {0}: {1}")]
    ViaUrl(String, #[source] UrlError),
    #[error(
        "--via {0}: {1}. A job that takes its address in another form can keep it, with --catch HOST:PORT=URL"
    )]
    ViaWithoutScheme(String, #[source] UrlError),
    #[error("--via {0} lacks the resource, as tcp://gate:7000/orders")]
    ViaWithoutResource(String),
    #[error("--via {0} is given twice")]
    ViaTwice(String),
    #[error("--claim: {0}")]
    ClaimUrl(#[source] UrlError),
    #[error(
        "--claim needs the URL of an HTTP resource, as http://gate:8080/reports/today, or tcp://HOST:PORT/RESOURCE"
    )]
    ClaimWithoutResource,
    /// The message lists the valid names. It doesn't quote the given one, which may be a URL with a password.
    #[error("--may-skip names none of the job's stores; give {}", skippable(.0))]
    SkipsUnknownRoute(Vec<String>),
}

fn skippable(variables: &[String]) -> String {
    match variables {
        [] => "the NAME of a --via, or an ADDRESS of a --catch".into(),
        _ => format!("{}, or an ADDRESS of a --catch", variables.join(", ")),
    }
}

impl From<HoldArgumentError> for HoldError {
    fn from(error: HoldArgumentError) -> HoldError {
        HoldError::failed(error.to_string())
    }
}
