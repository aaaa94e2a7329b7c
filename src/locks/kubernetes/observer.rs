//! Follows the Leases of a namespace with one watch, and judges the tokens of their holders.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::api::{Api, Event, Listing, Watch, WatchError};
use super::record::{Item, Unreadable, is_name};
use super::term::{Term, free_at, state_of};
use super::url_error::KubernetesUrlError;
use crate::base::Token;
use crate::base::clock::boot_now;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::observer::QUIET_MAX;
use crate::locks::{Changes, Doing, LockState, Observer, Trouble};

pub(super) struct LeaseObserver {
    api: Api,
    /// The Leases that the watch has seen.
    terms: HashMap<String, Term>,
    /// The Leases that a token was judged for. They are apart, because they can be ahead of the watch.
    judged: HashMap<String, Term>,
    /// `None` before a list, and after an error.
    following: Option<Following>,
}

struct Following {
    /// `terms` has all changes up to this version.
    version: u64,
    watch: Option<Watch>,
    /// When the watch began, or sent its last event.
    heard_at: Instant,
    /// When the server last answered in any way.
    answered_at: Instant,
    next_refresh: Instant,
}

type News = Vec<(String, LockState)>;

impl Observer for LeaseObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async move {
            let Some(lock) = locks.first() else {
                return self.present_version().await.map(|_| Vec::new());
            };
            Ok(vec![match self.get(lock).await? {
                Some(Ok(record)) => state_of(&record),
                Some(Err(lease)) => unclear(&lease),
                None => LockState::Free(None),
            }])
        })
    }

    fn batch_max(&self) -> usize {
        1
    }

    fn changes<'a>(&'a mut self, prefix: &'a str) -> Doing<'a, Changes> {
        self.changes_of(prefix, &|_| true)
    }

    fn changes_of<'a>(
        &'a mut self,
        prefix: &'a str,
        matters: &'a dyn Fn(&str) -> bool,
    ) -> Doing<'a, Changes> {
        Box::pin(async move {
            // After an error or a dropped call, the next call begins with a list.
            let Some(mut following) = self.following.take() else {
                let listing = self.api.list(None, None).await?;
                return Ok(Changes::All(self.see_all(listing, prefix)));
            };
            match self.follow(&mut following, prefix, matters).await {
                Ok(news) => {
                    self.following = Some(following);
                    Ok(Changes::Some(news))
                }
                Err(WatchError::Compacted) => Ok(Changes::Some(Vec::new())),
                Err(WatchError::Trouble(trouble)) => Err(trouble),
            }
        })
    }

    fn ceiling<'a>(&'a mut self, _prefix: &'a str) -> Doing<'a, Option<Token>> {
        Box::pin(async { Ok(Some(Token(u128::from(self.present_version().await?) + 1))) })
    }

    fn tells_floors(&self) -> bool {
        true
    }

    fn judge<'a>(&'a mut self, lock: &'a str, tokens: &'a [Token]) -> Option<Doing<'a, Vec<bool>>> {
        Some(Box::pin(async move {
            let record = match self.get(lock).await? {
                Some(Ok(record)) => record,
                Some(Err(lease)) => {
                    warn(&lease.to_string());
                    return Ok(Vec::new());
                }
                None => return Ok(vec![false; tokens.len()]),
            };
            let term = Term::new(record, self.judged.remove(lock), false, boot_now());
            if self.judged.len() >= JUDGED_MAX {
                self.judged.clear();
            }
            let term = self.judged.entry(lock.into()).or_insert(term);
            let mut verdicts = Vec::new();
            for token in tokens {
                verdicts.push(match u64::try_from(token.0) {
                    Ok(number) => term.may_have(&self.api, number).await?,
                    Err(_) => false,
                });
            }
            Ok(verdicts)
        }))
    }
}

impl LeaseObserver {
    pub(super) fn new(url: &LockUrl) -> Result<LeaseObserver, KubernetesUrlError> {
        Ok(LeaseObserver {
            api: Api::new(url, PACE)?,
            terms: HashMap::new(),
            judged: HashMap::new(),
            following: None,
        })
    }

    /// A lock's name comes from a client's request, and may be one that no Lease can have.
    async fn get(&self, lock: &str) -> Result<Option<Item>, Trouble> {
        match is_name(lock) {
            true => self.api.get_item(lock).await,
            false => Ok(None),
        }
    }

    /// A short list that only a server with a working etcd answers.
    async fn present_version(&self) -> Result<u64, Trouble> {
        Ok(self.api.list(Some("fencegate"), None).await?.version)
    }

    fn see_all(&mut self, listing: Listing, prefix: &str) -> News {
        let Listing {
            version,
            records,
            unreadable,
        } = listing;
        let mut known = std::mem::take(&mut self.terms);
        let mut news = Vec::new();
        let now = Instant::now();
        for record in records
            .into_iter()
            .filter(|record| record.name.starts_with(prefix))
        {
            let last = known.remove(&record.name);
            news.push(self.see(Term::new(record, last, false, boot_now())));
        }
        for lease in unreadable.iter().filter(|lease| lease.name.starts_with(prefix)) {
            known.remove(&lease.name);
            news.push((lease.name.clone(), unclear(lease)));
        }
        // Only for Leases that were seen: with a wrong name or namespace, the mark would shut the true holder out.
        news.extend(known.into_keys().map(|deleted| (deleted, free_at(version))));
        self.following = Some(Following {
            version,
            watch: None,
            heard_at: now,
            answered_at: now,
            next_refresh: now,
        });
        news
    }

    fn see(&mut self, term: Term) -> (String, LockState) {
        let news = (term.record.name.clone(), term.state());
        self.terms.insert(news.0.clone(), term);
        news
    }

    /// Does one step. [`WatchError::Compacted`] asks for a new list.
    async fn follow(
        &mut self,
        following: &mut Following,
        prefix: &str,
        matters: &dyn Fn(&str) -> bool,
    ) -> Result<News, WatchError> {
        if following.next_refresh <= Instant::now() {
            let began = Instant::now();
            let news = self.refresh_one(matters).await?;
            // The events get half of the time at least.
            following.next_refresh = Instant::now() + if news.is_empty() { TICK } else { began.elapsed() };
            return Ok(news);
        }
        if following.answered_at.elapsed() >= QUIET_MAX {
            if self.present_version().await? < following.version {
                return Err(WatchError::Compacted);
            }
            following.answered_at = Instant::now();
        }
        // Only a new watch tells a quiet namespace from a dead connection.
        let watch = match following.watch.take() {
            Some(watch) if following.heard_at.elapsed() < SILENT_MAX => watch,
            _ => {
                following.heard_at = Instant::now();
                self.api.watch(None, following.version).await?
            }
        };
        let patience = following.next_refresh.saturating_duration_since(Instant::now());
        let Ok(event) = timeout(patience, following.watch.insert(watch).next()).await else {
            return Ok(Vec::new());
        };
        let Some(event) = event? else {
            following.watch = None;
            // A proxy may end each watch at once.
            tokio::time::sleep_until(following.heard_at + TICK).await;
            return Ok(Vec::new());
        };
        (following.heard_at, following.answered_at) = (Instant::now(), Instant::now());
        following.version = match &event {
            Event::Written(record) | Event::Deleted(record) => record.version,
            Event::Unreadable(Unreadable { version, .. }) | Event::Bookmark(version) => *version,
        };
        Ok(match event {
            Event::Written(record) if record.name.starts_with(prefix) => {
                let last = self.terms.remove(&record.name);
                vec![self.see(Term::new(record, last, true, boot_now()))]
            }
            Event::Deleted(record) if self.terms.remove(&record.name).is_some() => {
                vec![(record.name, free_at(record.version))]
            }
            Event::Unreadable(lease) if lease.name.starts_with(prefix) => {
                self.terms.remove(&lease.name);
                vec![(lease.name.clone(), unclear(&lease))]
            }
            _ => Vec::new(),
        })
    }

    /// Finds out about one Lease what no event tells: that it has expired, or where its term began.
    async fn refresh_one(&mut self, matters: &dyn Fn(&str) -> bool) -> Result<News, WatchError> {
        let now = boot_now();
        let mut due = self
            .terms
            .iter_mut()
            .filter(|(_, term)| term.is_overdue(now) || term.needs_search());
        let Some((name, term)) = due.find(|(name, _)| matters(name)) else {
            return Ok(Vec::new());
        };
        if term.needs_search() {
            term.search(&self.api).await?;
        } else if !term.lapse(self.api.get(name).await?.as_ref()) {
            // The watch is behind.
            return Err(WatchError::Compacted);
        }
        Ok(vec![(name.clone(), term.state())])
    }
}

fn unclear(lease: &Unreadable) -> LockState {
    warn(&lease.to_string());
    LockState::Unclear
}

const PACE: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(250);
const SILENT_MAX: Duration = Duration::from_secs(10);
const JUDGED_MAX: usize = 10_000;
