//! Stores a barrier of `fencegate hold` in ZooKeeper. At a barrier, several processes (the parties) start together and
//! get the same fencing token. Each such start is a *round*.
//!
//! Each party has an ephemeral node in a queue. The node `PATH-round` names the members of the open round, and is empty
//! between two rounds. One party writes it for each round, and the zxid of that write is the members' token. The node's
//! version shows whether it has changed.

use std::collections::HashSet;
use std::time::Duration;

use async_trait::async_trait;
use zookeeper_client::{Client, Error};

use super::connection::ZookeeperConnection;
use super::queue::{NAME_SUFFIXES, line_of, split_sequence};
use super::queue_entry::ZookeeperQueueEntry;
use super::{ZookeeperEnsemble, parent_nodes, to_lock_error};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::barrier::{BarrierClient, BarrierRound, BarrierSnapshot};
use crate::locks::wait_reason::AcquireProgress;
use crate::locks::{Grant, LockClient, LockError, LockToken, POLL_INTERVAL};

pub(super) struct ZookeeperBarrier {
    entry: ZookeeperQueueEntry,
    /// The path of the round's node.
    round: String,
    /// The name of this party's node, and the start of its lease.
    lease: Option<(String, Moment)>,
}

impl ZookeeperBarrier {
    pub(super) fn new(
        ensemble: ZookeeperEnsemble,
        name: &str,
        parties: usize,
        ttl: Duration,
    ) -> ZookeeperBarrier {
        // The number in the path keeps this barrier apart from those with the same name and another number of parties.
        let path = format!("{}/{parties}", ensemble.path_of(name));
        ZookeeperBarrier {
            round: format!("{path}-round"),
            entry: ZookeeperQueueEntry::new(ensemble, path, &NAME_SUFFIXES[..1], ttl),
            lease: None,
        }
    }

    async fn read(&self, client: &Client) -> Result<BarrierSnapshot, Error> {
        // The parties are listed after the round is read. So a member that is missing from the list has left.
        let round = client.get_data(&self.round);
        let entries = client.list_children(&self.entry.path);
        let (members, stat) = round.await?;
        let entries = match entries.await {
            Err(Error::NoNode) => Vec::new(),
            entries => line_of(&entries?),
        };
        let members: Vec<String> = String::from_utf8_lossy(&members)
            .lines()
            .map(str::to_owned)
            .collect();
        Ok(BarrierSnapshot {
            revision: stat.version.into(),
            round: (!members.is_empty()).then_some(BarrierRound {
                token: stat.mzxid.unsigned_abs(),
                members,
            }),
            entries,
        })
    }

    /// Writes the node of the round, unless another party was faster.
    async fn write_round(&mut self, snapshot: &BarrierSnapshot, members: &str) -> Result<(), LockError> {
        let session = self.entry.session().await?;
        let version = i32::try_from(snapshot.revision).ok();
        let write = async |connection: &ZookeeperConnection| match connection
            .client
            .set_data(&self.round, members.as_bytes(), version)
            .await
        {
            Err(Error::BadVersion) => Ok(()),
            written => written.map(drop),
        };
        session.call(&self.round, write).await
    }
}

impl BarrierClient for ZookeeperBarrier {
    async fn ensure_entry(&mut self) -> Result<(String, Moment), LockError> {
        let session = self.entry.session().await?;
        let Some(node) = self.entry.enter(&session).await? else {
            return Err(to_lock_error(&Error::NoChildrenForEphemerals, &self.entry.path));
        };
        let is_fresh = |from: Moment| boot_now().since(from) < self.entry.ttl / 4;
        if let Some(lease) = self
            .lease
            .clone()
            .filter(|(old, from)| *old == node && is_fresh(*from))
        {
            return Ok(lease);
        }
        let from = self.entry.begin_lease().await;
        if let Err(LockError::Lost(_)) = from {
            self.entry.forget();
        }
        Ok(self.lease.insert((node, from?)).clone())
    }

    fn forget_entry(&mut self) {
        self.entry.forget();
    }

    async fn read_snapshot(&mut self) -> Result<BarrierSnapshot, LockError> {
        let session = self.entry.session().await?;
        let read = async |connection: &ZookeeperConnection| self.read(&connection.client).await;
        let mut snapshot = match session.call(&self.round, read).await {
            Err(LockError::Lost(_)) => {
                let has_login = self.entry.has_login();
                let make = async |connection: &ZookeeperConnection| {
                    parent_nodes::create_persistent(&connection.client, &self.round, has_login).await
                };
                session.call(&self.round, make).await?;
                session.call(&self.round, read).await?
            }
            snapshot => snapshot?,
        };
        self.entry.remove_duplicates(&session, &snapshot.entries).await?;
        // A party counts once, even if a repeated request has given it a second node.
        let mut parties = HashSet::new();
        snapshot
            .entries
            .retain(|node| parties.insert(split_sequence(node).map(|(party, _)| party.to_owned())));
        Ok(snapshot)
    }

    async fn open_round(&mut self, snapshot: &BarrierSnapshot, members: &[String]) -> Result<(), LockError> {
        self.write_round(snapshot, &members.join("\n")).await
    }

    async fn close_round(&mut self, snapshot: &BarrierSnapshot) -> Result<(), LockError> {
        self.write_round(snapshot, "").await
    }

    async fn wait_for_change(&mut self, _snapshot: &BarrierSnapshot) -> Result<(), LockError> {
        tokio::time::sleep(POLL_INTERVAL / 2).await;
        Ok(())
    }
}

/// Only renewal and release are used. The generic barrier (`locks/barrier.rs`) joins the round and reports its token.
#[async_trait(?Send)]
impl LockClient for ZookeeperBarrier {
    async fn acquire(&mut self, _wait: bool, _: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        Ok(None)
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        self.entry.renew().await
    }

    async fn release(&mut self) -> Result<(), LockError> {
        self.entry.leave().await
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        Ok(None)
    }
}
