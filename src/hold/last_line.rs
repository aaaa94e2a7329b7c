//! Builds the last line that `fencegate hold` prints after a failed run. That line may be all that an operator reads,
//! as in a mail from cron. So it has the time, the lock and the token before the cause.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::prepared_locks::PreparedLock;
use super::presented::HeldLock;
use super::printable::printable;
use super::{HoldError, HoldOptions, LockSpec};
use crate::base::clock::wall_ms;
use crate::base::time::rfc3339;
use crate::base::url::has_secret_inside;

pub(super) fn last_line(error: &HoldError, options: &HoldOptions) -> String {
    let time = rfc3339(wall_ms());
    let plural = if options.locks.len() > 1 { "s" } else { "" };
    let kind = match (&options.identity, options.parties) {
        (Some(_), _) => "election",
        (None, Some(_)) => "barrier",
        (None, None) => "lock",
    };
    let names: Vec<String> = options.locks.iter().map(|lock| name_of(lock, options)).collect();
    let token = match &error.token {
        Some(token) => format!("token{plural} {token}"),
        None => "no token".into(),
    };
    let cause: Vec<&str> = error.message.lines().collect();
    format!(
        "{time}, {kind}{plural} {}, {token}: {}",
        names.join(" "),
        cause.join(" ")
    )
}

/// Adds to the error message which of the locks another process holds now. Call this before the locks are released,
/// because a release lets a waiting process acquire them.
pub(super) async fn add_other_holders(error: &mut HoldError, locks: &mut [PreparedLock], held: &[HeldLock]) {
    let queries = locks
        .iter_mut()
        .zip(held)
        .map(|(prepared, own)| other_holder(prepared, own));
    error
        .message
        .extend(join_all(queries).await.into_iter().flatten());
}

async fn other_holder(prepared: &mut PreparedLock, own: &HeldLock) -> Option<String> {
    // The command behind an `exec:` lock only knows whether this machine leads, and not who else does.
    if prepared.is_command() {
        return None;
    }
    let asking = async {
        match prepared.lock.holder().await {
            // The connection may have ended together with the lock. The second query opens a new one.
            Err(_) => prepared.lock.holder().await,
            response => response,
        }
    };
    let response = timeout(RESPONSE_TIMEOUT, asking).await;
    let token = response.ok()?.ok()?.filter(|token| *token != own.token)?;
    Some(format!(
        "; another process has {} now, and its token is {token}",
        prepared.shown
    ))
}

/// The lock's name for the message. Without a name, only the scheme is shown, because the URL or command may be secret.
fn name_of(lock: &LockSpec, options: &HoldOptions) -> String {
    if let Some(name) = lock.display_name(options).filter(|name| !may_be_secret(name)) {
        return format!("\"{}\"", printable(&name));
    }
    match lock.url.split_once(':') {
        Some((scheme, rest)) if scheme == "exec" || rest.starts_with("//") => {
            format!("({})", printable(scheme))
        }
        _ => "(unknown)".into(),
    }
}

/// Whether a lock's name looks like a misplaced URL, which can have a password.
pub(super) fn may_be_secret(name: &str) -> bool {
    name.contains("://") || has_secret_inside(name)
}

/// The timeout for the query of the holder. It is short, because the holder is only needed for the message.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
