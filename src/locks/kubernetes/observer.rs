//! The gate's read-only client for Kubernetes Leases. It serves two settings of the gate. For `watch`, it follows all
//! Leases of a namespace with one watch request. For `confirm`, it checks whether a fencing token belongs to a Lease's
//! present term, which is one holder's unbroken period.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::api::{LeaseApi, LeaseEvent, LeaseList, LeaseWatch, LeaseWatchError};
use super::record::{LeaseItem, UnreadableLeaseError, is_lease_name};
use super::term::{LeaseTerm, free_at, state_of};
use super::url_error::KubernetesUrlError;
use crate::base::Token;
use crate::base::clock::boot_now;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::observer::QUIET_MAX;
use crate::locks::{BoxFuture, LockChanges, LockError, LockObserver, LockState};

pub(super) struct LeaseObserver {
    api: LeaseApi,
    /// The Leases that the watch has seen.
    terms: HashMap<String, LeaseTerm>,
    /// The Leases for which a token was checked. They are kept apart from `terms`, because they can be ahead of the watch.
    checked_terms: HashMap<String, LeaseTerm>,
    /// The state of the watch. `None` before the first list, and after an error.
    watch_state: Option<NamespaceWatch>,
}

struct NamespaceWatch {
    /// `terms` has all changes up to this version.
    version: u64,
    watch: Option<LeaseWatch>,
    /// When the watch began, or sent its last event.
    last_event_at: Instant,
    /// When the server last answered in any way.
    answered_at: Instant,
    /// When [`LeaseObserver::refresh_one`] is due.
    next_refresh: Instant,
}

type LeaseUpdates = Vec<(String, LockState)>;

impl LockObserver for LeaseObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> BoxFuture<'a, Vec<LockState>> {
        Box::pin(async move {
            let Some(lock) = locks.first() else {
                return self.present_version().await.map(|_| Vec::new());
            };
            Ok(vec![match self.get(lock).await? {
                Some(Ok(record)) => state_of(&record),
                Some(Err(lease)) => report_unreadable(&lease),
                None => LockState::Free(None),
            }])
        })
    }

    fn batch_max(&self) -> usize {
        1
    }

    fn changes<'a>(
        &'a mut self,
        prefix: &'a str,
        matters: &'a dyn Fn(&str) -> bool,
    ) -> BoxFuture<'a, LockChanges> {
        Box::pin(async move {
            // After an error or a dropped call, the next call begins with a list.
            let Some(mut watch_state) = self.watch_state.take() else {
                let listing = self.api.list(None, None).await?;
                return Ok(LockChanges::All(self.apply_list(listing, prefix)));
            };
            match self.follow(&mut watch_state, prefix, matters).await {
                Ok(updates) => {
                    self.watch_state = Some(watch_state);
                    Ok(LockChanges::Some(updates))
                }
                Err(LeaseWatchError::Compacted) => Ok(LockChanges::Some(Vec::new())),
                Err(LeaseWatchError::Service(error)) => Err(error),
            }
        })
    }

    fn ceiling<'a>(&'a mut self, _prefix: &'a str) -> BoxFuture<'a, Option<Token>> {
        Box::pin(async { Ok(Some(Token(u128::from(self.present_version().await?) + 1))) })
    }

    fn reports_lower_bounds(&self) -> bool {
        true
    }

    fn judge<'a>(&'a mut self, lock: &'a str, tokens: &'a [Token]) -> Option<BoxFuture<'a, Vec<bool>>> {
        Some(Box::pin(async move {
            let record = match self.get(lock).await? {
                Some(Ok(record)) => record,
                Some(Err(lease)) => {
                    warn(&lease.to_string());
                    return Ok(Vec::new());
                }
                None => return Ok(vec![false; tokens.len()]),
            };
            let term = LeaseTerm::new(record, self.checked_terms.remove(lock), false, boot_now());
            if self.checked_terms.len() >= CHECKED_TERMS_MAX {
                self.checked_terms.clear();
            }
            let term = self.checked_terms.entry(lock.into()).or_insert(term);
            let mut verdicts = Vec::new();
            for token in tokens {
                verdicts.push(match u64::try_from(token.0) {
                    Ok(version) => term.may_have_token(&self.api, version).await?,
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
            api: LeaseApi::new(url, HEDGE_DELAY)?,
            terms: HashMap::new(),
            checked_terms: HashMap::new(),
            watch_state: None,
        })
    }

    /// Reads a Lease. The name comes from a client's request, and counts as missing if no Lease can have it.
    async fn get(&self, lock: &str) -> Result<Option<LeaseItem>, LockError> {
        match is_lease_name(lock) {
            true => self.api.get_item(lock).await,
            false => Ok(None),
        }
    }

    /// Reads the cluster's present version with a short list. Only a server whose etcd works can answer that.
    async fn present_version(&self) -> Result<u64, LockError> {
        Ok(self.api.list(Some("fencegate"), None).await?.version)
    }

    fn apply_list(&mut self, listing: LeaseList, prefix: &str) -> LeaseUpdates {
        let LeaseList {
            version,
            records,
            unreadable,
        } = listing;
        let mut known = std::mem::take(&mut self.terms);
        let mut updates = Vec::new();
        let now = Instant::now();
        for record in records
            .into_iter()
            .filter(|record| record.name.starts_with(prefix))
        {
            let last = known.remove(&record.name);
            updates.push(self.record_term(LeaseTerm::new(record, last, false, boot_now())));
        }
        for lease in unreadable.iter().filter(|lease| lease.name.starts_with(prefix)) {
            known.remove(&lease.name);
            updates.push((lease.name.clone(), report_unreadable(lease)));
        }
        // Only Leases that were seen before are reported as deleted. Otherwise a wrong name or namespace would make the
        // gate raise its mark (the lowest token that it accepts), and shut the true holder out.
        updates.extend(known.into_keys().map(|deleted| (deleted, free_at(version))));
        self.watch_state = Some(NamespaceWatch {
            version,
            watch: None,
            last_event_at: now,
            answered_at: now,
            next_refresh: now,
        });
        updates
    }

    fn record_term(&mut self, term: LeaseTerm) -> (String, LockState) {
        let updates = (term.record.name.clone(), term.state());
        self.terms.insert(updates.0.clone(), term);
        updates
    }

    /// Does one step: a refresh, or a wait for the next event. [`LeaseWatchError::Compacted`] tells the caller to list again.
    async fn follow(
        &mut self,
        watch_state: &mut NamespaceWatch,
        prefix: &str,
        matters: &dyn Fn(&str) -> bool,
    ) -> Result<LeaseUpdates, LeaseWatchError> {
        if watch_state.next_refresh <= Instant::now() {
            let began = Instant::now();
            let updates = self.refresh_one(matters).await?;
            // Refreshes may use at most half of the time, so that events are still read.
            watch_state.next_refresh =
                Instant::now() + if updates.is_empty() { TICK } else { began.elapsed() };
            return Ok(updates);
        }
        if watch_state.answered_at.elapsed() >= QUIET_MAX {
            if self.present_version().await? < watch_state.version {
                return Err(LeaseWatchError::Compacted);
            }
            watch_state.answered_at = Instant::now();
        }
        // Replace a silent watch. Only a new watch can tell a quiet namespace from a dead connection.
        let watch = match watch_state.watch.take() {
            Some(watch) if watch_state.last_event_at.elapsed() < WATCH_IDLE_MAX => watch,
            _ => {
                watch_state.last_event_at = Instant::now();
                self.api.watch(None, watch_state.version).await?
            }
        };
        let limit = watch_state.next_refresh.saturating_duration_since(Instant::now());
        let Ok(event) = timeout(limit, watch_state.watch.insert(watch).next()).await else {
            return Ok(Vec::new());
        };
        let Some(event) = event? else {
            watch_state.watch = None;
            // A proxy may end each watch at once. The pause avoids a busy loop.
            tokio::time::sleep_until(watch_state.last_event_at + TICK).await;
            return Ok(Vec::new());
        };
        watch_state.last_event_at = Instant::now();
        watch_state.answered_at = Instant::now();
        watch_state.version = match &event {
            LeaseEvent::Written(record) | LeaseEvent::Deleted(record) => record.version,
            LeaseEvent::Unreadable(UnreadableLeaseError { version, .. }) | LeaseEvent::Bookmark(version) => {
                *version
            }
        };
        Ok(match event {
            LeaseEvent::Written(record) if record.name.starts_with(prefix) => {
                let last = self.terms.remove(&record.name);
                vec![self.record_term(LeaseTerm::new(record, last, true, boot_now()))]
            }
            LeaseEvent::Deleted(record) if self.terms.remove(&record.name).is_some() => {
                vec![(record.name, free_at(record.version))]
            }
            LeaseEvent::Unreadable(lease) if lease.name.starts_with(prefix) => {
                self.terms.remove(&lease.name);
                vec![(lease.name.clone(), report_unreadable(&lease))]
            }
            _ => Vec::new(),
        })
    }

    /// Checks one Lease for a fact that no event reports: whether it has expired, or at which version its term began.
    async fn refresh_one(&mut self, matters: &dyn Fn(&str) -> bool) -> Result<LeaseUpdates, LeaseWatchError> {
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
        } else if !term.confirm_expiry(self.api.get(name).await?.as_ref()) {
            // The Lease has changed, so the watch is behind, and a new list is needed.
            return Err(LeaseWatchError::Compacted);
        }
        Ok(vec![(name.clone(), term.state())])
    }
}

/// Warns of a Lease that can't be parsed, and returns its state.
fn report_unreadable(lease: &UnreadableLeaseError) -> LockState {
    warn(&lease.to_string());
    LockState::Unclear
}

const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// The pause after a refresh that found nothing to do, and the least time between two watches.
const TICK: Duration = Duration::from_millis(250);
/// A watch without an event for this long is replaced.
const WATCH_IDLE_MAX: Duration = Duration::from_secs(10);
/// The most entries of `checked_terms`. At this size it is cleared.
const CHECKED_TERMS_MAX: usize = 10_000;
