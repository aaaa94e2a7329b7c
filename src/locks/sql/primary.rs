//! Finds the primary among the hosts of a lock's PostgreSQL or MySQL URL. Every server has locks of its own, so all
//! holders must choose the same server. The client connects to all hosts at once. So a silent host causes little delay,
//! and a second primary is noticed.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};

use super::{SessionPurpose, SqlHost, SqlLockSession, SqlServerRole};
use crate::locks::LockError;
use crate::locks::hedging::REQUEST_TIMEOUT;

/// The hosts of a URL, in its order.
pub(in crate::locks) struct SqlHosts<M> {
    pub(in crate::locks) all: Vec<M>,
    /// The lock's ttl. A session ends if it is idle for so long.
    pub(in crate::locks) ttl: Duration,
}

/// A session on a server that could hold the lock, or the reason why there is none.
type ConnectResult<M> = Result<<M as SqlHost>::Session, LockError>;

enum SqlPrimaryOutcome<S> {
    Primary(S),
    Several(LockError),
    None(LockError),
}

impl<M: SqlHost> SqlHosts<M> {
    /// Opens a session on the primary.
    pub(super) async fn primary(&self, name: &str, purpose: SessionPurpose) -> ConnectResult<M> {
        match self.choose(self.connect_to_all(name, purpose).await) {
            SqlPrimaryOutcome::Primary(session) => Ok(session),
            SqlPrimaryOutcome::Several(error) | SqlPrimaryOutcome::None(error) => Err(error),
        }
    }

    /// Returns when the server with this `identity` is no longer the only primary, so that a waiter should leave it.
    /// This polls all hosts, because a server that hangs or was replaced doesn't report that itself.
    pub(super) async fn until_primary_changes(&self, identity: &str, name: &str) -> LockError {
        loop {
            sleep(self.ttl.clamp(PROBE_INTERVAL_MIN, PROBE_INTERVAL_MAX)).await;
            match self.choose(self.connect_to_all(name, SessionPurpose::Statements).await) {
                SqlPrimaryOutcome::Primary(session) if session.server_info().identity != identity => {
                    return LockError::Unavailable("another server has become the primary".into());
                }
                SqlPrimaryOutcome::Several(error) => return error,
                SqlPrimaryOutcome::Primary(_) | SqlPrimaryOutcome::None(_) => {}
            }
        }
    }

    /// Connects to all hosts, and returns their results in order. After the first success, the other hosts get only a
    /// little more time, because the first session is idle meanwhile and could time out.
    async fn connect_to_all(&self, name: &str, purpose: SessionPurpose) -> Vec<ConnectResult<M>> {
        let began = Instant::now();
        let numbered = async |(at, host): (usize, &M)| (at, connect_if_primary(host, name, purpose).await);
        let mut asking: FuturesUnordered<_> = self.all.iter().enumerate().map(numbered).collect();
        let mut results: Vec<Option<ConnectResult<M>>> = self.all.iter().map(|_| None).collect();
        let mut end = None;
        while !matches!(results[0], Some(Err(LockError::Refused(_)))) {
            let next = match end {
                Some(end) => timeout_at(end, asking.next()).await,
                None => Ok(asking.next().await),
            };
            let Ok(Some((at, result))) = next else { break };
            if result.is_ok() {
                end.get_or_insert(Instant::now() + began.elapsed().max(REQUEST_TIMEOUT).min(self.ttl / 2));
            }
            results[at] = Some(result);
        }
        let silent = || Err(LockError::Unavailable("no answer".into()));
        results
            .into_iter()
            .map(|result| result.unwrap_or_else(silent))
            .collect()
    }

    fn choose(&self, results: Vec<ConnectResult<M>>) -> SqlPrimaryOutcome<M::Session> {
        let mut found = Vec::new();
        let mut reasons = Vec::new();
        for (host, result) in self.all.iter().zip(results) {
            match result {
                Ok(session) => found.push((host.shown(), session)),
                // A host that refuses may be the primary that other holders use, so no later host may stand in for it.
                Err(LockError::Refused(why)) if found.is_empty() => {
                    return SqlPrimaryOutcome::None(LockError::Refused(format!("{}: {why}", host.shown())));
                }
                Err(error) => reasons.push(format!("{}: {error}", host.shown())),
            }
        }
        if found
            .iter()
            .any(|(_, one)| one.server_info().role == SqlServerRole::Primary)
        {
            found.retain(|(_, one)| one.server_info().role == SqlServerRole::Primary);
        }
        let mut found = found.into_iter();
        let Some((first, session)) = found.next() else {
            return SqlPrimaryOutcome::None(LockError::Unavailable(reasons.join("; ")));
        };
        if let Some((second, _)) =
            found.find(|(_, other)| other.server_info().identity != session.server_info().identity)
        {
            let text = format!(
                "{first} and {second} both take writes, and a lock on one excludes no holder on the other; make \
                one of them a read-only replica, or name only one in the lock's URL"
            );
            return SqlPrimaryOutcome::Several(LockError::Unavailable(text));
        }
        SqlPrimaryOutcome::Primary(session)
    }
}

async fn connect_if_primary<M: SqlHost>(host: &M, name: &str, purpose: SessionPurpose) -> ConnectResult<M> {
    let session = host.open(name, purpose).await?;
    match session.server_info().role {
        SqlServerRole::Primary | SqlServerRole::ReadOnlyByDefault => Ok(session),
        SqlServerRole::Replica(sign) => Err(LockError::Unavailable(format!(
            "this server is a replica ({sign}); locks are on the primary"
        ))),
    }
}

/// The range of the interval at which a waiter checks for a new primary. Each check is a login at each host.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(5);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(30);
