//! A ZooKeeper session's connection to one member of the ensemble. It also works out how long the session, and so the
//! lock, is certain to last. That rests on these facts:
//!
//! - Every member answers a read from its own state, and a leader that is cut off still answers `sync`. Only a
//!   transaction needs the quorum, even if it only checks a node.
//! - The leader expires sessions, and a transaction doesn't tell it that the session is in use. A follower records each
//!   request as a *touch*, and reports its touches when the leader pings it, twice in each `tickTime`. So a transaction
//!   proves only that the leader knows the touches that are at least half a tick older.
//! - The leader learns of a new connection at once, and a new leader restarts the timeouts of all sessions.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;
use zookeeper_client::{Client, Error, MultiWriteError, SessionState};

use super::ZookeeperEnsemble;
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::LockError;
use crate::locks::hedging::{REQUEST_TIMEOUT, first_response, within};

pub(super) struct ZookeeperConnection {
    /// A client that knows only this member. A client that knew several would often reconnect to the member that hangs.
    pub(super) client: Client,
    /// The index of the member among the URL's hosts.
    pub(super) host: usize,
    pub(super) address: SocketAddr,
    pub(super) layout: EnsembleLayout,
    /// The shortest session timeout that a member has granted.
    pub(super) timeout: Duration,
    /// When the client began to connect. This also serves as the connection's id within its session.
    pub(super) opened_at: Moment,
    touches: Mutex<TouchLog>,
    is_unusable: AtomicBool,
}

/// Which kinds of servers can be between a client and the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EnsembleLayout {
    Standalone,
    Followers,
    /// The ensemble may have observers. An observer may report through a follower, so that a touch needs two pings.
    Observers,
}

/// The parameters for finding a member that answers, and connecting to it.
pub(super) struct MemberSearch<'a> {
    pub(super) ensemble: &'a ZookeeperEnsemble,
    /// The session timeout to ask for.
    pub(super) timeout: Duration,
    /// The connection whose session moves to the new member. If there is none, a new session begins.
    pub(super) from: Option<&'a ZookeeperConnection>,
    /// How long one member has before the next one is tried too.
    pub(super) stagger: Duration,
}

impl MemberSearch<'_> {
    /// Tries each member once, beginning with the URL's host at the index `start`.
    pub(super) async fn run(&self, start: usize) -> Result<ZookeeperConnection, LockError> {
        let count = self.ensemble.hosts.len();
        let attempts: Vec<_> = (0..count).map(|n| self.try_host((start + n) % count)).collect();
        first_response(attempts, self.stagger).await
    }

    /// Tries each address of one host, because one name can stand for several members.
    async fn try_host(&self, host: usize) -> Result<ZookeeperConnection, LockError> {
        let name = &self.ensemble.hosts[host];
        let found = within(CONNECT_MAX, lookup_host(name.clone())).await;
        let found = found.map_err(|error| LockError::Unavailable(format!("{name}: {error}")))?;
        // While the old connection's client is alive, its address is skipped. That client reconnects by itself, and two
        // clients would take the session from each other.
        let in_use = self
            .from
            .filter(|connection| connection.is_alive())
            .map(|connection| connection.address);
        let mut attempts = Vec::new();
        for address in found {
            if Some(address) != in_use {
                attempts.push(self.try_address(host, address));
            }
        }
        first_response(attempts, self.stagger).await
    }

    async fn try_address(&self, host: usize, address: SocketAddr) -> Result<ZookeeperConnection, LockError> {
        match timeout(CONNECT_MAX, self.connect(host, address)).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(Error::SessionExpired)) => {
                Err(LockError::Lost("the session with ZooKeeper has ended".into()))
            }
            Ok(Err(Error::AuthFailed)) => Err(LockError::Refused(
                "ZooKeeper refuses the login: put name:password into ZOOKEEPER_AUTH, and let the servers \
                 accept the scheme digest (enforce.auth.schemes, sessionRequireClientSASLAuth)"
                    .into(),
            )),
            Ok(Err(_)) | Err(_) => Err(LockError::Unavailable(format!(
                "{address} gives no session: it is down, hangs, or has no quorum"
            ))),
        }
    }

    async fn connect(&self, host: usize, address: SocketAddr) -> Result<ZookeeperConnection, Error> {
        // The client is detached, because dropping an old connection must not close the session.
        let mut connector = self.ensemble.connector(self.timeout).with_detached();
        if let Some(from) = self.from {
            connector = connector.with_session(from.client.session().clone());
        }
        let opened_at = boot_now();
        let client = connector.connect(&address.to_string()).await?;
        let (layout, timeout) = match self.from {
            Some(from) => (from.layout, from.timeout.min(client.session_timeout())),
            None => (EnsembleLayout::read(&client).await?, client.session_timeout()),
        };
        super::version::check(address);
        // This member may be behind the previous one. The `sync` is sent at once, and later requests wait for it.
        drop(client.sync("/"));
        let lag = self.from.map_or(layout.lag(timeout), ZookeeperConnection::lag);
        Ok(ZookeeperConnection {
            client,
            host,
            address,
            layout,
            timeout,
            opened_at,
            touches: Mutex::new(TouchLog::new(opened_at, lag)),
            is_unusable: AtomicBool::new(false),
        })
    }
}

impl ZookeeperConnection {
    /// Sends a heartbeat that touches the session. A member that hangs or has lost its leader doesn't answer.
    pub(super) async fn heartbeat(&self) -> Result<(), Error> {
        let sent_at = boot_now();
        self.client.sync("/").await?;
        self.touches.lock().record(sent_at, boot_now());
        Ok(())
    }

    /// Proves that these nodes of the session exist. Returns the moment before which the session can't end.
    pub(super) async fn prove(&self, nodes: &[String]) -> Result<Moment, Error> {
        let sent_at = boot_now();
        if self.layout == EnsembleLayout::Standalone {
            for stat in join_all(nodes.iter().map(|node| self.client.check_stat(node))).await {
                stat?.ok_or(Error::NoNode)?;
            }
            return Ok(sent_at.plus(self.timeout));
        }
        let touched_at = self.touches.lock().reported(sent_at);
        self.check(nodes).await?;
        Ok(touched_at.plus(self.timeout))
    }

    /// Returns when the member knows everything that happened before the call.
    pub(super) async fn catch_up(&self) -> Result<(), Error> {
        if self.layout == EnsembleLayout::Standalone {
            return Ok(());
        }
        match self.check(&["/".to_owned()]).await {
            // A transaction that fails goes through the quorum too.
            Ok(())
            | Err(MultiWriteError::OperationFailed {
                source: Error::NoAuth,
                ..
            }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that the nodes exist, in a transaction that changes nothing but needs the quorum.
    async fn check(&self, nodes: &[String]) -> Result<(), MultiWriteError> {
        let mut transaction = self.client.new_multi_writer();
        for node in nodes {
            transaction.add_check_version(node, ANY_VERSION)?;
        }
        transaction.commit().await.map(drop)
    }

    /// How long a touch may need to reach the leader.
    pub(super) fn lag(&self) -> Duration {
        self.touches.lock().lag
    }

    /// Records that the servers also grant a session as short as `timeout`. That gives a tighter bound for their tick.
    pub(super) fn record_shortest_session(&self, timeout: Duration) {
        self.touches.lock().lag = self.layout.lag(timeout.min(self.timeout));
    }

    /// Records that the leader accepts no more transactions through this connection.
    pub(super) fn mark_unusable(&self) {
        self.is_unusable.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_connected(&self) -> bool {
        self.is_alive() && self.client.state() == SessionState::SyncConnected
    }

    fn is_alive(&self) -> bool {
        !self.client.state().is_terminated() && !self.is_unusable.load(Ordering::Relaxed)
    }
}

impl EnsembleLayout {
    async fn read(client: &Client) -> Result<EnsembleLayout, Error> {
        match client.get_config().await {
            Ok((members, _)) if members.is_empty() => Ok(EnsembleLayout::Standalone),
            Ok((members, _)) if !String::from_utf8_lossy(&members).contains(":observer") => {
                Ok(EnsembleLayout::Followers)
            }
            Ok(_) | Err(Error::NoAuth | Error::NoNode) => Ok(EnsembleLayout::Observers),
            Err(error) => Err(error),
        }
    }

    /// How long a touch may need to reach the leader. Clients aren't told the length of a tick. But a session `timeout` is
    /// at least two ticks, unless `minSessionTimeout` was lowered.
    pub(super) fn lag(self, timeout: Duration) -> Duration {
        let usual = match self {
            EnsembleLayout::Standalone => return Duration::ZERO,
            EnsembleLayout::Followers => DEFAULT_TICK / 2,
            EnsembleLayout::Observers => DEFAULT_TICK.min(timeout / 2),
        };
        (timeout / 4).clamp(usual, LAG_MAX)
    }
}

/// The touches of a session on one connection, and which of them the leader must know by now.
struct TouchLog {
    lag: Duration,
    /// The send time of the newest touch that the member has had time to report.
    reported: Moment,
    /// The send time and the response time of each later touch.
    recent: VecDeque<(Moment, Moment)>,
}

impl TouchLog {
    fn new(opened_at: Moment, lag: Duration) -> TouchLog {
        TouchLog {
            lag,
            reported: opened_at,
            recent: VecDeque::new(),
        }
    }

    fn record(&mut self, sent_at: Moment, answered_at: Moment) {
        self.recent.push_back((sent_at, answered_at));
        self.reported(answered_at);
    }

    /// The send time of the newest touch that reaches the leader before a transaction that is sent `now`.
    fn reported(&mut self, now: Moment) -> Moment {
        while let Some(&(sent_at, answered_at)) = self.recent.front()
            && answered_at.plus(self.lag) <= now
        {
            self.reported = sent_at;
            self.recent.pop_front();
        }
        self.reported
    }
}

/// A short session timeout that the client requests only to learn a bound for the tick: a server grants at least two
/// ticks. An even shorter timeout would rely too much on `minSessionTimeout`.
pub(super) const SHORT_SESSION: Duration = Duration::from_secs(8);
/// The timeout for connecting. A new session takes four round trips.
const CONNECT_MAX: Duration = REQUEST_TIMEOUT.saturating_mul(3);
const DEFAULT_TICK: Duration = Duration::from_secs(2);
const LAG_MAX: Duration = Duration::from_secs(30);
const ANY_VERSION: i32 = -1;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{EnsembleLayout, TouchLog};
    use crate::base::Moment;

    fn at(millis: u64) -> Moment {
        Moment(millis * 1_000_000)
    }

    #[test]
    fn a_touch_counts_from_its_sending_once_the_member_has_had_time_to_report_it() {
        let mut touches = TouchLog::new(at(100), Duration::from_secs(1));
        touches.record(at(500), at(700));
        assert_eq!(touches.reported(at(1699)), at(100));
        assert_eq!(touches.reported(at(1700)), at(500));
        // After a pause, a response alone proves nothing new.
        touches.record(at(9000), at(9001));
        assert_eq!(touches.reported(at(9002)), at(500));
    }

    #[test]
    fn the_lag_covers_half_a_tick_for_every_session_of_two_ticks_or_more() {
        for tick in [100, 500, 2000, 3000, 10_000, 60_000].map(Duration::from_millis) {
            for ticks in 2..=20 {
                assert!(EnsembleLayout::Followers.lag(tick * ticks) >= tick / 2);
            }
        }
    }
}
