//! How a client asks servers: with a time limit, and several of them if one is silent.

mod members;

use std::time::Duration;

use tokio::time::timeout;

pub(super) use self::members::{HedgePolicy, HedgedMembers, REQUEST_TIMEOUT_MAX};
use super::LockError;
use crate::net::race::staggered;

/// How long a client waits for one answer of one server.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The answer to a question, or [`LockError::Away`] if it doesn't come in time.
pub(super) async fn within<T, E: Into<LockError>>(
    limit: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, LockError> {
    match timeout(limit, request).await {
        Ok(response) => response.map_err(Into::into),
        Err(_late) => Err(LockError::Away(format!("no answer within {limit:?}"))),
    }
}

/// The first answer or refusal that [`staggered`] attempts bring.
pub(super) async fn first_response<T, F>(attempts: Vec<F>, head_start: Duration) -> Result<T, LockError>
where
    F: Future<Output = Result<T, LockError>>,
{
    let answered = |attempt: F| async {
        match attempt.await {
            Err(LockError::Away(reason)) => Err(reason),
            response => Ok(response),
        }
    };
    let ended = staggered(attempts, head_start, answered).await;
    ended.map_err(|mut reasons| {
        reasons.dedup();
        LockError::Away(reasons.join("; "))
    })?
}
