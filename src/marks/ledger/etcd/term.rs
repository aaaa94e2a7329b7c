//! A gate's *term*: the time from the etcd transaction that made it the *owner*, a gate that may admit writes, until it
//! loses the ownership or gives it up. Before each byte of a fenced request is sent, [`OwnerTerm::owned`] checks that
//! the term is still valid. [`LeaseRenewer`] extends that validity by renewing the lease.
//!
//! A renewal is valid for the lease's time to live, counted from before the request was sent. It counts only if the
//! same member then shows that the owner's key still belongs to this term. A former leader of etcd could answer both
//! requests, so a request through etcd's Raft log has to come before that read.
//!
//! While etcd is unreachable the validity expires, but the term doesn't end, however long that takes. A new leader of
//! etcd renews all leases. So after a restart of etcd the same owner goes on, and no holder has to wait.

use std::cell::Cell;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use super::cluster::EtcdCluster;
use super::error::EtcdError;
use super::leases::keep_alive;
use super::member_choice::MemberCursor;
use super::settings::DEADLINE;
use crate::base::clock::boot_now;
use crate::base::{Clock, Moment};
use crate::decide::owner::{LeaseValidity, OwnerOverlap, Revision, ValidityChange};
use crate::marks::ledger::submit_barrier::SubmitBarrier;

/// The state of one term. The agent's thread, which talks to etcd, shares it with the threads that forward requests.
#[derive(Debug)]
pub(super) struct OwnerTerm {
    /// The id in the owner's key.
    pub(super) id: String,
    pub(super) lease: GrantedLease,
    /// For how long after the take-over an earlier owner may still send writes.
    pub(super) overlap_length: Duration,
    /// The period of `overlap_length`, measured on `clock`.
    overlap: OwnerOverlap,
    /// Starts with the term. It stops while the machine is suspended, which only makes a wait longer.
    clock: Clock,
    /// The revision at which the owner's key was created.
    pub(super) revision: Revision,
    /// Until when this gate is sure to be the owner, on the clock of [`boot_now`]. Zero if it is not sure.
    /// The renewal's release store pairs with the acquire load before each fenced byte.
    valid_until: AtomicU64,
    /// See [`OwnerTerm::record_retirement`].
    reset_deadline: AtomicU64,
    /// Why the term has ended. `None` while it lasts.
    end_reason: Mutex<Option<String>>,
    /// Is notified of each change of `valid_until`, while `end_reason` is locked.
    watchdog: OnceLock<Box<dyn ValidityWatchdog>>,
    /// Whether the validity expired so long ago that this gate counts as a standby. Only the agent's thread
    /// uses it.
    pub(super) is_long_expired: AtomicBool,
    /// Whether the keys that record this gate's sessions at the store stay in etcd after a clean stop.
    pub(super) keeps_sessions: Arc<AtomicBool>,
    pub(super) submit_barrier: SubmitBarrier,
}

/// Kills the process if one of its threads could still send after the validity has expired. See S16 in
/// `contributing/design.md`.
pub(crate) trait ValidityWatchdog: std::fmt::Debug + Send + Sync {
    /// Is called just before fenced bytes are allowed until this moment.
    fn allow(&self, until: Moment);
    /// Is called when fenced bytes are no longer allowed, before the other gates learn of that.
    fn stop(&self);
}

/// A lease as etcd has granted it.
#[derive(Clone, Copy, Debug)]
pub(super) struct GrantedLease {
    pub(super) id: i64,
    pub(super) ttl: Duration,
}

impl OwnerTerm {
    /// Starts a term. Call this after the response to the transaction that made this gate the owner.
    pub(super) fn new(
        id: String,
        lease: GrantedLease,
        revision: Revision,
        until: Moment,
        overlap: Duration,
    ) -> OwnerTerm {
        let clock = Clock::new();
        OwnerTerm {
            id,
            lease,
            overlap_length: overlap,
            overlap: OwnerOverlap::since(clock.now(), overlap),
            clock,
            revision,
            valid_until: AtomicU64::new(until.0),
            reset_deadline: AtomicU64::new(0),
            end_reason: Mutex::new(None),
            watchdog: OnceLock::new(),
            is_long_expired: AtomicBool::new(false),
            keeps_sessions: Arc::default(),
            submit_barrier: SubmitBarrier::default(),
        }
    }

    /// Waits for callers that are still submitting changes for one commit. This blocks the renewal too, so it is short.
    pub(super) fn wait_for_submitters(&self) {
        self.submit_barrier.wait(Duration::from_millis(10));
    }

    /// Whether a fenced byte may be sent now.
    pub(super) fn owned(&self) -> bool {
        boot_now().0 < self.valid_until.load(Ordering::Acquire)
    }

    /// The value for the key `marker` that says how long this gate or an earlier owner may still send writes. After the
    /// term's end it covers only earlier owners.
    pub(super) fn lease_to_record(&self) -> Duration {
        match self.end_reason() {
            None => self.overlap.to_record(self.lease.ttl, self.clock.now()),
            Some(_) => self.overlap.left(self.clock.now()),
        }
    }

    /// Why the term has ended. `None` while it lasts.
    pub(super) fn end_reason(&self) -> Option<String> {
        self.end_reason.lock().clone()
    }

    /// Records that another gate has retired this one (declared it dead). The other gates then wait until this gate's
    /// validity has expired, so its connections may stay open until then. Call this before [`OwnerTerm::end`].
    pub(super) fn record_retirement(&self) {
        let until = self.valid_until.load(Ordering::Acquire);
        self.reset_deadline.store(until, Ordering::Release);
    }

    /// By when the connections to the store must be reset, once the term has ended.
    pub(super) fn reset_deadline(&self) -> Moment {
        Moment(self.reset_deadline.load(Ordering::Acquire))
    }

    /// Ends the term for ever. If it has already ended, the first reason stays.
    pub(super) fn end(&self, reason: &str) {
        let mut end_reason = self.end_reason.lock();
        end_reason.get_or_insert_with(|| reason.to_owned());
        self.revoke_validity();
    }

    /// Installs the watchdog. Call this once, before the first request of this term.
    pub(super) fn set_watchdog(&self, watchdog: Box<dyn ValidityWatchdog>) {
        let _no_change = self.end_reason.lock();
        let watchdog = self.watchdog.get_or_init(|| watchdog);
        if let until @ 1.. = self.valid_until.load(Ordering::Acquire) {
            watchdog.allow(Moment(until));
        }
    }

    /// Awaits `renewing`, and returns the reason why it has ended. If a graceful stop has ended the term first, this
    /// never returns. That stop deletes the key that renewals check, so `renewing` fails. Returning then would cancel
    /// the stop before etcd has answered.
    pub(super) async fn until_lost(&self, renewing: impl Future<Output = String>) -> String {
        let reason = renewing.await;
        if self.end_reason().is_some() {
            std::future::pending::<()>().await;
        }
        reason
    }

    fn publish(&self, until: Moment) {
        // Hold the mutex during the atomic store, so that no validity is published after the term's end.
        let end_reason = self.end_reason.lock();
        if end_reason.is_none() {
            if let Some(watchdog) = self.watchdog.get() {
                watchdog.allow(until);
            }
            self.valid_until.store(until.0, Ordering::Release);
        }
    }

    fn expire(&self) {
        let _no_change = self.end_reason.lock();
        self.revoke_validity();
    }

    /// Forbids fenced bytes. The caller must hold the mutex `end_reason`.
    fn revoke_validity(&self) {
        self.valid_until.store(0, Ordering::Release);
        if let Some(watchdog) = self.watchdog.get() {
            watchdog.stop();
        }
    }
}

/// Publishes the term's validity, and reports when it expires or is regained.
pub(super) struct ValidityMonitor<'t> {
    pub(super) term: &'t OwnerTerm,
    pub(super) validity: LeaseValidity,
    pub(super) notify: &'t dyn Fn(ValidityChange),
}

impl ValidityMonitor<'_> {
    fn check(&mut self) {
        if let Some(change) = self.validity.check_expiry(boot_now()) {
            self.term.expire();
            (self.notify)(change);
        }
    }

    pub(super) fn renewed(&mut self, sent_at: Moment, ttl: Duration) {
        // Check first. Otherwise the renewal would hide an expiry that has already happened.
        self.check();
        let now = boot_now();
        let change = self.validity.renewed(sent_at, ttl, now);
        if self.validity.holds(now) {
            self.term.publish(self.validity.until());
        }
        if let Some(change) = change {
            (self.notify)(change);
        }
    }

    /// Awaits `work`, and reports at once if the validity expires meanwhile. It checks at short intervals and not with
    /// one timer, because the runtime's clock stops while the machine is suspended.
    pub(super) async fn while_checking<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            // Check before the first sleep too: on an overloaded machine, the work can finish first each time.
            self.check();
            let left = self.validity.until().since(boot_now());
            let slice = if left.is_zero() {
                CHECK_INTERVAL
            } else {
                left.min(CHECK_INTERVAL)
            };
            tokio::select! {
                biased;
                out = &mut work => return out,
                () = tokio::time::sleep(slice) => {}
            }
        }
    }
}

/// Renews the lease of a term.
pub(super) struct LeaseRenewer<'t> {
    pub(super) cluster: &'t EtcdCluster,
    pub(super) term: &'t OwnerTerm,
    /// Set if the term ends because its renewals come too late.
    pub(super) renewals_were_late: &'t Cell<bool>,
}

/// Why a renewal failed.
pub(super) enum RenewalError {
    /// The term has ended, for this reason.
    Over(String),
    /// Another attempt may succeed.
    Failure(EtcdError),
}

impl LeaseRenewer<'_> {
    /// Renews the lease until the term ends, and returns the reason.
    pub(super) async fn run(&self, validity: LeaseValidity, notify: &dyn Fn(ValidityChange)) -> String {
        let mut monitor = ValidityMonitor {
            term: self.term,
            validity,
            notify,
        };
        let owner_ttl = self.cluster.settings.owner_ttl;
        let mut pause = self.cluster.settings.renewal_pauses();
        let mut cursor = MemberCursor::new(self.cluster);
        let mut wait = owner_ttl / 3;
        let mut chances = LATE_RENEWALS_MAX;
        loop {
            monitor.while_checking(tokio::time::sleep(wait)).await;
            let is_long_expired = boot_now().since(monitor.validity.until()) > owner_ttl / 2;
            self.term
                .is_long_expired
                .store(is_long_expired, Ordering::Relaxed);
            cursor.follow_preferred();
            let at = cursor.at();
            let renewal = async {
                // A renewal without a response may still arrive and keep the lease alive. Then no gate could admit
                // writes. So, long after the expiry, send a renewal only to a member that has answered a read.
                if is_long_expired {
                    let answered = self.still_owner(at, DEADLINE).await;
                    let is_silent =
                        matches!(&answered, Err(RenewalError::Failure(why)) if why.is_unanswered());
                    chances -= u8::from(!is_silent);
                    answered?;
                }
                let sent_at = boot_now();
                self.renew(at).await.map(|()| sent_at)
            };
            match monitor.while_checking(renewal).await {
                Ok(sent_at) => {
                    let ttl = self.term.lease.ttl;
                    monitor.renewed(sent_at, ttl);
                    cursor.prefer_current();
                    pause.reset();
                    chances = LATE_RENEWALS_MAX;
                    self.term.is_long_expired.store(false, Ordering::Relaxed);
                    wait = (owner_ttl.min(ttl) / 3).saturating_sub(boot_now().since(sent_at));
                }
                Err(RenewalError::Over(reason)) => return reason,
                Err(RenewalError::Failure(failure)) if chances == 0 => {
                    self.renewals_were_late.set(true);
                    return format!("its lease could not be renewed in time: {failure}");
                }
                Err(RenewalError::Failure(failure)) => {
                    tracing::debug!(%failure, "the lease was not renewed; the next member is asked");
                    cursor.skip();
                    wait = pause.next();
                    if boot_now() > monitor.validity.until() {
                        self.cluster.record_unreachable(&failure);
                    }
                }
            }
        }
    }

    /// Renews the lease at one member, and verifies that this gate is still the owner.
    async fn renew(&self, at: usize) -> Result<(), RenewalError> {
        let (renewed, caught_up) = tokio::try_join!(
            async { Ok(keep_alive(self.cluster, at, self.term.lease.id, self.deadline()).await) },
            async {
                match self.cluster.catch_up_at(at, self.deadline()).await {
                    Err(silent) if silent.is_unanswered() => Err(RenewalError::Failure(silent)),
                    answered => Ok(answered),
                }
            }
        )?;
        let renewed = match renewed {
            Err(failure) if failure != EtcdError::LeaseGone => return Err(RenewalError::Failure(failure)),
            renewed => renewed,
        };
        // The member's response about the lease counts only if this read shows that it is not a restored copy or
        // another cluster.
        self.still_owner(at, self.deadline()).await?;
        caught_up.map_err(RenewalError::Failure)?;
        renewed.map_err(|_gone| RenewalError::Over("the lease has run out or was revoked".to_owned()))
    }

    /// Checks at one member that the owner's key still belongs to this term.
    async fn still_owner(&self, at: usize, deadline: Duration) -> Result<(), RenewalError> {
        // No transaction here, because some versions of etcd refuse all transactions while the database is full.
        let response = self
            .cluster
            .request_at(at, deadline, async |mut client| {
                client.get(self.cluster.keys.owner(), None).await
            })
            .await
            .map_err(|failure| match failure {
                // The only endpoint is a restored copy or another cluster, and there is no other member to try.
                EtcdError::ForeignHistory(why) if self.cluster.members_in_order().count() == 1 => {
                    RenewalError::Over(EtcdError::ForeignHistory(why).to_string())
                }
                failure => RenewalError::Failure(failure),
            })?;
        self.cluster.record_reachable(at);
        let made = response.kvs().first().map(etcd_client::KeyValue::create_revision);
        match made {
            Some(revision) if Revision(revision) == self.term.revision => Ok(()),
            Some(_) => Err(RenewalError::Over("another gate owns the marks".to_owned())),
            None => Err(RenewalError::Over(
                "the owner's key is gone: its lease has run out, or somebody deleted it".to_owned(),
            )),
        }
    }

    fn deadline(&self) -> Duration {
        self.cluster.settings.renewal_deadline()
    }
}

/// The longest time until the gate notices that the validity has expired while the machine was suspended.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Long after the expiry, the gate ends its term after this many renewals that fail although etcd answers.
const LATE_RENEWALS_MAX: u8 = 3;

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;
    use std::time::Duration;

    use super::{GrantedLease, OwnerTerm, ValidityMonitor};
    use crate::base::Moment;
    use crate::decide::owner::{LeaseValidity, Revision, ValidityChange};

    /// On an overloaded machine, each request to etcd has timed out by the time that the thread runs again.
    #[tokio::test]
    async fn an_expiry_is_told_although_the_work_always_ends_first() {
        let ttl = Duration::from_millis(1);
        let validity = LeaseValidity::granted(Moment(0), ttl);
        let lease = GrantedLease { id: 1, ttl };
        let term = OwnerTerm::new("gate".into(), lease, Revision(1), validity.until(), ttl);
        let to_ledger_error = RefCell::new(Vec::new());
        let mut monitor = ValidityMonitor {
            term: &term,
            validity,
            notify: &|change| to_ledger_error.borrow_mut().push(change),
        };
        for _ in 0..3 {
            monitor.while_checking(ready(())).await;
        }
        assert_eq!(*to_ledger_error.borrow(), [ValidityChange::Lapsed]);
    }
}
