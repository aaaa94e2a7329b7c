//! Timeouts and hedged requests for the clients of lock services. Hedging means: if one attempt is slow, another one
//! starts beside it, and the first response counts. So one silent server doesn't use up the time for a renewal.

mod members;

use std::time::Duration;

use tokio::time::timeout;

pub(super) use self::members::{HedgePolicy, HedgedMembers, REQUEST_TIMEOUT_MAX};
use super::LockError;
use crate::net::race::staggered;

/// How long a client waits for one response of one server.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Awaits a request, and fails with [`LockError::Unavailable`] if the response doesn't come in time.
pub(super) async fn within<T, E: Into<LockError>>(
    limit: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, LockError> {
    match timeout(limit, request).await {
        Ok(response) => response.map_err(Into::into),
        Err(_late) => Err(LockError::Unavailable(format!("no answer within {limit:?}"))),
    }
}

/// Runs the attempts [`staggered`], and returns the first response or refusal. An unavailable server is skipped.
pub(super) async fn first_response<T, F>(attempts: Vec<F>, head_start: Duration) -> Result<T, LockError>
where
    F: Future<Output = Result<T, LockError>>,
{
    let answered = |attempt: F| async {
        match attempt.await {
            Err(LockError::Unavailable(reason)) => Err(reason),
            response => Ok(response),
        }
    };
    let ended = staggered(attempts, head_start, answered).await;
    ended.map_err(|mut reasons| {
        reasons.dedup();
        LockError::Unavailable(reasons.join("; "))
    })?
}
