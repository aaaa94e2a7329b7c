//! Acquires a lock in ZooKeeper for `fencegate hold`. The client adds its nodes to the lock's queue, and watches the
//! node in front of it. It holds the lock when it is first, and no node of another lock library could be a holder.
//! The fencing token is the `czxid` of its node: the id of the transaction that created the node.

use std::time::Duration;

use async_trait::async_trait;
use tokio::time::sleep;

use super::ZookeeperEnsemble;
use super::connection::ZookeeperConnection;
use super::queue::{ForeignNodeKind, LockQueue, NAME_SUFFIXES, QueuePosition};
use super::queue_entry::ZookeeperQueueEntry;
use super::session::ZookeeperSession;
use crate::base::Moment;
use crate::clients::warnings::warn;
use crate::locks::hedging::REQUEST_TIMEOUT;
use crate::locks::holder::{HolderSince, LockHolder};
use crate::locks::wait_reason::{AcquireProgress, WaitReason};
use crate::locks::{Grant, LockClient, LockError, LockState, LockToken, POLL_INTERVAL};

pub(super) struct ZookeeperLock {
    entry: ZookeeperQueueEntry,
    /// The path of the unknown, non-ephemeral node that last blocked this client.
    stray: Option<String>,
    /// Another node blocked this client at the last read of the queue, and no request has failed since then.
    is_busy: bool,
}

/// What the client does after one read of the queue.
enum AcquireStep {
    Acquired(Grant),
    /// The client waits for the node with this path, and reads the queue again after this time at the latest.
    Behind(String, Duration),
    /// A younger node of another library may hold the lock, so the client goes to the end of the queue.
    Yield,
    /// The client reads the queue again without waiting for a node.
    Again,
}

impl ZookeeperLock {
    pub(super) fn new(ensemble: ZookeeperEnsemble, name: &str, ttl: Duration) -> ZookeeperLock {
        let path = ensemble.path_of(name);
        ZookeeperLock {
            entry: ZookeeperQueueEntry::new(ensemble, path, &NAME_SUFFIXES, ttl),
            stray: None,
            is_busy: false,
        }
    }

    async fn step(
        &mut self,
        session: &ZookeeperSession,
        progress: &AcquireProgress,
    ) -> Result<AcquireStep, LockError> {
        let path = self.entry.path.clone();
        let ttl = self.entry.ttl;
        let Some(node) = self.entry.enter(session).await? else {
            return Ok(AcquireStep::Behind(path, ttl));
        };
        // A ZooKeeper server that knows this node knows all older nodes, so even a stale read is safe.
        let queue = self.queue(session).await?;
        if self.entry.remove_duplicates(session, &queue.line).await? {
            return Ok(AcquireStep::Again);
        }
        Ok(match queue.position_of(&node) {
            QueuePosition::Holder(token) => {
                progress.record(WaitReason::NoResponse);
                AcquireStep::Acquired(Grant::of(token, self.entry.begin_lease().await?))
            }
            QueuePosition::Behind(name) => AcquireStep::Behind(format!("{path}/{name}"), ttl),
            QueuePosition::BehindForeign(other)
                if other.kind == ForeignNodeKind::Stray && self.stray.as_ref() != Some(&other.path) =>
            {
                // A nested lock's node looks like an unknown node until it gets its first child, so wait and look
                // again.
                self.stray = Some(other.path.clone());
                sleep(POLL_INTERVAL).await;
                AcquireStep::Again
            }
            QueuePosition::BehindForeign(other) => {
                other.warning().inspect(|text| warn(text));
                AcquireStep::Behind(other.path.clone(), 2 * POLL_INTERVAL)
            }
            QueuePosition::Yield => AcquireStep::Yield,
            QueuePosition::Gone => return Err(LockError::Lost("the lock's node is gone".into())),
        })
    }

    async fn queue(&self, session: &ZookeeperSession) -> Result<LockQueue, LockError> {
        let path = &self.entry.path;
        session
            .call(path, async |connection| {
                LockQueue::read(&connection.client, path).await
            })
            .await
    }
}

#[async_trait(?Send)]
impl LockClient for ZookeeperLock {
    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        let mut losses = 0;
        loop {
            let session = self.entry.session().await?;
            let step = self.step(&session, progress).await;
            self.is_busy = matches!(step, Ok(AcquireStep::Behind(..)));
            match step {
                Ok(AcquireStep::Acquired(grant)) => return Ok(Some(grant)),
                Ok(AcquireStep::Behind(..)) if !wait => return self.entry.leave().await.map(|()| None),
                Ok(AcquireStep::Behind(node, longest)) => {
                    progress.record(WaitReason::Holder);
                    wait_for(&session, &node, longest).await;
                }
                Ok(AcquireStep::Yield) => self.entry.leave().await?,
                Ok(AcquireStep::Again) => {}
                Err(LockError::Lost(_)) if losses < REJOINS_MAX => {
                    losses += 1;
                    self.entry.forget();
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        self.entry.renew().await
    }

    fn is_disconnected(&self) -> bool {
        self.entry.is_disconnected()
    }

    async fn release(&mut self) -> Result<(), LockError> {
        let is_busy = std::mem::take(&mut self.is_busy);
        self.entry.leave().await?;
        self.is_busy = is_busy;
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        let session = self.entry.session().await?;
        let queue = tokio::select! {
            queue = self.queue(&session) => queue?,
            // The token is only for a message. A slow service must not be reported as unavailable because of it.
            () = sleep(REQUEST_TIMEOUT), if self.is_busy => return Ok(None),
        };
        Ok(match queue.state() {
            LockState::Held(token) => Some(token),
            LockState::Free(_) | LockState::Unclear => None,
        })
    }

    async fn describe_holder(&mut self) -> Result<Option<LockHolder>, LockError> {
        let session = self.entry.session().await?;
        let queue = self.queue(&session).await?;
        let token = match queue.state() {
            LockState::Free(_) => return Ok(None),
            LockState::Held(number) => Some(number),
            LockState::Unclear => None,
        };
        let node = match queue.foreign_in_front() {
            Some(other) => other.path.clone(),
            None => format!("{}/{}", self.entry.path, queue.line[0]),
        };
        // Errors are ignored: the node may be unreadable for this user, or gone by now.
        let read = session
            .call(&node, async |connection| connection.client.get_data(&node).await)
            .await;
        let (value, stat) = read.ok().unzip();
        Ok(Some(LockHolder {
            start: stat.map(|stat| HolderSince::Enqueued(stat.ctime.unsigned_abs())),
            label: Some(format!("the node {node}")),
            ..LockHolder::from_key_value(token, &value.unwrap_or_default(), HolderSince::Enqueued)
        }))
    }
}

/// Waits until the node may be gone.
async fn wait_for(session: &ZookeeperSession, node: &str, longest: Duration) {
    let watch = async |connection: &ZookeeperConnection| connection.client.check_and_watch_stat(node).await;
    let changed = async {
        match session.call(node, watch).await {
            Ok((Some(_), watcher)) => drop(watcher.changed().await),
            Ok((None, _)) => {}
            // The node may be unreadable for this user. Any other error shows again at the next read of the queue.
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };
    tokio::select! {
        () = changed => {}
        () = session.moved() => {}
        () = sleep(longest) => {}
    }
}

/// How often one call joins the queue again because its node or its session is gone.
const REJOINS_MAX: usize = 3;
