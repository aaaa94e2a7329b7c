//! A lock in ZooKeeper: a queue of nodes below `PATH/`, which vanish with their sessions. The first node has
//! the lock, and its `czxid` is the lock's number. Curator's `InterProcessMutex` on the same path uses the
//! same queue.
//!
//! Zxids belong to the whole ensemble and only grow, and the queue is in their order, so a later holder has a
//! higher number.

use std::time::Duration;

use tokio::time::timeout;
use zookeeper_client::{Acls, AddWatchMode, Client, CreateMode, Error, EventType, PersistentWatcher};

use super::barrier::{Barrier, Meeting, Round, Seen};
use super::observer::{Changes, LockState, Observer, QUIET_MAX};
use super::servers::{PATIENCE, within};
use super::url::{Form, Url};
use super::{
    ASK_AGAIN, Doing, LockClient, Number, OBSERVER_TTL, Service, Taken, Trouble, owner, random_id, variable,
};
use crate::base::clock::boot_now;
use crate::base::{Moment, TokenFormat};

pub(super) const SERVICE: Service = Service {
    schemes: &["zookeeper"],
    port: 2181,
    form: Form::Name,
    example: "zookeeper://HOST:PORT/PATH",
    password: "ZOOKEEPER_AUTH, as name:password",
    open: |url, ttl, _| Ok(Box::new(ZookeeperLock::new(url, ttl))),
    observe: |url| {
        Ok(Box::new(ZookeeperObserver {
            zookeeper: ZookeeperLock::new(url, OBSERVER_TTL / 5),
            watch: None,
        }))
    },
    format: TokenFormat::Integer,
    open_barrier: Some(|url, parties, ttl| {
        let mut places = ZookeeperLock::new(url, ttl);
        // Apart from barriers of the same name for another number of parties.
        places.path = format!("{}/{parties}", places.path);
        Ok(Box::new(Barrier::new(places, parties)))
    }),
};

/// A lock in ZooKeeper.
struct ZookeeperLock {
    /// `HOST:PORT,HOST:PORT…`.
    servers: String,
    /// `name:password`.
    login: Option<String>,
    /// The queue's node.
    path: String,
    ttl: Duration,
    client: Option<Client>,
    place: Option<Place>,
}

/// A place in the queue; the first has the lock.
#[derive(Clone, Debug)]
struct Place {
    /// The node's name.
    node: String,
    /// Its `czxid`.
    number: i64,
}

impl ZookeeperLock {
    fn new(url: &Url, ttl: Duration) -> ZookeeperLock {
        let login = match (&url.user, url.password()) {
            (Some(user), Some(password)) => Some(format!("{user}:{password}")),
            _ => variable("ZOOKEEPER_AUTH"),
        };
        ZookeeperLock {
            servers: url.hosts.join(","),
            login,
            path: format!("/{}", url.name.trim_matches('/')),
            ttl,
            client: None,
            place: None,
        }
    }

    /// The session with ZooKeeper, opened anew if it has ended.
    async fn client(&mut self) -> Result<Client, Trouble> {
        if let Some(client) = &self.client
            && !client.state().is_terminated()
        {
            return Ok(client.clone());
        }
        self.place = None;
        // With some slack, since a server that fails may not have told the others of the last renewals.
        let mut connector = Client::connector()
            .with_fail_eagerly()
            .with_session_timeout(self.ttl + SLACK);
        if let Some(login) = &self.login {
            connector = connector.with_auth("digest", login.as_bytes());
        }
        let client = within(2 * PATIENCE, connector.connect(&self.servers)).await?;
        let given = client.session_timeout();
        if given < self.ttl + SLACK {
            return Err(Trouble::Refused(format!(
                "ZooKeeper ends sessions after {given:?} at the latest: --ttl can be {:?} at most",
                given.saturating_sub(SLACK)
            )));
        }
        self.client = Some(client.clone());
        Ok(client)
    }

    fn acls(&self) -> Acls<'static> {
        match self.login {
            Some(_) => Acls::creator_all(),
            None => Acls::anyone_all(),
        }
    }

    /// The nodes of the queue, the first one first.
    async fn queue(&self, client: &Client) -> Result<Vec<String>, Trouble> {
        ask(client.list_children(&self.path)).await.map(in_order)
    }

    /// This client's place, made anew at the end of the queue if there is none.
    async fn hold_place(&mut self, client: &Client) -> Result<Place, Trouble> {
        if let Some(place) = &self.place {
            return Ok(place.clone());
        }
        let acls = self.acls();
        // ZooKeeper removes a container when it is empty, as it does with Curator's.
        ask(client.mkdir(&self.path, &CreateMode::Container.with_acls(acls))).await?;
        let name = format!("_c_{}-lock-", random_id());
        let path = format!("{}/{name}", self.path);
        let options = CreateMode::EphemeralSequential.with_acls(acls);
        let created = ask(client.create(&path, owner().as_bytes(), &options)).await;
        let (stat, sequence) = match created {
            Ok(created) => created,
            Err(trouble) => {
                // ZooKeeper may have made the node all the same. The node ends with its session.
                self.client = None;
                return Err(trouble);
            }
        };
        let place = Place {
            node: format!("{name}{sequence}"),
            number: stat.czxid,
        };
        Ok(self.place.insert(place).clone())
    }

    /// Writes the node of the round, unless another party was faster.
    async fn write_round(&mut self, seen: &Seen, members: &str) -> Result<(), Trouble> {
        let client = self.client().await?;
        let path = format!("{}-round", self.path);
        let version = i32::try_from(seen.revision).ok();
        ask(async {
            match client.set_data(&path, members.as_bytes(), version).await {
                Err(Error::BadVersion) => Ok(()),
                written => written.map(drop),
            }
        })
        .await
    }
}

impl LockClient for ZookeeperLock {
    async fn take(&mut self, wait: bool) -> Result<Option<Taken>, Trouble> {
        loop {
            let client = self.client().await?;
            let place = self.hold_place(&client).await?;
            let asked_at = boot_now();
            let queue = match self.queue(&client).await {
                Err(Trouble::Lost(_)) => {
                    self.client = None;
                    continue;
                }
                queue => queue?,
            };
            match queue.iter().position(|node| *node == place.node) {
                None => self.place = None,
                Some(0) => {
                    return Ok(Some(Taken::of(place.number.unsigned_abs(), asked_at)));
                }
                Some(_) if !wait => {
                    self.release().await?;
                    return Ok(None);
                }
                Some(at) => {
                    let before = format!("{}/{}", self.path, queue[at - 1]);
                    let (found, watcher) = ask(client.check_and_watch_stat(&before)).await?;
                    if found.is_some() {
                        let _or_look_again = timeout(self.ttl, watcher.changed()).await;
                    }
                }
            }
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let lost = || Trouble::Lost("the lock's node is gone".into());
        let (Some(client), Some(place)) = (&self.client, &self.place) else {
            return Err(lost());
        };
        let asked_at = boot_now();
        let found = ask(client.check_stat(&format!("{}/{}", self.path, place.node))).await?;
        match found {
            Some(stat) if stat.czxid == place.number => Ok(asked_at),
            _ => Err(lost()),
        }
    }

    fn is_cut(&self) -> bool {
        self.client
            .as_ref()
            .is_some_and(|client| client.state().is_terminated())
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        let (Some(client), place) = (self.client.take(), self.place.take()) else {
            return Ok(());
        };
        if let Some(place) = place {
            let path = format!("{}/{}", self.path, place.node);
            return match ask(client.delete(&path, None)).await {
                Err(Trouble::Lost(_)) => Ok(()),
                left => left,
            };
        }
        // A call that was dropped may have made a node. The node ends with the session, which is closed here.
        let mut state = client.state_watcher();
        drop(client);
        let closed = async { while !state.changed().await.is_terminated() {} };
        let _or_it_runs_out = timeout(PATIENCE, closed).await;
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let client = self.client().await?;
        ask(holder_of(&client, &self.path)).await
    }
}

/// The number of the first node of a queue.
async fn holder_of(client: &Client, path: &str) -> Result<Option<Number>, Error> {
    loop {
        let queue = match client.list_children(path).await {
            Err(Error::NoNode | Error::BadArguments(_)) => Vec::new(),
            nodes => in_order(nodes?),
        };
        let Some(first) = queue.first() else {
            return Ok(None);
        };
        // The node may have vanished since then.
        if let Some(stat) = client.check_stat(&format!("{path}/{first}")).await? {
            return Ok(Some(Number::of(stat.czxid.unsigned_abs())));
        }
    }
}

/// Follows all locks below a node with one recursive watch, which needs ZooKeeper 3.6.
struct ZookeeperObserver {
    zookeeper: ZookeeperLock,
    /// `None` if changes may have been missed.
    watch: Option<PersistentWatcher>,
}

impl Observer for ZookeeperObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async move {
            let (watch, client) = (self.watch.take(), self.zookeeper.client().await?);
            // Without this, a follower could answer from an older state.
            ask(client.sync("/")).await?;
            let mut states = Vec::new();
            for lock in locks {
                states.push(LockState::of(
                    ask(holder_of(&client, &format!("/{}", lock.trim_matches('/')))).await?,
                    true,
                ));
            }
            self.watch = watch;
            Ok(states)
        })
    }

    fn batch_max(&self) -> usize {
        100
    }

    fn changes<'a>(&'a mut self, prefix: &'a str) -> Doing<'a, Changes> {
        Box::pin(async move {
            let Some(watch) = &mut self.watch else {
                let parent = prefix
                    .trim_start_matches('/')
                    .rsplit_once('/')
                    .map_or("", |(parent, _)| parent);
                let client = self.zookeeper.client().await?;
                self.watch =
                    Some(ask(client.watch(&format!("/{parent}"), AddWatchMode::PersistentRecursive)).await?);
                return Ok(Changes::Unknown);
            };
            let (mut locks, mut patience) = (Vec::new(), QUIET_MAX);
            while locks.len() < 1000
                && let Ok(event) = timeout(patience, watch.changed()).await
            {
                if event.event_type == EventType::Session {
                    self.watch = None;
                    return Err(Trouble::Away(
                        "the connection to ZooKeeper was interrupted".into(),
                    ));
                }
                let path = &event.path[usize::from(!prefix.starts_with('/'))..];
                locks.extend(
                    path.rsplit_once('/')
                        .filter(|(lock, node)| lock.starts_with(prefix) && node.contains("lock-"))
                        .map(|(lock, _)| lock.to_owned()),
                );
                patience = Duration::ZERO;
            }
            let states = self.read(&locks).await?;
            Ok(Changes::Some(locks.into_iter().zip(states).collect()))
        })
    }
}

/// The parties' places are the nodes of the queue. The node `PATH-round` names the members of a round, and is
/// empty between two rounds. One party writes it for each round: the zxid of that write is the round's
/// number. The node's version shows whether it has changed.
impl Meeting for ZookeeperLock {
    async fn place(&mut self) -> Result<(String, Moment), Trouble> {
        let client = self.client().await?;
        let asked_at = boot_now();
        Ok((self.hold_place(&client).await?.node, asked_at))
    }

    fn forget_place(&mut self) {
        self.place = None;
        // The server may just not see the node yet. The node ends with the session.
        self.client = None;
    }

    async fn look(&mut self) -> Result<Seen, Trouble> {
        let client = self.client().await?;
        let path = format!("{}-round", self.path);
        let (members, stat) = match ask(client.get_data(&path)).await {
            Err(Trouble::Lost(_)) => {
                let options = CreateMode::Persistent.with_acls(self.acls());
                // Another party may make the node at the same moment.
                ask(client.create(&path, b"", &options)).await.ok();
                ask(client.get_data(&path)).await?
            }
            found => found?,
        };
        // After the round was read: a member without a place has then left.
        let places = match self.queue(&client).await {
            Err(Trouble::Lost(_)) => Vec::new(),
            places => places?,
        };
        let members = String::from_utf8_lossy(&members)
            .lines()
            .map(str::to_owned)
            .collect::<Vec<_>>();
        Ok(Seen {
            revision: stat.version.into(),
            round: (!members.is_empty()).then_some(Round {
                number: stat.mzxid.unsigned_abs(),
                members,
            }),
            places,
        })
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

/// The queue's nodes from the first to the last: by what follows `lock-`, as Curator sorts them.
fn in_order(mut nodes: Vec<String>) -> Vec<String> {
    let sequence = |node: &String| node.rsplit_once("lock-").map(|(_, sequence)| sequence.to_owned());
    nodes.retain(|node| sequence(node).is_some());
    nodes.sort_by_key(sequence);
    nodes
}

async fn ask<T>(question: impl Future<Output = Result<T, Error>>) -> Result<T, Trouble> {
    within(PATIENCE, question).await
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Trouble {
        match error {
            Error::SessionExpired | Error::ClientClosed => {
                Trouble::Lost("the session with ZooKeeper has ended".into())
            }
            Error::NoNode => Trouble::Lost("the lock's node is gone".into()),
            Error::NoAuth | Error::AuthFailed | Error::InvalidAcl | Error::BadArguments(_) => {
                Trouble::Refused(format!("ZooKeeper refuses: {error}"))
            }
            other => Trouble::Away(other.to_string()),
        }
    }
}

/// How much longer than the lease a session lasts.
const SLACK: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::in_order;

    #[test]
    fn the_queue_is_in_the_order_of_curators_sequence() {
        let nodes = [
            "_c_a-lock-0000000007",
            "x",
            "_c_b-lock-0000000003",
            "lock-0000000005",
        ];
        let sorted = in_order(nodes.map(str::to_owned).to_vec());
        assert_eq!(
            sorted,
            ["_c_b-lock-0000000003", "lock-0000000005", "_c_a-lock-0000000007"]
        );
    }
}
