//! Keeps a ZooKeeper session alive on a working member of the ensemble. A background task sends heartbeats, and moves the
//! session to another member when a response is late. Requests that are under way are sent again at the new member. So
//! a lock survives the failure of one member.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zookeeper_client::Error;

use super::connection::{EnsembleLayout, MemberSearch, SHORT_SESSION, ZookeeperConnection};
use super::{ZookeeperEnsemble, settings, to_lock_error};
use crate::base::backoff::Backoff;
use crate::base::clock::boot_now;
use crate::locks::hedging::REQUEST_TIMEOUT;
use crate::locks::{LockError, OBSERVER_TTL, random_id};

/// The timeouts and the heartbeat interval of a session.
#[derive(Clone, Copy)]
pub(super) struct SessionTiming {
    /// The session timeout to ask for.
    pub(super) timeout: Duration,
    /// The time from one heartbeat to the next.
    pub(super) heartbeat: Duration,
    /// How long a member that is usually fast may be silent before the session moves.
    pub(super) silence_max: Duration,
}

impl SessionTiming {
    /// The timing for a read-only client, which creates no nodes.
    pub(super) const READER: SessionTiming = SessionTiming {
        timeout: OBSERVER_TTL,
        heartbeat: Duration::from_millis(500),
        silence_max: Duration::from_millis(500),
    };
}

/// Holds the present session, and opens a new one when that has ended.
pub(super) struct SessionOpener {
    pub(super) ensemble: ZookeeperEnsemble,
    pub(super) timing: SessionTiming,
    last: Option<Rc<ZookeeperSession>>,
}

/// A ZooKeeper session. Dropping it doesn't close it: it expires at the server.
pub(super) struct ZookeeperSession {
    /// A random id, which no other session has.
    pub(super) id: String,
    supervisor: Arc<SessionSupervisor>,
    task: JoinHandle<()>,
}

/// The state that a session shares with its background task.
struct SessionSupervisor {
    connection: watch::Sender<Arc<ZookeeperConnection>>,
    /// Why the session has ended.
    end: watch::Sender<Option<LockError>>,
    timing: SessionTiming,
    /// The round-trip times of the last two heartbeats.
    round_trips: Mutex<[Duration; 2]>,
}

impl SessionOpener {
    pub(super) fn new(ensemble: ZookeeperEnsemble, timing: SessionTiming) -> SessionOpener {
        SessionOpener {
            ensemble,
            timing,
            last: None,
        }
    }

    /// The last session, even if it has ended.
    pub(super) fn last(&self) -> Option<Rc<ZookeeperSession>> {
        self.last.clone()
    }

    /// Drops a session that has lost its connection, and returns whether it did. A restored server would not take
    /// the session back, and the client would keep trying for longer than the session's timeout.
    pub(super) fn drop_if_disconnected(&mut self) -> bool {
        let is_cut =
            |session: &mut Rc<ZookeeperSession>| session.has_ended() || !session.connection().is_connected();
        self.last.take_if(is_cut).is_some()
    }

    /// Returns the session, and opens a new one if it has ended.
    pub(super) async fn open(&mut self) -> Result<Rc<ZookeeperSession>, LockError> {
        if let Some(session) = self.last().filter(|session| !session.has_ended()) {
            return Ok(session);
        }
        let search = MemberSearch {
            ensemble: &self.ensemble,
            timeout: self.timing.timeout,
            from: None,
            stagger: FIRST_STAGGER,
        };
        let start = self.last.as_ref().map_or(0, |last| last.connection().host + 1);
        let connection = search.run(start).await?;
        settings::check(&self.ensemble, &connection);
        let session = ZookeeperSession::start(self.ensemble.clone(), self.timing, connection);
        Ok(Rc::clone(self.last.insert(Rc::new(session))))
    }
}

impl ZookeeperSession {
    fn start(
        ensemble: ZookeeperEnsemble,
        timing: SessionTiming,
        connection: ZookeeperConnection,
    ) -> ZookeeperSession {
        let trip = boot_now().since(connection.opened_at) / 3;
        let supervisor = Arc::new(SessionSupervisor {
            connection: watch::Sender::new(Arc::new(connection)),
            end: watch::Sender::new(None),
            timing,
            round_trips: Mutex::new([trip; 2]),
        });
        ZookeeperSession {
            id: random_id(),
            task: tokio::spawn(Arc::clone(&supervisor).run(ensemble)),
            supervisor,
        }
    }

    /// Runs a request about the node `path`. The request is sent again after a lost connection, and to each member that
    /// the session moves to. The first response counts.
    pub(super) async fn call<T>(
        &self,
        path: &str,
        request: impl AsyncFn(&ZookeeperConnection) -> Result<T, Error>,
    ) -> Result<T, LockError> {
        let mut connections = self.supervisor.connection.subscribe();
        let mut end = self.supervisor.end.subscribe();
        let asking = async {
            let mut attempts = FuturesUnordered::new();
            loop {
                if let Some(error) = end.borrow_and_update().clone() {
                    return Err(error);
                }
                let connection = Arc::clone(&connections.borrow_and_update());
                attempts.push(self.retry(connection, &request));
                tokio::select! {
                    biased;
                    Some(response) = attempts.next() => return response.map_err(|error| to_lock_error(&error, path)),
                    _ = connections.changed() => {}
                    _ = end.changed() => {}
                }
            }
        };
        let limit = REQUEST_TIMEOUT + 2 * self.supervisor.silence_max();
        let late = |_| Err(LockError::Unavailable(format!("no answer within {limit:.1?}")));
        timeout(limit, asking).await.unwrap_or_else(late)
    }

    /// Retries the request for as long as the session uses this connection. After that, it never returns.
    async fn retry<T>(
        &self,
        connection: Arc<ZookeeperConnection>,
        request: &impl AsyncFn(&ZookeeperConnection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        while Arc::ptr_eq(&connection, &self.connection()) {
            // Without a connection, the library would queue the request, and send it when it is no longer expected.
            if connection.is_connected() {
                match request(&connection).await {
                    Err(Error::SessionMoved) => connection.mark_unusable(),
                    Err(error) if is_transient(&error) => {}
                    response => return response,
                }
            }
            sleep(RETRY_PAUSE).await;
        }
        drop(connection);
        std::future::pending().await
    }

    pub(super) fn connection(&self) -> Arc<ZookeeperConnection> {
        Arc::clone(&self.supervisor.connection.borrow())
    }

    /// Waits until the session moves or ends. Its watches don't move with it.
    pub(super) async fn moved(&self) {
        let mut connections = self.supervisor.connection.subscribe();
        let mut end = self.supervisor.end.subscribe();
        tokio::select! {
            _ = connections.changed() => {}
            _ = end.wait_for(Option::is_some) => {}
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.supervisor.end.borrow().is_some()
    }
}

impl Drop for ZookeeperSession {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SessionSupervisor {
    async fn run(self: Arc<SessionSupervisor>, ensemble: ZookeeperEnsemble) {
        tokio::join!(self.supervise(&ensemble), self.learn_lag(&ensemble));
    }

    /// Opens a short extra session to get a tighter bound for the server's `tickTime`, and closes it again. The lock's
    /// long session alone can't rule out a long tick, so the lease would be renewed more often than necessary.
    async fn learn_lag(&self, ensemble: &ZookeeperEnsemble) {
        // With this delay, most short runs end before they would open the extra session.
        sleep(REQUEST_TIMEOUT).await;
        let connection = Arc::clone(&self.connection.borrow());
        let is_worthwhile =
            connection.layout == EnsembleLayout::Followers && connection.timeout > SHORT_SESSION;
        let address = connection.address.to_string();
        drop(connection);
        if is_worthwhile && let Ok(client) = ensemble.connector(SHORT_SESSION).connect(&address).await {
            self.connection
                .borrow()
                .record_shortest_session(client.session_timeout());
        }
    }

    async fn supervise(&self, ensemble: &ZookeeperEnsemble) {
        loop {
            let connection = Arc::clone(&self.connection.borrow());
            let began = Instant::now();
            let moved = tokio::select! {
                biased;
                () = self.heartbeat(&connection) => None,
                moved = self.move_session(ensemble, &connection) => Some(moved),
            };
            match moved {
                None => sleep_until(began + self.timing.heartbeat).await,
                Some(Ok(connection)) => drop(self.connection.send_replace(Arc::new(connection))),
                Some(Err(error)) => return drop(self.end.send_replace(Some(error))),
            }
        }
    }

    /// Sends heartbeats until the member answers one.
    async fn heartbeat(&self, connection: &ZookeeperConnection) {
        loop {
            let began = Instant::now();
            if connection.is_connected() && connection.heartbeat().await.is_ok() {
                let mut round_trips = self.round_trips.lock();
                *round_trips = [round_trips[1], began.elapsed()];
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits for as long as a member may be silent. Then tries other members until one takes the session, or it has ended.
    async fn move_session(
        &self,
        ensemble: &ZookeeperEnsemble,
        connection: &ZookeeperConnection,
    ) -> Result<ZookeeperConnection, LockError> {
        sleep(self.silence_max()).await;
        let search = MemberSearch {
            ensemble,
            timeout: self.timing.timeout,
            from: Some(connection),
            stagger: 2 * self.silence_max(),
        };
        loop {
            match search.run(connection.host + 1).await {
                Err(LockError::Unavailable(_)) => sleep(Backoff::jittered(self.timing.heartbeat)).await,
                moved => return moved,
            }
        }
    }

    /// How long a member may be silent. It grows only if both of the last round trips were slow, because one late response
    /// says nothing about the next.
    fn silence_max(&self) -> Duration {
        let [before, last] = *self.round_trips.lock();
        self.timing.silence_max.max(2 * before.min(last))
    }
}

/// Whether the error concerns only the connection. The client library also reports an expired session when it gives
/// up by itself. So only the response to a new connection ends a session.
fn is_transient(error: &Error) -> bool {
    matches!(
        error,
        Error::ConnectionLoss
            | Error::Custom(_)
            | Error::Timeout
            | Error::Throttled
            | Error::NotReadOnly
            | Error::SessionExpired
            | Error::ClientClosed
            | Error::AuthFailed
    )
}

/// The delay before the next member is tried for a new session. It is short, as new sessions don't disturb each other.
const FIRST_STAGGER: Duration = Duration::from_millis(300);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
