//! A lock in etcd, for `fencegate hold`: a queue of keys below `NAME/`, one for each client, which vanish with their
//! leases. The oldest key holds the lock, and its `create_revision` is the lock's fencing token. `etcdctl lock NAME` and
//! the mutex of etcd's Go library use the same queue.
//!
//! The transaction that creates the key also reads the token. Revisions belong to the whole cluster and only grow,
//! and the queue is in their order. So a later holder has a higher token.
//!
//! The client trusts a lease only in the Raft term in which it was granted. A leader that was replaced during a pause
//! answers keep-alives that its successor never sees, and may revoke all leases that have expired in its own view.
//! So after an election the client moves its key to a new lease, which the old leader doesn't know. `etcdctl lock`
//! doesn't move its key, so it can lose its lock in this way.

mod barrier;
mod cluster;
mod election;
mod errors;
mod observer;
mod risks;
mod single_key;
mod unused_variables;
mod url_error;

use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{
    Compare, CompareOp, GetOptions, KeyValue, PutOptions, SortOrder, SortTarget, Txn, TxnOp, WatchOptions,
};
use tokio::time::{sleep, timeout};

use self::cluster::EtcdLockCluster;
pub(super) use self::url_error::EtcdUrlError;
use super::barrier::BarrierLock;
use super::holder::{HolderSince, LockHolder, own_key_value};
use super::naming::NamingRule;
use super::wait_reason::{AcquireProgress, WaitReason};
use super::{Grant, LockClient, LockError, LockToken, OBSERVER_TTL, ServiceDescriptor, random_id};
use crate::base::backoff::Backoff;
use crate::base::clock::boot_now;
use crate::base::{Moment, TokenFormat};
use crate::endpoint::lock_url::{LockUrl, LockUrlForm};

pub(super) const SERVICE: ServiceDescriptor = ServiceDescriptor {
    schemes: &["etcd", "etcds"],
    port: 2379,
    form: LockUrlForm::Name,
    naming: NamingRule::KeyPrefix,
    example: "etcd://HOST:PORT/NAME",
    password_hint: "ETCDCTL_USER, as name:password",
    open: |url, ttl, _| Ok(Box::new(EtcdLock::new(url, ttl)?)),
    open_lease: None,
    observe: |url| {
        Ok(Box::new(observer::EtcdObserver::new(EtcdLockCluster::new(
            url,
            OBSERVER_TTL,
        )?)))
    },
    format: TokenFormat::Integer,
    follow: Some(|url, identity| Ok(Box::new(election::EtcdElection::new(url, identity)?))),
    open_barrier: Some(|url, parties, ttl| {
        let mut client = EtcdLock::new(url, ttl)?;
        // The count keeps this barrier apart from those with the same name and another number of parties.
        client.prefix = format!("{}{parties}/", client.prefix);
        Ok(Box::new(BarrierLock::new(client, parties)))
    }),
};

/// A lock in etcd.
struct EtcdLock {
    cluster: EtcdLockCluster,
    /// The prefix of the queue's keys, `NAME/`.
    prefix: String,
    ttl: Duration,
    /// The leases to which this client's key may be attached. Each is added before it is requested, because a dropped
    /// call may still have created it.
    leases: Vec<EtcdLease>,
    /// The ids of the leases that still have to be revoked, and whether each is known to exist. None is used again.
    to_revoke: Vec<(i64, bool)>,
    /// This client's entry in the queue.
    entry: Option<QueueKey>,
}

/// A client's key in the queue, which vanishes with its lease.
#[derive(Clone, Debug)]
struct QueueKey {
    lease: EtcdLease,
    key: String,
    /// The key's `create_revision`, which is the lock's token once the key is the oldest.
    token: i64,
}

/// A lease that this client has requested.
#[derive(Clone, Copy, Debug)]
struct EtcdLease {
    id: i64,
    /// The Raft term before the client requested the lease.
    term: u64,
    /// The lease lasts for its whole ttl from this moment.
    sent_at: Moment,
}

impl EtcdLock {
    fn new(url: &LockUrl, ttl: Duration) -> Result<EtcdLock, EtcdUrlError> {
        Ok(EtcdLock {
            cluster: EtcdLockCluster::new(url, ttl)?,
            prefix: format!("{}/", url.name),
            ttl,
            leases: Vec::new(),
            to_revoke: Vec::new(),
            entry: None,
        })
    }

    /// Returns this client's entry in the queue. Creates it if there is none, and renews its lease if that is due.
    async fn ensure_entry(&mut self) -> Result<QueueKey, LockError> {
        loop {
            if self.entry.is_none() {
                self.entry = Some(self.create_entry().await?);
            }
            if let Some(entry) = self.renewed_entry().await? {
                return Ok(entry);
            }
        }
    }

    /// Returns the entry, with enough of its lease left to begin a job. `None` if the entry is gone.
    async fn renewed_entry(&mut self) -> Result<Option<QueueKey>, LockError> {
        if self.until_renewal().is_zero() {
            match self.renew().await {
                Err(LockError::Lost(_)) => self.forget(),
                renewed => drop(renewed?),
            }
        }
        Ok(self.entry.clone())
    }

    /// The time until a waiting client has to renew the lease of its entry.
    fn until_renewal(&self) -> Duration {
        let age = self
            .entry
            .as_ref()
            .map(|entry| boot_now().since(entry.lease.sent_at));
        (self.ttl / 4).saturating_sub(age.unwrap_or_default())
    }

    async fn create_entry(&mut self) -> Result<QueueKey, LockError> {
        let lease = match self.leases.first() {
            Some(lease) => *lease,
            None => self.register_lease(self.cluster.term(&self.prefix).await?),
        };
        let key = format!("{}{:x}", self.prefix, lease.id);
        let is_new = Compare::create_revision(&*key, CompareOp::Equal, 0);
        let own = self.put(&key, own_key_value().as_bytes(), lease, is_new).await?;
        let own = own.ok_or_else(|| {
            LockError::Unavailable("etcd does not show the key that it has just made".into())
        })?;
        Ok(QueueKey {
            lease,
            key,
            token: own.create_revision(),
        })
    }

    /// Attaches the key to a new lease, if the key is unchanged since it was `seen` in this term. Its token stays.
    async fn move_key(&mut self, key: &str, seen: &KeyValue, term: u64) -> Result<EtcdLease, LockError> {
        let lease = self.register_lease(term);
        // The comparison keeps a late request from moving the key back to an older lease.
        let is_unchanged = Compare::mod_revision(key, CompareOp::Equal, seen.mod_revision());
        match self.put(key, seen.value(), lease, is_unchanged).await {
            Ok(Some(own)) if own.lease() == lease.id => {
                self.leases = vec![lease];
                Ok(lease)
            }
            Ok(_) | Err(LockError::Lost(_)) => Err(LockError::Unavailable(
                "the key has got no new lease after an election".into(),
            )),
            Err(error) => Err(error),
        }
    }

    fn register_lease(&mut self, term: u64) -> EtcdLease {
        let id = i64::from_str_radix(&random_id()[..15], 16).expect("15 hex digits fit") | 1;
        let sent_at = boot_now();
        self.leases.push(EtcdLease { id, term, sent_at });
        EtcdLease { id, term, sent_at }
    }

    /// Creates the lease, writes the key with it if `when` is true, and reads the key. If the response is lost and the
    /// client retries, the read finds the key that the first attempt has written.
    async fn put(
        &self,
        key: &str,
        value: &[u8],
        lease: EtcdLease,
        when: Compare,
    ) -> Result<Option<KeyValue>, LockError> {
        self.cluster.grant(lease.id, self.ttl).await?;
        let txn = Txn::new()
            .when([when])
            .and_then([
                TxnOp::put(key, value, Some(PutOptions::new().with_lease(lease.id))),
                TxnOp::get(key, None),
            ])
            .or_else([TxnOp::get(key, None)]);
        let (_, [mut own]) = self.cluster.transact(txn).await?;
        Ok(own.pop())
    }

    /// Forgets an entry that is gone. The next entry gets a new lease, and so another key.
    fn forget(&mut self) {
        self.leases = Vec::new();
        self.entry = None;
    }

    async fn revoke(&self, lease: i64, is_known_to_exist: bool) -> Result<(), LockError> {
        match self.cluster.revoke(lease).await {
            Err(LockError::Lost(_)) if !is_known_to_exist => {
                // The request that creates the lease may still be on its way.
                sleep(WATCH_RETRY_PAUSE).await;
                self.cluster.revoke(lease).await.ok();
                Ok(())
            }
            Err(LockError::Lost(_)) => Ok(()),
            revoked => revoked,
        }
    }

    /// Waits until the key has changed after this revision, or until this client's lease has to be renewed.
    async fn wait_for(&self, key: &[u8], options: WatchOptions, revision: i64) {
        let options = options.with_start_revision(revision + 1);
        let change = async {
            if let Ok(mut watch) = self.cluster.watch(key, options).await {
                // The first response only says that the watch has begun.
                while let Ok(Some(response)) = watch.message().await
                    && !response.canceled()
                {
                    if !response.events().is_empty() {
                        return;
                    }
                }
            }
            sleep(Backoff::jittered(WATCH_RETRY_PAUSE)).await;
        };
        // On a slow network, the renewal can be due again as soon as it has ended.
        let _or_it_is_time_to_renew = timeout(self.until_renewal().max(self.ttl / 20), change).await;
    }
}

#[async_trait(?Send)]
impl LockClient for EtcdLock {
    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        loop {
            let entry = self.ensure_entry().await?;
            let next_older = GetOptions::new()
                .with_prefix()
                .with_sort(SortTarget::Create, SortOrder::Descend)
                .with_max_create_revision(entry.token - 1)
                .with_limit(1);
            let gets = [
                TxnOp::get(&*entry.key, None),
                TxnOp::get(&*self.prefix, Some(next_older)),
            ];
            let (revision, [own, older]) = self.cluster.read(gets).await?;
            progress.record(WaitReason::NoResponse);
            if created(&own) != Some(entry.token) {
                // The lease has expired, and etcd has deleted the key.
                self.forget();
            } else if let Some(older) = older.first() {
                if !wait {
                    self.release().await?;
                    return Ok(None);
                }
                progress.record(WaitReason::Holder);
                self.wait_for(older.key(), WatchOptions::new(), revision).await;
            } else if let Some(entry) = self.renewed_entry().await? {
                return Ok(Some(Grant::of(entry.token.unsigned_abs(), entry.lease.sent_at)));
            }
        }
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        let Some(mut entry) = self.entry.clone() else {
            return Err(LockError::Lost("there is no lease to renew".into()));
        };
        let renewal = self.cluster.renew(entry.lease.id, &entry.key).await?;
        let Some(own) = renewal.key.filter(|own| own.create_revision() == entry.token) else {
            return Err(LockError::Lost(format!("the key {} is gone", entry.key)));
        };
        if renewal.term != entry.lease.term || own.lease() != entry.lease.id {
            entry.lease = self.move_key(&entry.key, &own, renewal.term).await?;
        } else if renewal.is_extended {
            // Any later leader is elected after the read was sent, and restarts the ttl of all leases.
            entry.lease.sent_at = renewal.sent_at;
        } else {
            return Err(LockError::Unavailable(
                "etcd's leader has not renewed the lease".into(),
            ));
        }
        Ok(self.entry.insert(entry).lease.sent_at)
    }

    async fn release(&mut self) -> Result<(), LockError> {
        let is_known_to_exist = self.entry.take().is_some();
        self.to_revoke
            .extend(self.leases.drain(..).map(|lease| (lease.id, is_known_to_exist)));
        while let Some(&(lease, is_known_to_exist)) = self.to_revoke.last() {
            self.revoke(lease, is_known_to_exist).await?;
            self.to_revoke.pop();
        }
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        let (_, [first]) = self.cluster.read([oldest(&self.prefix)]).await?;
        Ok(created(&first).map(|token| LockToken::of(token.unsigned_abs())))
    }

    async fn describe_holder(&mut self) -> Result<Option<LockHolder>, LockError> {
        let (_, [first]) = self.cluster.read([oldest(&self.prefix)]).await?;
        Ok(first.first().map(|key| {
            let token = LockToken::of(key.create_revision().unsigned_abs());
            LockHolder::from_key_value(Some(token), key.value(), HolderSince::Enqueued)
        }))
    }
}

/// The operation that reads the oldest key below `prefix`, which is the holder's.
fn oldest(prefix: &str) -> TxnOp {
    let oldest = GetOptions::new()
        .with_prefix()
        .with_sort(SortTarget::Create, SortOrder::Ascend)
        .with_limit(1);
    TxnOp::get(prefix, Some(oldest))
}

/// The `create_revision` of the first key.
fn created(found: &[KeyValue]) -> Option<i64> {
    found.first().map(KeyValue::create_revision)
}

/// The pause after a watch that broke.
const WATCH_RETRY_PAUSE: Duration = Duration::from_millis(300);
