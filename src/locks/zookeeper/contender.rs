//! A place in a queue, for a lock or a barrier: how it is made, renewed and given back.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use zookeeper_client::{Acls, Client, CreateMode, Error, MultiWriteError, MultiWriteResult};

use super::link::{Layout, Link};
use super::queue::{line_of, place_of};
use super::session::{Pace, Session, Sessions};
use super::{Ensemble, folder};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::clients::warnings::warn;
use crate::locks::Trouble;
use crate::locks::holder::owner;

pub(super) struct Contender {
    sessions: Sessions,
    /// The queue's node.
    pub(super) path: String,
    pub(super) ttl: Duration,
    /// A place has one node for each of these.
    markers: &'static [&'static str],
    /// The names of the place's nodes. Empty without a place.
    place: Vec<String>,
    /// Requests for a place whose outcome is unknown. Each may have made nodes, or may still make them.
    in_doubt: Cell<u32>,
    /// When the last renewal was sent.
    renewed_at: Moment,
    proof: Cell<Renewal>,
}

/// What the last answer to a renewal has shown.
#[derive(Clone, Copy)]
struct Renewal {
    /// The beginning of the lease, as the holder knows it.
    told: Moment,
    /// The latest beginning of a lease that the session outlasts.
    covered: Moment,
}

impl Contender {
    pub(super) fn new(
        ensemble: Ensemble,
        path: String,
        markers: &'static [&'static str],
        ttl: Duration,
    ) -> Contender {
        // A renewal has little more than a quarter of the ttl. A move to another member must fit into that.
        let pace = Pace {
            timeout: ttl + SLACK,
            beat: (ttl / 24).min(Duration::from_secs(1)),
            patience: (ttl / 10).min(Duration::from_millis(1500)),
        };
        Contender {
            sessions: Sessions::new(ensemble, pace),
            path,
            ttl,
            markers,
            place: Vec::new(),
            in_doubt: Cell::new(0),
            renewed_at: Moment(0),
            proof: Cell::new(Renewal {
                told: Moment(0),
                covered: Moment(0),
            }),
        }
    }

    /// The session, opened anew if it has ended.
    pub(super) async fn session(&mut self) -> Result<Rc<Session>, Trouble> {
        if self.is_cut() {
            self.place.clear();
            self.in_doubt.set(0);
        }
        let session = self.sessions.open().await?;
        let given = session.link().timeout;
        // ZooKeeper counts in milliseconds.
        if self.place.is_empty() && given.as_millis() < (self.ttl + SLACK).as_millis() {
            return Err(Trouble::Refused(format!(
                "ZooKeeper ends sessions after {given:?} at the latest: --ttl can be {:?} at most, unless \
                 you raise maxSessionTimeout on the servers",
                given.saturating_sub(SLACK)
            )));
        }
        Ok(session)
    }

    pub(super) fn is_cut(&self) -> bool {
        self.sessions.last().is_some_and(|session| session.has_ended())
    }

    pub(super) fn has_login(&self) -> bool {
        self.sessions.ensemble.login.is_some()
    }

    /// The name of the place's first node. Without a place, it makes one at the end of the queue. `None` if
    /// an ephemeral node is where the queue should be.
    pub(super) async fn enter(&mut self, session: &Session) -> Result<Option<String>, Trouble> {
        while self.place.is_empty() {
            let made = session.ask(&self.path, async |link| self.find_or_make(session, link).await);
            match made.await {
                Ok(Some(place)) => self.place = place,
                Ok(None) => return Ok(None),
                Err(Trouble::Lost(_)) if !session.has_ended() => {
                    let make =
                        async |link: &Link| folder::make(&link.client, &self.path, self.has_login()).await;
                    session.ask(&self.path, make).await?;
                }
                Err(trouble) => return Err(trouble),
            }
        }
        self.check_sequence()?;
        Ok(self.place.first().cloned())
    }

    async fn find_or_make(&self, session: &Session, link: &Link) -> Result<Option<Vec<String>>, Error> {
        if self.in_doubt.get() > 0 {
            let own = self.own_nodes(session, link).await?;
            let mut places = own.windows(self.markers.len());
            if let Some(place) = places.find(|nodes| self.is_whole(nodes)) {
                return Ok(Some(place.to_vec()));
            }
        }
        match self.make(session, &link.client).await {
            Err(Error::NoChildrenForEphemerals) => Ok(None),
            // A transaction says the same if a local session may not make ephemeral nodes. A single request
            // tells the two apart, and can't make a node in either case.
            Err(Error::SessionExpired) => {
                let options = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
                match link.client.create("/zookeeper", b"", &options).await {
                    Err(error @ Error::UnexpectedErrorCode(_)) => Err(error),
                    _ => Err(Error::SessionExpired),
                }
            }
            made => made.map(Some),
        }
    }

    /// Makes the nodes in one transaction, so that they have one `czxid` and nobody stands between them.
    async fn make(&self, session: &Session, client: &Client) -> Result<Vec<String>, Error> {
        // Waiters and the gate must be able to read the nodes, whoever they log in as.
        let acls = if self.has_login() {
            Acls::anyone_read()
        } else {
            Acls::anyone_all()
        };
        let options = CreateMode::EphemeralSequential.with_acls(acls);
        let mut transaction = client.new_multi_writer();
        for marker in self.markers {
            let start = format!("{}/{}{marker}", self.path, start_of(session));
            transaction.add_create(&start, owner().as_bytes(), &options)?;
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

    fn is_whole(&self, nodes: &[String]) -> bool {
        let first = place_of(&nodes[0]).unwrap_or_default();
        let mut expected = nodes.iter().zip(self.markers).zip(first..);
        expected.all(|((node, marker), sequence)| node.ends_with(&format!("{marker}{sequence:010}")))
    }

    async fn own_nodes(&self, session: &Session, link: &Link) -> Result<Vec<String>, Error> {
        link.catch_up().await?;
        let mut nodes = line_of(&link.client.list_children(&self.path).await?);
        nodes.retain(|node| node.starts_with(&start_of(session)));
        Ok(nodes)
    }

    /// ZooKeeper's sequence has 31 bits. Beyond them, the names no longer give the order.
    fn check_sequence(&self) -> Result<(), Trouble> {
        let cure = || format!("delete the node {:?} while nobody holds the lock", self.path);
        match self.place.last().and_then(|node| place_of(node)) {
            Some(..SEQUENCE_HIGH) => {}
            Some(SEQUENCE_HIGH..SEQUENCE_END) => {
                warn(&format!(
                    "the lock's sequence numbers will soon be used up; {}",
                    cure()
                ));
            }
            _ => {
                let reason = format!("the lock's sequence numbers are used up; {}", cure());
                return Err(Trouble::Refused(reason));
            }
        }
        Ok(())
    }

    /// Removes the nodes of this session that a repeated request has added to the line.
    pub(super) async fn tidy(&self, session: &Session, line: &[String]) -> Result<bool, Trouble> {
        let is_surplus = |node: &&String| node.starts_with(&start_of(session)) && !self.place.contains(node);
        let surplus: Vec<String> = line.iter().filter(is_surplus).cloned().collect();
        if !surplus.is_empty() {
            let delete = async |link: &Link| self.delete(&link.client, &surplus).await;
            session.ask(&self.path, delete).await?;
        }
        Ok(!surplus.is_empty())
    }

    /// Forgets a place that seems to be gone. If it isn't, [`Contender::enter`] finds it again.
    pub(super) fn forget(&mut self) {
        self.place.clear();
        self.in_doubt.update(|count| count + 1);
    }

    /// Renews the place. Returns the moment from which on it lasts for the ttl.
    pub(super) async fn keep(&mut self) -> Result<Moment, Trouble> {
        // Before the next touch, a renewal would prove nothing new.
        sleep(self.renewed_at.plus(self.sessions.pace.beat).since(boot_now())).await;
        self.renewed_at = boot_now();
        // ZooKeeper makes a short session longer. That time saves a job whose renewal is late.
        let Renewal { told, covered } = self.proof.get();
        let last_call = told.plus(self.ttl * 9 / 20);
        tokio::select! {
            biased;
            from = self.prove() => from,
            () = sleep(last_call.since(boot_now())), if covered >= told.plus(self.ttl / 8) => {
                let told = covered.min(boot_now());
                self.proof.set(Renewal { told, covered });
                Ok(told)
            }
        }
    }

    /// As [`Contender::keep`], for a lease that is about to begin. If this process was paused, or the service
    /// is slow, the leader needs some time to hear of the latest touches.
    pub(super) async fn begin_lease(&self) -> Result<Moment, Trouble> {
        let (sent_at, from) = (boot_now(), self.prove().await?);
        if sent_at.since(from) <= self.ttl / 3 {
            return Ok(from);
        }
        let lag = self.sessions.last().map(|session| session.link().lag());
        sleep(lag.unwrap_or_default()).await;
        self.prove().await
    }

    async fn prove(&self) -> Result<Moment, Trouble> {
        let Some(session) = self.sessions.last().filter(|_| !self.place.is_empty()) else {
            return Err(Trouble::Lost("the lock's node is gone".into()));
        };
        let nodes = self.paths_of(&self.place);
        let prove = async |link: &Link| Ok((boot_now(), link.prove(&nodes).await?));
        let (sent_at, safe_until) = session.ask(&self.path, prove).await?;
        let ttl = u64::try_from(self.ttl.as_nanos()).unwrap_or(u64::MAX);
        let covered = Moment(safe_until.0.saturating_sub(ttl));
        let told = sent_at.min(covered);
        // A single server has no move to wait for.
        let is_alone = session.link().layout == Layout::Standalone;
        let covered = if is_alone { told } else { covered };
        self.proof.set(Renewal { told, covered });
        Ok(told)
    }

    /// Gives the place back, and every other node of the session.
    pub(super) async fn leave(&mut self) -> Result<(), Trouble> {
        let has_nodes = !self.place.is_empty() || self.in_doubt.get() > 0;
        let Some(session) = self.sessions.last().filter(|_| has_nodes) else {
            return Ok(());
        };
        let leave = async |link: &Link| {
            self.delete(&link.client, &self.place).await?;
            if self.in_doubt.get() > 0 {
                self.delete(&link.client, &self.own_nodes(&session, link).await?)
                    .await?;
            }
            Ok(())
        };
        match session.ask(&self.path, leave).await {
            Ok(()) | Err(Trouble::Lost(_)) => self.place.clear(),
            Err(trouble) => return Err(trouble),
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

/// How the names of a session's nodes begin. Curator sorts a name that it doesn't know behind all numbers if
/// it begins like this, and go-zookeeper can read kazoo's names only if they have no `-`.
fn start_of(session: &Session) -> String {
    format!("_c_{}", session.id)
}

/// How much longer than the lease a session lasts. It makes up for a part of the time that a touch needs to
/// reach the leader; the rest makes the next renewal come earlier.
const SLACK: Duration = Duration::from_secs(1);
const SEQUENCE_HIGH: u64 = 2_000_000_000;
const SEQUENCE_END: u64 = (1 << 31) - 1;
