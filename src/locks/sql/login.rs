//! Logs in at a database with TLS or without, and once more in the other way if the mode allows that.

use std::time::Duration;

use tokio::time::timeout;

use crate::endpoint::tls::Mode;
use crate::locks::Trouble;

/// Why a login has failed.
#[derive(Debug, thiserror::Error)]
pub(in crate::locks) enum LoginError {
    #[error("the server offers no TLS; turn it on there, or don't demand it in the lock's URL")]
    TlsNotOffered,
    /// A login with TLS may succeed where this one without it has failed, or the other way round.
    #[error(transparent)]
    MayDependOnTls(Trouble),
    #[error(transparent)]
    Other(#[from] Trouble),
}

impl LoginError {
    pub(in crate::locks) fn trouble(self) -> Trouble {
        match self {
            LoginError::TlsNotOffered => Trouble::Refused(self.to_string()),
            LoginError::MayDependOnTls(trouble) | LoginError::Other(trouble) => trouble,
        }
    }
}

/// `attempt` is told whether to use TLS. Each attempt has the time `limit`.
pub(in crate::locks) async fn log_in<T>(
    mode: Mode,
    limit: Duration,
    attempt: impl AsyncFn(bool) -> Result<T, LoginError>,
) -> Result<T, Trouble> {
    let late = |_| Err(Trouble::Away(format!("no login within {limit:?}")).into());
    let with_tls = mode >= Mode::Prefer;
    let first = match timeout(limit, attempt(with_tls)).await.unwrap_or_else(late) {
        Ok(done) => return Ok(done),
        Err(LoginError::Other(trouble)) => return Err(trouble),
        Err(error) if matches!(mode, Mode::Allow | Mode::Prefer) => error,
        Err(error) => return Err(error.trouble()),
    };
    let second = timeout(limit, attempt(!with_tls)).await.unwrap_or_else(late);
    second.map_err(|second| match (first, second) {
        (LoginError::TlsNotOffered, one) | (one, LoginError::TlsNotOffered) => one.trouble(),
        (first, second) => both(with_tls, first.trouble(), second.trouble()),
    })
}

fn both(began_with_tls: bool, first: Trouble, second: Trouble) -> Trouble {
    let way = if began_with_tls { "without" } else { "with" };
    let text = format!("{first}. And {way} TLS: {second}");
    match (&first, &second) {
        _ if first == second => first,
        (Trouble::Refused(_), Trouble::Refused(_)) => Trouble::Refused(text),
        _ => Trouble::Away(text),
    }
}
