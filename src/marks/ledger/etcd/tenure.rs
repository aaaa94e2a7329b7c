//! One tenure: the time from the transaction that made this instance the owner until this instance loses the
//! prefix or gives it up. This file answers the gates that ask before each fenced byte, and renews the lease.
//!
//! A renewal counts from before it was sent, for as long as the lease was granted. It only counts if the same
//! member shows after it that the owner's key is still this tenure's own. A former leader can still answer
//! both, so a request through etcd's log has to come before that read.
//!
//! The tenure outlasts an etcd that is unreachable, however long. A new leader of etcd renews all leases, so after a
//! restart of etcd the same owner goes on, and nobody waits.

use std::cell::Cell;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use super::cluster::Cluster;
use super::failure::Failure;
use super::leases::keep_alive;
use super::route::Route;
use super::settings::DEADLINE;
use crate::base::clock::boot_now;
use crate::base::{Clock, Moment};
use crate::decide::owner::{Overlap, Revision, Turn, Validity};
use crate::marks::ledger::gathering::Gathering;

/// What the agent's thread shares with the threads of the gates.
#[derive(Debug)]
pub(super) struct Tenure {
    /// The id in the owner's key.
    pub(super) id: String,
    pub(super) lease: Lease,
    /// For how long after the take-over an earlier owner may still send writes.
    pub(super) overlap_length: Duration,
    /// The same, on `clock`.
    overlap: Overlap,
    /// Starts with the tenure, and stops while the machine is suspended: that only makes a wait longer.
    clock: Clock,
    /// The revision at which the owner's key was made.
    pub(super) revision: Revision,
    /// Until when this instance is sure to be the owner, on the clock of [`boot_now`]; zero if it is not
    /// sure. The renewal's store pairs with the load before each fenced byte.
    valid_until: AtomicU64,
    /// See [`Tenure::note_retired`].
    connections_end: AtomicU64,
    /// Why the tenure is over, if it is.
    over: Mutex<Option<String>>,
    /// Hears of each change of `valid_until`, under the lock of `over`.
    watchdog: OnceLock<Box<dyn Watchdog>>,
    /// Whether the validity ended so long ago that this instance counts as a standby. Only the agent's thread
    /// uses it.
    pub(super) is_long_lapsed: AtomicBool,
    /// Whether the keys of sessions outlast a clean stop.
    pub(super) keeps_sessions: Arc<AtomicBool>,
    pub(super) gathering: Gathering,
}

/// Ends the process if one of its threads could still send after the validity (S16).
pub(crate) trait Watchdog: std::fmt::Debug + Send + Sync {
    /// Fenced bytes are about to be allowed until this moment.
    fn allow(&self, until: Moment);
    /// Fenced bytes are no longer allowed. The other gates have not been told yet.
    fn stop(&self);
}

/// A lease as etcd has granted it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) id: i64,
    pub(super) ttl: Duration,
}

impl Tenure {
    /// Call it after the answer to the transaction that made this instance the owner.
    pub(super) fn new(
        id: String,
        lease: Lease,
        revision: Revision,
        until: Moment,
        overlap: Duration,
    ) -> Tenure {
        let clock = Clock::new();
        Tenure {
            id,
            lease,
            overlap_length: overlap,
            overlap: Overlap::since(clock.now(), overlap),
            clock,
            revision,
            valid_until: AtomicU64::new(until.0),
            connections_end: AtomicU64::new(0),
            over: Mutex::new(None),
            watchdog: OnceLock::new(),
            is_long_lapsed: AtomicBool::new(false),
            keeps_sessions: Arc::default(),
            gathering: Gathering::default(),
        }
    }

    /// Waits for the rest of the changes that belong together. This blocks the renewal too, so it is short.
    pub(super) fn gather(&self) {
        self.gathering.wait(Duration::from_millis(10));
    }

    /// Whether a fenced byte may be sent now.
    pub(super) fn owned(&self) -> bool {
        boot_now().0 < self.valid_until.load(Ordering::Acquire)
    }

    /// The lease to record in the marker now. Once the tenure is over, it no longer covers this instance.
    pub(super) fn lease_to_record(&self) -> Duration {
        match self.over() {
            None => self.overlap.to_record(self.lease.ttl, self.clock.now()),
            Some(_) => self.overlap.left(self.clock.now()),
        }
    }

    /// Why the tenure is over, if it is.
    pub(super) fn over(&self) -> Option<String> {
        self.over.lock().clone()
    }

    /// Another gate has retired this one, and waits for the end of its validity. Its connections may last until then.
    /// This comes before [`Tenure::end`].
    pub(super) fn note_retired(&self) {
        let until = self.valid_until.load(Ordering::Acquire);
        self.connections_end.store(until, Ordering::Release);
    }

    /// By when the connections of a tenure that is over must be reset.
    pub(super) fn connections_end(&self) -> Moment {
        Moment(self.connections_end.load(Ordering::Acquire))
    }

    /// Ends the tenure for ever. If it is over already, the first reason stays.
    pub(super) fn end(&self, reason: &str) {
        let mut over = self.over.lock();
        over.get_or_insert_with(|| reason.to_owned());
        self.withdraw();
    }

    /// Call it once, before the first request of this tenure.
    pub(super) fn set_watchdog(&self, watchdog: Box<dyn Watchdog>) {
        let _no_change = self.over.lock();
        let watchdog = self.watchdog.get_or_init(|| watchdog);
        if let until @ 1.. = self.valid_until.load(Ordering::Acquire) {
            watchdog.allow(Moment(until));
        }
    }

    /// Gives the reason why `renewing` has ended, unless a stop has ended the tenure first. That stop deletes the key
    /// that renewals look for, and must get its own answer.
    pub(super) async fn lost_by(&self, renewing: impl Future<Output = String>) -> String {
        let reason = renewing.await;
        if self.over().is_some() {
            std::future::pending::<()>().await;
        }
        reason
    }

    fn publish(&self, until: Moment) {
        // The lock is held during the store, so that no validity is published after the end.
        let over = self.over.lock();
        if over.is_none() {
            if let Some(watchdog) = self.watchdog.get() {
                watchdog.allow(until);
            }
            self.valid_until.store(until.0, Ordering::Release);
        }
    }

    fn lapse(&self) {
        let _no_change = self.over.lock();
        self.withdraw();
    }

    /// The caller has the lock of `over`.
    fn withdraw(&self) {
        self.valid_until.store(0, Ordering::Release);
        if let Some(watchdog) = self.watchdog.get() {
            watchdog.stop();
        }
    }
}

/// Watches the validity of the tenure, and tells of each change.
pub(super) struct Watch<'t> {
    pub(super) tenure: &'t Tenure,
    pub(super) validity: Validity,
    pub(super) tell: &'t dyn Fn(Turn),
}

impl Watch<'_> {
    fn look(&mut self) {
        if let Some(turn) = self.validity.look(boot_now()) {
            self.tenure.lapse();
            (self.tell)(turn);
        }
    }

    pub(super) fn renewed(&mut self, sent_at: Moment, ttl: Duration) {
        // First, so that no lapse is missed.
        self.look();
        let now = boot_now();
        let turn = self.validity.renewed(sent_at, ttl, now);
        if self.validity.holds(now) {
            self.tenure.publish(self.validity.until());
        }
        if let Some(turn) = turn {
            (self.tell)(turn);
        }
    }

    /// Does the work, and tells at once if the validity lapses meanwhile. It looks again and again, because
    /// the runtime's clock stops while the machine is suspended.
    pub(super) async fn while_looking<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            // Also before the first sleep: on an overloaded machine, the work can end first each time.
            self.look();
            let left = self.validity.until().since(boot_now());
            let slice = if left.is_zero() { SLICE } else { left.min(SLICE) };
            tokio::select! {
                biased;
                out = &mut work => return out,
                () = tokio::time::sleep(slice) => {}
            }
        }
    }
}

/// Renews the lease of a tenure.
pub(super) struct Renewal<'t> {
    pub(super) cluster: &'t Cluster,
    pub(super) tenure: &'t Tenure,
    /// Set if the tenure ends because its renewals come too late.
    pub(super) too_slow: &'t Cell<bool>,
}

/// Why a renewal failed.
pub(super) enum Missed {
    /// The tenure is over, for this reason.
    Over(String),
    /// Another attempt may succeed.
    Failure(Failure),
}

impl Renewal<'_> {
    /// Renews the lease until the tenure is over, and gives the reason.
    pub(super) async fn run(&self, validity: Validity, tell: &dyn Fn(Turn)) -> String {
        let mut watch = Watch {
            tenure: self.tenure,
            validity,
            tell,
        };
        let owner_ttl = self.cluster.settings.owner_ttl;
        let mut pause = self.cluster.settings.renewal_pauses();
        let mut route = Route::new(self.cluster);
        let mut wait = owner_ttl / 3;
        let mut chances = LAST_CHANCES;
        loop {
            watch.while_looking(tokio::time::sleep(wait)).await;
            let is_long_lapsed = boot_now().since(watch.validity.until()) > owner_ttl / 2;
            self.tenure
                .is_long_lapsed
                .store(is_long_lapsed, Ordering::Relaxed);
            route.follow();
            let at = route.at();
            let renewal = async {
                // A renewal without an answer may still arrive and keep the lease alive. Then no instance
                // could admit writes. So after a long lapse, only a member that answers gets renewals.
                if is_long_lapsed {
                    let answered = self.still_owner(at, DEADLINE).await;
                    let is_silent = matches!(&answered, Err(Missed::Failure(why)) if why.is_unanswered());
                    chances -= u8::from(!is_silent);
                    answered?;
                }
                let sent_at = boot_now();
                self.renew(at).await.map(|()| sent_at)
            };
            match watch.while_looking(renewal).await {
                Ok(sent_at) => {
                    let ttl = self.tenure.lease.ttl;
                    watch.renewed(sent_at, ttl);
                    route.keep();
                    pause.reset();
                    chances = LAST_CHANCES;
                    self.tenure.is_long_lapsed.store(false, Ordering::Relaxed);
                    wait = (owner_ttl.min(ttl) / 3).saturating_sub(boot_now().since(sent_at));
                }
                Err(Missed::Over(reason)) => return reason,
                Err(Missed::Failure(failure)) if chances == 0 => {
                    self.too_slow.set(true);
                    return format!("its lease could not be renewed in time: {failure}");
                }
                Err(Missed::Failure(failure)) => {
                    tracing::debug!(%failure, "the lease was not renewed; the next member is asked");
                    route.skip();
                    wait = pause.next();
                    if boot_now() > watch.validity.until() {
                        self.cluster.unanswered(&failure);
                    }
                }
            }
        }
    }

    /// One renewal at one member.
    async fn renew(&self, at: usize) -> Result<(), Missed> {
        let (renewed, caught_up) = tokio::try_join!(
            async { Ok(keep_alive(self.cluster, at, self.tenure.lease.id, self.deadline()).await) },
            async {
                match self.cluster.catch_up_at(at, self.deadline()).await {
                    Err(silent) if silent.is_unanswered() => Err(Missed::Failure(silent)),
                    answered => Ok(answered),
                }
            }
        )?;
        let renewed = match renewed {
            Err(failure) if failure != Failure::LeaseGone => return Err(Missed::Failure(failure)),
            renewed => renewed,
        };
        // What a member says of the lease counts only if the member has the known history.
        self.still_owner(at, self.deadline()).await?;
        caught_up.map_err(Missed::Failure)?;
        renewed.map_err(|_gone| Missed::Over("the lease has run out or was revoked".to_owned()))
    }

    /// Reads the owner's key at one member.
    async fn still_owner(&self, at: usize, deadline: Duration) -> Result<(), Missed> {
        // A plain read, because some versions of etcd refuse all transactions while the database is full.
        let answer = self
            .cluster
            .ask_at(at, deadline, async |mut client| {
                client.get(self.cluster.keys.owner(), None).await
            })
            .await
            .map_err(|failure| match failure {
                // No other member can have the known history.
                Failure::Foreign(why) if self.cluster.order().count() == 1 => {
                    Missed::Over(Failure::Foreign(why).to_string())
                }
                failure => Missed::Failure(failure),
            })?;
        self.cluster.answered(at);
        let made = answer.kvs().first().map(etcd_client::KeyValue::create_revision);
        match made {
            Some(revision) if Revision(revision) == self.tenure.revision => Ok(()),
            Some(_) => Err(Missed::Over("another gate owns the marks".to_owned())),
            None => Err(Missed::Over(
                "the owner's key is gone: its lease has run out, or somebody deleted it".to_owned(),
            )),
        }
    }

    fn deadline(&self) -> Duration {
        self.cluster.settings.renewal_deadline()
    }
}

/// The longest time until a lapse is noticed that happened while the machine was suspended.
const SLICE: Duration = Duration::from_millis(100);
/// How often after a long lapse etcd may answer, and the renewal still fail, before the tenure is given up.
const LAST_CHANCES: u8 = 3;

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;
    use std::time::Duration;

    use super::{Lease, Tenure, Watch};
    use crate::base::Moment;
    use crate::decide::owner::{Revision, Turn, Validity};

    /// On an overloaded machine, each request to etcd has timed out by the time that the thread runs again.
    #[tokio::test]
    async fn a_lapse_is_told_although_the_work_always_ends_first() {
        let ttl = Duration::from_millis(1);
        let validity = Validity::granted(Moment(0), ttl);
        let lease = Lease { id: 1, ttl };
        let tenure = Tenure::new("gate".into(), lease, Revision(1), validity.until(), ttl);
        let told = RefCell::new(Vec::new());
        let mut watch = Watch {
            tenure: &tenure,
            validity,
            tell: &|turn| told.borrow_mut().push(turn),
        };
        for _ in 0..3 {
            watch.while_looking(ready(())).await;
        }
        assert_eq!(*told.borrow(), [Turn::Lapsed]);
    }
}
