//! The gate's read-only client for locks in ZooKeeper. One persistent recursive watch, which needs ZooKeeper 3.6, reports
//! the nodes that come and go below a prefix. The client then reads the queues of the affected locks to find their holders.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use zookeeper_client::{AddWatchMode, Error, EventType, PersistentWatcher, Stat};

use super::connection::ZookeeperConnection;
use super::queue::{ForeignNode, LockQueue, affected_lock_paths};
use super::session::{SessionOpener, SessionTiming, ZookeeperSession};
use super::{ZookeeperEnsemble, to_lock_error};
use crate::base::{Moment, Token};
use crate::clients::warnings::warn;
use crate::locks::observer::QUIET_MAX;
use crate::locks::{BoxFuture, LockChanges, LockError, LockObserver, LockState};

pub(super) struct ZookeeperObserver {
    sessions: SessionOpener,
    /// The watch. `None` if changes may have been missed.
    watch: Option<RecursiveWatch>,
}

struct RecursiveWatch {
    watcher: PersistentWatcher,
    /// The `opened_at` of the connection on which the events come.
    connected_at: Moment,
}

impl ZookeeperObserver {
    pub(super) fn new(ensemble: ZookeeperEnsemble) -> ZookeeperObserver {
        ZookeeperObserver {
            sessions: SessionOpener::new(ensemble, SessionTiming::READER),
            watch: None,
        }
    }

    /// Runs a query for the node of each lock, at a member that has first caught up with the quorum.
    async fn query_each<T>(
        &mut self,
        locks: &[String],
        query: impl AsyncFn(&ZookeeperConnection, &str) -> Result<T, Error>,
    ) -> Result<Vec<T>, LockError> {
        let paths: Vec<String> = locks
            .iter()
            .map(|lock| self.sessions.ensemble.path_of(lock))
            .collect();
        let read = async |connection: &ZookeeperConnection| {
            match paths.is_empty() {
                true => connection.client.sync("/").await?,
                false => connection.catch_up().await?,
            }
            join_all(paths.iter().map(|path| query(connection, path)))
                .await
                .into_iter()
                .collect()
        };
        match self.sessions.open().await?.call("/", read).await {
            // A local session (one that only its member knows) can't move to another member, so try once with a new
            // one.
            Err(LockError::Lost(_)) => self.sessions.open().await?.call("/", read).await,
            Err(LockError::Unavailable(_)) if self.sessions.drop_if_disconnected() => {
                self.sessions.open().await?.call("/", read).await
            }
            responses => responses,
        }
    }

    async fn begin_watch(
        &self,
        session: &ZookeeperSession,
        prefix: &str,
    ) -> Result<RecursiveWatch, LockError> {
        let parent = prefix.trim_start_matches('/').rsplit_once('/');
        let mut path = self
            .sessions
            .ensemble
            .path_of(parent.map_or("", |(parent, _)| parent));
        path.truncate(path.trim_end_matches('/').len().max(1));
        let watch = async |connection: &ZookeeperConnection| {
            Ok(RecursiveWatch {
                watcher: connection
                    .client
                    .watch(&path, AddWatchMode::PersistentRecursive)
                    .await?,
                connected_at: connection.opened_at,
            })
        };
        session.call(&path, watch).await
    }

    /// Waits for events, and returns the locks whose nodes have come or gone. `None` if events may have been missed.
    async fn changed_locks(&self, watch: &mut RecursiveWatch, prefix: &str) -> Option<Vec<String>> {
        let mut locks = Vec::new();
        let mut limit = QUIET_MAX;
        while locks.len() < self.batch_max()
            && let Ok(event) = timeout(limit, watch.watcher.changed()).await
        {
            limit = Duration::ZERO;
            match event.event_type {
                EventType::Session => return None,
                EventType::NodeDataChanged => continue,
                _ => {}
            }
            let path = event.path.strip_prefix(&self.sessions.ensemble.root)?;
            let names = affected_lock_paths(path).filter(|path| path.len() > 1);
            let names = names.map(|path| &path[usize::from(!prefix.starts_with('/'))..]);
            locks.extend(names.filter(|name| name.starts_with(prefix)).map(str::to_owned));
        }
        locks.sort_unstable();
        locks.dedup();
        Some(locks)
    }
}

impl LockObserver for ZookeeperObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> BoxFuture<'a, Vec<LockState>> {
        Box::pin(async move {
            let watch = self.watch.take();
            let queues = self.query_each(locks, queue_at).await?;
            // One unreadable lock must not keep the others from being read, so the call fails only if all are refused.
            if let Some(Err(refusal)) = queues.first().filter(|_| queues.iter().all(Result::is_err)) {
                return Err(refusal.clone());
            }
            for queue in &queues {
                let warning = match queue {
                    Ok(queue) => queue.foreign_in_front().and_then(ForeignNode::warning),
                    Err(refusal) => Some(refusal.to_string()),
                };
                warning.inspect(|text| warn(text));
            }
            self.watch = watch;
            Ok(queues.iter().map(state_of).collect())
        })
    }

    fn ceilings<'a>(&'a mut self, locks: &'a [String]) -> Option<BoxFuture<'a, Vec<Option<Token>>>> {
        let ceiling =
            async |connection: &ZookeeperConnection, path: &str| match last_change(connection, path).await {
                Err(Error::BadArguments(_) | Error::NoAuth | Error::NoNode) => Ok(None),
                zxid => zxid.map(|zxid| Some(Token(zxid.unsigned_abs().into()))),
            };
        Some(Box::pin(self.query_each(locks, ceiling)))
    }

    fn batch_max(&self) -> usize {
        100
    }

    fn changes<'a>(
        &'a mut self,
        prefix: &'a str,
        _matters: &'a dyn Fn(&str) -> bool,
    ) -> BoxFuture<'a, LockChanges> {
        Box::pin(async move {
            let watch = self.watch.take();
            let session = self.sessions.open().await?;
            if let Some(mut watch) =
                watch.filter(|watch| watch.connected_at == session.connection().opened_at)
            {
                let touched = tokio::select! {
                    touched = self.changed_locks(&mut watch, prefix) => touched,
                    () = session.moved() => None,
                };
                if let Some(locks) = touched {
                    // No warnings here: these nodes may have nothing to do with the gate.
                    let queues = self.query_each(&locks, queue_at).await?;
                    self.watch = Some(watch);
                    return Ok(LockChanges::Some(
                        locks.into_iter().zip(queues.iter().map(state_of)).collect(),
                    ));
                }
            }
            let begun = self.begin_watch(&session, prefix).await;
            self.watch = Some(begun.inspect_err(|_| _ = self.sessions.drop_if_disconnected())?);
            Ok(LockChanges::Unknown)
        })
    }
}

/// A zxid after which no holder of this lock has come or gone. A node's `pzxid` is that of the last change among its
/// children.
async fn last_change(connection: &ZookeeperConnection, path: &str) -> Result<i64, Error> {
    let newest = |stat: Stat| stat.pzxid.max(stat.mzxid);
    let names = match connection.client.list_children(path).await {
        Err(Error::NoNode) => Vec::new(),
        names => names?,
    };
    // Some libraries have their holders one level deeper. A node is read before its parent, whose `pzxid` covers the
    // node's deletion.
    let children = names
        .iter()
        .map(|name| connection.client.check_stat(&format!("{path}/{name}")));
    let children: Result<Vec<_>, _> = join_all(children).await.into_iter().collect();
    for node in Path::new(path).ancestors().filter_map(Path::to_str) {
        if let Some(stat) = connection.client.check_stat(node).await? {
            return Ok(children?
                .into_iter()
                .flatten()
                .map(newest)
                .fold(newest(stat), i64::max));
        }
    }
    Err(Error::NoNode)
}

/// Reads the lock's queue. The inner error means that this client may not read it.
async fn queue_at(
    connection: &ZookeeperConnection,
    path: &str,
) -> Result<Result<LockQueue, LockError>, Error> {
    match LockQueue::read(&connection.client, path).await {
        // No lock can have such a name, so it counts as free.
        Err(Error::BadArguments(_)) => Ok(Ok(LockQueue::default())),
        Err(error @ Error::NoAuth) => Ok(Err(to_lock_error(&error, path))),
        queue => queue.map(Ok),
    }
}

fn state_of(queue: &Result<LockQueue, LockError>) -> LockState {
    queue.as_ref().map_or(LockState::Unclear, LockQueue::state)
}
