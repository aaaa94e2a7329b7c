//! One client's entry in a ZooKeeper queue, for a lock or a barrier. This file creates the entry's ephemeral sequential
//! nodes, renews their lease, and deletes them.
//!
//! The nodes last as long as the session. A *touch* is a request that keeps the session alive, and reaches the leader
//! with some delay (see `connection.rs`). A renewal proves until when the session lasts at least. The holder is told
//! the start of a lease whose ttl ends no later than that.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use zookeeper_client::{Acls, Client, CreateMode, Error, MultiWriteError, MultiWriteResult};

use super::connection::{EnsembleLayout, ZookeeperConnection};
use super::queue::{line_of, sequence_of};
use super::session::{SessionOpener, SessionTiming, ZookeeperSession};
use super::{ZookeeperEnsemble, parent_nodes};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::clients::warnings::warn;
use crate::locks::LockError;
use crate::locks::holder::host_and_pid;

pub(super) struct ZookeeperQueueEntry {
    sessions: SessionOpener,
    /// The path of the queue's parent node.
    pub(super) path: String,
    pub(super) ttl: Duration,
    /// The text before the sequence number in the name of each node. The entry has one node for each such text.
    name_suffixes: &'static [&'static str],
    /// The names of the entry's nodes. Empty if the client is not in the queue.
    nodes: Vec<String>,
    /// How many requests to create the entry have an unknown outcome. Each may have created nodes, or may still do so.
    in_doubt: Cell<u32>,
    /// When the last renewal was sent.
    renewed_at: Moment,
    proof: Cell<RenewalProof>,
}

/// What the last successful renewal has proved.
#[derive(Clone, Copy)]
struct RenewalProof {
    /// The start of the lease, as it was reported to the holder.
    reported_start: Moment,
    /// The latest start for which the session is proved to outlast a whole ttl.
    covered_start: Moment,
}

impl ZookeeperQueueEntry {
    pub(super) fn new(
        ensemble: ZookeeperEnsemble,
        path: String,
        name_suffixes: &'static [&'static str],
        ttl: Duration,
    ) -> ZookeeperQueueEntry {
        // A renewal has little more than a quarter of the ttl. A move to another member must fit into that.
        let timing = SessionTiming {
            timeout: ttl + SESSION_MARGIN,
            heartbeat: (ttl / 24).min(Duration::from_secs(1)),
            silence_max: (ttl / 10).min(Duration::from_millis(1500)),
        };
        ZookeeperQueueEntry {
            sessions: SessionOpener::new(ensemble, timing),
            path,
            ttl,
            name_suffixes,
            nodes: Vec::new(),
            in_doubt: Cell::new(0),
            renewed_at: Moment(0),
            proof: Cell::new(RenewalProof {
                reported_start: Moment(0),
                covered_start: Moment(0),
            }),
        }
    }

    /// Returns the session, and opens a new one if it has ended. Fails if ZooKeeper's sessions are too short for the ttl.
    pub(super) async fn session(&mut self) -> Result<Rc<ZookeeperSession>, LockError> {
        if self.is_disconnected() {
            self.nodes.clear();
            self.in_doubt.set(0);
        }
        let session = self.sessions.open().await?;
        let given = session.connection().timeout;
        // ZooKeeper counts in milliseconds.
        if self.nodes.is_empty() && given.as_millis() < (self.ttl + SESSION_MARGIN).as_millis() {
            return Err(LockError::Refused(format!(
                "ZooKeeper ends sessions after {given:?} at the latest: --ttl can be {:?} at most, unless \
                 you raise maxSessionTimeout on the servers",
                given.saturating_sub(SESSION_MARGIN)
            )));
        }
        Ok(session)
    }

    pub(super) fn is_disconnected(&self) -> bool {
        self.sessions.last().is_some_and(|session| session.has_ended())
    }

    pub(super) fn has_login(&self) -> bool {
        self.sessions.ensemble.login.is_some()
    }

    /// Joins the end of the queue, unless the client is in it already. Returns the name of the entry's first node, or
    /// `None` if an ephemeral node is at the queue's path.
    pub(super) async fn enter(&mut self, session: &ZookeeperSession) -> Result<Option<String>, LockError> {
        while self.nodes.is_empty() {
            let made = session.call(&self.path, async |connection| {
                self.find_or_create(session, connection).await
            });
            match made.await {
                Ok(Some(found)) => self.nodes = found,
                Ok(None) => return Ok(None),
                Err(LockError::Lost(_)) if !session.has_ended() => {
                    let make = async |connection: &ZookeeperConnection| {
                        parent_nodes::create_containers(&connection.client, &self.path, self.has_login())
                            .await
                    };
                    session.call(&self.path, make).await?;
                }
                Err(error) => return Err(error),
            }
        }
        self.check_sequence()?;
        Ok(self.nodes.first().cloned())
    }

    /// Creates the entry's nodes, unless a request with an unknown outcome has done so. `None` if the queue's path has
    /// an ephemeral node.
    async fn find_or_create(
        &self,
        session: &ZookeeperSession,
        connection: &ZookeeperConnection,
    ) -> Result<Option<Vec<String>>, Error> {
        if self.in_doubt.get() > 0 {
            let own = self.own_nodes(session, connection).await?;
            let mut candidates = own.windows(self.name_suffixes.len());
            if let Some(found) = candidates.find(|nodes| self.is_complete_entry(nodes)) {
                return Ok(Some(found.to_vec()));
            }
        }
        match self.make(session, &connection.client).await {
            Err(Error::NoChildrenForEphemerals) => Ok(None),
            // A transaction gets the same error if a local session may not create ephemeral nodes. A single request
            // tells the two cases apart. It can't create a node in either case, because `/zookeeper` exists.
            Err(Error::SessionExpired) => {
                let options = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
                match connection.client.create("/zookeeper", b"", &options).await {
                    Err(error @ Error::UnexpectedErrorCode(_)) => Err(error),
                    _ => Err(Error::SessionExpired),
                }
            }
            made => made.map(Some),
        }
    }

    /// Creates the nodes in one transaction, so that they share one `czxid` and no other node comes between them.
    async fn make(&self, session: &ZookeeperSession, client: &Client) -> Result<Vec<String>, Error> {
        // Waiters and the gate must be able to read the nodes, whoever they log in as.
        let acls = if self.has_login() {
            Acls::anyone_read()
        } else {
            Acls::anyone_all()
        };
        let options = CreateMode::EphemeralSequential.with_acls(acls);
        let mut transaction = client.new_multi_writer();
        for marker in self.name_suffixes {
            let start = format!("{}/{}{marker}", self.path, node_prefix(session));
            transaction.add_create(&start, host_and_pid().as_bytes(), &options)?;
        }
        self.in_doubt.update(|count| count + 1);
        let made = transaction.commit().await;
        if !matches!(made, Err(MultiWriteError::RequestFailed { .. })) {
            self.in_doubt.update(|count| count - 1);
        }
        let name = |result| match result {
            MultiWriteResult::Create { path, .. } => Some(path.rsplit_once('/')?.1.to_owned()),
            _ => None,
        };
        Ok(made?.into_iter().filter_map(name).collect())
    }

    /// Whether these nodes are one complete entry: a node for each of `name_suffixes`, with consecutive sequence numbers.
    fn is_complete_entry(&self, nodes: &[String]) -> bool {
        let first = sequence_of(&nodes[0]).unwrap_or_default();
        let mut expected = nodes.iter().zip(self.name_suffixes).zip(first..);
        expected.all(|((node, marker), sequence)| node.ends_with(&format!("{marker}{sequence:010}")))
    }

    async fn own_nodes(
        &self,
        session: &ZookeeperSession,
        connection: &ZookeeperConnection,
    ) -> Result<Vec<String>, Error> {
        connection.catch_up().await?;
        let mut nodes = line_of(&connection.client.list_children(&self.path).await?);
        nodes.retain(|node| node.starts_with(&node_prefix(session)));
        Ok(nodes)
    }

    /// Checks that the sequence numbers are not used up. They have 31 bits, and beyond that names no longer give the order.
    fn check_sequence(&self) -> Result<(), LockError> {
        let hint = || format!("delete the node {:?} while nobody holds the lock", self.path);
        match self.nodes.last().and_then(|node| sequence_of(node)) {
            Some(..SEQUENCE_HIGH) => {}
            Some(SEQUENCE_HIGH..SEQUENCE_END) => {
                warn(&format!(
                    "the lock's sequence numbers will soon be used up; {}",
                    hint()
                ));
            }
            _ => {
                let reason = format!("the lock's sequence numbers are used up; {}", hint());
                return Err(LockError::Refused(reason));
            }
        }
        Ok(())
    }

    /// Deletes this session's surplus nodes, which a repeated request has created. Returns whether there were any.
    pub(super) async fn remove_duplicates(
        &self,
        session: &ZookeeperSession,
        line: &[String],
    ) -> Result<bool, LockError> {
        let is_surplus =
            |node: &&String| node.starts_with(&node_prefix(session)) && !self.nodes.contains(node);
        let surplus: Vec<String> = line.iter().filter(is_surplus).cloned().collect();
        if !surplus.is_empty() {
            let delete =
                async |connection: &ZookeeperConnection| self.delete(&connection.client, &surplus).await;
            session.call(&self.path, delete).await?;
        }
        Ok(!surplus.is_empty())
    }

    /// Forgets an entry that seems to be gone. If it still exists, [`ZookeeperQueueEntry::enter`] finds it again.
    pub(super) fn forget(&mut self) {
        self.nodes.clear();
        self.in_doubt.update(|count| count + 1);
    }

    /// Renews the entry's lease. Returns the moment from which it lasts for the ttl.
    pub(super) async fn renew(&mut self) -> Result<Moment, LockError> {
        // Before the next touch, a renewal would prove nothing new.
        sleep(
            self.renewed_at
                .plus(self.sessions.timing.heartbeat)
                .since(boot_now()),
        )
        .await;
        self.renewed_at = boot_now();
        // ZooKeeper extends a session timeout that is below its minimum, so the last renewal may have proved a longer
        // lease than it reported. If this renewal is late, that extra time is reported, and the holder keeps its lock.
        let RenewalProof {
            reported_start,
            covered_start,
        } = self.proof.get();
        let deadline = reported_start.plus(self.ttl * 9 / 20);
        tokio::select! {
            biased;
            from = self.prove() => from,
            () = sleep(deadline.since(boot_now())), if covered_start >= reported_start.plus(self.ttl / 8) => {
                let reported_start = covered_start.min(boot_now());
                self.proof.set(RenewalProof { reported_start, covered_start });
                Ok(reported_start)
            }
        }
    }

    /// Proves the first lease of a new entry, as [`ZookeeperQueueEntry::renew`] does for later ones. If this process
    /// was paused or the service is slow, it waits until the leader can have heard of the latest touches.
    pub(super) async fn begin_lease(&self) -> Result<Moment, LockError> {
        let sent_at = boot_now();
        let from = self.prove().await?;
        if sent_at.since(from) <= self.ttl / 3 {
            return Ok(from);
        }
        let lag = self.sessions.last().map(|session| session.connection().lag());
        sleep(lag.unwrap_or_default()).await;
        self.prove().await
    }

    /// Checks that the nodes exist, and returns the start of the lease that this proves.
    async fn prove(&self) -> Result<Moment, LockError> {
        let Some(session) = self.sessions.last().filter(|_| !self.nodes.is_empty()) else {
            return Err(LockError::Lost("the lock's node is gone".into()));
        };
        let nodes = self.paths_of(&self.nodes);
        let prove =
            async |connection: &ZookeeperConnection| Ok((boot_now(), connection.prove(&nodes).await?));
        let (sent_at, safe_until) = session.call(&self.path, prove).await?;
        let ttl = u64::try_from(self.ttl.as_nanos()).unwrap_or(u64::MAX);
        let covered_start = Moment(safe_until.0.saturating_sub(ttl));
        let reported_start = sent_at.min(covered_start);
        // A late renewal uses `covered_start` to outlast a move to another member. A standalone server has no such
        // move.
        let is_standalone = session.connection().layout == EnsembleLayout::Standalone;
        let covered_start = if is_standalone {
            reported_start
        } else {
            covered_start
        };
        self.proof.set(RenewalProof {
            reported_start,
            covered_start,
        });
        Ok(reported_start)
    }

    /// Leaves the queue: deletes the entry, and every other node that the session has created there.
    pub(super) async fn leave(&mut self) -> Result<(), LockError> {
        let has_nodes = !self.nodes.is_empty() || self.in_doubt.get() > 0;
        let Some(session) = self.sessions.last().filter(|_| has_nodes) else {
            return Ok(());
        };
        let leave = async |connection: &ZookeeperConnection| {
            self.delete(&connection.client, &self.nodes).await?;
            if self.in_doubt.get() > 0 {
                self.delete(&connection.client, &self.own_nodes(&session, connection).await?)
                    .await?;
            }
            Ok(())
        };
        match session.call(&self.path, leave).await {
            Ok(()) | Err(LockError::Lost(_)) => self.nodes.clear(),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn delete(&self, client: &Client, nodes: &[String]) -> Result<(), Error> {
        let paths = self.paths_of(nodes);
        let deleted = join_all(paths.iter().map(|path| client.delete(path, None))).await;
        deleted
            .into_iter()
            .filter(|deleted| *deleted != Err(Error::NoNode))
            .collect()
    }

    fn paths_of(&self, nodes: &[String]) -> Vec<String> {
        nodes.iter().map(|node| format!("{}/{node}", self.path)).collect()
    }
}

/// The prefix of the names of a session's nodes. With `_c_`, Curator sorts a name that it doesn't know behind all
/// numbers. The prefix has no `-`, because go-zookeeper can read kazoo's names only without one.
fn node_prefix(session: &ZookeeperSession) -> String {
    format!("_c_{}", session.id)
}

/// How much longer than the lease a session lasts. It covers a part of the time that a touch needs to reach the
/// leader. The rest of that time makes the next renewal come earlier.
const SESSION_MARGIN: Duration = Duration::from_secs(1);
/// From this sequence number on, the user is warned.
const SEQUENCE_HIGH: u64 = 2_000_000_000;
const SEQUENCE_END: u64 = (1 << 31) - 1;
