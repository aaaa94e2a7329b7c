//! `fencegate bypass`: finds out whether a job (the user's program that writes under a lock) could write to the store
//! directly, past the gate. `fencegate verify` runs the same check.
//!
//! The check tries a harmless write, which never changes existing data. The store counts as closed only if it
//! clearly refuses that write.

use super::probe::{BypassProbe, BypassVerdict, JobHints};
use super::stores;
use crate::clients::ClientError;
use crate::endpoint::{Endpoint, UrlError};
use crate::locks::random_id;

/// The check for a path where any write could do harm. It only tries to connect. So it can report the store as closed
/// only if the server is unreachable.
pub(super) async fn try_connect_only(server: &Endpoint, job: JobHints<'_>) -> BypassVerdict {
    let name = String::new();
    let verdict = BypassProbe { server, name, job }.unreachable().await;
    verdict.unwrap_or(BypassVerdict::Unknown(
        "this host can connect, and verify writes nothing at an exact path. Lock the store down by its network".into(),
    ))
}

/// Tries a harmless write directly at one server.
pub(crate) async fn try_direct_write(
    server: &Endpoint,
    job: JobHints<'_>,
    warnings: &mut Vec<String>,
) -> Result<BypassVerdict, UrlError> {
    let store = stores::driver_for(server);
    let probe = BypassProbe {
        server: &store.with_account(server, warnings),
        name: format!("fencegate_bypass_{}", random_id()),
        job,
    };
    if store.profile().tolerates_bare_connection
        && let Some(verdict) = probe.unreachable().await
    {
        return Ok(verdict);
    }
    match store.write_directly(&probe).await {
        Err(ClientError::Url(error)) => Err(error),
        Ok(BypassVerdict::Closed(why)) if let Some(option) = server.unsupported_login_option() => {
            Ok(BypassVerdict::Unknown(format!(
                "{why}. But the job may log in with the file of {option}, which fencegate can't read; name its user, or its certificate and key in PEM, in place of that option"
            )))
        }
        tried => Ok(tried.unwrap_or_else(BypassVerdict::from)),
    }
}
