//! Acquires, renews and releases a Kubernetes Lease for `fencegate hold`. It follows the protocol of client-go's leader
//! election, so `hold` and programs that use this election exclude each other. A term is one unbroken period as the
//! Lease's holder. The fencing token is the `resourceVersion` of the write that began the term.
//!
//! Every update names the version and the uid that it replaces. So a late write can't harm a successor, and a deleted
//! Lease is never renewed. Each run has a unique identity. After a lost response, the Lease's `holderIdentity`
//! therefore shows whether the write has landed.

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::api::LeaseApi;
use super::expiry::{ExpiryTracker, fallback_duration, seems_renewed};
use super::record::{LeaseRecord, TOKEN_ANNOTATION};
use super::term::rule::ElectorStyle;
use super::url_error::KubernetesUrlError;
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::hedging::REQUEST_TIMEOUT;
use crate::locks::holder::{HolderProcess, HolderSince, LockHolder, host_and_pid, parse_rfc3339_ms};
use crate::locks::wait_reason::{AcquireProgress, WaitReason};
use crate::locks::{Grant, LockClient, LockError, LockToken, POLL_INTERVAL, random_id};

pub(super) struct LeaseLock {
    api: LeaseApi,
    name: String,
    ttl: Duration,
    identity: String,
    state: LeaseLockState,
    expiry: ExpiryTracker,
}

enum LeaseLockState {
    /// No write with this client's identity has been sent.
    Idle,
    /// A write that acquires the Lease may have landed. It was sent no earlier than this moment.
    Acquiring(Moment),
    Held(Box<HeldTerm>),
    /// The term is over, but the Lease may still name this client as its holder.
    Ended,
}

struct HeldTerm {
    /// The last known state of the Lease.
    record: LeaseRecord,
    token: u64,
    /// When the last successful renewal was sent. The Lease lasts for its ttl from then on.
    sent_at: Moment,
}

impl LeaseLock {
    pub(super) fn new(url: &LockUrl, ttl: Duration) -> Result<LeaseLock, KubernetesUrlError> {
        Ok(LeaseLock {
            api: LeaseApi::new(url, (ttl / 10).clamp(HEDGE_DELAY_MIN, REQUEST_TIMEOUT))?,
            name: url.name.clone(),
            ttl,
            identity: new_identity(),
            state: LeaseLockState::Idle,
            expiry: ExpiryTracker::default(),
        })
    }

    /// Polls the Lease until it is free, and acquires it. Returns true if the state is then [`LeaseLockState::Held`].
    /// Without `wait`, returns false if the Lease has a live holder.
    async fn contend(&mut self, wait: bool, progress: &AcquireProgress) -> Result<bool, LockError> {
        let mut free_at = None;
        let mut has_seen_renewal = false;
        loop {
            let sent_at = boot_now();
            let found = match self.api.get(&self.name).await {
                // Once `hold --try` has begun to wait for the Lease's expiry, a short outage doesn't end the wait.
                Err(LockError::Unavailable(_)) if !wait && free_at.is_some_and(|at| sent_at < at) => {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                found => found?,
            };
            if let LeaseLockState::Acquiring(since) = self.state
                && let Some(record) = found
                    .as_ref()
                    .filter(|record| record.holder() == Some(&self.identity))
            {
                return self.begin_term(record.clone(), since).map(|()| true);
            }
            if found
                .as_ref()
                .is_some_and(|record| !record.spec.strategy.is_empty())
            {
                return Err(LockError::Refused(
                    "the Lease has a strategy, so the control plane chooses its holder; choose another name"
                        .into(),
                ));
            }
            let usual = found.as_ref().map_or(self.ttl, |record| {
                fallback_duration(record, SystemTime::now(), self.ttl)
            });
            let status = self.expiry.update(found.as_ref(), boot_now(), usual);
            let is_renewed = found
                .as_ref()
                .is_some_and(|record| seems_renewed(record, SystemTime::now(), self.ttl));
            if !wait && (status.has_live_holder || is_renewed && !status.left.is_zero()) {
                return Ok(false);
            }
            if status.left.is_zero() {
                progress.record(WaitReason::NoResponse);
                self.state = LeaseLockState::Acquiring(sent_at);
                let sent_at = boot_now();
                if let Some(record) = self.write_acquisition(found).await? {
                    return self.begin_term(record, sent_at).map(|()| true);
                }
                continue;
            }
            has_seen_renewal |= status.has_live_holder;
            progress.record(match found.is_some() && (is_renewed || has_seen_renewal) {
                true => WaitReason::Holder,
                false => WaitReason::Abandoned,
            });
            if free_at.replace(boot_now().plus(status.left)).is_none() && !is_renewed {
                warn(&format!(
                    "the Lease {} seems abandoned; it is taken if its holder doesn't renew it within {}s",
                    self.name,
                    status.left.as_millis().div_ceil(1000)
                ));
            }
            sleep(status.left.min(POLL_INTERVAL)).await;
        }
    }

    /// Writes this client as the holder. Returns `None` if the Lease has changed since it was `found`.
    async fn write_acquisition(&self, found: Option<LeaseRecord>) -> Result<Option<LeaseRecord>, LockError> {
        let transitions = found.as_ref().map(|record| record.spec.lease_transitions);
        let mut lease = found.map_or_else(
            || json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": self.name } }),
            |record| record.object,
        );
        let spec = &mut lease["spec"];
        let now = now();
        spec["holderIdentity"] = json!(self.identity);
        spec["leaseDurationSeconds"] = json!(self.seconds());
        spec["acquireTime"] = json!(now);
        spec["renewTime"] = json!(now);
        // `leaseTransitions` has 32 bits, so the count starts again at 0.
        let next = transitions.and_then(|count| i32::try_from(count).ok()?.checked_add(1));
        spec["leaseTransitions"] = json!(next.unwrap_or(0));
        match transitions {
            Some(_) => self.api.update(&self.name, &lease).await,
            None => self.api.create(&lease).await,
        }
    }

    fn begin_term(&mut self, record: LeaseRecord, sent_at: Moment) -> Result<(), LockError> {
        if record.holder() != Some(&self.identity) || record.duration().is_none_or(|time| time < self.ttl) {
            return Err(LockError::Refused(
                "the Lease was not stored as it was written; exempt it from the webhook or policy that changes it".into(),
            ));
        }
        self.expiry = ExpiryTracker::default();
        self.state = LeaseLockState::Held(Box::new(HeldTerm {
            token: record.version,
            record,
            sent_at,
        }));
        Ok(())
    }

    /// Writes the token into an annotation before the user's command starts, so that a gate can confirm exactly this
    /// token.
    async fn publish_token(&mut self) -> Result<Grant, LockError> {
        let mut grant = self.update_in_term(false).await?;
        if boot_now().since(grant.sent_at) > self.ttl / 3 {
            grant = self.update_in_term(true).await?;
        }
        Ok(grant)
    }

    /// Writes the Lease again within the term, with the token's annotation. With `renews`, the write is also a renewal.
    async fn update_in_term(&mut self, renews: bool) -> Result<Grant, LockError> {
        let seconds = self.seconds();
        let LeaseLockState::Held(term) = &mut self.state else {
            return Err(LockError::Lost("the Lease is not held".into()));
        };
        let why = loop {
            let mut lease = term.record.object.clone();
            let sent_at = boot_now();
            lease["metadata"]["annotations"][TOKEN_ANNOTATION] =
                json!(format!("{} {}", term.token, self.identity));
            if renews {
                set_renewal_fields(&mut lease["spec"], &term.record, &now(), seconds);
            }
            let written = self.api.update(&self.name, &lease).await?;
            // A gate may have seen the Lease expire, and would then refuse this token.
            if boot_now().since(term.sent_at) >= self.ttl {
                break "the Lease was not renewed in time".to_owned();
            }
            if let Some(record) = written {
                term.record = record;
                term.sent_at = if renews { sent_at } else { term.sent_at };
                return Ok(Grant::of(term.token, term.sent_at));
            }
            match self.api.get(&self.name).await? {
                // The conflict came from an edit such as a new label, or from our own write whose response was lost.
                Some(record) if ElectorStyle::Usual.proves_one_term(&term.record, &record) => {
                    term.record = record
                }
                Some(record) if record.uid == term.record.uid => match record.holder() {
                    Some(holder) if holder == self.identity => {
                        break "another process has rewritten the Lease".into();
                    }
                    Some(holder) => break format!("the Lease's holder is now {holder:?}"),
                    None => break "another process has released the Lease".into(),
                },
                _ => break "the Lease was deleted".into(),
            }
        };
        self.state = LeaseLockState::Ended;
        Err(LockError::Lost(why))
    }

    /// The ttl in seconds, rounded up.
    fn seconds(&self) -> i64 {
        i64::try_from(self.ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
    }
}

#[async_trait(?Send)]
impl LockClient for LeaseLock {
    /// A Lease keeps the token of a holder that has died, so a token doesn't prove that the lock is busy.
    fn is_holder_proof(&self) -> bool {
        false
    }

    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        loop {
            if matches!(self.state, LeaseLockState::Ended) {
                self.state = LeaseLockState::Idle;
                self.identity = new_identity();
            }
            if !matches!(self.state, LeaseLockState::Held(_)) && !self.contend(wait, progress).await? {
                return Ok(None);
            }
            match self.publish_token().await {
                Err(LockError::Lost(_)) if wait => {}
                grant => return grant.map(Some),
            }
        }
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        Ok(self.update_in_term(true).await?.sent_at)
    }

    async fn release(&mut self) -> Result<(), LockError> {
        let mut found = match std::mem::replace(&mut self.state, LeaseLockState::Ended) {
            LeaseLockState::Idle => None,
            LeaseLockState::Held(term) => Some(term.record),
            LeaseLockState::Acquiring(_) | LeaseLockState::Ended => self.api.get(&self.name).await?,
        };
        while let Some(record) = found.filter(|record| record.holder() == Some(&self.identity)) {
            let mut lease = record.object;
            lease["spec"]["holderIdentity"] = json!("");
            lease["spec"]["leaseDurationSeconds"] = json!(1);
            lease["spec"]["renewTime"] = json!(now());
            if let Some(Value::Object(annotations)) = lease["metadata"].get_mut("annotations") {
                annotations.remove(TOKEN_ANNOTATION);
            }
            found = match self.api.update(&self.name, &lease).await? {
                Some(_) => None,
                None => self.api.get(&self.name).await?,
            };
        }
        self.state = LeaseLockState::Idle;
        self.identity = new_identity();
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        let found = self.api.get(&self.name).await?;
        Ok(found
            .and_then(|record| record.published_token())
            .map(LockToken::of))
    }

    async fn describe_holder(&mut self) -> Result<Option<LockHolder>, LockError> {
        let found = self.api.get(&self.name).await?;
        Ok(found.and_then(|record| {
            let identity = record.holder()?;
            Some(LockHolder {
                token: record.published_token().map(LockToken::of),
                process: process_of(identity),
                start: parse_rfc3339_ms(&record.spec.acquire_time).map(HolderSince::Acquired),
                label: Some(identity.to_owned()),
                seems_abandoned: !seems_renewed(&record, SystemTime::now(), self.ttl),
            })
        }))
    }
}

/// Sets the fields of a renewal. client-go compares times in whole seconds, so it would miss a second renewal within
/// one second, and acquire the Lease too early. Such a renewal therefore also changes the duration.
fn set_renewal_fields(spec: &mut Value, before: &LeaseRecord, now: &str, seconds: i64) {
    let is_same_second = before.spec.renew_time.split('.').next() == now.split('.').next();
    spec["renewTime"] = json!(now);
    spec["leaseDurationSeconds"] = match is_same_second {
        true => json!(before.spec.lease_duration_seconds.max(seconds) + 1),
        false => json!(seconds),
    };
}

/// The present time for a Lease. The API server requires exactly six digits after the point.
fn now() -> String {
    format!("{:.6}", Timestamp::now())
}

/// A unique `holderIdentity`. It doesn't begin with the host's name. Otherwise a `hold --follow --identity 'HOST_*'` on
/// this host would mistake this identity for that of the command that it runs.
fn new_identity() -> String {
    format!(
        "fencegate_{}_{}",
        host_and_pid().replace(' ', "_"),
        &random_id()[..16]
    )
}

/// Parses the host and the process id out of an identity from [`new_identity`].
fn process_of(identity: &str) -> Option<HolderProcess> {
    let (owner, _random) = identity.strip_prefix("fencegate_")?.rsplit_once('_')?;
    let (host, pid) = owner.rsplit_once('_')?;
    HolderProcess::read(host, pid)
}

const HEDGE_DELAY_MIN: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{LeaseRecord, set_renewal_fields};

    #[test]
    fn each_renewal_differs_for_a_reader_of_whole_seconds() {
        let mut lease =
            json!({ "metadata": { "name": "a", "uid": "u", "resourceVersion": "5" }, "spec": {} });
        for (now, seconds) in [
            ("05.100000Z", 2),
            ("05.500000Z", 3),
            ("05.900000Z", 4),
            ("06.100000Z", 2),
        ] {
            let before = LeaseRecord::read(lease.clone()).unwrap().unwrap();
            set_renewal_fields(&mut lease["spec"], &before, now, 2);
            assert_eq!(lease["spec"]["leaseDurationSeconds"], seconds);
        }
    }
}
