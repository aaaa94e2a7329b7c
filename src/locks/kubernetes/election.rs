//! Follows the election for a Lease. A watch brings each write in its order. Where it fails, the server's history
//! is read backwards, until the server has compacted it.

mod terms;

use std::time::Duration;

use tokio::time::{sleep, timeout};

use self::terms::Terms;
use super::api::{Api, Event, Watch, WatchError};
use super::record::Record;
use super::term::STEPS_MAX;
use super::url_error::KubernetesUrlError;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::{Candidacy, Doing, Election, Identity, Trouble};

struct LeaseElection {
    api: Api,
    name: String,
    terms: Terms,
    /// It goes on from the last version that `terms` has seen.
    watch: Option<Watch>,
    /// No watch can go on from that version.
    has_gap: bool,
}

pub(super) fn follow(url: &LockUrl, identity: Identity) -> Result<Box<dyn Election>, KubernetesUrlError> {
    Ok(Box::new(LeaseElection {
        api: Api::new(url, PACE)?,
        name: url.name.clone(),
        terms: Terms::new(identity),
        watch: None,
        has_gap: false,
    }))
}

impl Election for LeaseElection {
    fn begin(&mut self) -> Doing<'_, ()> {
        Box::pin(async {
            // Each of the three verbs is used once, so that a missing right shows before the command starts.
            self.api.get(&self.name).await?;
            let mut listing = self.api.list(Some(&self.name), None).await?;
            self.watch = Some(self.api.watch(Some(&self.name), listing.version).await?);
            self.terms.begin(listing.version, listing.records.pop());
            Ok(())
        })
    }

    fn ask(&mut self) -> Doing<'_, Candidacy> {
        Box::pin(async {
            if !self.terms.is_over() {
                let now = self.api.get(&self.name).await?;
                let has_caught_up = timeout(PACE, self.watch_until(now.as_ref())).await;
                if !matches!(has_caught_up, Ok(Ok(()))) {
                    self.watch = None;
                    self.read_history().await?;
                }
            }
            if let Some(holder) = self.terms.living_predecessor() {
                warn(&format!(
                    "{holder:?} had the Lease before the command started and still renews it, so it counts as another \
                     process. End it; or if it is the command's own identity, give all of it in --identity"
                ));
            }
            Ok(self.terms.candidacy())
        })
    }

    fn changed(&mut self) -> Doing<'_, ()> {
        Box::pin(async {
            let before = self.terms.candidacy();
            let watching = async {
                while self.terms.candidacy() == before {
                    self.see_next().await?;
                }
                Ok(())
            };
            // The question after this time also finds a watch that has died silently.
            timeout(QUIET_MAX, watching).await.unwrap_or(Ok(()))
        })
    }
}

impl LeaseElection {
    /// Sees all writes up to the one that has left the Lease in this state.
    async fn watch_until(&mut self, now: Option<&Record>) -> Result<(), Trouble> {
        while self.has_gap || !self.terms.is_at(now) {
            self.see_next().await?;
        }
        Ok(())
    }

    async fn see_next(&mut self) -> Result<(), Trouble> {
        match self.next_event().await {
            Ok(Some(Event::Written(record))) => self.terms.see(record.version, Some(record)),
            Ok(Some(Event::Deleted(record))) => self.terms.see(record.version, None),
            // It may have ended the term, so no later write counts.
            Ok(Some(Event::Unreadable(lease))) => {
                (self.watch, self.has_gap) = (None, true);
                return Err(lease.into());
            }
            Ok(Some(Event::Bookmark(version))) => self.terms.pass(version),
            Ok(None) => {
                self.watch = None;
                // A server that stops ends each watch at once.
                sleep(PACE / 20).await;
            }
            Err(miss) => {
                (self.watch, self.has_gap) = (None, matches!(miss, WatchError::Compacted));
                return Err(miss.into());
            }
        }
        Ok(())
    }

    async fn next_event(&mut self) -> Result<Option<Event>, WatchError> {
        let watch = match &mut self.watch {
            _ if self.has_gap => return Err(WatchError::Compacted),
            Some(watch) => watch,
            none => none.insert(self.api.watch(Some(&self.name), self.terms.version()).await?),
        };
        watch.next().await
    }

    /// Sees all writes up to now without a watch. A server that has just started has none of them in its cache.
    async fn read_history(&mut self) -> Result<(), Trouble> {
        let mut now = self.api.list(Some(&self.name), None).await?;
        let present = now.records.pop();
        let seen = self.terms.version();
        // The states that were not seen, the newest first, each with a version at which the Lease had it.
        let mut unseen = Vec::new();
        let mut at = now.version;
        let mut state = present.clone();
        let is_whole = loop {
            let since = state.as_ref().map_or(at, |record| record.version);
            if since <= seen {
                break now.version >= seen && self.terms.is_at(state.as_ref());
            }
            unseen.push((since, state));
            at = since - 1;
            state = match self.api.list(Some(&self.name), Some(at)).await {
                Ok(mut listing) if unseen.len() < STEPS_MAX => listing.records.pop(),
                Ok(_) | Err(WatchError::Compacted) => break at == seen,
                Err(WatchError::Trouble(trouble)) => return Err(trouble),
            };
        };
        if !is_whole {
            let (version, state) = unseen.pop().unwrap_or((now.version, present));
            self.terms.skip_to(version, state);
        }
        for (version, state) in unseen.into_iter().rev() {
            self.terms.see(version, state);
        }
        self.terms.pass(now.version);
        self.has_gap = false;
        Ok(())
    }
}

/// How long an answer usually takes at most.
const PACE: Duration = Duration::from_secs(1);
const QUIET_MAX: Duration = Duration::from_secs(5);
