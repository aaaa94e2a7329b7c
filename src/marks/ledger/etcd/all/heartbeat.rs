//! The heartbeat of a gate with `store.active: all`, where several gates admit writes at once. It keeps the gate's
//! registration in etcd valid, renews the lease that shows the other gates that it is alive, and watches their keys.
//!
//! Only the periodic *listing* matters for safety. That is a request through etcd's Raft log, followed by a read of all
//! watched keys and of this gate's key `turn:ID`. The other gates delete that key to *retire* a gate that they take for
//! dead. If `turn:ID` exists, the gate may send writes for `owner_ttl`, counted from before both requests. The lease on
//! `all:alive/ID` and the watch only speed things up. If the watch misses an event, the next listing shows the change.

use std::pin::Pin;
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, EventType, GetOptions, GetResponse, KeyValue, PutOptions, Txn, TxnOp,
    WatchOptions, WatchResponse, WatchStream,
};
use tokio::time::{Instant, sleep, sleep_until};

use super::registering::grant_alive_lease;
use super::registration::Registration;
use super::sequencer::RETIRED;
use super::values::{ALIVE, EMPTY, FLOORS, TURN, WATCHED};
use crate::base::Moment;
use crate::base::backoff::Backoff;
use crate::base::clock::boot_now;
use crate::decide::owner::{LeaseValidity, ValidityChange};
use crate::marks::ledger::etcd::cluster::EtcdResponse;
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::leases::keep_alive;
use crate::marks::ledger::etcd::member_choice::MemberCursor;
use crate::marks::ledger::etcd::term::{GrantedLease, RenewalError, ValidityMonitor};

/// Runs until the registration has ended, and returns the reason.
pub(super) async fn run(
    registration: &Registration,
    validity: LeaseValidity,
    notify: &dyn Fn(ValidityChange),
) -> String {
    let mut monitor = ValidityMonitor {
        term: &registration.term,
        validity,
        notify,
    };
    let mut heartbeat = GateHeartbeat {
        registration,
        lease: registration.term.lease,
        cursor: MemberCursor::new(&registration.cluster),
        pause: registration.cluster.settings.renewal_pauses(),
        streams: None,
        next_listing: Instant::now(),
    };
    loop {
        match monitor.while_checking(heartbeat.step()).await {
            Ok(Some(sent_at)) => monitor.renewed(sent_at, registration.cluster.settings.owner_ttl),
            Ok(None) => {}
            Err(RenewalError::Over(reason)) => return reason,
            Err(RenewalError::Failure(failure)) => {
                tracing::debug!(%failure, "the next member of etcd is asked for news");
                #[cfg(fence_mistakes)]
                if crate::mistakes::makes("no-renewal") {
                    monitor.renewed(boot_now(), registration.cluster.settings.owner_ttl);
                }
                if boot_now() > monitor.validity.until() {
                    registration.cluster.record_unreachable(&failure);
                }
                monitor.while_checking(heartbeat.switch_member()).await;
            }
        }
    }
}

struct GateHeartbeat<'m> {
    registration: &'m Registration,
    lease: GrantedLease,
    cursor: MemberCursor<'m>,
    pause: Backoff,
    streams: Option<(WatchStream, KeepAliveLoop<'m>)>,
    next_listing: Instant,
}

/// Renews the lease until a renewal fails. It runs beside the watch, so that a slow renewal delays no event.
type KeepAliveLoop<'m> = Pin<Box<dyn Future<Output = EtcdError> + 'm>>;

impl<'m> GateHeartbeat<'m> {
    /// Does the next step that is due. After a listing, returns the moment just before the listing was sent.
    async fn step(&mut self) -> Result<Option<Moment>, RenewalError> {
        if self.cursor.follow_preferred() {
            self.streams = None;
            self.next_listing = Instant::now();
        }
        if self.next_listing <= Instant::now() {
            return self.list().await.map(Some);
        }
        if !self
            .registration
            .roster
            .borrow()
            .alive
            .contains(&self.registration.id)
        {
            self.replace_lease().await.map_err(RenewalError::Failure)?;
            return Ok(None);
        }
        let Some((events, keep_alive_loop)) = &mut self.streams else {
            self.connect().await.map_err(RenewalError::Failure)?;
            return Ok(None);
        };
        tokio::select! {
            biased;
            failure = keep_alive_loop => return Err(RenewalError::Failure(failure)),
            () = sleep_until(self.next_listing) => self.pause.reset(),
            () = self.cursor.preferred_changed() => {}
            events = events.message() => match events {
                Ok(Some(events)) if !events.canceled() => self.apply_events(&events)?,
                Ok(_) => return Err(RenewalError::Failure(EtcdError::Unreachable("the watch has ended".to_owned()))),
                Err(error) => return Err(RenewalError::Failure(EtcdError::of(&error))),
            },
        }
        Ok(None)
    }

    async fn list(&mut self) -> Result<Moment, RenewalError> {
        let registration = self.registration;
        let cluster = &self.registration.cluster;
        let keys = &self.registration.cluster.keys;
        let sent_at = boot_now();
        let deadline = cluster.settings.renewal_deadline();
        cluster
            .catch_up_at(self.cursor.at(), deadline)
            .await
            .map_err(RenewalError::Failure)?;
        let (response, turn, floors) = tokio::try_join!(
            self.read(keys.at(WATCHED), GetOptions::new().with_prefix()),
            self.read(keys.of_gate(TURN, registration.id), GetOptions::new()),
            self.read(keys.floors(), GetOptions::new().with_keys_only())
        )?;
        self.cursor.prefer_current();
        cluster.record_reachable(self.cursor.at());
        if turn.kvs().is_empty() {
            registration.term.record_retirement();
            return Err(RenewalError::Over(RETIRED.to_owned()));
        }
        // The key of the floors (the lowest valid tokens where marks were deleted) may have been read just before an
        // operator changed a floor. If the listing includes that change, the watch skips it. So the revision of the
        // change must count here.
        let reset = response
            .kvs()
            .iter()
            .filter(|kv| keys.strip_folder(FLOORS, kv.key()).is_some());
        let written = reset.chain(floors.kvs()).map(KeyValue::mod_revision);
        registration
            .listed_floors_revision
            .set(written.max().unwrap_or(0));
        let revision = response.origin().map_err(RenewalError::Failure)?.revision;
        let is_first = registration.roster.borrow().listed_at == 0;
        let listed = registration
            .roster
            .borrow_mut()
            .apply_listing(keys, response.kvs(), revision);
        listed.map_err(|error| RenewalError::Over(error.to_string()))?;
        registration
            .needs_recheck
            .set(registration.needs_recheck.get() || is_first);
        registration.wake_writer.notify_one();
        self.next_listing = Instant::now() + (cluster.settings.owner_ttl / 3).min(LISTING_PAUSE_MAX);
        Ok(sent_at)
    }

    /// Reads without a transaction, because some versions of etcd refuse all transactions while the database is full.
    async fn read(&self, key: String, options: GetOptions) -> Result<GetResponse, RenewalError> {
        let cluster = &self.registration.cluster;
        let read = async |client: Client| {
            let mut client = client.kv_client().max_decoding_message_size(RESPONSE_BYTES_MAX);
            client.get(key.clone(), Some(options.clone())).await
        };
        let request = cluster.request_at(self.cursor.at(), cluster.settings.renewal_deadline(), read);
        Box::pin(request).await.map_err(RenewalError::Failure)
    }

    /// Starts the watch after the revision of the latest listing, and starts the renewals of the lease.
    async fn connect(&mut self) -> Result<(), EtcdError> {
        let cluster = &self.registration.cluster;
        let from = self.registration.roster.borrow().listed_at + 1;
        let open = async |client: Client| {
            let options = WatchOptions::new().with_prefix().with_start_revision(from);
            let mut watcher = client
                .watch_client()
                .max_decoding_message_size(RESPONSE_BYTES_MAX);
            watcher.watch(cluster.keys.at(WATCHED), Some(options)).await
        };
        // Renew first. Otherwise a watch that always fails at once would let the lease expire.
        renew_alive_lease(self.registration, self.cursor.at(), self.lease).await?;
        self.streams = Some((
            cluster
                .request_unchecked(self.cursor.at(), deadline(self.lease), open)
                .await?,
            self.keep_alive_loop(),
        ));
        Ok(())
    }

    fn keep_alive_loop(&self) -> KeepAliveLoop<'m> {
        let registration = self.registration;
        let at = self.cursor.at();
        let lease = self.lease;
        let mut sent_at = Instant::now();
        Box::pin(async move {
            loop {
                sleep_until(sent_at + lease.ttl / RENEWALS_PER_LEASE).await;
                sent_at = Instant::now();
                if let Err(failure) = renew_alive_lease(registration, at, lease).await {
                    return failure;
                }
            }
        })
    }

    fn apply_events(&mut self, events: &WatchResponse) -> Result<(), RenewalError> {
        let registration = self.registration;
        let keys = &self.registration.cluster.keys;
        let mut roster = registration.roster.borrow_mut();
        for event in events.events() {
            let Some(kv) = event.kv().filter(|kv| kv.mod_revision() > roster.listed_at) else {
                continue;
            };
            match event.event_type() {
                EventType::Put if keys.strip_folder(FLOORS, kv.key()).is_some() => {
                    registration.listed_floors_revision.set(kv.mod_revision())
                }
                EventType::Put => roster
                    .put(keys, kv)
                    .map_err(|error| RenewalError::Over(error.to_string()))?,
                EventType::Delete => roster.delete(keys, kv.key()),
            }
        }
        registration.wake_writer.notify_one();
        if roster.has_ended(registration.id) || !roster.gates.contains_key(&registration.id) {
            self.next_listing = Instant::now();
        }
        Ok(())
    }

    /// Replaces a lease that has expired, unless the other gates have already retired this gate.
    async fn replace_lease(&mut self) -> Result<(), EtcdError> {
        let cluster = &self.registration.cluster;
        let keys = &self.registration.cluster.keys;
        let me = self.registration.id;
        self.lease = grant_alive_lease(cluster).await?;
        let leased = PutOptions::new().with_lease(self.lease.id);
        let is_member = Txn::new().when([Compare::create_revision(
            keys.of_gate(TURN, me),
            CompareOp::Greater,
            0,
        )]);
        let alive = TxnOp::put(keys.of_gate(ALIVE, me), EMPTY, Some(leased));
        cluster.transact(&is_member.and_then([alive])).await?;
        self.streams = None;
        self.next_listing = Instant::now();
        Ok(())
    }

    /// Switches to the next member of etcd after a failure.
    async fn switch_member(&mut self) {
        self.cursor.skip();
        self.streams = None;
        self.next_listing = Instant::now();
        sleep(self.pause.next()).await;
    }
}

/// Renews the lease on `all:alive/ID` once.
async fn renew_alive_lease(
    registration: &Registration,
    at: usize,
    lease: GrantedLease,
) -> Result<(), EtcdError> {
    keep_alive(&registration.cluster, at, lease.id, deadline(lease)).await?;
    registration
        .renewal_gaps
        .update(|contact| contact.renewed(boot_now()));
    Ok(())
}

/// The timeout of one renewal. It is short enough to try another member of etcd before the lease expires.
fn deadline(lease: GrantedLease) -> Duration {
    lease.ttl / RENEWALS_PER_LEASE
}

/// How often the lease is renewed within its time to live.
const RENEWALS_PER_LEASE: u32 = 4;
const LISTING_PAUSE_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;
