//! The clients with which `bypass`, `init` and `verify` speak to a store, with the credentials that a job would find.

pub(super) mod aws;
pub(super) mod http;
pub(super) mod redis;
pub(super) mod sql;

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::timeout;

use crate::base::url::Parts;

/// After a password with a plain `/`, messages would show the rest of the password as the URL's path.
pub(super) fn refuse_late_login(url: &str) -> Result<(), &'static str> {
    match Parts::split(url).is_some_and(|parts| parts.has_late_login()) {
        true => {
            Err("the URL has an @ after its host; in a password, write %2F for /, and in a name %40 for @")
        }
        false => Ok(()),
    }
}

pub(super) async fn in_time<T>(step: impl Future<Output = T>) -> io::Result<T> {
    let late = |_| io::Error::new(ErrorKind::TimedOut, format!("no answer within {PATIENCE:?}"));
    timeout(PATIENCE, step).await.map_err(late)
}

/// How long one step may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// How the database errors of a gate begin.
pub(super) const GATE_ERROR: &str = "fencegate: ";
