//! A barrier in ZooKeeper. The parties' places are the nodes of a queue. The node `PATH-round` names the
//! members of a round, and is empty between two rounds. One party writes it for each round: the zxid of that
//! write is the round's number. The node's version shows whether it has changed.

use std::collections::HashSet;
use std::time::Duration;

use zookeeper_client::{Client, Error};

use super::contender::Contender;
use super::link::Link;
use super::queue::{MARKERS, line_of, split};
use super::{Ensemble, folder, trouble_of};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::barrier::{BarrierClient, Round, Seen};
use crate::locks::obstacle::Progress;
use crate::locks::{ASK_AGAIN, LockClient, Number, Taken, Trouble};

pub(super) struct ZookeeperBarrier {
    contender: Contender,
    /// The path of the round's node.
    round: String,
    /// The place, and the moment from which on its lease lasts.
    lease: Option<(String, Moment)>,
}

impl ZookeeperBarrier {
    pub(super) fn new(ensemble: Ensemble, name: &str, parties: usize, ttl: Duration) -> ZookeeperBarrier {
        // Apart from barriers of the same name for another number of parties.
        let path = format!("{}/{parties}", ensemble.path_of(name));
        ZookeeperBarrier {
            round: format!("{path}-round"),
            contender: Contender::new(ensemble, path, &MARKERS[..1], ttl),
            lease: None,
        }
    }

    async fn read(&self, client: &Client) -> Result<Seen, Error> {
        // The places are read after the round: a member without a place has then left.
        let round = client.get_data(&self.round);
        let places = client.list_children(&self.contender.path);
        let (members, stat) = round.await?;
        let places = match places.await {
            Err(Error::NoNode) => Vec::new(),
            places => line_of(&places?),
        };
        let members: Vec<String> = String::from_utf8_lossy(&members)
            .lines()
            .map(str::to_owned)
            .collect();
        Ok(Seen {
            revision: stat.version.into(),
            round: (!members.is_empty()).then_some(Round {
                number: stat.mzxid.unsigned_abs(),
                members,
            }),
            places,
        })
    }

    /// Writes the node of the round, unless another party was faster.
    async fn write_round(&mut self, seen: &Seen, members: &str) -> Result<(), Trouble> {
        let session = self.contender.session().await?;
        let version = i32::try_from(seen.revision).ok();
        let write = async |link: &Link| match link
            .client
            .set_data(&self.round, members.as_bytes(), version)
            .await
        {
            Err(Error::BadVersion) => Ok(()),
            written => written.map(drop),
        };
        session.ask(&self.round, write).await
    }
}

impl BarrierClient for ZookeeperBarrier {
    async fn place(&mut self) -> Result<(String, Moment), Trouble> {
        let session = self.contender.session().await?;
        let Some(node) = self.contender.enter(&session).await? else {
            return Err(trouble_of(&Error::NoChildrenForEphemerals, &self.contender.path));
        };
        let is_fresh = |from: Moment| boot_now().since(from) < self.contender.ttl / 4;
        if let Some(lease) = self
            .lease
            .clone()
            .filter(|(old, from)| *old == node && is_fresh(*from))
        {
            return Ok(lease);
        }
        let from = self.contender.begin_lease().await;
        if let Err(Trouble::Lost(_)) = from {
            self.contender.forget();
        }
        Ok(self.lease.insert((node, from?)).clone())
    }

    fn forget_place(&mut self) {
        self.contender.forget();
    }

    async fn look(&mut self) -> Result<Seen, Trouble> {
        let session = self.contender.session().await?;
        let read = async |link: &Link| self.read(&link.client).await;
        let mut seen = match session.ask(&self.round, read).await {
            Err(Trouble::Lost(_)) => {
                let has_login = self.contender.has_login();
                let make =
                    async |link: &Link| folder::make_lasting(&link.client, &self.round, has_login).await;
                session.ask(&self.round, make).await?;
                session.ask(&self.round, read).await?
            }
            seen => seen?,
        };
        self.contender.tidy(&session, &seen.places).await?;
        // A party counts once, even if a repeated request has given it a second node.
        let mut parties = HashSet::new();
        seen.places
            .retain(|node| parties.insert(split(node).map(|(party, _)| party.to_owned())));
        Ok(seen)
    }

    async fn open(&mut self, seen: &Seen, members: &[String]) -> Result<(), Trouble> {
        self.write_round(seen, &members.join("\n")).await
    }

    async fn close(&mut self, seen: &Seen) -> Result<(), Trouble> {
        self.write_round(seen, "").await
    }

    async fn wait(&mut self, _seen: &Seen) -> Result<(), Trouble> {
        tokio::time::sleep(ASK_AGAIN / 2).await;
        Ok(())
    }
}

/// The barrier itself takes the round and tells its number.
impl LockClient for ZookeeperBarrier {
    async fn take(&mut self, _wait: bool, _: &Progress) -> Result<Option<Taken>, Trouble> {
        Ok(None)
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        self.contender.keep().await
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        self.contender.leave().await
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        Ok(None)
    }
}
