//! Follows a leader election of the libraries Curator or kazoo in ZooKeeper, for `fencegate hold --follow`. The user's
//! process is one of the contenders, and this client only observes. The election is a queue of sequential nodes, whose
//! data are the contenders' identities.
//!
//! While one connection lasts, its watch events are the whole history. After a break, `listing.rs` uses ZooKeeper's
//! counters to tell whether a contender can have come and gone unseen.

use std::collections::HashMap;
use std::rc::Rc;

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::connection::ZookeeperConnection;
use super::events::{ContenderEvent, ContenderEvents};
use super::listing::{ElectionListing, read_entry_data};
use super::queue::split_sequence;
use super::session::{SessionOpener, SessionTiming, ZookeeperSession};
use super::{ZookeeperEnsemble, ZookeeperUrlError, is_node_name};
use crate::locks::election_queue::{ElectionEntry, ElectionQueue};
use crate::locks::hedging::{REQUEST_TIMEOUT, within};
use crate::locks::observer::QUIET_MAX;
use crate::locks::{BoxFuture, Candidacy, ElectionFollower, IdentityPattern, LockError, POLL_INTERVAL};

pub(super) struct ZookeeperElection {
    sessions: SessionOpener,
    path: String,
    queue: ElectionQueue,
    /// The last listing. `queue` may be ahead of it.
    listing: ElectionListing,
    /// `queue` has seen all contenders whose sequence number is below this one.
    next_position: u64,
    /// The stream of watch events. `None` if events may have been missed.
    events: Option<ContenderEvents>,
    /// The identity of each `Lock` object of kazoo, by the random prefix that all its nodes share.
    kazoo_locks: HashMap<String, String>,
}

impl ElectionFollower for ZookeeperElection {
    fn begin(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let session = self.session().await?;
            let (events, listing, records) = self.read_all(&session).await.map_err(lost_as_temporary)?;
            self.queue.begin(records);
            self.continue_from(events, listing);
            Ok(())
        })
    }

    fn candidacy(&mut self) -> BoxFuture<'_, Candidacy> {
        Box::pin(async {
            if !matches!(self.queue.candidacy(), Candidacy::Ended(_)) {
                match self.refresh().await {
                    // After a pause of this process, the first request only finds that the connection has ended.
                    Err(_) if self.sessions.drop_if_disconnected() => self.refresh().await,
                    refreshed => refreshed,
                }
                .map_err(lost_as_temporary)?;
            }
            Ok(self.queue.candidacy().clone())
        })
    }

    fn changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            match self.events {
                Some(_) => drop(timeout(QUIET_MAX, self.receive()).await),
                None => sleep(POLL_INTERVAL / 2).await,
            }
            Ok(())
        })
    }
}

impl ZookeeperElection {
    pub(super) fn new(
        ensemble: ZookeeperEnsemble,
        name: &str,
        identity: IdentityPattern,
    ) -> Result<ZookeeperElection, ZookeeperUrlError> {
        if !name.trim_matches('/').split('/').all(is_node_name) {
            return Err(ZookeeperUrlError::ElectionPath);
        }
        Ok(ZookeeperElection {
            path: ensemble.path_of(name),
            sessions: SessionOpener::new(ensemble, SessionTiming::READER),
            queue: ElectionQueue::new(identity),
            listing: ElectionListing::default(),
            next_position: 0,
            events: None,
            kazoo_locks: HashMap::new(),
        })
    }

    async fn session(&mut self) -> Result<Rc<ZookeeperSession>, LockError> {
        self.sessions.drop_if_disconnected();
        self.sessions.open().await
    }

    async fn refresh(&mut self) -> Result<(), LockError> {
        let session = self.session().await?;
        if self.events.is_some() && self.catch_up(&session).await? {
            return Ok(());
        }
        self.events = None;
        let (events, listing, records) = self.read_all(&session).await?;
        if listing.is_behind(&self.listing) {
            self.queue.record_rollback();
        }
        let unseen = listing.first_unseen(&self.listing, self.next_position);
        self.queue.update(records, unseen);
        self.continue_from(events, listing);
        Ok(())
    }

    /// Applies all events up to now. Returns false if some may be missing.
    async fn catch_up(&mut self, session: &ZookeeperSession) -> Result<bool, LockError> {
        let read = async |connected_at: &ZookeeperConnection| {
            Ok((
                connected_at.opened_at,
                ElectionListing::read(&connected_at.client, &self.path).await?,
            ))
        };
        let (connected_at, listing) = session.call(&self.path, read).await?;
        let Some(events) = self
            .events
            .as_mut()
            .filter(|events| events.connected_at == connected_at)
        else {
            return Ok(false);
        };
        let marker = events.marker();
        let mut gone = Vec::new();
        let mut is_emptied = false;
        loop {
            match within(REQUEST_TIMEOUT, async {
                Ok::<_, LockError>(self.receive().await)
            })
            .await?
            {
                None => return Ok(false),
                Some(ContenderEvent::Marker(reached)) if reached == marker => break,
                Some(ContenderEvent::Deleted(name)) => gone.push(name),
                Some(ContenderEvent::ElectionDeleted) => is_emptied = true,
                Some(_) => {}
            }
        }
        // If the election's node was deleted, the listing may be that of the old node, and can't be compared.
        if !is_emptied {
            if !self.agrees_with(&listing, &gone) {
                return Ok(false);
            }
            self.next_position = self.next_position.max(listing.next_position());
        }
        self.listing = listing;
        Ok(true)
    }

    /// Whether the events have led to the same queue as the listing. The two can differ, because newer servers send no
    /// events about nodes that the client may not read.
    fn agrees_with(&self, listing: &ElectionListing, gone: &[String]) -> bool {
        let is_listed =
            |known: &ElectionEntry| listing.records.iter().any(|listed| listed.name == known.name);
        let is_known = |listed: &ElectionEntry| self.queue.entries().any(|known| known.name == listed.name);
        (self.queue.entries()).all(|known| known.position >= listing.next_position() || is_listed(known))
            && (listing.records.iter()).all(|listed| is_known(listed) || gone.contains(&listed.name))
    }

    /// Begins a watch, and then reads all contenders.
    async fn read_all(
        &mut self,
        session: &ZookeeperSession,
    ) -> Result<(ContenderEvents, ElectionListing, Vec<ElectionEntry>), LockError> {
        let path = &self.path;
        // A member that is cut off would show an old state, which would look like a restore from a backup.
        session
            .call(path, async |connected_at: &ZookeeperConnection| {
                connected_at.catch_up().await
            })
            .await?;
        let read = async |connected_at: &ZookeeperConnection| {
            let events = ContenderEvents::watch(connected_at, path).await?;
            let listing = ElectionListing::read(&connected_at.client, path).await?;
            let records = listing.records.iter().cloned();
            let records =
                try_join_all(records.map(|record| read_entry_data(&connected_at.client, path, record)))
                    .await?;
            Ok((events, listing, records))
        };
        let (events, listing, records) = session.call(path, read).await?;
        let records = records.into_iter().map(|record| self.fill_kazoo_identity(record));
        Ok((events, listing, records.collect()))
    }

    fn continue_from(&mut self, events: ContenderEvents, listing: ElectionListing) {
        self.next_position = listing.next_position();
        self.listing = listing;
        self.events = Some(events);
    }

    /// Waits for the next event, and applies it. `None` if events may be missing from now on.
    async fn receive(&mut self) -> Option<ContenderEvent> {
        let event = self.events.as_mut()?.next().await;
        let is_known = |record: &ElectionEntry| self.queue.entries().any(|known| known.name == record.name);
        match &event {
            None => self.events = None,
            // The first events of a watch can be older than the first listing.
            Some(ContenderEvent::Created(record)) if record.position >= self.next_position => {
                self.next_position = record.position + 1;
                let record = self.fill_kazoo_identity(record.clone());
                self.queue.put(record);
            }
            Some(ContenderEvent::Created(record) | ContenderEvent::Written(record))
                if record.token.is_some() && is_known(record) =>
            {
                self.queue.put(record.clone());
            }
            Some(ContenderEvent::Deleted(name)) => self.queue.remove(name),
            Some(ContenderEvent::ElectionDeleted) => self.next_position = 0,
            Some(_) => {}
        }
        event
    }

    /// Remembers the identity of each kazoo `Lock`, and fills it in for a node that was deleted before it could be read.
    fn fill_kazoo_identity(&mut self, mut record: ElectionEntry) -> ElectionEntry {
        let start = split_sequence(&record.name).and_then(|(start, _)| start.strip_suffix("__lock__"));
        let is_random =
            |start: &&str| start.len() == 32 && start.bytes().all(|byte| byte.is_ascii_hexdigit());
        if let Some(start) = start.filter(is_random).filter(|_| !record.is_rewritten) {
            match &record.identity {
                Some(identity) => {
                    if self.kazoo_locks.len() >= KAZOO_LOCKS_MAX {
                        self.kazoo_locks.clear();
                    }
                    self.kazoo_locks.insert(start.to_owned(), identity.clone());
                }
                None => record.identity = self.kazoo_locks.get(start).cloned(),
            }
        }
        record
    }
}

/// Turns a lost session into a temporary error. The end of this client's session says nothing about the followed process.
fn lost_as_temporary(error: LockError) -> LockError {
    match error {
        LockError::Lost(text) => LockError::Unavailable(text),
        other => other,
    }
}

const KAZOO_LOCKS_MAX: usize = 1000;
