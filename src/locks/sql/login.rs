//! The TLS fallback for logins at PostgreSQL and MySQL. In the mode `prefer`, a login that may have failed because of TLS
//! is tried once more without it.

use std::time::Duration;

use tokio::time::timeout;

use crate::endpoint::tls::DatabaseTlsMode;
use crate::locks::LockError;

/// Why a login has failed.
#[derive(Debug, thiserror::Error)]
pub(in crate::locks) enum SqlLoginError {
    #[error("the server offers no TLS; turn it on there, or don't demand it in the lock's URL")]
    TlsNotOffered,
    /// The login may succeed without TLS.
    #[error(transparent)]
    MayDependOnTls(LockError),
    #[error(transparent)]
    Other(#[from] LockError),
}

impl SqlLoginError {
    pub(in crate::locks) fn into_lock_error(self) -> LockError {
        match self {
            SqlLoginError::TlsNotOffered => LockError::Refused(self.to_string()),
            SqlLoginError::MayDependOnTls(error) | SqlLoginError::Other(error) => error,
        }
    }
}

/// Logs in with one or two calls of `attempt`, whose argument says whether to use TLS. `limit` applies to each call.
pub(in crate::locks) async fn log_in<T>(
    mode: DatabaseTlsMode,
    limit: Duration,
    attempt: impl AsyncFn(bool) -> Result<T, SqlLoginError>,
) -> Result<T, LockError> {
    let late = |_| Err(LockError::Unavailable(format!("no login within {limit:?}")).into());
    let with_tls = mode != DatabaseTlsMode::Disable;
    let first = match timeout(limit, attempt(with_tls)).await.unwrap_or_else(late) {
        Ok(done) => return Ok(done),
        Err(SqlLoginError::Other(error)) => return Err(error),
        Err(error) if mode == DatabaseTlsMode::Prefer => error,
        Err(error) => return Err(error.into_lock_error()),
    };
    let second = timeout(limit, attempt(false)).await.unwrap_or_else(late);
    second.map_err(|second| match (first, second) {
        (SqlLoginError::TlsNotOffered, one) | (one, SqlLoginError::TlsNotOffered) => one.into_lock_error(),
        (first, second) => combine_errors(first.into_lock_error(), second.into_lock_error()),
    })
}

/// Combines the errors of the two attempts.
fn combine_errors(first: LockError, second: LockError) -> LockError {
    let text = format!("{first}. And without TLS: {second}");
    match (&first, &second) {
        _ if first == second => first,
        (LockError::Refused(_), LockError::Refused(_)) => LockError::Refused(text),
        _ => LockError::Unavailable(text),
    }
}
