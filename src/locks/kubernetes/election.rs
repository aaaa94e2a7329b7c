//! Follows a leader election on a Kubernetes Lease, for `fencegate hold --follow`. In that mode the job (the user's
//! command) competes for the Lease itself, and `hold` only reads the Lease to learn the job's fencing token.
//!
//! Every write of the Lease matters, because any write can begin or end the job's term, which is its unbroken period as
//! the leader. A watch delivers the writes in order. If the watch fails, the client reads the Lease's past versions
//! backwards, as far as the server has not compacted them.

mod terms;

use std::time::Duration;

use tokio::time::{sleep, timeout};

use self::terms::TermTracker;
use super::api::{LeaseApi, LeaseEvent, LeaseWatch, LeaseWatchError};
use super::record::LeaseRecord;
use super::term::STEPS_MAX;
use super::url_error::KubernetesUrlError;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::{BoxFuture, Candidacy, ElectionFollower, IdentityPattern, LockError};

struct LeaseElection {
    api: LeaseApi,
    name: String,
    terms: TermTracker,
    /// The watch, which continues from the last version that `terms` has seen.
    watch: Option<LeaseWatch>,
    /// No watch can continue from the last version that `terms` has seen, so the history has to be read.
    has_gap: bool,
}

pub(super) fn follow(
    url: &LockUrl,
    identity: IdentityPattern,
) -> Result<Box<dyn ElectionFollower>, KubernetesUrlError> {
    Ok(Box::new(LeaseElection {
        api: LeaseApi::new(url, HEDGE_DELAY)?,
        name: url.name.clone(),
        terms: TermTracker::new(identity),
        watch: None,
        has_gap: false,
    }))
}

impl ElectionFollower for LeaseElection {
    fn begin(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // Get, list and watch are each used once, so that a missing permission shows before the job starts.
            self.api.get(&self.name).await?;
            let mut listing = self.api.list(Some(&self.name), None).await?;
            self.watch = Some(self.api.watch(Some(&self.name), listing.version).await?);
            self.terms.begin(listing.version, listing.records.pop());
            Ok(())
        })
    }

    fn candidacy(&mut self) -> BoxFuture<'_, Candidacy> {
        Box::pin(async {
            if !self.terms.has_end_reason() {
                let now = self.api.get(&self.name).await?;
                let has_caught_up = timeout(HEDGE_DELAY, self.watch_until(now.as_ref())).await;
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

    fn changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let before = self.terms.candidacy();
            let watching = async {
                while self.terms.candidacy() == before {
                    self.apply_next_event().await?;
                }
                Ok(())
            };
            // After this timeout the caller reads the Lease, which also detects a watch that has died silently.
            timeout(QUIET_MAX, watching).await.unwrap_or(Ok(()))
        })
    }
}

impl LeaseElection {
    /// Applies the watch's events until the tracked Lease has reached the state `now`.
    async fn watch_until(&mut self, now: Option<&LeaseRecord>) -> Result<(), LockError> {
        while self.has_gap || !self.terms.is_at(now) {
            self.apply_next_event().await?;
        }
        Ok(())
    }

    async fn apply_next_event(&mut self) -> Result<(), LockError> {
        match self.next_event().await {
            Ok(Some(LeaseEvent::Written(record))) => self.terms.apply_write(record.version, Some(record)),
            Ok(Some(LeaseEvent::Deleted(record))) => self.terms.apply_write(record.version, None),
            // The unreadable write may have ended the term, so no later write may be applied.
            Ok(Some(LeaseEvent::Unreadable(lease))) => {
                self.watch = None;
                self.has_gap = true;
                return Err(lease.into());
            }
            Ok(Some(LeaseEvent::Bookmark(version))) => self.terms.advance_to(version),
            Ok(None) => {
                self.watch = None;
                // A server that is shutting down ends each watch at once. The pause avoids a busy loop.
                sleep(HEDGE_DELAY / 20).await;
            }
            Err(error) => {
                self.watch = None;
                self.has_gap = matches!(error, LeaseWatchError::Compacted);
                return Err(error.into());
            }
        }
        Ok(())
    }

    async fn next_event(&mut self) -> Result<Option<LeaseEvent>, LeaseWatchError> {
        let watch = match &mut self.watch {
            _ if self.has_gap => return Err(LeaseWatchError::Compacted),
            Some(watch) => watch,
            none => none.insert(self.api.watch(Some(&self.name), self.terms.version()).await?),
        };
        watch.next().await
    }

    /// Applies all writes up to now by listing past versions. A watch may be unable to deliver them: a server that has
    /// just started has none of these writes in its watch cache.
    async fn read_history(&mut self) -> Result<(), LockError> {
        let mut now = self.api.list(Some(&self.name), None).await?;
        let present = now.records.pop();
        let seen = self.terms.version();
        // The missed states, newest first. Each comes with a version at which the Lease had that state.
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
                Ok(_) | Err(LeaseWatchError::Compacted) => break at == seen,
                Err(LeaseWatchError::Service(error)) => return Err(error),
            };
        };
        if !is_whole {
            let (version, state) = unseen.pop().unwrap_or((now.version, present));
            self.terms.skip_to(version, state);
        }
        for (version, state) in unseen.into_iter().rev() {
            self.terms.apply_write(version, state);
        }
        self.terms.advance_to(now.version);
        self.has_gap = false;
        Ok(())
    }
}

/// How long a request may stay unanswered before it is sent again. A response usually takes less.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// How long `changed` waits for an event before it returns anyway.
const QUIET_MAX: Duration = Duration::from_secs(5);
