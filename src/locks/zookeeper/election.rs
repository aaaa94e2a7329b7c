//! Follows an election of Curator or kazoo: a queue of sequential nodes, whose data are the identities.
//!
//! While one connection lasts, its events are the whole history. After a break, `listing.rs` tells from ZooKeeper's
//! counters whether a contender can have come and gone unseen.

use std::collections::HashMap;
use std::rc::Rc;

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::events::{Event, Events};
use super::link::Link;
use super::listing::{Listing, complete};
use super::queue::split;
use super::session::{Pace, Session, Sessions};
use super::{Ensemble, ZookeeperUrlError, is_node_name};
use crate::locks::observer::QUIET_MAX;
use crate::locks::servers::{PATIENCE, within};
use crate::locks::succession::{Record, Succession};
use crate::locks::{ASK_AGAIN, Candidacy, Doing, Election, Identity, Trouble};

pub(super) struct ZookeeperElection {
    sessions: Sessions,
    path: String,
    succession: Succession,
    /// The last one. `succession` may be ahead of it.
    listing: Listing,
    /// `succession` has had all contenders below this place.
    next_place: u64,
    /// `None` if events may have been missed.
    events: Option<Events>,
    /// The identity of each of kazoo's `Lock` objects. All its nodes have the same random start.
    kazoo_locks: HashMap<String, String>,
}

impl Election for ZookeeperElection {
    fn begin(&mut self) -> Doing<'_, ()> {
        Box::pin(async {
            let session = self.session().await?;
            let (events, listing, records) = self.read_all(&session).await.map_err(not_lost)?;
            self.succession.begin(records);
            self.go_on(events, listing);
            Ok(())
        })
    }

    fn ask(&mut self) -> Doing<'_, Candidacy> {
        Box::pin(async {
            if !matches!(self.succession.candidacy(), Candidacy::Out(_)) {
                match self.look().await {
                    // After a pause of this process, the first question only finds that the connection has ended.
                    Err(_) if self.sessions.drop_if_cut() => self.look().await,
                    looked => looked,
                }
                .map_err(not_lost)?;
            }
            Ok(self.succession.candidacy().clone())
        })
    }

    fn changed(&mut self) -> Doing<'_, ()> {
        Box::pin(async {
            match self.events {
                Some(_) => drop(timeout(QUIET_MAX, self.receive()).await),
                None => sleep(ASK_AGAIN / 2).await,
            }
            Ok(())
        })
    }
}

impl ZookeeperElection {
    pub(super) fn new(
        ensemble: Ensemble,
        name: &str,
        identity: Identity,
    ) -> Result<ZookeeperElection, ZookeeperUrlError> {
        if !name.trim_matches('/').split('/').all(is_node_name) {
            return Err(ZookeeperUrlError::ElectionPath);
        }
        Ok(ZookeeperElection {
            path: ensemble.path_of(name),
            sessions: Sessions::new(ensemble, Pace::READER),
            succession: Succession::new(identity),
            listing: Listing::default(),
            next_place: 0,
            events: None,
            kazoo_locks: HashMap::new(),
        })
    }

    async fn session(&mut self) -> Result<Rc<Session>, Trouble> {
        self.sessions.drop_if_cut();
        self.sessions.open().await
    }

    async fn look(&mut self) -> Result<(), Trouble> {
        let session = self.session().await?;
        if self.events.is_some() && self.catch_up(&session).await? {
            return Ok(());
        }
        self.events = None;
        let (events, listing, records) = self.read_all(&session).await?;
        if listing.is_behind(&self.listing) {
            self.succession.go_back();
        }
        let unseen = listing.first_unseen(&self.listing, self.next_place);
        self.succession.see(records, unseen);
        self.go_on(events, listing);
        Ok(())
    }

    /// Takes all events up to now. `false` if some may be missing.
    async fn catch_up(&mut self, session: &Session) -> Result<bool, Trouble> {
        let read = async |link: &Link| Ok((link.opened_at, Listing::read(&link.client, &self.path).await?));
        let (link, listing) = session.ask(&self.path, read).await?;
        let Some(events) = self.events.as_mut().filter(|events| events.link == link) else {
            return Ok(false);
        };
        let mark = events.mark();
        let mut gone = Vec::new();
        let mut is_emptied = false;
        loop {
            match within(PATIENCE, async { Ok::<_, Trouble>(self.receive().await) }).await? {
                None => return Ok(false),
                Some(Event::Mark(reached)) if reached == mark => break,
                Some(Event::Gone(name)) => gone.push(name),
                Some(Event::Emptied) => is_emptied = true,
                Some(_) => {}
            }
        }
        // Otherwise the listing may be that of the deleted node.
        if !is_emptied {
            if !self.agrees_with(&listing, &gone) {
                return Ok(false);
            }
            self.next_place = self.next_place.max(listing.next_place());
        }
        self.listing = listing;
        Ok(true)
    }

    /// Newer servers send no events about nodes that the client may not read.
    fn agrees_with(&self, listing: &Listing, gone: &[String]) -> bool {
        let is_listed = |known: &Record| listing.records.iter().any(|listed| listed.name == known.name);
        let is_known = |listed: &Record| self.succession.records().any(|known| known.name == listed.name);
        (self.succession.records()).all(|known| known.place >= listing.next_place() || is_listed(known))
            && (listing.records.iter()).all(|listed| is_known(listed) || gone.contains(&listed.name))
    }

    /// Begins a watch, and then reads all contenders.
    async fn read_all(&mut self, session: &Session) -> Result<(Events, Listing, Vec<Record>), Trouble> {
        let path = &self.path;
        // A member that is cut off would show an old state, which looks like a restored one.
        session
            .ask(path, async |link: &Link| link.catch_up().await)
            .await?;
        let read = async |link: &Link| {
            let events = Events::watch(link, path).await?;
            let listing = Listing::read(&link.client, path).await?;
            let records = listing.records.iter().cloned();
            let records = try_join_all(records.map(|record| complete(&link.client, path, record))).await?;
            Ok((events, listing, records))
        };
        let (events, listing, records) = session.ask(path, read).await?;
        let records = records.into_iter().map(|record| self.recognize(record));
        Ok((events, listing, records.collect()))
    }

    fn go_on(&mut self, events: Events, listing: Listing) {
        (self.next_place, self.listing, self.events) = (listing.next_place(), listing, Some(events));
    }

    /// Waits for the next event, and applies it. `None` if events may be missing from now on.
    async fn receive(&mut self) -> Option<Event> {
        let event = self.events.as_mut()?.next().await;
        let is_known = |record: &Record| self.succession.records().any(|known| known.name == record.name);
        match &event {
            None => self.events = None,
            // The first events of a watch can be older than the first listing.
            Some(Event::Made(record)) if record.place >= self.next_place => {
                self.next_place = record.place + 1;
                let record = self.recognize(record.clone());
                self.succession.put(record);
            }
            Some(Event::Made(record) | Event::Written(record))
                if record.number.is_some() && is_known(record) =>
            {
                self.succession.put(record.clone());
            }
            Some(Event::Gone(name)) => self.succession.remove(name),
            Some(Event::Emptied) => self.next_place = 0,
            Some(_) => {}
        }
        event
    }

    /// Gives a node of kazoo that was gone too soon the identity of an earlier node of the same `Lock`.
    fn recognize(&mut self, mut record: Record) -> Record {
        let start = split(&record.name).and_then(|(start, _)| start.strip_suffix("__lock__"));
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

/// The end of this client's session says nothing about the process.
fn not_lost(trouble: Trouble) -> Trouble {
    match trouble {
        Trouble::Lost(text) => Trouble::Away(text),
        other => other,
    }
}

const KAZOO_LOCKS_MAX: usize = 1000;
