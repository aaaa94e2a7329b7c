//! The clients with which `bypass`, `init` and `verify` speak to a store, with the credentials that a job would find.

pub(super) mod aws;
pub(super) mod http;
pub(super) mod redis;
pub(super) mod sql;

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::timeout;

pub(super) async fn in_time<T>(step: impl Future<Output = T>) -> io::Result<T> {
    let late = |_| io::Error::new(ErrorKind::TimedOut, format!("no answer within {PATIENCE:?}"));
    timeout(PATIENCE, step).await.map_err(late)
}

/// How long one step may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// How the database errors of a gate begin.
pub(super) const GATE_ERROR: &str = "fencegate: ";
