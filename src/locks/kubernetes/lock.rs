//! Takes, renews and releases a Lease as the electors of client-go do, so that each excludes the other.
//!
//! Every write names the version and the uid that it replaces. So a late one can't harm a successor, and a deleted
//! Lease is never renewed. After a lost answer, the identity shows whether the write has landed: no other run has it.

use std::time::{Duration, SystemTime};

use chrono::{SecondsFormat, Utc};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::api::Api;
use super::record::{NUMBER_KEY, Record};
use super::term::rule::Habit;
use super::url_error::KubernetesUrlError;
use super::waiting::{Waiting, patience, seems_renewed};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::holder::{Holder, Process, Start, milliseconds, owner};
use crate::locks::obstacle::{Obstacle, Progress};
use crate::locks::servers::PATIENCE;
use crate::locks::{ASK_AGAIN, LockClient, Number, Taken, Trouble, random_id};

pub(super) struct LeaseLock {
    api: Api,
    name: String,
    ttl: Duration,
    identity: String,
    state: State,
    waiting: Waiting,
}

enum State {
    /// No write has the identity.
    Outside,
    /// A write that takes the Lease may have landed, but not before this moment.
    Asked(Moment),
    Holds(Box<Tenure>),
    /// The term is over, but the Lease may still have the identity.
    Ended,
}

struct Tenure {
    /// The last one that is known.
    record: Record,
    number: u64,
    /// The lease lasts for its ttl from then on.
    asked_at: Moment,
}

impl LeaseLock {
    pub(super) fn new(url: &LockUrl, ttl: Duration) -> Result<LeaseLock, KubernetesUrlError> {
        Ok(LeaseLock {
            api: Api::new(url, (ttl / 10).clamp(PACE_MIN, PATIENCE))?,
            name: url.name.clone(),
            ttl,
            identity: new_identity(),
            state: State::Outside,
            waiting: Waiting::default(),
        })
    }

    /// Returns true when the state is [`State::Holds`], and false if it gives up.
    async fn contend(&mut self, wait: bool, progress: &Progress) -> Result<bool, Trouble> {
        let mut free_at = None;
        let mut has_seen_renewal = false;
        loop {
            let asked_at = boot_now();
            let found = match self.api.get(&self.name).await {
                // A try that has begun to wait for the expiry outlasts a short outage.
                Err(Trouble::Away(_)) if !wait && free_at.is_some_and(|at| asked_at < at) => {
                    sleep(ASK_AGAIN).await;
                    continue;
                }
                found => found?,
            };
            if let State::Asked(since) = self.state
                && let Some(record) = found
                    .as_ref()
                    .filter(|record| record.holder() == Some(&self.identity))
            {
                return self.begin(record.clone(), since).map(|()| true);
            }
            if found
                .as_ref()
                .is_some_and(|record| !record.spec.strategy.is_empty())
            {
                return Err(Trouble::Refused(
                    "the Lease has a strategy, so the control plane chooses its holder; choose another name"
                        .into(),
                ));
            }
            let usual = found
                .as_ref()
                .map_or(self.ttl, |record| patience(record, SystemTime::now(), self.ttl));
            let look = self.waiting.look(found.as_ref(), boot_now(), usual);
            let is_renewed = found
                .as_ref()
                .is_some_and(|record| seems_renewed(record, SystemTime::now(), self.ttl));
            if !wait && (look.has_live_holder || is_renewed && !look.left.is_zero()) {
                return Ok(false);
            }
            if look.left.is_zero() {
                progress.note(Obstacle::NoAnswer);
                self.state = State::Asked(asked_at);
                let asked_at = boot_now();
                if let Some(record) = self.write_taken(found).await? {
                    return self.begin(record, asked_at).map(|()| true);
                }
                continue;
            }
            has_seen_renewal |= look.has_live_holder;
            progress.note(match found.is_some() && (is_renewed || has_seen_renewal) {
                true => Obstacle::Holder,
                false => Obstacle::Abandoned,
            });
            if free_at.replace(boot_now().plus(look.left)).is_none() && !is_renewed {
                warn(&format!(
                    "the Lease {} seems abandoned; it is taken if its holder doesn't renew it within {}s",
                    self.name,
                    look.left.as_millis().div_ceil(1000)
                ));
            }
            sleep(look.left.min(ASK_AGAIN)).await;
        }
    }

    /// `None` if the Lease is no longer as it was found.
    async fn write_taken(&self, found: Option<Record>) -> Result<Option<Record>, Trouble> {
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
        // The field has 32 bits.
        let next = transitions.and_then(|count| i32::try_from(count).ok()?.checked_add(1));
        spec["leaseTransitions"] = json!(next.unwrap_or(0));
        match transitions {
            Some(_) => self.api.update(&self.name, &lease).await,
            None => self.api.create(&lease).await,
        }
    }

    fn begin(&mut self, record: Record, asked_at: Moment) -> Result<(), Trouble> {
        if record.holder() != Some(&self.identity) || record.duration().is_none_or(|time| time < self.ttl) {
            return Err(Trouble::Refused(
                "the Lease was not stored as it was written; exempt it from the webhook or policy that changes it".into(),
            ));
        }
        self.waiting = Waiting::default();
        self.state = State::Holds(Box::new(Tenure {
            number: record.version,
            record,
            asked_at,
        }));
        Ok(())
    }

    /// Notes the number in the Lease before the job starts, so that a gate can confirm exactly this one.
    async fn announce(&mut self) -> Result<Taken, Trouble> {
        let mut taken = self.rewrite(false).await?;
        if boot_now().since(taken.asked_at) > self.ttl / 3 {
            taken = self.rewrite(true).await?;
        }
        Ok(taken)
    }

    /// Writes the Lease again within the term.
    async fn rewrite(&mut self, renews: bool) -> Result<Taken, Trouble> {
        let seconds = self.seconds();
        let State::Holds(tenure) = &mut self.state else {
            return Err(Trouble::Lost("the Lease is not held".into()));
        };
        let why = loop {
            let mut lease = tenure.record.object.clone();
            let asked_at = boot_now();
            lease["metadata"]["annotations"][NUMBER_KEY] =
                json!(format!("{} {}", tenure.number, self.identity));
            if renews {
                renew(&mut lease["spec"], &tenure.record, &now(), seconds);
            }
            let written = self.api.update(&self.name, &lease).await?;
            // A gate may have seen the Lease expire, and has then shut this number out.
            if boot_now().since(tenure.asked_at) >= self.ttl {
                break "the Lease was not renewed in time".to_owned();
            }
            if let Some(record) = written {
                tenure.record = record;
                tenure.asked_at = if renews { asked_at } else { tenure.asked_at };
                return Ok(Taken::of(tenure.number, tenure.asked_at));
            }
            match self.api.get(&self.name).await? {
                // An edit such as a new label, or our own write whose answer was lost.
                Some(record) if Habit::Usual.proves_one_term(&tenure.record, &record) => {
                    tenure.record = record
                }
                Some(record) if record.uid == tenure.record.uid => match record.holder() {
                    Some(holder) if holder == self.identity => {
                        break "another process has rewritten the Lease".into();
                    }
                    Some(holder) => break format!("the Lease's holder is now {holder:?}"),
                    None => break "another process has released the Lease".into(),
                },
                _ => break "the Lease was deleted".into(),
            }
        };
        self.state = State::Ended;
        Err(Trouble::Lost(why))
    }

    fn seconds(&self) -> i64 {
        i64::try_from(self.ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
    }
}

impl LockClient for LeaseLock {
    /// A Lease keeps the token of a holder that has died.
    const IS_HOLDER_PROOF: bool = false;

    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        loop {
            if matches!(self.state, State::Ended) {
                (self.state, self.identity) = (State::Outside, new_identity());
            }
            if !matches!(self.state, State::Holds(_)) && !self.contend(wait, progress).await? {
                return Ok(None);
            }
            match self.announce().await {
                Err(Trouble::Lost(_)) if wait => {}
                taken => return taken.map(Some),
            }
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        Ok(self.rewrite(true).await?.asked_at)
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        let mut found = match std::mem::replace(&mut self.state, State::Ended) {
            State::Outside => None,
            State::Holds(tenure) => Some(tenure.record),
            State::Asked(_) | State::Ended => self.api.get(&self.name).await?,
        };
        while let Some(record) = found.filter(|record| record.holder() == Some(&self.identity)) {
            let mut lease = record.object;
            lease["spec"]["holderIdentity"] = json!("");
            lease["spec"]["leaseDurationSeconds"] = json!(1);
            lease["spec"]["renewTime"] = json!(now());
            if let Some(Value::Object(annotations)) = lease["metadata"].get_mut("annotations") {
                annotations.remove(NUMBER_KEY);
            }
            found = match self.api.update(&self.name, &lease).await? {
                Some(_) => None,
                None => self.api.get(&self.name).await?,
            };
        }
        (self.state, self.identity) = (State::Outside, new_identity());
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let found = self.api.get(&self.name).await?;
        Ok(found.and_then(|record| record.noted_number()).map(Number::of))
    }

    async fn describe_holder(&mut self) -> Result<Option<Holder>, Trouble> {
        let found = self.api.get(&self.name).await?;
        Ok(found.and_then(|record| {
            let identity = record.holder()?;
            Some(Holder {
                token: record.noted_number().map(Number::of),
                process: process_of(identity),
                start: milliseconds(&record.spec.acquire_time).map(Start::Took),
                label: Some(identity.to_owned()),
                seems_abandoned: !seems_renewed(&record, SystemTime::now(), self.ttl),
            })
        }))
    }
}

/// client-go compares times in whole seconds. It would miss a second renewal within one second, and take the Lease
/// too early. So such a renewal also changes the duration.
fn renew(spec: &mut Value, before: &Record, now: &str, seconds: i64) {
    let is_same_second = before.spec.renew_time.split('.').next() == now.split('.').next();
    spec["renewTime"] = json!(now);
    spec["leaseDurationSeconds"] = match is_same_second {
        true => json!(before.spec.lease_duration_seconds.max(seconds) + 1),
        false => json!(seconds),
    };
}

/// The API server wants exactly six digits after the point.
fn now() -> String {
    Utc::now().to_rfc3339_opts(SecondsFormat::Micros, true)
}

/// It doesn't begin with the host's name, so that `--identity 'HOST_*'` of an elector on this host doesn't match it.
fn new_identity() -> String {
    format!("fencegate_{}_{}", owner().replace(' ', "_"), &random_id()[..16])
}

/// Reads what [`new_identity`] has written.
fn process_of(identity: &str) -> Option<Process> {
    let (owner, _random) = identity.strip_prefix("fencegate_")?.rsplit_once('_')?;
    let (host, pid) = owner.rsplit_once('_')?;
    Process::read(host, pid)
}

const PACE_MIN: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Record, renew};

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
            let before = Record::read(lease.clone()).unwrap().unwrap();
            renew(&mut lease["spec"], &before, now, 2);
            assert_eq!(lease["spec"]["leaseDurationSeconds"], seconds);
        }
    }
}
