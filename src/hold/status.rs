//! For `fencegate status`: reads the status of the locks under which `fencegate hold` runs a job (the user's command).
//! It also describes a lock's holder for the messages of `hold`.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::last_line::may_be_secret;
use super::prepared_locks::{self, PreparedLock};
use super::printable::printable;
use super::{HoldError, HoldOptions, say};
use crate::base::time::rfc3339;
use crate::locks::{HolderSince, LockError, LockHolder, LockStatus};

/// The status of one lock of the job.
pub(crate) struct LockStatusReport {
    /// The lock's name. `None` if it has none, or if the name may contain a password.
    pub(crate) name: Option<String>,
    pub(crate) status: Result<LockStatus, HoldError>,
}

/// Reads the status of all locks at once. It fails only if the options are wrong; each report can have its own error.
pub(crate) async fn read_status(options: &HoldOptions) -> Result<Vec<LockStatusReport>, HoldError> {
    say::begin_quietly(&options.locks);
    if options.identity.is_some() || options.parties.is_some() {
        return Err(HoldError::failed(
            "status shows locks, and neither a barrier nor an election; name one with --lock",
        ));
    }
    let (mut locks, _only_for_holders) = prepared_locks::open(options)?;
    if locks.iter().any(PreparedLock::is_command) {
        return Err(HoldError::failed(
            "an exec: command tells only whether this machine leads; ask its cluster who does",
        ));
    }
    let reports = locks.iter_mut().map(async |prepared| {
        let status = timeout(READ_TIMEOUT, LockStatus::read(&mut *prepared.lock)).await;
        let status = status.unwrap_or_else(|_late| {
            Err(LockError::Unavailable(format!(
                "no answer within {READ_TIMEOUT:?}"
            )))
        });
        LockStatusReport {
            name: prepared
                .spec
                .display_name(options)
                .filter(|name| !may_be_secret(name)),
            status: status
                .map_err(|error| HoldError::failed(format!("{} can't be read: {error}", prepared.shown))),
        }
    });
    Ok(join_all(reports).await)
}

/// Describes a holder for a message, without its token. `None` if nothing is known about it.
pub(crate) fn holder_text(holder: &LockHolder) -> Option<String> {
    let process = holder.process.as_ref().map(ToString::to_string);
    let who = process
        .or_else(|| holder.label.clone())
        .map(|who| printable(&who));
    let start = holder.start.map(|start| match start {
        HolderSince::Acquired(ms) => format!("since {}", rfc3339(ms)),
        HolderSince::Enqueued(ms) => format!("asked for it at {}", rfc3339(ms)),
    });
    let doubt = holder.seems_abandoned.then(|| "seems to have failed".to_owned());
    let parts: Vec<String> = [who, start, doubt].into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

const READ_TIMEOUT: Duration = Duration::from_secs(20);
