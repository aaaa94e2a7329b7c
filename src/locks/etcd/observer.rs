//! The read-only client with which a gate watches who holds the locks in etcd. It lists all keys below a prefix once,
//! and then follows them with one watch. A lock is a queue of keys below `NAME/`, whose oldest key is the holder's. If
//! that queue is empty, the [single key](single_key) `NAME` can be the lock.

use std::collections::HashMap;

use etcd_client::{
    EventType, GetOptions, KeyValue, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse, WatchOptions,
    WatchResponse, WatchStream,
};
use tokio::time::{sleep, timeout};

use super::super::observer::{LockChanges, LockObserver, LockState, QUIET_MAX};
use super::super::{BoxFuture, LockError, LockToken};
use super::cluster::EtcdLockCluster;
use super::{WATCH_RETRY_PAUSE, created, oldest, single_key};
use crate::base::Token;
use crate::base::backoff::Backoff;
use crate::clients::warnings::warn;

pub(super) struct EtcdObserver {
    etcd: EtcdLockCluster,
    /// The queue of each lock: the token and the last part of the name of each key. The holder's key is the first.
    queues: HashMap<String, Vec<(i64, Box<str>)>>,
    /// For each key with a lease, its state if it is read as a single-key lock.
    leased: HashMap<String, LockState>,
    /// The only lock that matters, if [`LockObserver::limit_to`] was called. The prefix then covers only its queue.
    only_lock: Option<String>,
    /// The watch also covers the single key of `only_lock`, which lies outside the prefix.
    watches_lock_key: bool,
    /// The revision of `queues` and `leased`; `None` if they have to be listed.
    revision: Option<i64>,
    /// The watch, and the id of its connection.
    watch: Option<(WatchStream, u64)>,
}

impl LockObserver for EtcdObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> BoxFuture<'a, Vec<LockState>> {
        Box::pin(async {
            let txn = Txn::new().and_then(
                locks
                    .iter()
                    .map(|lock| oldest(&format!("{lock}/")))
                    .collect::<Vec<_>>(),
            );
            let response = self.etcd.txn(&txn).await?;
            let states = response
                .op_responses()
                .into_iter()
                .map(|response| match response {
                    TxnOpResponse::Get(get) => LockState::of(created(get.kvs()).map(token_of), true),
                    _ => LockState::Unclear,
                });
            let mut states: Vec<_> = states.collect();
            self.add_single_keys(locks, &mut states).await?;
            Ok(states)
        })
    }

    fn limit_to(&mut self, lock: &str) {
        self.only_lock = Some(lock.to_owned());
    }

    /// The present revision, as an upper bound for all tokens so far. With the setting `watch`, the gate raises a
    /// resource's token when a holder's key is deleted. That deletion uses up a revision, so the bound still holds.
    fn ceiling<'a>(&'a mut self, prefix: &'a str) -> BoxFuture<'a, Option<Token>> {
        Box::pin(async move {
            let (revision, [_]) = self.etcd.read([TxnOp::get(format!("{prefix}\0"), None)]).await?;
            Ok(Some(Token(revision.unsigned_abs().into())))
        })
    }

    /// etcd's default limit for a transaction is 128.
    fn batch_max(&self) -> usize {
        100
    }

    fn changes<'a>(
        &'a mut self,
        prefix: &'a str,
        _matters: &'a dyn Fn(&str) -> bool,
    ) -> BoxFuture<'a, LockChanges> {
        Box::pin(async {
            let Some(revision) = self.revision else {
                return self.list(prefix).await;
            };
            match self.next_watch_outcome(prefix, revision).await? {
                WatchOutcome::Response(response) => Ok(LockChanges::Some(self.apply(&response))),
                WatchOutcome::Nothing => Ok(LockChanges::Some(Vec::new())),
                WatchOutcome::Gap => {
                    self.revision = None;
                    self.watch = None;
                    sleep(Backoff::jittered(WATCH_RETRY_PAUSE)).await;
                    self.list(prefix).await
                }
            }
        })
    }
}

/// The result of waiting for the watch's next message.
enum WatchOutcome {
    Response(WatchResponse),
    Nothing,
    /// The history was compacted, or the cluster was restored from a backup.
    Gap,
}

impl EtcdObserver {
    pub(super) fn new(etcd: EtcdLockCluster) -> EtcdObserver {
        EtcdObserver {
            etcd,
            queues: HashMap::new(),
            leased: HashMap::new(),
            only_lock: None,
            watches_lock_key: false,
            revision: None,
            watch: None,
        }
    }

    /// Looks for single-key locks where the queue is empty, and updates their `states`. A holder that existed during
    /// both reads is found.
    async fn add_single_keys(&self, locks: &[String], states: &mut [LockState]) -> Result<(), LockError> {
        let all = locks.iter().map(String::as_str).zip(states);
        let (names, states): (Vec<_>, Vec<_>) = all
            .filter(|(name, state)| **state == LockState::Free(None) && !name.is_empty())
            .unzip();
        if names.is_empty() {
            return Ok(());
        }
        let keys = single_key::read(&self.etcd, &names).await?.unwrap_or_default();
        for (state, key) in states.into_iter().zip(keys) {
            let Some(key) = key else { continue };
            *state = single_key::state_of(&key);
            match state {
                LockState::Held(_) => {}
                LockState::Free(_) => warn(NO_LEASE),
                LockState::Unclear => warn(REWRITTEN),
            }
        }
        Ok(())
    }

    /// Reads all keys in pages, as they are at one revision.
    async fn list(&mut self, prefix: &str) -> Result<LockChanges, LockError> {
        self.queues.clear();
        self.leased.clear();
        let end = prefix_range_end(prefix);
        let mut after = prefix.as_bytes().to_vec();
        let mut revision = self.list_only_lock(prefix).await?;
        loop {
            after.push(0);
            let options = GetOptions::new()
                .with_range(&*end)
                .with_keys_only()
                .with_limit(PAGE_KEYS_MAX)
                .with_revision(revision);
            let page = self.etcd.get(&after, Some(options)).await?;
            if revision == 0 {
                revision = page.header().map_or(0, |header| header.revision());
            }
            for key in &self.with_leases(page.kvs(), revision).await? {
                self.enqueue(key);
                self.record_leased_key(key);
            }
            match page.kvs().last() {
                Some(last) if page.more() => after = last.key().to_vec(),
                _ => break,
            }
        }
        self.revision = Some(revision);
        let locks = self.queues.keys().chain(self.leased.keys());
        Ok(LockChanges::All(
            locks.map(|lock| (lock.clone(), self.state(lock))).collect(),
        ))
    }

    /// Reads the single key of `only_lock`, if this user may watch it together with the queue. Returns the revision of
    /// the read, or 0 if there was none.
    async fn list_only_lock(&mut self, prefix: &str) -> Result<i64, LockError> {
        let Some(lock) = self.only_lock.clone() else {
            return Ok(0);
        };
        let whole = GetOptions::new()
            .with_range(prefix_range_end(prefix))
            .with_count_only();
        let txn = Txn::new().and_then([TxnOp::get(&*lock, None), TxnOp::get(&*lock, Some(whole))]);
        let response = self.etcd.txn_if_allowed(&txn).await?;
        self.watches_lock_key = response.is_some();
        let Some(response) = response else { return Ok(0) };
        if let Some(TxnOpResponse::Get(own)) = response.op_responses().first() {
            own.kvs().iter().for_each(|key| self.record_leased_key(key));
        }
        Ok(response.header().map_or(0, |header| header.revision()))
    }

    /// Returns the page with the keys' leases. etcd 3.7 omits them from a keys-only list, unless it is sorted by value.
    async fn with_leases(&self, page: &[KeyValue], revision: i64) -> Result<Vec<KeyValue>, LockError> {
        let Some((first, last)) = page.first().zip(page.last()) else {
            return Ok(Vec::new());
        };
        if page.iter().any(|key| key.lease() != 0) {
            return Ok(page.to_vec());
        }
        let options = GetOptions::new()
            .with_range([last.key(), &[0]].concat())
            .with_keys_only()
            .with_sort(SortTarget::Value, SortOrder::Ascend)
            .with_revision(revision);
        Ok(self.etcd.get(first.key(), Some(options)).await?.take_kvs())
    }

    /// Waits for the watch's next message. A watch that broke is continued after `revision`.
    async fn next_watch_outcome(&mut self, prefix: &str, revision: i64) -> Result<WatchOutcome, LockError> {
        let mut quiet = None;
        if let Some((mut watch, connection)) = self.watch.take() {
            match timeout(QUIET_MAX, watch.message()).await {
                Ok(Ok(Some(response))) if response.canceled() => return Ok(WatchOutcome::Gap),
                Ok(Ok(Some(response))) => {
                    self.watch = Some((watch, connection));
                    return Ok(WatchOutcome::Response(response));
                }
                Ok(_broken) => sleep(Backoff::jittered(WATCH_RETRY_PAUSE)).await,
                Err(_quiet) => quiet = Some((watch, connection)),
            }
        }
        // A read shows that the watch's member still has a quorum, and renews the login for a new watch. A progress
        // request won't do: etcd doesn't answer it if nothing was written since the watch began.
        let (present, [_]) = self.etcd.read([TxnOp::get(format!("{prefix}\0"), None)]).await?;
        if present < revision {
            return Ok(WatchOutcome::Gap);
        }
        self.watch = quiet.filter(|(_, connection)| *connection == self.etcd.last_connection());
        if self.watch.is_none() {
            let options = WatchOptions::new().with_start_revision(revision + 1);
            let (start, options) = match self.only_lock.as_deref().filter(|_| self.watches_lock_key) {
                Some(lock) => (lock, options.with_range(prefix_range_end(prefix))),
                None => (prefix, options.with_prefix()),
            };
            let watch = self.etcd.watch(start.as_bytes(), options).await?;
            self.watch = Some((watch, self.etcd.last_connection()));
        }
        Ok(WatchOutcome::Nothing)
    }

    fn apply(&mut self, response: &WatchResponse) -> Vec<(String, LockState)> {
        let mut changes = Vec::new();
        for (kind, key) in response
            .events()
            .iter()
            .filter_map(|event| Some((event.event_type(), event.kv()?)))
        {
            self.revision = Some(key.mod_revision());
            if self
                .only_lock
                .as_ref()
                .is_some_and(|lock| !belongs_to_lock(lock, key))
            {
                continue;
            }
            changes.extend(self.apply_to_single_key(kind, key));
            let Some((lock, suffix)) = split(key) else {
                continue;
            };
            let before = self.holder(lock);
            match kind {
                EventType::Put => self.enqueue(key),
                EventType::Delete => self.dequeue(lock, suffix),
            }
            let holder = self.holder(lock);
            if holder != before {
                // The end of the queue's holder is reported first, even if an older single key is the lock from now on.
                changes.push((lock.to_owned(), LockState::of(holder, true)));
                let single = self.leased.get(lock).filter(|_| holder.is_none());
                changes.extend(single.map(|state| (lock.to_owned(), *state)));
            }
        }
        changes
    }

    /// Applies an event to the single-key lock that has the key's name. Returns its new state, if that has changed.
    fn apply_to_single_key(&mut self, kind: EventType, key: &KeyValue) -> Option<(String, LockState)> {
        let lock = key.key_str().ok()?;
        let before = self.state(lock);
        self.leased.remove(lock);
        if kind == EventType::Put {
            self.record_leased_key(key);
        }
        let state = self.state(lock);
        (state != before).then(|| (lock.to_owned(), state))
    }

    fn record_leased_key(&mut self, key: &KeyValue) {
        if let Ok(lock) = key.key_str()
            && key.lease() != 0
        {
            self.leased.insert(lock.to_owned(), single_key::state_of(key));
        }
    }

    fn state(&self, lock: &str) -> LockState {
        let of_queue = self.holder(lock).map(LockState::Held);
        of_queue
            .or(self.leased.get(lock).copied())
            .unwrap_or(LockState::Free(None))
    }

    fn holder(&self, lock: &str) -> Option<LockToken> {
        self.queues.get(lock).map(|queue| token_of(queue[0].0))
    }

    fn enqueue(&mut self, key: &KeyValue) {
        let Some((lock, suffix)) = split(key) else { return };
        let queue = self
            .queues
            .entry(lock.to_owned())
            .or_insert_with(|| Vec::with_capacity(1));
        let entry = (key.create_revision(), suffix.into());
        if let Err(at) = queue.binary_search(&entry) {
            queue.insert(at, entry);
        }
    }

    fn dequeue(&mut self, lock: &str, suffix: &str) {
        let Some(queue) = self.queues.get_mut(lock) else {
            return;
        };
        queue.retain(|(_, other)| **other != *suffix);
        if queue.is_empty() {
            self.queues.remove(lock);
        }
    }
}

/// Splits a queue's key into the lock's name and the part after the last slash.
fn split(key: &KeyValue) -> Option<(&str, &str)> {
    key.key_str().ok()?.rsplit_once('/')
}

/// Whether the key is `lock` itself or lies in its queue. The range between the two also has keys of longer names.
fn belongs_to_lock(lock: &str, key: &KeyValue) -> bool {
    matches!(key.key().strip_prefix(lock.as_bytes()), Some([] | [b'/', ..]))
}

/// The end of the range of all texts with this prefix. No UTF-8 text has the byte 0xFF.
fn prefix_range_end(prefix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &[0xFF]].concat()
}

fn token_of(revision: i64) -> LockToken {
    LockToken::of(revision.unsigned_abs())
}

const PAGE_KEYS_MAX: i64 = 5000;
const NO_LEASE: &str = "a key in etcd has the name of a lock, but no lease, so it counts as no holder; if it is the lock, \
    make it with a lease";
const REWRITTEN: &str = "a key in etcd has the name of a lock, but was written again after it was made, so its holder is \
    unknown and no token is confirmed; if it is the lock, write it only once, and renew only its lease";
